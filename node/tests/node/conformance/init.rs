//! The init: the parent of all programs of a sandbox.

use boss_node::runtime::{Runtime, guest::Outcome};
use futures_util::future::join_all;

use super::{
    Fixture, GRACE,
    caller::{output_of, run, shell, start_idle_sandbox},
};

pub(super) async fn the_program_and_commands_are_children_of_pid_1(node: &Fixture) {
    let spec = node.script("parent", "echo $PPID; echo ready; exec sleep 600");
    node.run_until_ready(&spec).await;
    let parent = output_of(&*node.guest(&spec.id), "echo $PPID").await;
    node.stop(&spec.id, GRACE).await.unwrap();
    assert_eq!(parent, "1\n");
    assert_eq!(node.lines(&spec.id), ["1", "ready"]);
}

pub(super) async fn concurrent_commands_get_their_own_exit_codes_among_orphans(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "concurrent").await;
    let command = |code| shell(&format!("for n in $(seq 20); do (exit 99 &); done; exit {code}"));
    let results = join_all((0..16).map(|code| run(&*guest, command(code)))).await;
    node.stop(&id, GRACE).await.unwrap();
    for (code, (outcome, _)) in (0..).zip(results) {
        assert_eq!(outcome, Outcome::Exited(code));
    }
}
