//! Tests the ledger of a node's disk: what Boss writes, what gives way, and what `df` and quotas show.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod long;
mod replication;

use std::{fs, path::PathBuf, process::Command};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    criu,
    moves::{configure_criu, counter, wait_for_hibernation},
    process::{Exit, Process},
    requirements,
    snapshots::{shell, sleeper},
    volume_snapshots::{claim, mount},
    wait,
};
use boss_client::Sandbox;
use boss_proto::{quantity::Bytes, v1};
use bossctl_bootstrap::dev::shell_image;
use serde_json::Value;

use crate::snapshots::apply;

const MIB: u64 = 1 << 20;

/// A small file system, which is unmounted when this is dropped.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(crate) fn mount(path: PathBuf, mebibytes: u64) -> Self {
        fs::create_dir_all(&path).unwrap();
        let options = format!("size={mebibytes}m,mode=700");
        let mount = Process::spawn(
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "none"]).arg(&path),
        );
        assert_eq!(mount.unwrap().wait_blocking(), Exit::Code(0));
        Self(path)
    }

    /// Writes a file of another program, so that this much stays free.
    pub(crate) fn leave_free(&self, bytes: u64) {
        let filler = self.0.join("filler");
        fs::write(&filler, "").unwrap();
        let disk = nix::sys::statvfs::statvfs(&self.0).unwrap();
        let length = (disk.blocks_available() * disk.fragment_size()).saturating_sub(bytes);
        // The agent may write meanwhile.
        if let Err(error) = fs::write(filler, vec![1; usize::try_from(length).unwrap()]) {
            assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmount = Process::spawn(Command::new("umount").arg("--lazy").arg(&self.0));
        let _ = unmount.map(|process| process.wait_blocking());
    }
}

/// Prepares a cluster whose last node has a small disk.
fn prepare(nodes: usize, mebibytes: u64) -> (Cluster, SmallDisk) {
    let cluster = Cluster::prepare(Spec { servers: 1, nodes, ..Spec::default() });
    let disk = SmallDisk::mount(cluster.node_state_dir(nodes - 1), mebibytes);
    shell_image::preload(cluster.layout()).unwrap();
    (cluster, disk)
}

async fn run(cluster: &Cluster, line: &str) -> String {
    Bossctl::of(cluster).succeed(&line.split(' ').collect::<Vec<_>>()).await
}

