//! Tests backups and pod snapshots in a real S3-compatible bucket, also when it fails.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod long;

use std::fs;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    bucket::{Bucket, SECRET_KEY},
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    http,
    manifests::record,
    requirements,
    snapshots::{import_shell, shell, sleeper},
    wait,
};
use boss_client::Sandbox;
use boss_proto::{snapshots::image, v1};
use bossctl_bootstrap::dev::shell_image;

const BACK_UP: [&str; 3] = ["cluster", "snapshot", "backup"];

async fn start_cluster(bucket: &Bucket, spec: Spec, keys: &str) -> Cluster {
    let cluster = Cluster::prepare(spec);
    bucket.configure(&cluster, keys);
    cluster.bring_up().await
}

async fn start_pod(cluster: &Cluster, id: u64, pod: v1::Pod) -> Sandbox {
    let sandbox = Sandbox::create(&cluster.client_at(id).await, pod).await.unwrap();
    sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
    sandbox
}

fn server_config(cluster: &Cluster, id: u64) -> String {
    let directory = cluster.layout().server_directory(cluster.addresses(id));
    directory.join("server.toml").display().to_string()
}

fn objects_with(bucket: &Bucket, part: &str) -> Vec<String> {
    bucket.objects().into_iter().filter(|path| path.contains(part)).collect()
}

async fn expect_failure(bossctl: &Bossctl, args: &[&str], expected: &str) {
    let output = bossctl.run(args).await;
    assert!(output.code != 0 && output.stderr.contains(expected), "{expected}: {output:?}");
    assert!(!output.stderr.contains("boss-access"), "{output:?}");
}

