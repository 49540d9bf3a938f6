//! Tests a node with several pod ranges, and one with many pod addresses.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Isolation, Placement, Spec},
    net, requirements,
    snapshots::{shell, sleeper},
    wait,
};
use boss_proto::{prefix::DENSE_NODE_ADDRESSES, v1};
use bossctl_bootstrap::dev::shell_image::NAME as IMAGE;
use futures_util::future::join_all;
use serde_json::json;

use crate::hibernation::start;

fn server(name: &str, node: &str) -> v1::Pod {
    let mut pod = sleeper(name, IMAGE, node);
    let spec = pod.spec.as_mut().unwrap();
    spec.network = Some(v1::Network { mode: "nat".to_owned(), ..Default::default() });
    spec.containers[0].command = ["busybox", "httpd", "-f", "-h", "/etc"].map(str::to_owned).into();
    pod
}

#[test]
fn a_full_node_uses_an_added_range_without_disturbing_its_pods() {
    if requirements::are_met(&[]) {
        net::in_new_namespaces(async || check_added_range().await).unwrap();
    }
}

async fn check_added_range() {
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
    let mut cluster = crate::containers::cluster(spec).await;
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    let assign = async |ranges: &[&str]| {
        let patch = json!({"spec": {"podCIDRs": ranges}}).to_string();
        bossctl.succeed(&["patch", "node", "node-1", "-p", &patch]).await
    };
    assign(&["10.1.0.0/28"]).await;
    let remote = start(&client, server("remote", "node-2")).await;
    let first = (0..13).map(|index| start(&client, server(&format!("first-{index}"), "node-1")));
    let local = join_all(first).await.remove(0);
    let before = local.pod().await.unwrap().status.unwrap();
    cluster.admin().create(server("added", "node-1")).await.unwrap();
    assign(&["10.1.0.0/28", "10.2.0.0/28"]).await;
    let added = cluster.wait_for_phase("added", "Running").await.status.unwrap().pod_ip;
    assert!(added.starts_with("10.2.0."), "{added}");
    for _ in 0..2 {
        for from in [&local, &remote] {
            let script = format!("busybox timeout 2 busybox wget -qO- http://{added}/hostname");
            let connects =
                async || wait::holds(shell(from, &script).await?.trim() == "added", "another pod");
            cluster.wait("a pod reaches the added range", connects).await;
        }
        cluster.kill_node(0);
        cluster.start_node(0);
        let name = format!("later-{}", boss_proto::ids::Uid::random());
        start(&client, server(&name, "node-1")).await;
    }
    let after = local.pod().await.unwrap().status.unwrap();
    assert_eq!((after.pod_ip, after.attempt), (before.pod_ip, before.attempt));
}

#[test]
fn a_new_pod_on_a_dense_node_is_reachable_without_a_write_of_the_node() {
    if requirements::are_met(&[]) {
        net::in_new_namespaces(async || check_dense_node().await).unwrap();
    }
}

async fn check_dense_node() {
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
    let cluster = crate::containers::cluster(spec).await;
    let client = cluster.client(1);
    let remote = start(&client, server("remote", "node-2")).await;
    let pods = (0..DENSE_NODE_ADDRESSES).map(|index| server(&format!("first-{index}"), "node-1"));
    join_all(pods.map(|pod| start(&client, pod))).await;
    let listed = async || -> usize {
        let status = client.api::<v1::Node>("").get("node-1").await.unwrap().status.unwrap();
        status.pod_addresses.iter().map(|namespace| namespace.ips.len()).sum()
    };
    let is_dense = async || wait::holds(listed().await == DENSE_NODE_ADDRESSES, "it lists fewer");
    cluster.wait("the Node lists all pods", is_dense).await;
    let added = start(&client, server("added", "node-1")).await;
    let address = added.pod().await.unwrap().status.unwrap().pod_ip;
    let script = format!("busybox timeout 2 busybox wget -qO- http://{address}/hostname");
    let connects =
        async || wait::holds(shell(&remote, &script).await?.trim() == "added", "another pod");
    cluster.wait("a pod on another node reaches the new one", connects).await;
    assert_eq!(listed().await, DENSE_NODE_ADDRESSES);
}
