//! Table and property tests of placement.

mod locality;
mod profiles;
mod scale;

use std::{cell::Cell, sync::Arc};

use boss_proto::{
    features::Feature,
    ids::NodeName,
    object::Resource,
    v1::{self, Condition, ObjectMeta, PodSpec, Provider, ResourceList, Resources},
};
use boss_raft::state::{
    Record, annotations,
    feasible::{ResourceAmounts, feasible},
};
use proptest::prelude::*;

use super::*;

thread_local! {
    /// The number of node evaluations in this test.
    pub(super) static EVALUATED: Cell<usize> = const { Cell::new(0) };
}

fn record(object: impl Into<v1::Object>) -> Arc<Record> {
    Arc::new(Record::new(object.into()).expect("test objects have metadata"))
}

/// Builds a node from a description such as `n1 cpu=4 memory=8Gi taint=gpu label=zone:a
/// short=DiskPressure unready cordoned latency=900 class=wasm`.
pub(crate) fn node(text: &str) -> Arc<Record> {
    let mut arguments = text.split_whitespace();
    let name = arguments.next().expect("a node has a name");
    let mut metadata = ObjectMeta { name: name.to_owned(), ..Default::default() };
    let mut spec = v1::NodeSpec::default();
    let mut allocatable =
        ResourceList { cpu: "4".into(), memory: "8Gi".into(), ..Default::default() };
    let mut ready = "True";
    let mut images = Vec::new();
    let mut pressures = Vec::new();
    let mut provider = Provider {
        name: "native".into(),
        classes: vec!["process".into()],
        healthy: true,
        artifact_types: vec!["Executable".into()],
        network_modes: vec!["host".into()],
        isolation_levels: vec!["sharedHost".into()],
        features: vec![Feature::PersistentVolumes.to_string(), Feature::Snapshots.to_string()],
        ..Default::default()
    };
    for word in arguments {
        match word.split_once('=').unwrap_or((word, "")) {
            ("cpu", value) => allocatable.cpu = value.into(),
            ("memory", value) => allocatable.memory = value.into(),
            ("taint", key) => spec.taints.push(v1::Taint {
                key: key.into(),
                effect: "NoSchedule".into(),
                ..Default::default()
            }),
            ("soft", key) => spec.taints.push(v1::Taint {
                key: key.into(),
                effect: "PreferNoSchedule".into(),
                ..Default::default()
            }),
            ("label", pair) => {
                let (key, value) = pair.split_once(':').expect("key:value");
                metadata.labels.insert(key.into(), value.into());
            }
            ("latency", us) => provider.start_latency_us = us.parse().expect("a number"),
            ("image", name) => images.push(v1::NodeImage {
                names: vec![format!("docker.io/library/{name}")],
                size: "100Mi".into(),
                ..Default::default()
            }),
            ("bandwidth", value) => {
                metadata.annotations.insert(pulls::BANDWIDTH_ANNOTATION.into(), value.into());
            }
            ("class", class) => provider.classes = vec![class.into()],
            ("unready", _) => ready = "Unknown",
            ("short", condition) => pressures.push(Condition {
                r#type: condition.into(),
                status: "True".into(),
                ..Default::default()
            }),
            ("cidr", range) => {
                spec.pod_cidrs.push(range.into());
                provider.network_modes.push("nat".into());
            }
            ("cordoned", _) => spec.unschedulable = true,
            (other, _) => panic!("unknown word {other}"),
        }
    }
    let status = v1::NodeStatus {
        allocatable: Some(allocatable),
        runtime_capabilities: Some(v1::RuntimeCapabilities { providers: vec![provider] }),
        conditions: [Condition {
            r#type: "Ready".into(),
            status: ready.into(),
            ..Default::default()
        }]
        .into_iter()
        .chain(pressures)
        .collect(),
        images,
        ..Default::default()
    };
    record(v1::Node {
        metadata: Some(metadata),
        spec: Some(spec),
        status: Some(status),
        ..Default::default()
    })
}

