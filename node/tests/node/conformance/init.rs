//! The init: the parent of all programs of a sandbox, and the main process if it has no program.

use boss_client::sandbox::IDLE_COMMAND;
use boss_node_runtime::{Runtime, guest::Outcome};
use boss_sandbox::files::ExitKind;
use futures_util::future::join_all;

use super::{
    Fixture, GRACE,
    caller::{output_of, run, shell, start_idle_sandbox},
};

const TERMINATED: ExitKind = ExitKind::Signal { number: 15, out_of_memory: false };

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

pub(super) async fn a_sandbox_without_a_program_needs_no_sleep_and_obeys_the_stop_signal(
    node: &Fixture,
) {
    let mut spec = node.spec("no-program", IDLE_COMMAND[0], &IDLE_COMMAND[1..]);
    spec.env.push(("PATH".to_owned(), "/nowhere".to_owned()));
    node.run(&spec).await;
    let mut command = shell("exit 7");
    command.args[0] = "/bin/sh".to_owned();
    assert_eq!(run(&*node.guest(&spec.id), command).await.0, Outcome::Exited(7));
    node.stop(&spec.id, GRACE).await.unwrap();
    assert_eq!(node.exit(&spec.id).unwrap().kind, TERMINATED);
}

pub(super) async fn a_sandbox_without_a_program_survives_the_kill_of_all_its_processes(
    node: &Fixture,
) {
    let spec = node.spec("kill-all", IDLE_COMMAND[0], &IDLE_COMMAND[1..]);
    node.run(&spec).await;
    let guest = node.guest(&spec.id);
    // The first line protects the host from a provider that has no PID namespace.
    let script = "grep -q ^web: /etc/passwd && [ $PPID = 1 ] || exit 1
        sleep 600 & kill -9 -1; wait $!; echo $?";
    assert_eq!(output_of(&*guest, script).await, "137\n");
    assert_eq!(output_of(&*guest, "echo alive").await, "alive\n");
    node.stop(&spec.id, GRACE).await.unwrap();
    assert_eq!(node.exit(&spec.id).unwrap().kind, TERMINATED);
}
