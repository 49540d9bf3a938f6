//! Tests of which pods are evicted, and when.

use boss_proto::{
    object::Resource,
    v1::{Condition, NodeSpec, NodeStatus, Object, ObjectMeta, OwnerReference, Pod, PodStatus},
};
use boss_server_controller::conditions::timestamp;
use boss_server_fixtures::registry_of;

use super::*;

fn node(ready: &str, taints: Vec<Taint>) -> Object {
    let condition = Condition {
        r#type: "Ready".into(),
        status: ready.into(),
        last_transition_time: Some(timestamp(10_000)),
        ..Condition::default()
    };
    Node {
        metadata: Some(ObjectMeta { name: "n1".into(), ..ObjectMeta::default() }),
        spec: Some(NodeSpec { taints, ..NodeSpec::default() }),
        status: Some(NodeStatus { conditions: vec![condition], ..NodeStatus::default() }),
        ..Node::default()
    }
    .into_object()
}

fn tolerations_for(key: &str, seconds: Option<u32>) -> Vec<Toleration> {
    let operator = "Exists".to_owned();
    let key = key.to_owned();
    vec![Toleration { key, operator, toleration_seconds: seconds, ..Toleration::default() }]
}

/// Returns when a pod with these tolerations is evicted. The pod is not actually bound; binding is
/// tested elsewhere.
fn evicted_at(node: &Object, tolerations: Vec<Toleration>, tainted_ms: u64) -> Option<u64> {
    let node = Node::from_object(node).unwrap();
    let taint_times =
        no_execute_taints(node).map(|taint| (taint_key(node, taint), tainted_ms)).collect();
    let spec = PodSpec { tolerations, ..PodSpec::default() };
    let pod = Pod { spec: Some(spec), ..Pod::default() };
    eviction_causes(node, &taint_times, 99_000)
        .iter()
        .filter_map(|reason| reason.deadline_for(&pod))
        .min()
}

#[test]
fn pods_are_evicted_from_a_lost_node_after_their_toleration() {
    let lost = node("Unknown", vec![]);
    assert_eq!(evicted_at(&node("True", vec![]), vec![], 0), None);
    assert_eq!(evicted_at(&lost, vec![], 0), Some(40_000));
    assert_eq!(evicted_at(&lost, tolerations_for(UNREACHABLE, Some(300)), 0), Some(310_000));
    assert_eq!(evicted_at(&lost, tolerations_for(UNREACHABLE, None), 0), None);
    assert_eq!(evicted_at(&lost, tolerations_for("", None), 0), None);
}

#[test]
fn on_a_delayed_node_the_toleration_starts_when_eviction_is_allowed() {
    let with_delay = |status: &str| {
        let mut node = Node::try_from_object(node("Unknown", vec![])).unwrap();
        node.status.as_mut().unwrap().conditions.push(Condition {
            r#type: EVICTION_DELAYED.into(),
            status: status.into(),
            last_transition_time: Some(timestamp(70_000)),
            ..Condition::default()
        });
        node.into_object()
    };
    assert_eq!(evicted_at(&with_delay("True"), vec![], 0), None);
    assert_eq!(evicted_at(&with_delay("False"), vec![], 0), Some(100_000));
}

#[test]
fn a_no_execute_taint_evicts_pods_immediately_or_after_their_toleration() {
    let taint = Taint { key: "repair".into(), value: String::new(), effect: "NoExecute".into() };
    let tainted = node("True", vec![taint.clone()]);
    assert_eq!(evicted_at(&tainted, vec![], 20_000), Some(20_000));
    assert_eq!(evicted_at(&tainted, tolerations_for("repair", Some(5)), 20_000), Some(25_000));
    assert_eq!(evicted_at(&tainted, tolerations_for("other", None), 20_000), Some(20_000));
    let no_schedule = Taint { effect: "NoSchedule".into(), ..taint };
    assert_eq!(evicted_at(&node("True", vec![no_schedule]), vec![], 20_000), None);
}

#[test]
fn a_pod_without_a_workload_is_evicted_only_if_it_sets_toleration_seconds() {
    let taint = Taint { key: "repair".into(), value: String::new(), effect: "NoExecute".into() };
    let tainted = node("True", vec![taint.clone()]);
    let taint_times =
        BTreeMap::from([(taint_key(Node::from_object(&tainted).unwrap(), &taint), 20_000)]);
    let reasons = eviction_causes(Node::from_object(&tainted).unwrap(), &taint_times, 99_000);
    let pod = |tolerations, scheduled_ms| Pod {
        spec: Some(PodSpec { tolerations, ..PodSpec::default() }),
        status: Some(PodStatus {
            scheduled_at: Some(timestamp(scheduled_ms)),
            ..PodStatus::default()
        }),
        ..Pod::default()
    };
    let limited = pod(tolerations_for("repair", Some(5)), 50_000);
    assert!(
        reasons[0].has_toleration_seconds(&limited)
            && !reasons[0].has_toleration_seconds(&pod(vec![], 50_000))
    );
    assert_eq!(
        reasons[0].deadline_for(&limited),
        Some(55_000),
        "the pod was bound after the taint appeared"
    );
}

#[test]
fn only_pods_that_a_workload_replaces_are_evicted() {
    let owned_by = |kind: &str| {
        let owner = OwnerReference { kind: kind.into(), controller: true, ..Default::default() };
        let owner_references = if kind.is_empty() { vec![] } else { vec![owner] };
        let metadata = ObjectMeta { name: "p".into(), owner_references, ..ObjectMeta::default() };
        Pod { metadata: Some(metadata), ..Pod::default() }
    };
    assert!(is_replaceable(&owned_by("ReplicaSet")) && is_replaceable(&owned_by("Job")));
    assert!(!is_replaceable(&owned_by("DaemonSet")) && !is_replaceable(&owned_by("")));
    let view = registry_of(vec![node("Unknown", vec![])]);
    assert_eq!(plan(&view, &BTreeMap::new(), 99_000).0.len(), 0);
}
