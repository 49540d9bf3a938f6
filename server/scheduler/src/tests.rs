//! Table and property tests of placement.

mod locality;
mod profiles;
mod scale;

use std::{cell::Cell, sync::Arc};

use boss_proto::{ids::NodeName, v1::PodSpec};
use boss_raft_state::{
    Record,
    feasible::{ResourceAmounts, feasible},
};
use boss_server_fixtures::{node, pod, spec};
use proptest::prelude::*;

use super::*;

thread_local! {
    /// The number of node evaluations in this test.
    pub(super) static EVALUATED: Cell<usize> = const { Cell::new(0) };
}

/// Returns a copy of the record with these labels added.
pub(crate) fn labelled(record: &Record, labels: &[(&str, &str)]) -> Arc<Record> {
    let mut object = (*record.object).clone();
    let metadata = object.metadata_mut().expect("test objects have metadata");
    metadata.labels.extend(labels.iter().map(|(key, value)| (key.to_string(), value.to_string())));
    boss_server_fixtures::record(object)
}

/// Places a pod of which only the spec matters.
fn place(cluster: &mut Cluster, spec: &PodSpec) -> Result<Placement, NoFit> {
    super::place(cluster, &pod("new", spec.clone(), "", ""))
}

pub(crate) fn cluster(nodes: &str) -> Cluster {
    let mut cluster = Cluster::default();
    for text in nodes.split('|').filter(|text| !text.trim().is_empty()) {
        cluster.set_node(node(text.trim()));
    }
    cluster
}

#[track_caller]
fn check(nodes: &str, pod: &str, expected: &str) {
    let actual = match place(&mut cluster(nodes), &spec(pod)) {
        Ok(placement) => placement.node.to_string(),
        Err(no_fit) => no_fit.message(),
    };
    assert_eq!(actual, expected, "pod {pod} on {nodes}");
}

#[test]
fn nodes_that_cannot_take_the_pod_are_skipped() {
    check("n1 cpu=1 | n2 cpu=8", "cpu=2", "n2");
    check("n1 cordoned | n2", "cpu=2", "n2");
    check("n1 unready | n2", "cpu=2", "n2");
    check("n1 short=DiskPressure | n2", "cpu=2", "n2");
    check("n1 taint=gpu | n2", "cpu=2", "n2");
    check("n1 | n2 label=zone:b | n3 label=zone:a", "zone=a", "n3");
    check("n1 | n2 class=wasm", "class=wasm", "n2");
}

#[test]
fn a_named_seccomp_profile_needs_a_provider_that_declares_the_feature() {
    let mut spec = spec("class=wasm");
    spec.containers.resize_with(1, Default::default);
    spec.security.get_or_insert_default().syscall_policy = "strict".to_owned();
    let placed = place(&mut cluster("n1 class=wasm"), &spec).map(|placement| placement.node);
    let message = placed.expect_err("the profile must not be ignored").message();
    assert!(message.contains("spec.security.syscallPolicy"), "{message}");
}

#[test]
fn a_pod_whose_provider_has_no_host_devices_is_told_the_field() {
    let mut spec = spec("class=wasm");
    spec.security.get_or_insert_default().host_devices = vec!["/dev/fuse".to_owned()];
    let placed = place(&mut cluster("n1 class=wasm"), &spec).map(|placement| placement.node);
    let message = placed.expect_err("the field must not be ignored").message();
    assert!(message.contains("spec.security.hostDevices"), "{message}");
}

#[test]
fn a_node_gets_no_more_pods_with_their_own_network_than_its_pod_cidr_has_addresses() {
    let mut cluster = cluster("n1 cidr=10.128.0.0/29");
    let own_network = spec("network=nat");
    let host = spec("network=host");
    cluster.set_pod(pod("host", host.clone(), "n1", "Running"));
    for number in 0..4 {
        cluster.set_pod(pod(&format!("own-{number}"), own_network.clone(), "n1", "Running"));
    }
    let last = place(&mut cluster, &own_network).expect("one of five addresses is free");
    cluster.assume(pod("last", own_network.clone(), "", ""), &last);
    let message = place(&mut cluster, &own_network)
        .map(|placement| placement.node)
        .map_err(|no_fit| no_fit.message());
    assert_eq!(message, Err("0/1 nodes fit: 1 has no free pod IP address".to_owned()));
    assert!(place(&mut cluster, &host).is_ok());

    let stopped = PodSpec { run_state: "Stopped".into(), ..own_network.clone() };
    let freed_node = cluster.set_pod(pod("own-0", stopped, "n1", "Pending"));
    assert_eq!(freed_node, Some(NodeName::new("n1")));
    assert!(place(&mut cluster, &own_network).is_ok());
}

