//! The provider `container`.

use super::super::*;

async fn fixture(test: &'static str) -> Option<Fixture> {
    Some(Setup::new().open("container", container_node::spec, test).await)
}

suite!("container"; groups: [
    lifecycle, ownership, output, exits, limits, adoption, stop, exec, attach, terminals, sessions,
    files, stopped_files, ports, usage, init, host_processes,
]);