async fn wait_for_snapshot(
    cluster: &Cluster,
    name: &str,
    description: &str,
    holds: impl Fn(&v1::PodSnapshotStatus) -> bool,
) {
    let check = async || {
        let snapshot = cluster.admin().get::<v1::PodSnapshot>("default", name).await;
        let status = snapshot.map_err(|error| error.to_string())?.status.unwrap_or_default();
        wait::holds(
            holds(&status),
            format!("{} {}: {}", status.phase, status.reason, status.message),
        )
    };
    cluster.wait(description, check).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_are_encrypted_and_rotated_and_every_fault_of_the_bucket_is_named() {
    let Some(mut bucket) = Bucket::start().await else { return };
    let spec = Spec { nodes: 0, ..Spec::default() };
    let mut cluster = start_cluster(&bucket, spec, "backups_kept = 2\ntimeout_seconds = 3").await;
    let bossctl = Bossctl::of(&cluster);
    let has_backup = async || {
        let (_, metrics) = http::get(&cluster.addresses(1).http, "/metrics").await.unwrap();
        wait::holds(metrics.contains("\nboss_server_last_backup_timestamp_seconds 1"), "no metric")
    };
    cluster.wait("the schedule has written a backup", has_backup).await;
    let first = objects_with(&bucket, "/backups/");

    bucket.set_secret_key("wrong");
    expect_failure(&bossctl, &BACK_UP, "check the file in bucket.credentials").await;
    let status = bossctl.run(&["cluster", "status"]).await;
    assert!(format!("{status:?}").contains("access to the bucket is denied"), "{status:?}");
    bucket.set_secret_key(SECRET_KEY);
    bucket.set_quota(1);
    expect_failure(&bossctl, &BACK_UP, "the bucket is full: raise its quota").await;
    bucket.set_quota(0);
    bucket.pause();
    expect_failure(&bossctl, &BACK_UP, "raise bucket.timeout_seconds").await;
    bucket.stop();
    expect_failure(&bossctl, &BACK_UP, "the bucket is unavailable").await;
    bucket.restart().await;
    assert_eq!(objects_with(&bucket, "/backups/"), first);

    bossctl.succeed(&BACK_UP).await;
    cluster.admin().create(record("confidential", "x")).await.unwrap();
    bossctl.succeed(&BACK_UP).await;
    assert_eq!(cluster.admin().status().await.unwrap().alarms, Vec::<String>::new());
    assert!(!bucket.contains("confidential"));
    cluster.kill_all_servers();

    let config = server_config(&cluster, 1);
    let listed =
        bossctl.succeed(&["cluster", "snapshot", "list", "--server-config", &config]).await;
    let names: Vec<_> = listed.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    assert!(names.len() == 2 && !first[0].contains(names[0]), "{listed}");
    let file = cluster.dir().join("fetched").display().to_string();
    let fetch = ["cluster", "snapshot", "fetch", &file, "--server-config", &config];
    let fetch_older = [&fetch[..], &["--backup", names[0]]].concat();
    let part =
        objects_with(&bucket, names[0]).into_iter().find(|path| path.ends_with(".0")).unwrap();
    bucket.overwrite(&part, "damaged");
    expect_failure(&bossctl, &fetch_older, "is corrupt").await;
    bucket.remove(&part);
    expect_failure(&bossctl, &fetch_older, "the bucket has no object").await;
    assert!(bossctl.succeed(&fetch).await.contains(names[1]));

    // A registry that is initialized anew with the saved keys must not replace the backups.
    let before = objects_with(&bucket, "/backups/");
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.start_server_with(1, &["--initialize"]);
    let is_refused = async || {
        let output = bossctl.run(&BACK_UP).await;
        wait::holds(output.stderr.contains("belongs to another registry"), format!("{output:?}"))
    };
    cluster.wait("the empty registry is refused", is_refused).await;
    assert_eq!(objects_with(&bucket, "/backups/"), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_snapshot_in_the_bucket_survives_every_node_and_is_collected_after_its_backups() {
    if !requirements::is_root() {
        return;
    }
    let Some(bucket) = Bucket::start().await else { return };
    let mut cluster = start_cluster(&bucket, Spec::default(), "backups_kept = 1").await;
    let bossctl = Bossctl::of(&cluster);
    import_shell(&cluster, &[]).await;
    let source = start_pod(&cluster, 1, sleeper("source", shell_image::NAME, "node-1")).await;
    let write = "echo confidential > /text; busybox head -c 5000000 /dev/urandom > /large";
    shell(&source, write).await.unwrap();
    let inspect = "busybox sha256sum /text /large";
    let expected = shell(&source, inspect).await.unwrap();

    bucket.set_quota(1);
    bossctl.succeed(&["snapshot", "create", "source", "first", "--bucket", "--no-wait"]).await;
    let is_waiting = |status: &v1::PodSnapshotStatus| {
        (&*status.phase, &*status.reason) == ("Captured", "BucketFull")
    };
    wait_for_snapshot(&cluster, "first", "the full bucket is reported", is_waiting).await;
    assert_eq!(shell(&source, inspect).await.unwrap(), expected);
    bucket.set_quota(0);
    let is_stored = |status: &v1::PodSnapshotStatus| status.phase == "Ready" && status.in_bucket;
    wait_for_snapshot(&cluster, "first", "the upload is repeated", is_stored).await;
    assert!(!bucket.contains("confidential"));

    // The second snapshot shares the base image, which must survive the first.
    let of_first = objects_with(&bucket, "/objects/");
    shell(&source, "echo more > /more").await.unwrap();
    bossctl.succeed(&["snapshot", "create", "source", "second", "--bucket"]).await;
    let of_both = objects_with(&bucket, "/objects/");
    assert!(of_both.len() < 2 * of_first.len(), "{of_first:?} {of_both:?}");
    bossctl.succeed(&["delete", "snapshot", "first"]).await;
    bossctl.succeed(&BACK_UP).await;
    let is_collected = async || {
        let references = objects_with(&bucket, "/references/");
        let objects = objects_with(&bucket, "/objects/");
        wait::holds(references.len() == 1 && objects.len() < of_both.len(), format!("{objects:?}"))
    };
    cluster.wait("the first snapshot is collected", is_collected).await;

    source.remove(Some(0)).await.unwrap();
    cluster.kill_node(0);
    bossctl.succeed(&["delete", "node", "node-1"]).await;
    cluster.add_node("fresh").await;
    let copy = start_pod(&cluster, 1, sleeper("copy", &image("second"), "fresh")).await;
    assert_eq!(shell(&copy, inspect).await.unwrap(), expected);

    // A lost object is noticed by the next collection, and is uploaded again from the node.
    let is_replicated = |status: &v1::PodSnapshotStatus| status.nodes == ["fresh"];
    wait_for_snapshot(&cluster, "second", "the new node has a copy", is_replicated).await;
    let damaged = objects_with(&bucket, "/objects/");
    bucket.remove(&damaged[0]);
    bossctl.succeed(&BACK_UP).await;
    let is_repaired = async || {
        let objects = objects_with(&bucket, "/objects/");
        wait::holds(objects.iter().any(|path| !damaged.contains(path)), format!("{objects:?}"))
    };
    cluster.wait("the snapshot is uploaded again", is_repaired).await;
    wait_for_snapshot(&cluster, "second", "the snapshot is in the bucket", is_stored).await;
}
