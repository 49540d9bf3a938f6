//! Checks which processes and files survive a stop, an agent crash and a monitor crash.

use std::{os::unix::process::ExitStatusExt, process::Stdio};

use boss_node_runtime::{Runtime, SandboxStore, Status};
use boss_sandbox::{
    files::{self, ExitKind, State},
    proc_stat::ProcStat,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use super::{Fixture, GRACE, fixture::AGENT_ROOT, processes_of, wait_until};

/// Starts two children in new sessions. One of them ignores the stop signal.
const WITH_DAEMONS: &str =
    "setsid sleep 1000 & setsid sh -c \"trap '' TERM; echo ready; exec sleep 1001\" & wait";

pub(super) async fn files_survive_a_stop_but_not_a_crash(node: &Fixture) {
    let file = node.root().join("runs").display().to_string();
    let text = format!(
        "mkdir -p {}; echo run >> {file}; wc -l < {file}; echo ready; exec sleep 1000",
        node.root().display()
    );
    let mut spec = node.script("files", &text);
    let mut runs = Vec::new();
    for (attempt, is_stopped) in [(1, true), (2, true), (3, false), (4, false)] {
        spec.id.attempt = attempt;
        node.run_until_ready(&spec).await;
        runs.push(node.lines(&spec.id).remove(0));
        node.stop(&spec.id, GRACE).await.unwrap();
        if is_stopped {
            node.keep(&spec.id).await.unwrap();
        }
        assert_eq!(node.record(&spec.id).is_kept, is_stopped);
    }
    // Without a writable layer, the files are on the host and always survive.
    let last = if node.record(&spec.id).writable_layer.is_some() { "1" } else { "4" };
    assert_eq!(runs, ["1", "2", "3", last]);
}

/// Re-executes this test in a child process, which acts as the agent.
pub(super) async fn a_sandbox_is_adopted_after_its_agent_is_killed_and_loses_no_output(
    node: &Fixture,
) {
    let text = "trap 'echo $i; exit 5' TERM; i=0; while :; do echo $((i += 1)); sleep 0.01; done";
    let spec = node.script("adopted", text);
    if std::env::var_os(AGENT_ROOT).is_some() {
        node.run(&spec).await;
        node.wait(&spec.id).await.unwrap();
        panic!("the agent should have been killed while its sandbox was running");
    }
    let mut agent = Command::new(std::env::current_exe().unwrap());
    agent.args(["--exact", node.test]).env(AGENT_ROOT, node.root());
    let mut agent = agent.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let line_count = || node.lines(&spec.id).len();
    let state = || files::read::<State>(&node.dir(&spec.id), files::STATE).unwrap();
    wait_until("the sandbox runs and prints", || line_count() > 3 && state().is_some()).await;
    agent.start_kill().unwrap();
    assert_eq!(agent.wait().await.unwrap().signal(), Some(9));
    let before = line_count();
    wait_until("the sandbox prints without an agent", || line_count() > before + 3).await;

    let restarted = node.reopen(node.description().name());
    assert_eq!(restarted.list(None).unwrap(), std::slice::from_ref(&spec.id));
    assert_eq!(
        restarted.status(&spec.id).await.unwrap(),
        Status::Running(state().unwrap().running)
    );
    restarted.stop(&spec.id, GRACE).await.unwrap();
    assert_eq!(restarted.wait(&spec.id).await.unwrap().kind, ExitKind::Code(5));
    // The shell may add a line about its child.
    let mut numbers: Vec<usize> =
        restarted.lines(&spec.id).iter().filter_map(|line| line.parse().ok()).collect();
    let last = numbers.pop().unwrap();
    assert_eq!(numbers, (1..=last).collect::<Vec<_>>());
}

pub(super) async fn no_process_is_left_after_a_stop(node: &Fixture) {
    let spec = node.script("stopped", WITH_DAEMONS);
    node.run_until_ready(&spec).await;
    assert_ne!(processes_of(&spec.id), Vec::<u32>::new());
    node.stop(&spec.id, std::time::Duration::from_millis(200)).await.unwrap();
    assert_eq!(processes_of(&spec.id), Vec::<u32>::new());
    node.remove(&spec.id).await.unwrap();
    assert!(!node.dir(&spec.id).parent().unwrap().exists());
}

pub(super) async fn no_process_is_left_after_the_monitor_is_killed(node: &Fixture) {
    let spec = node.script("orphaned", WITH_DAEMONS);
    let main = node.run_until_ready(&spec).await.pid;
    assert_ne!(processes_of(&spec.id), Vec::<u32>::new());
    let parent = |pid: &u32| Some(ProcStat::read(*pid).unwrap()?.parent);
    let is_monitor =
        |pid: &u32| std::fs::read(format!("/proc/{pid}/comm")).unwrap() == b"boss-monitor\n";
    let monitor = std::iter::successors(parent(&main), parent).take(2).find(is_monitor).unwrap();
    kill_process(Pid::from_raw(monitor.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    let exit = node.wait(&spec.id).await.unwrap();
    assert!(matches!(exit.kind, ExitKind::Lost { .. }), "{exit:?}");
    assert_eq!(processes_of(&spec.id), Vec::<u32>::new());
    node.remove(&spec.id).await.unwrap();
}
