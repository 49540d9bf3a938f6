//! Running sandboxes across agent crashes, monitor crashes and power failures.

use std::{fs, path::Path, sync::Arc};

use boss_node_runtime::monitored::{Settings, kill_orphans};
use boss_sandbox::launcher::{self, Launcher};

use super::*;

#[tokio::test]
async fn a_new_agent_adopts_a_running_sandbox_and_loses_no_output() {
    let dir = tempfile::tempdir().unwrap();
    let spec = script(
        "adopt",
        "i=0; while [ $i -lt 600 ]; do i=$((i+1)); echo line $i; sleep 0.005; done",
    );
    let first = provider(dir.path());
    first.prepare(&spec).await.unwrap();
    let running = first.start(&spec.id, &Values::default()).await.unwrap();
    wait_until("some output", || lines(&first, &spec.id).len() > 20).await;
    // Simulate the agent's exit, which also stops its launcher.
    drop(first);
    let second = provider(dir.path());
    assert_eq!(second.list(None).unwrap(), std::slice::from_ref(&spec.id));
    assert_eq!(
        second.status(&spec.id).await.unwrap(),
        Status::Running(running),
        "the same process, not a new one"
    );
    let exit = second.wait(&spec.id).await.unwrap();
    assert_eq!(exit.kind, ExitKind::Code(0));
    let expected: Vec<String> = (1..=600).map(|number| format!("line {number}")).collect();
    assert_eq!(lines(&second, &spec.id), expected);
}

#[tokio::test]
async fn an_exit_while_no_agent_runs_is_found_later() {
    let dir = tempfile::tempdir().unwrap();
    let spec = script("unseen", "sleep 0.2; echo done; exit 5");
    let first = provider(dir.path());
    run(&first, &spec).await;
    let exit_file = first.dir(&spec.id).join(files::EXIT);
    drop(first);
    wait_until("the monitor writes the exit file", || exit_file.exists()).await;
    let second = provider(dir.path());
    let exit = second.wait(&spec.id).await.unwrap();
    assert_eq!(exit.kind, ExitKind::Code(5));
    assert_eq!(lines(&second, &spec.id), ["done"]);
}

#[tokio::test]
async fn killing_a_monitor_kills_its_sandbox_and_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = script("orphan", "setsid sleep 1000 & setsid sleep 1001 & echo ready; wait");
    run(&runtime, &spec).await;
    wait_until("the program is ready", || lines(&runtime, &spec.id).contains(&"ready".to_owned()))
        .await;
    let main = state(&runtime, &spec.id).unwrap().running.pid;
    kill(monitor_of(main), rustix::process::Signal::KILL);
    let exit = runtime.wait(&spec.id).await.unwrap();
    assert!(matches!(exit.kind, ExitKind::Lost { .. }), "{exit:?}");
    assert_eq!(processes_of(&spec.id), Vec::<u32>::new());
    runtime.remove(&spec.id).await.unwrap();
}

#[tokio::test]
async fn a_monitor_that_gets_sigterm_stops_its_sandbox_first() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = spec("down", "sleep", &["1000"]);
    run(&runtime, &spec).await;
    let main = runtime.start(&spec.id, &Values::default()).await.unwrap().pid;
    kill(monitor_of(main), rustix::process::Signal::TERM);
    let exit = runtime.wait(&spec.id).await.unwrap();
    assert_eq!(exit.kind, ExitKind::Signal { number: 15, out_of_memory: false });
}

#[tokio::test]
async fn the_monitor_is_small() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = spec("small", "sleep", &["1000"]);
    run(&runtime, &spec).await;
    let main = runtime.start(&spec.id, &Values::default()).await.unwrap().pid;
    let status = fs::read_to_string(format!("/proc/{}/status", monitor_of(main))).unwrap();
    let anonymous = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    let kib: u64 = anonymous.trim().trim_end_matches(" kB").parse().unwrap();
    println!(
        "{}",
        status
            .lines()
            .filter(|line| line.starts_with("Rss") || line.starts_with("VmRSS"))
            .collect::<Vec<_>>()
            .join("; ")
    );
    assert!(kib < 4 * 1024, "{kib} KiB of anonymous memory");
    runtime.stop(&spec.id, GRACE).await.unwrap();
}

