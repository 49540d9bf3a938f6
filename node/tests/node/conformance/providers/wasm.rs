//! The provider `wasm`.

use std::path::{Path, PathBuf};

use boss_node_runtime::{Runtime, config::Wasm};
use boss_sandbox::{Spec, Workload, container::Mount, files::ExitKind};

use super::super::*;
use crate::support::sandboxes::boss_node;

async fn fixture(test: &'static str) -> Option<Fixture> {
    // The packages have it beside `boss-node`, and `make test` builds it in its own directory.
    let mut program = boss_node().with_file_name("boss-wasm");
    if !program.exists() {
        let target = Path::new(env!("CARGO_BIN_EXE_boss-node")).ancestors().nth(2).unwrap();
        program = target.join("wasm/debug/boss-wasm");
    }
    if !program.exists() {
        boss_base::skip::missing("boss-wasm, which `make test` builds");
        return None;
    }
    let mut setup = Setup::new();
    setup.options.providers.wasm = Some(Wasm { program: Some(program) });
    Some(setup.open("wasm", spec, test).await)
}

/// Wasm has no shell, so this maps each script of the cases to a module.
fn spec(uid: &str, program: &str, args: &[&str]) -> Spec {
    let program = match (program, args) {
        ("sh", [_, "exit 3"]) => "/modules/exit.wat",
        ("sh" | "sleep", _) => "/modules/sleep.wat",
        _ => program,
    };
    let mut spec = container_node::spec(uid, program, &[]);
    let Workload::Container(container) = &mut spec.workload else { unreachable!() };
    let source = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("wasm/modules");
    container.mounts.push(Mount {
        source,
        target: "/modules".into(),
        read_only: true,
        ..Mount::default()
    });
    spec
}

#[tokio::test]
async fn a_stop_signal_right_after_the_start_is_not_lost() {
    let Some(node) = fixture(module_path!()).await else { return };
    let spec = node.spec("early", "sleep", &[]);
    node.run(&spec).await;
    node.stop(&spec.id, GRACE).await.unwrap();
    let exit_kind = node.wait(&spec.id).await.unwrap().kind;
    assert_eq!(exit_kind, ExitKind::Signal { number: 15, out_of_memory: false });
}

suite!("wasm"; groups: [lifecycle, ownership]);