#[test]
fn an_unschedulable_pod_reports_every_reason() {
    check("", "cpu=1", "0/0 nodes fit: the cluster has no node; start boss-node on a machine");
    check(
        "n1 cpu=1.5 | n2 cpu=1 | n3 taint=x",
        "cpu=4",
        "0/3 nodes fit: 2 lack 4 cpu (free 1.5), 1 has taint x:NoSchedule",
    );
    check("n1 unready", "", "0/1 nodes fit: 1 is not ready");
    check("n1 short=DiskPressure", "", "0/1 nodes fit: 1 is under DiskPressure");
    check("n1 memory=512Mi", "memory=1Gi", "0/1 nodes fit: 1 lacks 1Gi memory (free 512Mi)");
}

#[test]
fn the_no_provider_message_names_the_parts_of_the_intent_that_failed() {
    let message = |pod: &str| {
        place(&mut cluster("n1 | n2"), &spec(pod)).expect_err("no provider fits").message()
    };
    assert!(
        message("class=vm").starts_with("no provider for class vm; 0/2 nodes fit: "),
        "{}",
        message("class=vm")
    );
    let network = message("network=tap");
    assert!(network.starts_with("no provider for network mode tap; "), "{network}");
    let isolation = message("isolation=hardwareVirtualized");
    assert!(
        isolation.starts_with("no provider for isolation hardwareVirtualized; "),
        "{isolation}"
    );
}

#[test]
fn nodes_are_ranked_by_preferences_then_speed_then_utilization_then_name() {
    check("n1 soft=old | n2 latency=900000", "cpu=1", "n2");
    check("n1 latency=90000 | n2 latency=900", "cpu=1", "n2");
    check("n1 cpu=2 | n2 cpu=16", "cpu=1", "n2");
    check("n2 | n1", "cpu=1", "n1");
}

#[test]
fn a_node_with_the_image_is_ready_before_one_that_must_fetch_it() {
    check("n1 cpu=16 | n2 cpu=2 image=debian:12", "cpu=1 image=debian:12", "n2");
    check("n1 cpu=16 | n2 cpu=2 image=debian:12", "cpu=1 image=debian:13", "n1");
    check("n1 | n2 latency=9000000 image=debian:12", "cpu=1 image=debian:12", "n1");
}

#[test]
fn measurements_within_noise_do_not_decide() {
    check("n1 cpu=2 latency=1100 | n2 cpu=16 latency=1900", "cpu=1", "n2");
}

#[test]
fn assumed_placements_use_resources_until_they_are_released() {
    let mut cluster = cluster("n1 cpu=1");
    let pod = pod("p", spec("cpu=1"), "", "");
    let placement = place(&mut cluster, &spec("cpu=1")).expect("there is room");
    cluster.assume(pod.clone(), &placement);
    assert!(place(&mut cluster, &spec("cpu=1")).is_err());
    assert_eq!(cluster.set_pod(pod), Some(NodeName::new("n1")), "an unbound pod takes nothing");
    assert!(place(&mut cluster, &spec("cpu=1")).is_ok());
}

#[test]
fn terminal_pods_use_no_resources() {
    let mut cluster = cluster("n1 cpu=1");
    cluster.set_pod(pod("p", spec("cpu=1"), "n1", "Running"));
    assert!(place(&mut cluster, &spec("cpu=1")).is_err());
    assert_eq!(
        cluster.set_pod(pod("p", spec("cpu=1"), "n1", "Succeeded")),
        Some(NodeName::new("n1"))
    );
    assert!(place(&mut cluster, &spec("cpu=1")).is_ok());
}

#[test]
fn pods_seen_before_their_node_count_once_it_appears() {
    let mut cluster = Cluster::default();
    cluster.set_pod(pod("p", spec("cpu=1"), "n1", "Running"));
    cluster.set_node(node("n1 cpu=1"));
    assert!(place(&mut cluster, &spec("cpu=1")).is_err());
}

