//! Tests that snapshots and volumes are retained while they may still be needed.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::Spec,
    requirements,
    snapshots::{shell, sleeper},
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

use super::{apply, assert_fails, start, status};
use crate::containers;

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_moves_a_snapshot_or_warns_about_its_only_copy() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    start(&cluster.client(1), sleeper("source", shell_image::NAME, "node-1")).await;
    bossctl.succeed(&["snapshot", "create", "source", "saved", "--replicas", "1"]).await;
    bossctl.succeed(&["drain", "node-1", "--force"]).await;
    assert_eq!(status(&cluster, "saved").await.nodes, ["node-2"]);
    let last = bossctl.run(&["drain", "node-2"]).await;
    assert!(
        last.code == 0 && last.stderr.contains("only copy of snapshot default/saved"),
        "{last:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_snapshot_stays_for_templates_and_for_pods_that_can_start_again() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    start(&cluster.client(1), sleeper("source", shell_image::NAME, "node-1")).await;
    let names = ["of-pool", "of-pod", "unused"];
    for name in names {
        bossctl.succeed(&["snapshot", "create", "source", name]).await;
    }
    let pool = "kind: SandboxPool\nmetadata: {name: empty}\n\
                spec: {buffer: 0, template: {spec: {containers: [{image: snapshot.boss.dev/of-pool}]}}}";
    apply(&bossctl, &[pool]).await;
    bossctl
        .succeed(&["run", "--name", "ended", "--network", "none", "--from", "of-pod", "--", "true"])
        .await;
    cluster.wait_for_phase("ended", "Succeeded").await;
    for name in names {
        bossctl.succeed(&["patch", "snapshot", name, "-p", r#"{"spec": {"ttlSeconds": 0}}"#]).await;
    }
    cluster.wait_until_deleted::<v1::PodSnapshot>("default", "unused").await;
    bossctl.succeed(&["get", "snapshot", "of-pool", "of-pod"]).await;
    bossctl.succeed(&["delete", "pool", "empty"]).await;
    cluster.wait_until_deleted::<v1::PodSnapshot>("default", "of-pool").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_pod_is_restored_with_a_new_lifetime_or_not_at_all() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let source = start(&cluster.client(1), sleeper("source", shell_image::NAME, "node-1")).await;
    shell(&source, "echo kept > /file").await.unwrap();
    bossctl.succeed(&["snapshot", "create", "source", "saved"]).await;
    let expire = async |expires_at: &str, after_seconds: u32| {
        let expiry = serde_json::json!({ "expiresAt": expires_at, "afterSeconds": after_seconds, "action": "Stop" });
        let patch = serde_json::json!({ "spec": { "expiry": expiry } }).to_string();
        bossctl.succeed(&["patch", "pod", "source", "-p", &patch]).await;
    };
    expire("2020-01-01T00:00:00Z", 0).await;
    cluster.wait_for_phase("source", "Pending").await;
    assert_fails(&bossctl, "snapshot restore source saved", "has expired").await;
    expire("2021-01-01T00:00:00Z", 600).await;
    bossctl.succeed(&["snapshot", "restore", "source", "saved"]).await;
    assert_eq!(bossctl.succeed(&["exec", "source", "--", "cat", "/file"]).await, "kept\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_contains_a_mount_point_cannot_be_removed_or_moved() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let run = "run -d --name box --network none --pull never --stop-timeout 0 \
               -v data:/work/deep/data -v other:/other localhost/shell sleep 600";
    bossctl.succeed(&run.split(' ').collect::<Vec<_>>()).await;
    let write = "echo one > /work/file; echo two > /work/deep/data/file";
    bossctl.succeed(&["exec", "box", "--", "sh", "-c", write]).await;
    assert_fails(&bossctl, "file rm -r box:/work", "mount point \"/work/deep/data\"").await;
    assert_fails(&bossctl, "file mv box:/work box:/other/work", "mount point").await;
    let read = ["exec", "box", "--", "cat", "/work/file", "/work/deep/data/file"];
    assert_eq!(bossctl.succeed(&read).await, "one\ntwo\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_does_not_count_the_copy_of_a_snapshot_on_a_lost_node() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = containers::cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    start(&cluster.client(1), sleeper("source", shell_image::NAME, "node-1")).await;
    bossctl.succeed(&["snapshot", "create", "source", "saved", "--replicas", "2"]).await;
    cluster.kill_node(0);
    bossctl
        .succeed(&["wait", "node/node-1", "--for", "condition=Ready=Unknown", "--timeout", "2m"])
        .await;
    let drain = bossctl.run(&["drain", "node-2"]).await;
    assert!(drain.stderr.contains("only copy of snapshot default/saved"), "{drain:?}");
}
