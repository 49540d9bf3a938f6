//! The container lifecycle, including agent restarts.

use std::{fs, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_base::proc_stat::ProcStat;
use boss_node_runtime::Status;
use boss_sandbox::files::{self, Plan};

use super::*;

const GRACE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_container_outlives_its_agent_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let spec = script(
        "adopted",
        "echo before; while ! [ -e /go ]; do sleep 0.01; done; echo after; exec sleep 1000",
    );
    let first = provider(dir.path()).await;
    first.prepare(&spec).await.unwrap();
    let running = first.start(&spec.id, &Values::default()).await.unwrap();
    assert!(
        mounts_below(dir.path()).is_empty(),
        "the container's mounts must not be visible on the host"
    );
    drop(first);

    let restarted = container_node::provider(dir.path()).await;
    assert_eq!(restarted.list(None).unwrap(), std::slice::from_ref(&spec.id));
    assert_eq!(restarted.status(&spec.id).await.unwrap(), Status::Running(running.clone()));
    fs::write(format!("/proc/{}/root/go", running.pid), "").unwrap();
    while output(&restarted, &spec.id) != "before\nafter\n" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    restarted.stop(&spec.id, GRACE).await.unwrap();
    assert!(ProcStat::read(running.pid).unwrap().is_none_or(|stat| !stat.is_alive()));
    restarted.remove(&spec.id).await.unwrap();
    assert!(!restarted.dir(&spec.id).exists());
    assert!(restarted.list(None).unwrap().is_empty());
}

#[tokio::test]
async fn a_program_without_signal_handlers_stops_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let spec = spec("quick", "sleep", &["300"]);
    runtime.prepare(&spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    runtime.stop(&spec.id, GRACE).await.unwrap();
    let Status::Ended(exit) = runtime.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert_eq!(exit.kind, ExitKind::Signal { number: 15, out_of_memory: false });
}

#[tokio::test]
async fn a_program_is_stopped_with_its_configured_stop_signal() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let mut spec = script(
        "asked",
        "trap 'echo quit; exit 3' QUIT; trap '' TERM; echo ready; while :; do sleep 0.01; done",
    );
    spec.stop_signal = "SIGQUIT".to_owned();
    runtime.prepare(&spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    while output(&runtime, &spec.id) != "ready\n" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    runtime.stop(&spec.id, GRACE).await.unwrap();
    let Status::Ended(exit) = runtime.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert_eq!(exit.kind, ExitKind::Code(3));
}

#[tokio::test]
async fn a_program_keeps_running_when_the_other_processes_of_its_container_are_signaled() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    // The child and the init are both signaled halfway through the grace period.
    let spec = script("slow", "trap : TERM; sh -c 'echo ready; exec sleep 300'; sleep 0.2; exit 7");
    runtime.prepare(&spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    while output(&runtime, &spec.id) != "ready\n" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    runtime.stop(&spec.id, Duration::from_secs(4)).await.unwrap();
    let Status::Ended(exit) = runtime.status(&spec.id).await.unwrap() else {
        panic!("the sandbox must have exited")
    };
    assert_eq!(exit.kind, ExitKind::Code(7));
}

#[tokio::test]
async fn the_init_reaps_orphans_and_forwards_signals() {
    let output = output_of(script(
        "init",
        "trap 'echo told; exit 0' TERM; (sleep 0.01 &); sleep 0.1; \
         grep -l 'State:.*Z' /proc/[0-9]*/status | wc -l; kill -TERM 1; sleep 5 & wait",
    ))
    .await;
    assert_eq!(output, "0\ntold\n");
}

#[tokio::test]
async fn without_an_init_the_program_is_process_1() {
    let output = output_of(with_container(
        script("first", "echo $$$$; cat /proc/1/comm; hostname"),
        |container| container.without_init = true,
    ))
    .await;
    assert_eq!(output, "1\nsh\nfirst\n");
}

#[tokio::test]
async fn a_program_can_read_its_memory_limit() {
    if !can_limit_memory() {
        return boss_base::skip::missing("no memory cgroup is available");
    }
    let mut spec = script(
        "seen",
        "cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max 2>/dev/null; true",
    );
    spec.limits.memory_bytes_max = Some(32 << 20);
    assert_eq!(output_of(spec).await, "33554432\n");
}

