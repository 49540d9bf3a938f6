//! Tests of the cost of placements in a large cluster, measured in node evaluations.

use std::collections::HashMap;

use boss_proto::v1::{EnvVar, PodSpec};
use boss_server_fixtures::{node, pod, spec};

use super::{
    super::{Cluster, EVALUATED_MIN, FEASIBLE_MIN, place},
    EVALUATED, labelled,
};

const NODES: usize = 1_000;

fn large_cluster() -> Cluster {
    let mut cluster = Cluster::default();
    for number in 0..NODES {
        cluster.set_node(node(&format!("n{number} label=kubernetes.io/hostname:n{number}")));
    }
    EVALUATED.set(0);
    cluster
}

/// Places a pod and marks it as running.
fn place_and_start(cluster: &mut Cluster, number: usize, spec: PodSpec) -> String {
    let name = format!("p{number}");
    let placement = place(cluster, &pod(&name, spec.clone(), "", "")).expect("there is room");
    cluster.set_pod(pod(&name, spec, placement.node.as_str(), "Running"));
    placement.node.to_string()
}

#[test]
fn pods_of_many_templates_cost_a_few_nodes_each_and_are_spread_over_all() {
    let mut cluster = large_cluster();
    // This pod's anti-affinity matches none of the others.
    let db = pod("loner", spec("apart=app:db"), "n0", "Running");
    cluster.set_pod(labelled(&db, &[("app", "db")]));
    let mut by_node: HashMap<String, usize> = HashMap::new();
    let pods = 3 * NODES;
    for number in 0..pods {
        let mut spec = spec(&format!("cpu=10m image=app:{}", number / 100 % 10));
        let variable = EnvVar { name: "ID".into(), value: number.to_string(), ..EnvVar::default() };
        spec.containers[0].env.push(variable);
        *by_node.entry(place_and_start(&mut cluster, number, spec)).or_default() += 1;
    }
    assert!(EVALUATED.get() <= pods * 3 * EVALUATED_MIN, "{}", EVALUATED.get());
    let max_per_node = by_node.values().max().copied();
    assert!(
        by_node.len() >= NODES * 9 / 10 && max_per_node <= Some(6),
        "{}, {max_per_node:?}",
        by_node.len()
    );
    assert!(cluster.pods().all(|(pod, _)| pod.is_encoded_only()), "no pod is kept decoded");
}

#[test]
fn a_pod_finds_its_named_node_or_a_node_with_its_image_without_a_full_scan() {
    let mut cluster = large_cluster();
    cluster.set_node(node("n777 image=debian:12"));
    assert_eq!(place_and_start(&mut cluster, 0, spec("image=debian:12")), "n777");
    let mut pinned = spec("");
    pinned.node_selector.insert("kubernetes.io/hostname".into(), "n888".into());
    assert_eq!(place_and_start(&mut cluster, 1, pinned), "n888");
    assert!(EVALUATED.get() <= 2 * (FEASIBLE_MIN + 1), "{}", EVALUATED.get());
}

#[test]
fn a_pod_finds_the_only_node_that_fits() {
    let mut cluster = large_cluster();
    cluster.set_node(node("n999 label=zone:a"));
    assert_eq!(place_and_start(&mut cluster, 0, spec("zone=a")), "n999");
    assert_eq!(place_and_start(&mut cluster, 1, spec("zone=a apart=app:db")), "n999");
}

#[test]
fn a_pod_with_anti_affinity_gets_the_best_of_a_sample_of_the_nodes() {
    let mut cluster = large_cluster();
    let first = place_and_start(&mut cluster, 0, spec("apart=app:db"));
    assert_eq!(EVALUATED.get(), FEASIBLE_MIN);
    assert_ne!(place_and_start(&mut cluster, 1, spec("apart=app:db")), first);
}
