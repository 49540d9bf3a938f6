//! The CPU time, memory and disk I/O of a sandbox.

use std::time::Duration;

use boss_node_runtime::{
    Runtime, SandboxStore,
    guest::{Error, Guest, Usage},
};
use boss_sandbox::{
    Values, cgroup,
    files::{self, Plan},
};

use super::{
    Fixture, GRACE,
    caller::{output_of, run, run_in_background, shell, start_idle_sandbox},
};

const ALLOCATED_BYTES: u64 = 32 << 20;

async fn wait_for_usage(guest: &dyn Guest, condition: impl Fn(Usage) -> bool) {
    for _ in 0..3_000 {
        if condition(guest.usage().await.unwrap()) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the usage stays at {:?}", guest.usage().await);
}

async fn assert_commands_are_counted(guest: &dyn Guest) {
    let before = guest.usage().await.unwrap();
    assert!(before.memory_bytes < ALLOCATED_BYTES / 2, "{before:?}");
    // The kernel kills the loop after one second of CPU time. Under gVisor that second includes
    // time spent waiting for a busy host.
    let mut spent = Duration::ZERO;
    for _ in 0..10 {
        run(guest, shell("ulimit -c 0; ulimit -t 1; while :; do :; done")).await;
        spent = guest.usage().await.unwrap().cpu_time - before.cpu_time;
        if spent.as_millis() >= 400 {
            break;
        }
    }
    assert!((400..3_000).contains(&spent.as_millis()), "{spent:?}");
    // dd fills its buffer and then blocks on the pipe.
    let allocator =
        shell(&format!("busybox dd if=/dev/zero bs={ALLOCATED_BYTES} count=1 | sleep 600"));
    run_in_background(guest, allocator).await;
    wait_for_usage(guest, |usage| {
        (ALLOCATED_BYTES..2 * ALLOCATED_BYTES).contains(&usage.memory_bytes)
    })
    .await;
}

async fn assert_disk_writes_are_counted(node: &Fixture, guest: &dyn Guest) {
    const WRITTEN_BYTES: u64 = 2 << 20;
    let device = rustix::fs::stat(node.root()).unwrap().st_dev;
    if rustix::fs::major(device) == 0 || !std::path::Path::new("/proc/self/io").exists() {
        return boss_base::skip::unsupported(
            "the kernel counts no disk I/O for the test directory",
        );
    }
    let before = guest.usage().await.unwrap().totals.disk_write_bytes;
    // Some providers mount a tmpfs on /tmp.
    let is_on_host = node.description().name() == "process";
    let file = if is_on_host { node.root().join("written") } else { "/written".into() };
    let options = format!("of={} bs={WRITTEN_BYTES} count=1 conv=fsync", file.display());
    output_of(guest, &format!("busybox dd if=/dev/urandom {options}")).await;
    wait_for_usage(guest, |usage| usage.totals.disk_write_bytes >= before + WRITTEN_BYTES).await;
}

pub(super) async fn usage_includes_processes_that_have_exited(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "usage").await;
    assert_commands_are_counted(&*guest).await;
    assert_disk_writes_are_counted(node, &*guest).await;
    node.stop(&id, GRACE).await.unwrap();
    let usage = guest.usage().await;
    assert!(matches!(usage, Err(Error::NotRunning)), "{usage:?}");
}

pub(super) async fn usage_is_known_without_cgroups(node: &Fixture) {
    let spec = node.spec("usage-bare", "sleep", &["600"]);
    node.prepare(&spec).await.unwrap();
    let dir = node.dir(&spec.id);
    let plan: Plan = files::read(&dir, files::PLAN).unwrap().unwrap();
    files::write(&dir, files::PLAN, &Plan { cgroups: Vec::new(), ..plan }).unwrap();
    node.start(&spec.id, &Values::default()).await.unwrap();
    assert_commands_are_counted(&*node.guest(&spec.id)).await;
    assert_disk_writes_are_counted(node, &*node.guest(&spec.id)).await;
    node.stop(&spec.id, GRACE).await.unwrap();
}

pub(super) async fn a_sandbox_without_limits_is_counted_by_cgroups_without_its_file_cache(
    node: &Fixture,
) {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("creating cgroups requires root");
    }
    let (id, guest) = start_idle_sandbox(node, "usage-cgroups").await;
    let plan: Plan = files::read(&node.dir(&id), files::PLAN).unwrap().unwrap();
    assert!(cgroup::usage(&plan.cgroups).is_some(), "{:?}", plan.cgroups);
    if rustix::fs::statfs(node.root()).unwrap().f_type == nix::libc::TMPFS_MAGIC {
        node.stop(&id, GRACE).await.unwrap();
        return boss_base::skip::unsupported("files in a tmpfs are part of the working set");
    }
    let dir = node.root().join("work").display().to_string();
    output_of(
        &*guest,
        &format!("mkdir -p {dir}; busybox dd if=/dev/zero of={dir}/file bs=1M count=32"),
    )
    .await;
    wait_for_usage(&*guest, |usage| usage.memory_bytes < ALLOCATED_BYTES / 2).await;
    node.stop(&id, GRACE).await.unwrap();
}