async fn assert_fails(cluster: &Cluster, line: &str, message: &str) {
    let output = Bossctl::of(cluster).run(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
}

async fn build(cluster: &Cluster, tag: &str, dockerfile: &str) {
    let args = ["build", "--network", "none", "-t", tag, "-"];
    let output = Bossctl::of(cluster).run_with_input(&args, dockerfile).await;
    assert_eq!(output.code, 0, "{output:?}");
}

async fn set_quota(cluster: &Cluster, hard: &str) {
    let quota = format!("kind: ResourceQuota\nmetadata: {{name: q}}\nspec: {{hard: {{{hard}}}}}");
    apply(&Bossctl::of(cluster), &[&quota]).await;
}

/// Waits until the quota counts this many whole MiB of a resource.
async fn wait_for_quota(cluster: &Cluster, resource: &str, mebibytes: std::ops::Range<u64>) {
    let is_counted = async || {
        let quota = cluster.client(1).api::<v1::ResourceQuota>("default").get("q").await.unwrap();
        let Bytes(used) = quota.status.unwrap_or_default().used[resource].parse().unwrap();
        wait::holds(mebibytes.contains(&(used / MIB)), format!("it counts {used} bytes"))
    };
    cluster.wait(resource, is_counted).await;
}

/// The whole MiB of one kind that `df` shows for the default namespace.
async fn stored(cluster: &Cluster, kind: &str) -> u64 {
    let report: Value = serde_json::from_str(&run(cluster, "df -o json").await).unwrap();
    let items = report["items"].as_array().unwrap().iter().filter(|item| item["kind"] == kind);
    items.map(|item| item["bytes"].as_u64().unwrap()).sum::<u64>() / MIB
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_needs_quota_and_room_and_nothing_wakes_under_disk_pressure() {
    if !requirements::is_root() {
        return;
    }
    let Some(criu) = criu::program() else { return };
    let (cluster, disk) = prepare(1, 200);
    configure_criu(&cluster, &criu);
    let cluster = cluster.bring_up().await;
    let disk = disk;
    wait_for_hibernation(&cluster, 1).await;
    let pod = sleeper("box", shell_image::NAME, cluster.node_name(0));
    let pod = Sandbox::create(&cluster.client(1), pod).await.unwrap();
    pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let write = "busybox head -c 20971520 /dev/urandom > /dev/shm/memory; busybox head -c 8388608 /dev/zero > /file";
    shell(&pod, write).await.unwrap();

    set_quota(&cluster, "checkpoints.storage: 10Mi").await;
    assert_fails(&cluster, "suspend --hibernate box", "exceeds the quota checkpoints.storage")
        .await;
    set_quota(&cluster, "checkpoints.storage: 50Mi").await;
    disk.leave_free(25 * MIB);
    assert_fails(&cluster, "suspend --hibernate box", "the node's disk is full").await;
    disk.leave_free(60 * MIB);
    run(&cluster, "suspend --hibernate box").await;
    wait_for_quota(&cluster, "checkpoints.storage", 20..23).await;
    assert!((20..23).contains(&stored(&cluster, "Checkpoints").await));
    assert_eq!(stored(&cluster, "PodFiles").await, 8);

    disk.leave_free(5 * MIB);
    assert_fails(&cluster, "resume box", "the node is under disk pressure").await;
    disk.leave_free(60 * MIB);
    let read = async || shell(&pod, "busybox cat /dev/shm/memory /file | busybox wc -c").await;
    assert_eq!(cluster.wait("the pod wakes", read).await.trim(), (28 * MIB).to_string());
    wait_for_quota(&cluster, "checkpoints.storage", 0..1).await;
    run(&cluster, "rm -f box").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_simultaneous_hibernations_on_two_nodes_exactly_those_within_the_quota_succeed() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = crate::hibernation::cluster(spec, |_| ()).await else { return };
    set_quota(&cluster, "checkpoints.storage: 30Mi").await;
    let mut pods = Vec::new();
    for node in ["node-1", "node-2"] {
        let pod = sleeper(node, shell_image::NAME, node);
        let pod = crate::hibernation::start(&cluster.client(1), pod).await;
        shell(&pod, "busybox head -c 20971520 /dev/urandom > /dev/shm/memory").await.unwrap();
        pods.push(pod);
    }
    let (first, second) = tokio::join!(pods[0].hibernate(None), pods[1].hibernate(None));
    let errors: Vec<_> = [first, second].into_iter().filter_map(Result::err).collect();
    let [error] = &errors[..] else { panic!("{errors:?}") };
    assert!(error.to_string().contains("exceeds the quota checkpoints.storage"), "{error}");
    wait_for_quota(&cluster, "checkpoints.storage", 20..23).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_of_a_claim_that_has_just_moved_away_makes_room() {
    if !requirements::is_root() {
        return;
    }
    let (cluster, disk) = prepare(2, 400);
    let cluster = cluster.bring_up().await;
    let disk = disk;
    let pod = crate::moves::with_claim(&cluster, counter("box")).await;
    run(&cluster, "cordon node-2").await;
    let pod = crate::hibernation::start(&cluster.client(1), pod).await;
    run(&cluster, "uncordon node-2").await;
    shell(&pod, "busybox head -c 15000000 /dev/urandom > /data/file").await.unwrap();
    run(&cluster, "stop box").await;
    // Above the threshold of disk pressure, one move fits, but not beside a copy of the claim.
    disk.leave_free(45 * MIB);
    for _ in 0..7 {
        run(&cluster, "move box").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_layers_count_once_and_cache_mounts_stay_within_their_quota() {
    let cluster =
        crate::containers::cluster(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    set_quota(&cluster, "snapshots.storage: 10Mi, cachemounts.storage: 5Mi").await;
    let write = "busybox head -c 3145728 /dev/urandom >";
    build(&cluster, "environment", &format!("FROM localhost/shell\nRUN {write} /shared")).await;
    for task in ["a", "b", "c", "d"] {
        let step =
            format!("RUN --mount=type=cache,target=/{task} {write} /{task}/file; echo > /own");
        build(&cluster, task, &format!("FROM environment\n{step}")).await;
    }
    wait_for_quota(&cluster, "snapshots.storage", 3..4).await;
    let is_trimmed = async || {
        let mebibytes = stored(&cluster, "CacheMounts").await;
        wait::holds(mebibytes == 3, format!("{mebibytes} MiB"))
    };
    cluster.wait("one cache mount is left", is_trimmed).await;
    wait_for_quota(&cluster, "cachemounts.storage", 3..4).await;
    assert_eq!(stored(&cluster, "PodSnapshots").await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_restore_of_many_small_files_stops_before_disk_pressure() {
    if !requirements::is_root() {
        return;
    }
    let (cluster, disk) = prepare(1, 200);
    let cluster = cluster.bring_up().await;
    let disk = disk;
    let client = cluster.client(1);
    client.api::<v1::PersistentVolumeClaim>("default").create(claim("data", None)).await.unwrap();
    let pod = mount(&client, "data", cluster.node_name(0)).await;
    pod.wait_ready(WAIT_TIMEOUT).await.unwrap();
    shell(&pod, "for name in $(busybox seq 4000); do echo > /data/$name; done").await.unwrap();
    run(&cluster, "volume snapshot data small").await;
    disk.leave_free(22 * MIB);
    run(&cluster, "volume restore --snapshot small --claim copy").await;
    let copy = mount(&client, "copy", cluster.node_name(0)).await;
    let is_reported = async || {
        let described = run(&cluster, "describe pvc copy").await;
        wait::holds(described.contains("the node's disk is full"), described)
    };
    cluster.wait("the claim has an event", is_reported).await;
    disk.leave_free(100 * MIB);
    // `wait_ready` would fail while the pod's status still has the last attempt.
    cluster.wait_for_phase("copy", "Running").await;
    assert_eq!(shell(&copy, "ls /data | busybox wc -l").await.unwrap().trim(), "4000");
    run(&cluster, "rm -f data copy").await;
}