fn can_limit_memory() -> bool {
    let cgroups = boss_sandbox::cgroup::Layout::probe("boss-test-container");
    cgroups.controllers().contains(&boss_sandbox::cgroup::Controller::Memory)
}

#[tokio::test]
async fn exceeding_the_memory_limit_kills_the_container() {
    if !can_limit_memory() {
        return boss_base::skip::missing("no memory cgroup is available");
    }
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let mut spec = script("memory", "dd if=/dev/zero of=/dev/null bs=100M count=1; sleep 1000");
    spec.program = "dd".to_owned();
    spec.args = ["if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"].map(str::to_owned).into();
    spec.limits.memory_bytes_max = Some(20 << 20);
    let (exit_kind, _) = run_to_end(&runtime, &spec).await;
    assert_eq!(exit_kind, ExitKind::Signal { number: 9, out_of_memory: true });
}

/// Measures the overhead of a start. Run with `cargo nextest run --no-capture` to see it.
#[tokio::test]
async fn sequential_container_starts_are_measured() {
    const STARTS: u32 = 20;
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let mut durations = Vec::new();
    for number in 0..STARTS {
        let spec = spec(&format!("start-{number}"), "true", &[]);
        runtime.prepare(&spec).await.unwrap();
        let started_at = SystemClock.monotonic();
        runtime.start(&spec.id, &Values::default()).await.unwrap();
        durations.push(SystemClock.monotonic() - started_at);
        assert_eq!(runtime.wait(&spec.id).await.unwrap().kind, ExitKind::Code(0));
    }
    durations.sort();
    println!("a container starts in {:?} (median of {STARTS})", durations[durations.len() / 2]);
}

#[tokio::test]
async fn disk_usage_counts_written_files_but_not_the_image() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let text = "dd if=/dev/zero of=/file bs=1024 count=3072 2>/dev/null; echo written; sleep 1000";
    let spec = script("writer", text);
    runtime.prepare(&spec).await.unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    while output(&runtime, &spec.id) != "written\n" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let used = runtime.disk_usage(&spec.id).unwrap();
    assert!((3 << 20..4 << 20).contains(&used), "{used}");
    runtime.stop(&spec.id, GRACE).await.unwrap();
    assert_eq!(runtime.disk_usage(&spec.id), None, "the sandbox has exited");
}

#[tokio::test]
async fn only_a_privileged_container_creates_cgroups_and_they_are_removed_with_it() {
    if !is_root() || !can_limit_memory() {
        return boss_base::skip::missing("cgroups cannot be created on this host");
    }
    let text = "cd /sys/fs/cgroup; [ -e cgroup.controllers ] || cd memory; mkdir -p a/b 2>/dev/null; echo $?";
    for (privileged, expected) in [(false, "1\n"), (true, "0\n")] {
        let dir = tempfile::tempdir().unwrap();
        let runtime = provider(dir.path()).await;
        let mut spec = with_container(script("nested", text), |container| {
            container.security.privileged = privileged
        });
        spec.limits.memory_bytes_max = Some(32 << 20);
        assert_eq!(run_to_end(&runtime, &spec).await.1, expected);
        let plan: Plan = files::read(&runtime.dir(&spec.id), files::PLAN).unwrap().unwrap();
        runtime.remove(&spec.id).await.unwrap();
        assert!(plan.cgroups.iter().all(|group| !group.dir.exists()));
    }
}

/// This test can fail only on cgroup v2, because cgroup v1 does not throttle writeback.
#[tokio::test]
async fn the_disk_limit_of_one_container_does_not_delay_the_stop_of_another() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    // At this speed, the container's dirty pages take more than two minutes to reach the disk.
    let mut slow = script(
        "slow",
        "dd if=/dev/zero of=/big bs=1M count=8 2>/dev/null; echo written; sleep 1000",
    );
    slow.limits.disk_bytes_per_second_max = Some(64 << 10);
    let other = script("other", "echo state >/state");
    for spec in [&slow, &other] {
        runtime.prepare(spec).await.unwrap();
        runtime.start(&spec.id, &Values::default()).await.unwrap();
    }
    runtime.wait(&other.id).await.unwrap();
    let written = async {
        while runtime.lines(&slow.id).is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), written).await.unwrap();
    let retained = tokio::time::timeout(Duration::from_secs(60), runtime.keep(&other.id)).await;
    runtime.stop(&slow.id, Duration::ZERO).await.unwrap();
    retained.expect("the sync must not wait for the other container's writes").unwrap();
}