#[tokio::test]
async fn files_left_empty_by_a_power_failure_are_tolerated() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = spec("torn", "true", &[]);
    run_to_end(&runtime, &spec).await;
    for name in [files::PLAN, files::STATE, files::EXIT] {
        fs::write(runtime.dir(&spec.id).join(name), "").unwrap();
    }
    assert_eq!(runtime.record(&spec.id).spec, None);
    assert!(matches!(runtime.status(&spec.id).await.unwrap(), Status::Ended(_)));
    runtime.stop(&spec.id, GRACE).await.unwrap();
    runtime.remove(&spec.id).await.unwrap();
    assert_eq!(runtime.status(&spec.id).await.unwrap(), Status::Absent);
}

#[tokio::test]
async fn the_next_agent_kills_only_sandboxes_whose_directory_was_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let lost = script("lost", "sleep 321 & sleep 322");
    let intact = script("kept", "sleep 323");
    let foreign = script("foreign", "sleep 324");
    let first = provider(dir.path());
    let other_provider = provider(other.path());
    let pids = [
        run(&first, &lost).await.pid,
        run(&first, &intact).await.pid,
        run(&other_provider, &foreign).await.pid,
    ];
    let monitor = monitor_of(pids[0]);
    fs::remove_dir_all(first.dir(&lost.id)).unwrap();
    drop(first);

    let second = provider(dir.path());
    kill_orphans(&dir.path().join("sandboxes")).await.unwrap();
    assert!(!is_alive(pids[0]));
    wait_until("the monitor has exited", || !is_alive(monitor)).await;
    assert!(is_alive(pids[1]) && is_alive(pids[2]), "sandboxes with a directory must keep running");
    assert_eq!(second.list(None).unwrap(), std::slice::from_ref(&intact.id));
    second.stop(&intact.id, GRACE).await.unwrap();
    other_provider.stop(&foreign.id, GRACE).await.unwrap();
}

#[tokio::test]
async fn a_process_without_its_environment_does_not_survive_its_monitor() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path());
    let spec = script("bare", "env -i setsid /bin/sleep 1019 & echo $!; wait");
    let main = run(&runtime, &spec).await.pid;
    wait_until("the program is ready", || !lines(&runtime, &spec.id).is_empty()).await;
    let child_pid: u32 = lines(&runtime, &spec.id)[0].parse().unwrap();
    wait_until("the process has called exec", || {
        fs::read(format!("/proc/{child_pid}/cmdline")).unwrap().starts_with(b"/bin/sleep")
    })
    .await;
    kill(monitor_of(main), rustix::process::Signal::KILL);
    runtime.wait(&spec.id).await.unwrap();
    assert!(!is_alive(child_pid));
}

#[tokio::test]
async fn the_binary_can_be_replaced_by_a_rename_while_sandboxes_run() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("boss-node");
    fs::copy(sandboxes::boss_node(), &program).unwrap();
    let spec = spec("replaced", "sleep", &["1010"]);
    let first = provider_from_binary(&program, dir.path());
    let running = run(&first, &spec).await;
    drop(first);
    let busy = fs::copy(sandboxes::boss_node(), &program).unwrap_err();
    assert_eq!(busy.kind(), std::io::ErrorKind::ExecutableFileBusy);
    // Replace the binary as the operations manual describes.
    let new = dir.path().join("boss-node.new");
    fs::copy(sandboxes::boss_node(), &new).unwrap();
    fs::rename(&new, &program).unwrap();

    let second = provider_from_binary(&program, dir.path());
    assert_eq!(second.status(&spec.id).await.unwrap(), Status::Running(running));
    second.stop(&spec.id, GRACE).await.unwrap();
}

/// Returns a provider that runs its launcher and monitors from the binary `program`.
fn provider_from_binary(program: &Path, root: &Path) -> Harness {
    let lock = fs::File::create(root.join("lock")).unwrap();
    let socket = launcher::start(program, lock.into()).unwrap();
    let launcher = Arc::new(Launcher::attach(socket).unwrap());
    crate::support::process_node::provider_with(
        root,
        Settings { launcher, ..sandboxes::settings(root) },
        None,
    )
}
