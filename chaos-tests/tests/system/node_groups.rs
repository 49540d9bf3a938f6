//! Tests node groups with the shipped hook, and draining with a deadline.

mod long;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    moves::{counter, read},
    node_groups::LocalNodes,
    snapshots::shell,
};
use boss_client::Sandbox;
use boss_proto::v1::{self, NodeGroupStatus};

use crate::{
    hibernation::{assert_continues, assert_fails, cluster, large_counter, start},
    moves::{node_of, with_claim},
    snapshots::apply,
};

async fn apply_group(cluster: &Cluster, spec: &str) {
    let manifest = format!("kind: NodeGroup\nmetadata: {{name: workers}}\nspec: {{{spec}}}");
    apply(&Bossctl::of(cluster), &[&manifest]).await;
}

async fn wait_for(
    cluster: &Cluster,
    nodes: &LocalNodes,
    goal: &str,
    is_reached: impl Fn(&NodeGroupStatus) -> bool,
) -> NodeGroupStatus {
    let check = async || match nodes.status(cluster).await {
        Some(status) if is_reached(&status) => Ok(status),
        status => Err(format!("{:?}", status.map(|status| (status.nodes, status.failure)))),
    };
    cluster.wait(goal, check).await
}

/// Waits until the group's first node is in service, and stays for this reason.
async fn wait_until_kept(cluster: &Cluster, nodes: &LocalNodes, reason: &str) {
    let is_kept =
        |node: &v1::NodeGroupMember| node.phase == "Ready" && format!("{node:?}").contains(reason);
    wait_for(cluster, nodes, reason, |status| status.nodes.first().is_some_and(is_kept)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_grows_from_zero_and_shrinks_without_losing_a_sandbox() {
    let Some(cluster) = cluster(Spec::default(), |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let spec = "max: 2, labels: {tier: spot}, scaleInDelaySeconds: 1, scaleInUtilization: 90";
    apply_group(&cluster, spec).await;
    assert_fails(&bossctl, r#"patch nodegroup workers -p {"spec":{"min":3}}"#, "spec.min").await;
    assert_fails(&bossctl, "node autoscale workers --hook typo", "executable").await;
    let nodes = LocalNodes::new(&cluster, "workers", "");
    let _autoscaler = nodes.start(&[]);
    let client = cluster.client(1);
    let first = start(&client, large_counter(&cluster, "first").await).await;

    let pod = with_claim(&cluster, large_counter(&cluster, "second").await).await;
    let second = Sandbox::create(&client, pod).await.unwrap();
    cluster.wait_for_phase("second", "Running").await;
    let added = node_of(&second).await;
    assert!(bossctl.succeed(&["get", "nodes", "-l", "tier=spot"]).await.contains(&added));
    shell(&second, "echo kept > /data/file").await.unwrap();
    bossctl.succeed(&["snapshot", "create", "second", "saved", "--replicas", "1"]).await;
    let reading = read(&second).await.unwrap();
    wait_until_kept(&cluster, &nodes, "fits no other node").await;

    first.delete(Some(0)).await.unwrap();
    wait_for(&cluster, &nodes, "the group is empty", |status| status.nodes.is_empty()).await;
    assert_eq!(nodes.calls(), [format!("add {added}"), format!("remove {added}")]);
    assert!(!nodes.directory.join(&added).exists());
    assert_fails(&bossctl, &format!("get node {added}"), &added).await;
    assert_continues(&second, &reading).await;
    assert_eq!(shell(&second, "cat /data/file").await.unwrap(), "kept\n");
    let saved = cluster.admin().get::<v1::PodSnapshot>("default", "saved").await.unwrap();
    assert_eq!(saved.status.unwrap().nodes, ["node-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_of_a_full_cluster_grows_a_group_whose_last_node_stays_for_its_records() {
    let Some(cluster) = cluster(Spec::default(), |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    apply_group(&cluster, "max: 1, scaleInDelaySeconds: 1").await;
    let nodes = LocalNodes::new(&cluster, "workers", "");
    let autoscaler = nodes.start(&[]);
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    let reading = read(&sandbox).await.unwrap();
    bossctl.succeed(&["drain", "node-1"]).await;
    assert_continues(&sandbox, &reading).await;
    assert_ne!(node_of(&sandbox).await, "node-1");

    sandbox.remove(Some(0)).await.unwrap();
    let remove_image = async || {
        let output = bossctl.run(&["image", "rm", "localhost/shell"]).await;
        boss_chaos_tests::wait::holds(output.code == 0, output.stderr)
    };
    cluster.wait("the node has no other only copy", remove_image).await;
    wait_until_kept(&cluster, &nodes, "the records of sandboxes").await;
    drop(autoscaler);
    let _autoscaler = nodes.start(&["--discard-records"]);
    wait_for(&cluster, &nodes, "the group is empty", |status| status.nodes.is_empty()).await;
}
