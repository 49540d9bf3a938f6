//! Example tests of feasibility: one change to the node or the pod, and the expected reason.

use std::collections::BTreeMap;

use boss_proto::v1::{
    Condition, Container, ContainerPort, LabelRequirement, Network, Node, NodeAffinity,
    NodeSelectorTerm, NodeSpec, NodeStatus, ObjectMeta, Pod, PodSpec, PodStatus, Provider,
    ResourceList, Resources, RuntimeCapabilities, Taint, Toleration,
};

use super::{NodeUsage, Rejected, ResourceAmounts, explain, feasible, providers_for};

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn labels(text: &str) -> BTreeMap<String, String> {
    text.split_whitespace()
        .filter_map(|pair| pair.split_once('='))
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .collect()
}

fn resources(cpu: &str, memory: &str) -> ResourceList {
    ResourceList { cpu: cpu.to_owned(), memory: memory.to_owned(), ..Default::default() }
}

fn provider(name: &str, classes: &str) -> Provider {
    Provider {
        name: name.to_owned(),
        classes: words(classes),
        healthy: true,
        artifact_types: words("Executable"),
        network_modes: words("host none"),
        isolation_levels: words("sharedHost namespaced"),
        ..Default::default()
    }
}

fn node() -> Node {
    Node {
        metadata: Some(ObjectMeta {
            labels: labels("zone=a topology.boss.dev/region=eu"),
            ..Default::default()
        }),
        spec: Some(NodeSpec::default()),
        status: Some(NodeStatus {
            allocatable: Some(resources("4", "1Gi")),
            conditions: vec![Condition {
                r#type: "Ready".to_owned(),
                status: "True".to_owned(),
                ..Default::default()
            }],
            runtime_capabilities: Some(RuntimeCapabilities {
                providers: vec![provider("p", "process")],
            }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn pod() -> PodSpec {
    PodSpec {
        sandbox_class: "process".to_owned(),
        resources: Some(Resources { requests: Some(resources("1500m", "256Mi")), limits: None }),
        ..Default::default()
    }
}

#[track_caller]
fn check(edit: impl FnOnce(&mut PodSpec, &mut Node), expected: &str) {
    let mut pod = pod();
    let mut node = node();
    edit(&mut pod, &mut node);
    let rejected = feasible(&pod, &node, &NodeUsage::default()).err().unwrap_or_default();
    assert_eq!(explain(&rejected), expected);
}

fn first_provider(node: &mut Node) -> &mut Provider {
    &mut node.status.as_mut().unwrap().runtime_capabilities.as_mut().unwrap().providers[0]
}

#[test]
fn a_plain_pod_fits_a_plain_node() {
    check(|_, _| {}, "");
}

#[test]
fn the_node_must_be_ready_and_schedulable() {
    check(|_, node| node.spec.as_mut().unwrap().unschedulable = true, "the node is unschedulable");
    check(|_, node| node.status.as_mut().unwrap().conditions.clear(), "the node is not ready");
    check(
        |_, node| {
            node.metadata.as_mut().unwrap().deletion_timestamp =
                Some(pbjson_types::Timestamp::default())
        },
        "the node is being deleted",
    );
}

#[test]
fn taints_need_tolerations() {
    let taint = |effect: &str| Taint {
        key: "gpu".to_owned(),
        value: "yes".to_owned(),
        effect: effect.to_owned(),
    };
    let tolerate = |operator: &str, key: &str, value: &str| Toleration {
        key: key.to_owned(),
        operator: operator.to_owned(),
        value: value.to_owned(),
        effect: String::new(),
        ..Default::default()
    };
    let add_taint =
        |node: &mut Node, effect: &str| node.spec.as_mut().unwrap().taints = vec![taint(effect)];
    check(|_, node| add_taint(node, "NoSchedule"), "taint gpu=yes:NoSchedule is not tolerated");
    check(|_, node| add_taint(node, "PreferNoSchedule"), "");
    for toleration in
        [tolerate("", "gpu", "yes"), tolerate("Exists", "gpu", ""), tolerate("Exists", "", "")]
    {
        check(
            |pod, node| {
                add_taint(node, "NoExecute");
                pod.tolerations = vec![toleration];
            },
            "",
        );
    }
}

#[test]
fn labels_must_match() {
    check(|pod, _| pod.node_selector = labels("zone=b"), "label zone=b is missing");
    check(|pod, _| pod.region = "us".to_owned(), "the node is not in region us");
    check(|pod, _| pod.region = "eu".to_owned(), "");
    for (operator, values, fits) in [
        ("In", "a b", true),
        ("In", "b", false),
        ("NotIn", "a", false),
        ("Exists", "", true),
        ("DoesNotExist", "", false),
    ] {
        let requirement = LabelRequirement {
            key: "zone".to_owned(),
            operator: operator.to_owned(),
            values: words(values),
        };
        let term = NodeSelectorTerm { match_expressions: vec![requirement] };
        let expected =
            if fits { "" } else { "no required affinity term matches the node's labels" };
        check(
            |pod, _| {
                pod.affinity =
                    Some(NodeAffinity { required: vec![term], ..NodeAffinity::default() })
            },
            expected,
        );
    }
}

#[test]
fn every_requirement_that_no_provider_meets_is_reported() {
    check(
        |pod, _| {
            pod.sandbox_class = "vm".to_owned();
            pod.isolation = "hardwareVirtualized".to_owned();
            pod.network = Some(Network { mode: "tap".to_owned(), ..Default::default() });
        },
        "no provider runs class vm; no provider isolates at least hardwareVirtualized; no provider has network mode tap",
    );
    check(|pod, _| pod.isolation = "namespaced".to_owned(), "");
    check(
        |pod, _| pod.isolation = "nowhere".to_owned(),
        "spec.isolation: \"nowhere\" is not a isolation level: use one of sharedHost, namespaced, runtimeSandboxed, kernelIsolated, hardwareVirtualized",
    );
}

#[test]
fn a_provider_must_be_healthy_and_have_capacity() {
    check(
        |_, node| {
            first_provider(node).healthy = false;
            first_provider(node).reason = "no cgroups".to_owned();
        },
        "provider p is not healthy: no cgroups",
    );
    let mut node = node();
    first_provider(&mut node).concurrency_max = 1;
    let mut used = NodeUsage::default();
    used.add(&PodSpec::default(), "p");
    assert_eq!(
        feasible(&pod(), &node, &used),
        Err(vec![Rejected::Full { provider: "p".to_owned(), max: 1 }])
    );
    node.status
        .as_mut()
        .unwrap()
        .runtime_capabilities
        .as_mut()
        .unwrap()
        .providers
        .push(provider("q", "process"));
    let fitting = providers_for(&pod(), &node, &used).unwrap();
    assert_eq!(fitting.iter().map(|provider| &*provider.name).collect::<Vec<_>>(), ["q"]);
}

#[test]
fn pods_that_are_already_bound_count_against_capacity() {
    let mut used = NodeUsage::default();
    used.add(&pod(), "p");
    assert_eq!(feasible(&pod(), &node(), &used), Ok(()));
    used.add(&pod(), "p");
    let expected = Rejected::Resources { resource: "cpu", requested: 1_500, free: 1_000 };
    assert_eq!(feasible(&pod(), &node(), &used), Err(vec![expected]));
    used.remove(&pod(), "p");
    used.remove(&pod(), "p");
    assert_eq!(used, NodeUsage::default());
}

#[test]
fn a_created_pod_that_keeps_its_files_holds_its_resources_until_it_has_run() {
    for (attempt, cpu_millis) in [(0, 1_500), (1, 0)] {
        let spec =
            PodSpec { run_state: "Stopped".to_owned(), keep_files_on_restart: true, ..pod() };
        let status = Some(PodStatus { attempt, ..Default::default() });
        let mut used = NodeUsage::default();
        used.reserve(&Pod { spec: Some(spec), status, ..Default::default() }, "p");
        assert_eq!(used.amounts.cpu_millis, cpu_millis);
    }
}

#[test]
fn a_stopped_pod_holds_only_its_storage() {
    let mut spec = pod();
    let requests = spec.resources.as_mut().unwrap().requests.as_mut().unwrap();
    requests.disk = "5Gi".to_owned();
    let pod = |run_state: &str, phase: &str| Pod {
        spec: Some(PodSpec { run_state: run_state.to_owned(), ..spec.clone() }),
        status: Some(PodStatus { phase: phase.to_owned(), ..Default::default() }),
        ..Default::default()
    };
    for (run_state, phase, reserves_all) in [
        ("", "Running", true),
        ("Stopped", "Running", true),
        ("Stopped", "Pending", false),
        ("Running", "Pending", true),
    ] {
        let pod = pod(run_state, phase);
        let mut used = NodeUsage::default();
        used.reserve(&pod, "p");
        let cpu_millis = if reserves_all { 1_500 } else { 0 };
        assert_eq!((used.amounts.cpu_millis, used.amounts.disk), (cpu_millis, 5 << 30));
        assert_eq!(
            (used.pods, used.sandboxes.len()),
            (u32::from(reserves_all), reserves_all.into())
        );
        used.release(&pod, "p");
        assert_eq!(used, NodeUsage::default(), "{run_state} {phase}");
    }
}

#[test]
fn shortages_are_reported_as_quantities() {
    check(
        |pod, _| {
            pod.resources = Some(Resources { requests: Some(resources("5", "2Gi")), limits: None })
        },
        "not enough cpu: 5 wanted, 4 free; not enough memory: 2Gi wanted, 1Gi free",
    );
}

#[test]
fn limits_are_the_default_for_missing_requests() {
    let mut pod = pod();
    pod.resources =
        Some(Resources { requests: Some(resources("1", "")), limits: Some(resources("2", "1Mi")) });
    let expected =
        ResourceAmounts { cpu_millis: 1_000, memory: 1 << 20, ..ResourceAmounts::default() };
    assert_eq!(ResourceAmounts::requested(&pod), expected);
}

#[test]
fn a_pod_needs_a_provider_with_each_of_its_features() {
    let volume = || boss_proto::v1::Volume {
        name: "data".to_owned(),
        empty_dir: Some(Default::default()),
        ..Default::default()
    };
    let reason = "no provider has feature volumes.emptyDir, which spec.volumes[0].emptyDir needs";
    check(|pod, _| pod.volumes.push(volume()), reason);
    let add_features =
        |node: &mut Node| first_provider(node).features = words("stop volumes.emptyDir");
    check(
        |pod, node| {
            pod.volumes.push(volume());
            add_features(node);
        },
        "",
    );
    // A field that only the servers or users consume needs no provider feature.
    check(|pod, _| pod.priority_class_name = "high".to_owned(), "");
}

#[test]
fn a_host_port_belongs_to_one_pod() {
    let pod_with_port = |port: u32, protocol: &str, address: &str| {
        let port = ContainerPort {
            container_port: 80,
            host_port: port,
            protocol: protocol.to_owned(),
            host_ip: address.to_owned(),
            ..Default::default()
        };
        let containers = vec![Container { ports: vec![port], ..Default::default() }];
        PodSpec { containers, resources: None, ..pod() }
    };
    let first = pod_with_port(80, "TCP", "");
    let local = pod_with_port(81, "", "127.0.0.1");
    let mut used = NodeUsage::default();
    used.add(&first, "p");
    used.add(&local, "p");
    let mut node = node();
    first_provider(&mut node).features.push("ports.hostPort".to_owned());
    let rejection_message = |spec: &PodSpec, used: &NodeUsage| {
        explain(&feasible(spec, &node, used).err().unwrap_or_default())
    };
    let conflict_message = |port| format!("port {port}/TCP of the node is in use by another pod");
    assert_eq!(rejection_message(&first, &used), conflict_message(80));
    assert_eq!(
        rejection_message(&pod_with_port(80, "", "10.0.0.1"), &used),
        conflict_message(80),
        "a wildcard conflicts with every address"
    );
    assert_eq!(
        rejection_message(&pod_with_port(81, "TCP", "0.0.0.0"), &used),
        conflict_message(81)
    );
    for free in [
        pod_with_port(80, "UDP", ""),
        pod_with_port(81, "TCP", "10.0.0.1"),
        pod_with_port(0, "TCP", ""),
    ] {
        assert_eq!(rejection_message(&free, &used), "");
    }
    used.remove(&first, "p");
    assert_eq!(rejection_message(&first, &used), "", "the port is free again");
}

#[test]
fn the_rejection_includes_the_providers_reason_for_a_missing_network_mode() {
    let request_nat = |pod: &mut PodSpec| {
        pod.network = Some(Network { mode: "nat".to_owned(), ..Default::default() });
    };
    check(|pod, _| request_nat(pod), "no provider has network mode nat");
    check(
        |pod, node| {
            request_nat(pod);
            first_provider(node).reason = "nat: run the agent as root".to_owned();
        },
        "no provider has network mode nat (nat: run the agent as root)",
    );
}