/// Builds a pod spec from a description such as `cpu=2 memory=1Gi class=wasm zone=a tolerate=gpu
/// isolation=namespaced network=tap near=app:db apart=app:web@zone like-near=app:db
/// like-apart=app:web spread=app:web@zone like-spread=app:web@zone`. The topology key is the host
/// name unless a label follows `@`.
pub(crate) fn spec(text: &str) -> PodSpec {
    let mut spec = PodSpec::default();
    let mut requests = ResourceList::default();
    for word in text.split_whitespace() {
        let (key, value) = word.split_once('=').expect("key=value");
        match key {
            "cpu" => requests.cpu = value.into(),
            "memory" => requests.memory = value.into(),
            "profile" => spec.scheduler_name = value.into(),
            "image" => {
                spec.containers.push(v1::Container { image: value.into(), ..Default::default() })
            }
            "near" | "apart" | "like-near" | "like-apart" => {
                add_affinity(&mut spec, key, term(value))
            }
            "spread" | "like-spread" => {
                let term = term(value);
                let when = if key == "spread" { "DoNotSchedule" } else { "ScheduleAnyway" };
                spec.topology_spread_constraints.push(v1::TopologySpreadConstraint {
                    max_skew: 1,
                    topology_key: term.topology_key,
                    when_unsatisfiable: when.into(),
                    label_selector: term.label_selector,
                    min_domains: None,
                });
            }
            "class" => spec.sandbox_class = value.into(),
            "isolation" => spec.isolation = value.into(),
            "network" => {
                spec.network = Some(v1::Network { mode: value.into(), ..Default::default() })
            }
            "zone" => {
                spec.node_selector.insert("zone".into(), value.into());
            }
            "tolerate" => spec.tolerations.push(v1::Toleration {
                key: value.into(),
                operator: "Exists".into(),
                ..Default::default()
            }),
            other => panic!("unknown word {other}"),
        }
    }
    spec.resources = Some(Resources { requests: Some(requests), limits: None });
    spec
}

/// Builds an affinity term from a description such as `app:web@zone`.
fn term(text: &str) -> v1::PodAffinityTerm {
    let (label, topology_key) = text.split_once('@').unwrap_or((text, "kubernetes.io/hostname"));
    let (key, value) = label.split_once(':').expect("key:value");
    v1::PodAffinityTerm {
        label_selector: Some(v1::LabelSelector {
            match_labels: [(key.to_owned(), value.to_owned())].into(),
            ..Default::default()
        }),
        topology_key: topology_key.to_owned(),
        ..Default::default()
    }
}

fn add_affinity(spec: &mut PodSpec, word: &str, term: v1::PodAffinityTerm) {
    let affinity = spec.affinity.get_or_insert_default();
    let pod_terms = match word {
        "near" | "like-near" => affinity.pod_affinity.get_or_insert_default(),
        _ => affinity.pod_anti_affinity.get_or_insert_default(),
    };
    if word.starts_with("like-") {
        let preferred = v1::PreferredPodTerm { weight: 10, pod_affinity_term: Some(term) };
        pod_terms.preferred.push(preferred);
    } else {
        pod_terms.required.push(term);
    }
}

/// Returns a copy of the record with these labels added.
pub(crate) fn labelled(record: &Record, labels: &[(&str, &str)]) -> Arc<Record> {
    let mut object = (*record.object).clone();
    let metadata = object.metadata_mut().expect("test objects have metadata");
    metadata.labels.extend(labels.iter().map(|(key, value)| (key.to_string(), value.to_string())));
    self::record(object)
}

/// Places a pod of which only the spec matters.
fn place(cluster: &mut Cluster, spec: &PodSpec) -> Result<Placement, NoFit> {
    super::place(cluster, &pod("new", spec.clone(), "", ""))
}

pub(crate) fn pod(name: &str, mut spec: PodSpec, node_name: &str, phase: &str) -> Arc<Record> {
    spec.node_name = node_name.into();
    let mut metadata = ObjectMeta {
        name: name.into(),
        namespace: "default".into(),
        uid: format!("uid-{name}"),
        ..Default::default()
    };
    if !node_name.is_empty() {
        metadata.annotations.insert(annotations::PROVIDER.into(), "native".into());
    }
    let status = v1::PodStatus { phase: phase.into(), ..Default::default() };
    record(
        v1::Pod {
            metadata: Some(metadata),
            spec: Some(spec),
            status: Some(status),
            ..Default::default()
        }
        .into_object(),
    )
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
