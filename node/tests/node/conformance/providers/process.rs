//! The provider `process`.

use super::super::*;

async fn fixture(test: &'static str) -> Option<Fixture> {
    Some(Setup::new().open("process", process_node::spec, test).await)
}

suite!("process"; groups: [
    lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals, sessions,
    files, stopped_files, ports, usage, host_processes,
]);