fn any_node() -> impl Strategy<Value = String> {
    let flag = prop::sample::select(vec![
        "",
        " taint=x",
        " soft=y",
        " unready",
        " cordoned",
        " label=zone:a",
        " class=wasm",
    ]);
    (1_u32..8, 1_u32..8, flag, 500_u32..100_000).prop_map(|(cpu, memory, flag, latency)| {
        format!("cpu={cpu} memory={memory}Gi latency={latency}{flag}")
    })
}

fn any_pod() -> impl Strategy<Value = String> {
    let flag =
        prop::sample::select(vec!["", " tolerate=x", " zone=a", " class=wasm", " class=process"]);
    (100_u32..4_000, 1_u32..4, flag)
        .prop_map(|(millis, memory, flag)| format!("cpu={millis}m memory={memory}Gi{flag}"))
}

/// Places the pods in order, each taking the earlier placements into account.
fn fill(cluster: &mut Cluster, pods: &[String]) -> Vec<Option<NodeName>> {
    let place_one = |(number, text): (usize, &String)| {
        let placement = place(cluster, &spec(text)).ok()?;
        let candidate = cluster.candidate(&placement.node).expect("the chosen node exists");
        feasible(&spec(text), candidate.node, candidate.used)
            .expect("the chosen node can take the pod");
        cluster.assume(pod(&format!("p{number}"), spec(text), "", ""), &placement);
        Some(placement.node)
    };
    pods.iter().enumerate().map(place_one).collect()
}

fn named_nodes(nodes: &[String]) -> Vec<Arc<Record>> {
    nodes.iter().enumerate().map(|(number, text)| node(&format!("n{number} {text}"))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_node_is_ever_given_more_than_it_has(
        nodes in prop::collection::vec(any_node(), 0..6),
        pods in prop::collection::vec(any_pod(), 0..24),
    ) {
        let mut cluster = Cluster::default();
        named_nodes(&nodes).into_iter().for_each(|node| cluster.set_node(node));
        fill(&mut cluster, &pods);
        for (name, candidate) in cluster.candidates() {
            let status = candidate.node.status.as_ref().expect("test nodes have a status");
            let allocatable = ResourceAmounts::from_list(status.allocatable.as_ref().expect("test nodes have allocatable resources")).by_name();
            for ((resource, allocatable), (_, taken)) in allocatable.into_iter().zip(candidate.used.amounts.by_name()) {
                prop_assert!(taken <= allocatable, "{name} gives {taken} of {allocatable} {resource}");
            }
        }
    }

    #[test]
    fn a_cached_ranking_agrees_with_a_scan_of_all_nodes(
        nodes in prop::collection::vec(any_node(), 1..6),
        templates in prop::collection::vec(any_pod(), 1..7),
        steps in prop::collection::vec((0_usize..7, 0_u8..8, any_node()), 0..40),
    ) {
        let mut cluster = Cluster::default();
        named_nodes(&nodes).into_iter().for_each(|node| cluster.set_node(node));
        for (number, (index, change, other)) in steps.iter().enumerate() {
            let record = pod(&format!("p{number}"), spec(&templates[index % templates.len()]), "", "");
            let pod_spec = record.pod().and_then(|pod| pod.spec.as_ref()).expect("the pod has a spec");
            let cached = super::place(&mut cluster, &record);
            prop_assert_eq!(&cached, &place_by_scan(&mut cluster, &record, pod_spec));
            if let Ok(placement) = cached {
                cluster.assume(record, &placement);
            }
            let name = format!("n{}", index % nodes.len());
            match change {
                0 => cluster.set_node(node(&format!("{name} {other}"))),
                1 => cluster.set_node(node(&format!("{name} image=debian:12"))),
                2 => cluster.remove_node(&NodeName::new(name)),
                3 => drop(cluster.remove_pod(&pod(&format!("p{}", number / 2), spec(""), "", "").key)),
                _ => {}
            }
        }
    }

    #[test]
    fn the_order_of_node_events_does_not_matter(
        nodes in prop::collection::vec(any_node(), 0..6),
        pods in prop::collection::vec(any_pod(), 0..24),
    ) {
        let records = named_nodes(&nodes);
        let mut forward = Cluster::default();
        let mut backward = Cluster::default();
        records.iter().for_each(|node| forward.set_node(node.clone()));
        records.iter().rev().for_each(|node| backward.set_node(node.clone()));
        prop_assert_eq!(fill(&mut forward, &pods), fill(&mut backward, &pods));
    }
}
