//! Tests the recoveries that wait for every node's inventory, or for a node's lease.

use std::fs;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    bucket::Bucket,
    cluster::{Cluster, Spec},
    moves::{counter, read},
    requirements, wait,
};
use boss_client::{Sandbox, drain::Drained};

use super::{BOX, create_workspace, follow_advice, restore, run, wait_for_output};
use crate::{
    containers,
    hibernation::{assert_continues, cluster, start},
};

const SAFE_CLASS: &str = "kind: StorageClass\nmetadata: {name: safe}\nsnapshots: {schedule: '0 0 30 2 *', restoreOnNodeLoss: true}";
const SAFE_CLAIM: &str = "kind: PersistentVolumeClaim\nmetadata: {name: safe}\nspec: {storageClassName: safe, resources: {requests: {storage: 1Mi}}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_that_has_woken_from_the_bucket_since_the_backup_does_not_go_back() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    let agent = start(&cluster.client(1), counter("agent")).await;
    run(&cluster, "suspend --hibernate --bucket agent").await;
    let mut reading = None;
    let id = restore(&mut cluster, async |cluster: &Cluster| {
        reading = read(&agent).await.ok();
        run(cluster, "exec agent -- sh -c :>/later").await;
    })
    .await;
    wait_for_output(&cluster, "exec agent -- busybox ls /later", "later").await;
    let agent = Sandbox::named(&cluster.client(id), "default", "agent");
    assert_continues(&agent, &reading.expect("the counter has woken")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_that_was_stored_in_the_bucket_since_the_backup_wakes_with_its_claim() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    run(&cluster, &format!("run -d --name box -v rows:/data {BOX} sleep 600")).await;
    run(&cluster, "annotate pvc rows boss.dev/erase-on-delete=true").await;
    // The backup needs the namespace's data key.
    run(&cluster, "volume snapshot rows first").await;
    let id = restore(&mut cluster, async |cluster: &Cluster| {
        run(cluster, "exec box -- sh -c :>/data/later").await;
        run(cluster, "suspend --hibernate --bucket box").await;
    })
    .await;
    bucket.configure(&cluster, "");
    cluster.stop_server(id).await;
    cluster.start_server(id);
    wait_for_output(&cluster, "events", "bossctl cluster snapshot fetch").await;
    wait_for_output(&cluster, "events", "was stored in the bucket after the backup").await;
    wait_for_output(&cluster, "exec box -- busybox ls /data", "later").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_names_the_claim_that_was_created_again_since_the_backup() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    run(&cluster, &format!("run --rm -v rows:/data {BOX} sh -c :>/data/old")).await;
    restore(&mut cluster, async |cluster: &Cluster| {
        run(cluster, "delete pvc rows").await;
        run(cluster, &format!("run --rm -v rows:/data {BOX} sh -c :>/data/new")).await;
    })
    .await;
    follow_advice(&cluster, "volume restore").await;
    let list = format!("run --rm -v rows-newest:/data {BOX} busybox ls /data");
    assert_eq!(run(&cluster, &list).await, "new\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_whose_newest_snapshot_is_lost_with_its_node_gets_the_one_in_the_bucket() {
    let Some(bucket) = Bucket::start().await else { return };
    let Some(mut cluster) = cluster(Spec::default(), |cluster| bucket.configure(cluster, "")).await
    else {
        return;
    };
    super::apply(&super::Bossctl::of(&cluster), &[SAFE_CLASS, SAFE_CLAIM]).await;
    run(&cluster, &format!("run --rm -v safe:/data {BOX} sh -c :>/data/kept")).await;
    run(&cluster, "volume snapshot safe stored --bucket").await;
    run(&cluster, "volume snapshot safe local").await;
    replace_disk(&mut cluster);
    wait_for_output(&cluster, "events", "the files of StorageSnapshot stored").await;
    assert_eq!(
        run(&cluster, &format!("run --rm -v safe:/data {BOX} busybox ls /data")).await,
        "kept\n"
    );
}

fn replace_disk(cluster: &mut Cluster) {
    cluster.kill_node(0);
    let state = cluster.node_state_dir(0);
    fs::rename(&state, state.with_extension("lost")).expect("the state directory exists");
    bossctl_bootstrap::dev::shell_image::preload(cluster.layout())
        .expect("this machine has a shell");
    cluster.start_node(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_new_disk_gets_claims_and_pods_from_their_snapshots() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = containers::cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    run(&cluster, "cordon node-2").await;
    create_workspace(&cluster, "{policy: Recreate, afterSeconds: 5}").await;
    run(&cluster, &format!("run --rm -v rows:/data {BOX} sh -c :>/data/table")).await;
    run(&cluster, "volume snapshot rows saved").await;
    super::apply(&super::Bossctl::of(&cluster), &[SAFE_CLASS, SAFE_CLAIM]).await;
    run(&cluster, &format!("run --rm -v safe:/data {BOX} sh -c :>/data/kept")).await;
    run(&cluster, "volume snapshot safe first").await;

    replace_disk(&mut cluster);
    wait_for_output(&cluster, "events", "RestoredFromSnapshot").await;
    follow_advice(&cluster, "volume restore --snapshot").await;
    for (claim, file) in [("safe", "kept\n"), ("rows-restored", "table\n")] {
        let list = format!("run --rm -v {claim}:/data {BOX} busybox ls /data");
        assert_eq!(run(&cluster, &list).await, file);
    }
    wait_for_output(&cluster, "exec box -- cat /work", "precious").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_orphans_of_a_restore_count_as_only_copies() {
    let Some(mut cluster) = cluster(Spec::default(), |_| ()).await else { return };
    let after_backup = async |cluster: &Cluster| {
        run(cluster, &format!("run -d --name box -v rows:/data {BOX} sleep 600")).await;
        run(cluster, "snapshot create box files").await;
        let snapshot = "kind: StorageSnapshot\nmetadata: {name: rows}\nspec: {claimName: rows}";
        crate::snapshots::apply(&Bossctl::of(cluster), &[snapshot]).await;
        wait_for_output(cluster, "get storagesnapshots", "Ready").await;
    };
    let id = restore(&mut cluster, after_backup).await;
    let client = cluster.client(id);
    let are_listed = async || {
        let found = format!("{:?}", client.files_only_on("node-1", Drained::Yes).await);
        let kinds = ["OrphanedPods", "Claims", "StorageSnapshots", "orphaned-snapshot"];
        wait::holds(kinds.iter().all(|kind| found.contains(kind)), &found)
    };
    cluster.wait("all orphans are listed", are_listed).await;
}
