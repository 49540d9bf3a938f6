//! Sandbox termination: signals, stops, and processes that outlive the main process.

use boss_base::clock::{Clock as _, SystemClock};

use super::*;

#[tokio::test]
async fn an_external_signal_is_reported_in_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = spec("killed", "sleep", &["1000"]);
    runtime.prepare(&spec).await.unwrap();
    let running = runtime.start(&spec.id, &Values::default()).await.unwrap();
    kill(running.pid, rustix::process::Signal::KILL);
    let exit = runtime.wait(&spec.id).await.unwrap();
    assert_eq!(exit.kind, ExitKind::Signal { number: 9, out_of_memory: false });
}

#[tokio::test]
async fn a_stop_kills_the_whole_tree_including_other_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let text = "trap '' TERM; setsid sleep 1001 & (sleep 1002 & sleep 1003 & wait) & \
                (setsid sh -c 'sleep 1004 & sleep 1005' &) ; echo ready; while :; do sleep 0.05; done";
    let spec = script("tree", text);
    run(&runtime, &spec).await;
    wait_until("the tree has started", || lines(&runtime, &spec.id).contains(&"ready".to_owned()))
        .await;
    wait_until("five processes are running", || processes_of(&spec.id).len() >= 5).await;
    runtime.stop(&spec.id, Duration::from_millis(200)).await.unwrap();
    assert_eq!(processes_of(&spec.id), Vec::<u32>::new());
}

#[tokio::test]
async fn leftover_processes_are_killed_when_the_main_process_exits() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = script("left", "setsid sleep 1000 & exit 4");
    let (exit_kind, _) = run_to_end(&runtime, &spec).await;
    assert_eq!(exit_kind, ExitKind::Code(4));
    assert_eq!(processes_of(&spec.id), Vec::<u32>::new());
}

#[tokio::test]
async fn a_program_that_handles_the_signal_exits_within_the_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec =
        script("polite", "trap 'echo bye; exit 7' TERM; echo ready; while :; do sleep 0.02; done");
    run(&runtime, &spec).await;
    wait_until("the program is ready", || lines(&runtime, &spec.id).contains(&"ready".to_owned()))
        .await;
    runtime.stop(&spec.id, GRACE).await.unwrap();
    let Status::Ended(exit) = runtime.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert_eq!(exit.kind, ExitKind::Code(7));
    // The shell may also report on stderr that its child was terminated.
    assert!(lines(&runtime, &spec.id).contains(&"bye".to_owned()));
}

/// Stops the sandbox once it has printed `ready`. Returns how long the stop took, and the log.
async fn stop_when_ready(uid: &str, text: &str, grace: Duration) -> (Duration, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = spec(uid, "bash", &["-c", text]);
    run(&runtime, &spec).await;
    wait_until("the program is ready", || lines(&runtime, &spec.id).contains(&"ready".to_owned()))
        .await;
    let started_at = SystemClock.monotonic();
    runtime.stop(&spec.id, grace).await.unwrap();
    let elapsed = SystemClock.monotonic().saturating_sub(started_at);
    assert_eq!(processes_of(&spec.id), Vec::<u32>::new());
    (elapsed, lines(&runtime, &spec.id))
}

const SERVER: &str = "sh -c 'trap \"echo saving; sleep 0.3; echo saved; exit 0\" TERM; echo ready; while :; do sleep 0.05; done'";

#[tokio::test]
async fn a_server_gets_the_grace_period_when_its_wrapper_script_exits_at_once() {
    let (elapsed, lines) = stop_when_ready("below", &format!("{SERVER}\necho ended"), GRACE).await;
    assert!(lines.contains(&"saved".to_owned()), "{lines:?}");
    assert!(elapsed < GRACE / 2, "{elapsed:?}: the server must be signaled when the script exits");
}

#[tokio::test]
async fn a_server_below_a_waiting_script_is_signaled_halfway_through_the_grace_period() {
    let text = format!("trap 'echo bye' TERM; {SERVER}; echo last");
    let grace = Duration::from_secs(6);
    let (elapsed, lines) = stop_when_ready("trap", &text, grace).await;
    let last = lines.iter().filter(|line| ["saved", "bye", "last"].contains(&line.as_str()));
    assert_eq!(last.collect::<Vec<_>>(), ["saved", "bye", "last"], "{lines:?}");
    assert!(elapsed < grace, "{elapsed:?}");
}

#[tokio::test]
async fn workers_are_signaled_only_by_their_parent() {
    let text = "(trap 'echo torn; exit 1' TERM; for i in 1 2 3 4 5 6; do sleep 0.05; done; echo finished) & \
                trap 'wait; exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    let (_, lines) = stop_when_ready("workers", text, GRACE).await;
    assert!(lines.contains(&"finished".to_owned()), "{lines:?}");
    assert!(!lines.contains(&"torn".to_owned()), "{lines:?}");
}

#[tokio::test]
async fn a_log_filter_process_can_write_its_last_lines() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let text = "exec > >(while read -r line; do sleep 0.01; echo \"[app] $line\"; done) 2>&1; \
                seq 20; echo why it failed; exit 3";
    let spec = spec("filter", "bash", &["-c", text]);
    let (exit_kind, lines) = run_to_end(&runtime, &spec).await;
    assert_eq!((exit_kind, lines.len()), (ExitKind::Code(3), 21));
    assert_eq!(lines.last().unwrap(), "[app] why it failed");
}

#[tokio::test]
async fn a_process_with_a_malformed_name_is_still_killed() {
    let text = "setsid sh -c 'trap \"\" TERM; printf \"\\377) Z 1\" > /proc/$$/comm; echo ready; while :; do sleep 0.05; done' & \
                sleep 1011";
    let (elapsed, _) = stop_when_ready("name", text, Duration::from_millis(300)).await;
    assert!(elapsed < Duration::from_secs(5), "{elapsed:?}");
}

/// The agent has two worker threads, which also send its heartbeats.
#[tokio::test]
async fn removing_a_sandbox_with_many_files_does_not_block_other_tasks() {
    let root = tempfile::tempdir().unwrap();
    let runtime = provider(root.path());
    let spec = script("many-files", "true");
    run_to_end(&runtime, &spec).await;
    let dir = runtime.dir(&spec.id);
    for number in 0..20_000 {
        fs::hard_link(dir.join(files::EXIT), dir.join(format!("file-{number}"))).unwrap();
    }
    let mut removal = std::pin::pin!(runtime.remove(&spec.id));
    let mut was_removed_between_polls = false;
    let observed = std::future::poll_fn(|context| {
        was_removed_between_polls |= !dir.exists();
        removal.as_mut().poll(context)
    });
    observed.await.unwrap();
    assert!(was_removed_between_polls, "the files were removed on the worker thread");
}

#[tokio::test]
async fn a_sandbox_that_is_being_deleted_records_its_exit_without_a_sync() {
    let root = tempfile::tempdir().unwrap();
    let runtime = provider(root.path());
    let spec = spec("deleted", "sleep", &["1000"]);
    run(&runtime, &spec).await;
    let dir = runtime.dir(&spec.id);
    fs::write(dir.join(files::DELETING), "").unwrap();
    runtime.stop(&spec.id, GRACE).await.unwrap();
    assert_eq!(
        runtime.wait(&spec.id).await.unwrap().kind,
        ExitKind::Signal { number: 15, out_of_memory: false }
    );
    assert!(dir.join("exit.json.reserved").exists(), "a synced write uses the reserved file");
}
