//! Tests moves and hibernation while servers, nodes and the bucket fail.

mod inodes;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    bucket::Bucket,
    cluster::{Cluster, Spec},
    criu,
    moves::{counter, move_under_faults, read},
    requirements,
    snapshots::shell,
    wait,
};
use boss_client::Sandbox;
use boss_proto::{hibernation, lifetime, storage_snapshots, v1};

use super::{node_of, wait_until_no_snapshot_is_left, with_claim};
use crate::{
    hibernation::{assert_continues, assert_fails, cluster, event, start},
    snapshots::apply,
};

/// Kills the agent of a node, and deletes the Node.
async fn lose_node(cluster: &mut Cluster, name: &str) {
    cluster.kill_node(usize::from(name == cluster.node_name(1)));
    Bossctl::of(cluster).succeed(&["delete", "node", name]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_never_goes_back_or_runs_twice_whoever_is_killed() {
    if !requirements::is_root() || criu::program().is_none() {
        return;
    }
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 2, ..Spec::default() }).await;
    let checks = move_under_faults(&mut cluster).await;
    assert!(checks[0].verdict.is_valid(), "{:?}", checks[0].verdict);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_in_the_bucket_outlives_its_node() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let agent = start(&cluster.client(1), with_claim(&cluster, counter("agent")).await).await;
    shell(&agent, "echo kept > /data/file").await.unwrap();
    let first = read(&agent).await.unwrap();
    let node = node_of(&agent).await;
    bossctl.succeed(&["suspend", "--hibernate", "--bucket", "agent"]).await;
    assert_eq!(node_of(&agent).await, "");
    assert!(bossctl.succeed(&["ps"]).await.contains("Hibernated"));
    assert_fails(&bossctl, "move agent", "wakes on any node").await;
    lose_node(&mut cluster, &node).await;

    let second = assert_continues(&agent, &first).await;
    assert_eq!(shell(&agent, "cat /data/file").await.unwrap(), "kept\n");
    // Otherwise the memory could be restored a second time.
    wait_until_no_snapshot_is_left(&cluster).await;
    assert!(hibernation::is_in_bucket(&agent.hibernate(None).await.unwrap()));
    bossctl.succeed(&["resume", "agent"]).await;
    assert_continues(&agent, &second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_claim_stays_for_its_pod_in_the_bucket_and_then_follows_its_reclaim_policy() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let Some(cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let run = async |line: &str| bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    let store_and_delete_claim = async || {
        let agent = start(&cluster.client(1), with_claim(&cluster, counter("agent")).await).await;
        shell(&agent, "echo kept > /data/file").await.unwrap();
        run("suspend --hibernate --bucket agent").await;
        run("delete pvc --all --no-wait").await;
        agent
    };
    let delete_pod = async || {
        run("rm -f agent").await;
        let is_gone = async || wait::holds(run("get pvc -o name").await.is_empty(), "it exists");
        cluster.wait("the claim is removed", is_gone).await;
    };
    let agent = store_and_delete_claim().await;
    assert!(run("get pvc").await.contains("Terminating"));
    assert_eq!(shell(&agent, "cat /data/file").await.unwrap(), "kept\n");
    delete_pod().await;
    store_and_delete_claim().await;
    delete_pod().await;
    wait_until_no_snapshot_is_left(&cluster).await;

    let class = "{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: boss.dev/local,
        reclaimPolicy: Retain,
        metadata: {name: keep, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}}";
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], class).await.code, 0);
    store_and_delete_claim().await;
    delete_pod().await;
    // A pod of the same name has the controller check the snapshots of its predecessor again.
    start(&cluster.client(1), counter("agent")).await;
    let has_one = async || {
        let names = run("get storagesnapshots -o jsonpath={.items[*].metadata.name}").await;
        wait::holds(names.split_whitespace().count() == 1, &names).map(|()| names)
    };
    let name = cluster.wait("only the snapshot of the claim is left", has_one).await;
    run(&format!("volume restore --snapshot {} --claim reader", name.trim())).await;
    let reader = start(&cluster.client(1), with_claim(&cluster, counter("reader")).await).await;
    assert_eq!(shell(&reader, "cat /data/file").await.unwrap(), "kept\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_claim_that_pods_share_stays_for_the_one_in_the_bucket() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let Some(cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let run = async |line: &str| bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    let (store, store_other) =
        ("suspend --hibernate --bucket agent", "suspend --hibernate --bucket other");
    let (delete, delete_other) = ("delete pvc agent --no-wait", "rm -f other");
    for lines in [
        &[store, delete_other, delete][..],
        &[delete, store, delete_other],
        // The claim leaves its node with the second pod, and returns with it.
        &[store, store_other, delete, "resume other", delete_other],
    ] {
        let mut pod = with_claim(&cluster, counter("agent")).await;
        let agent = start(&cluster.client(1), pod.clone()).await;
        "other".clone_into(&mut pod.metadata.get_or_insert_default().name);
        start(&cluster.client(1), pod).await;
        shell(&agent, "echo kept > /data/file").await.unwrap();
        for line in lines {
            run(line).await;
        }
        assert_eq!(shell(&agent, "cat /data/file").await.unwrap(), "kept\n", "{lines:?}");
        assert!(run("get pvc").await.contains("Terminating"), "{lines:?}");
        run("rm -f agent").await;
        let is_gone = async || wait::holds(run("get pvc -o name").await.is_empty(), "it exists");
        cluster.wait("the claim is removed", is_gone).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_takes_the_snapshot_that_it_started_from_into_the_bucket() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    // This node gets no copy of the snapshots.
    bossctl.succeed(&["cordon", "node-2"]).await;
    let source = start(&cluster.client(1), counter("source")).await;
    let first = read(&source).await.unwrap();
    let name = bossctl.succeed(&["fork", "source", "--memory"]).await;
    let fork = Sandbox::named(&cluster.client(1), "default", name.trim());
    bossctl.succeed(&["suspend", "--hibernate", "--bucket", name.trim()]).await;
    assert_fails(&bossctl, "delete podsnapshots --all", "cannot wake without").await;

    bossctl.succeed(&["snapshot", "create", "source", "saved", "--memory"]).await;
    bossctl.succeed(&["snapshot", "restore", "source", "saved"]).await;
    bossctl.succeed(&["delete", "podsnapshot", "saved"]).await;
    assert_fails(&bossctl, "suspend --hibernate --bucket source", "was deleted").await;
    assert_continues(&source, &first).await;

    lose_node(&mut cluster, "node-1").await;
    bossctl.succeed(&["uncordon", "node-2"]).await;
    assert_continues(&fork, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_waits_until_the_previous_pod_has_released_its_claim() {
    let Some(cluster) = cluster(Spec { servers: 1, nodes: 1, ..Spec::default() }, |_| ()).await
    else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let agent = start(&cluster.client(1), with_claim(&cluster, counter("agent")).await).await;
    bossctl.succeed(&["snapshot", "create", "agent", "saved"]).await;
    for _ in 0..8 {
        // Many files make the removal of the previous pod slow.
        shell(&agent, "for n in $(busybox seq 1000); do : > /$n; done").await.unwrap();
        bossctl.succeed(&["snapshot", "restore", "agent", "saved"]).await;
        shell(&agent, "test ! -e /1").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_snapshot_has_two_copies_while_the_other_node_is_cordoned() {
    let Some(cluster) = cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }, |_| ()).await
    else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["cordon", "node-2"]).await;
    start(&cluster.client(1), with_claim(&cluster, counter("agent")).await).await;
    bossctl.succeed(&["volume", "snapshot", "agent", "saved"]).await;
    let (snapshots, _) = cluster.admin().list::<v1::StorageSnapshot>("default").await.unwrap();
    assert_eq!(snapshots[0].status.as_ref().unwrap().nodes, ["node-1", "node-2"]);
    bossctl.succeed(&["drain", "node-2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_pod_is_recreated_with_the_files_of_its_last_scheduled_snapshot() {
    let Some(mut cluster) = cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }, |_| ()).await
    else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let class = "kind: StorageClass\nmetadata: {name: safe}\nsnapshots: {schedule: '@every 2s'}";
    apply(&bossctl, &[class]).await;
    let mut pod = counter("agent");
    let spec = pod.spec.get_or_insert_default();
    spec.containers[0].command = ["sleep", "600"].map(str::to_owned).into();
    spec.recovery = Some(v1::Recovery {
        policy: "Recreate".to_owned(),
        after_seconds: Some(0),
        ..Default::default()
    });
    let agent = start(&cluster.client(1), pod).await;
    shell(&agent, "echo kept > /file").await.unwrap();
    // The cluster has no bucket, so the pod stays on its node.
    assert_fails(&bossctl, "suspend --hibernate --bucket agent", "not stored in the bucket").await;
    assert_eq!(shell(&agent, "cat /file").await.unwrap(), "kept\n");

    bossctl.succeed(&["annotate", "pod", "agent", "boss.dev/snapshot-class=safe"]).await;
    let has_snapshot = async || {
        let (snapshots, _) = cluster.admin().list::<v1::StorageSnapshot>("default").await.unwrap();
        let is_usable = |snapshot| {
            storage_snapshots::is_scheduled(snapshot)
                && storage_snapshots::obstacle(snapshot).is_none()
        };
        wait::holds(snapshots.iter().any(is_usable), format!("{snapshots:?}"))
    };
    cluster.wait("a scheduled snapshot is Ready", has_snapshot).await;
    let before = agent.pod().await.unwrap();
    lose_node(&mut cluster, &node_of(&agent).await).await;
    let message = event(&cluster, "agent", "Recreated").await;
    assert!(message.contains("s old") && message.contains("processes"), "{message}");
    assert_eq!(shell(&agent, "cat /file").await.unwrap(), "kept\n");
    assert_eq!(lifetime::sandbox_uid(&agent.pod().await.unwrap()), lifetime::sandbox_uid(&before));
}
