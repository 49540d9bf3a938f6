//! Table-driven tests of the status of pods whose node is lost or deleted.

use boss_proto::{
    object::Resource,
    v1::{Condition, Node, NodeStatus, ObjectMeta, PodSpec, PodStatus},
};
use boss_server_controller::conditions::timestamp;
use boss_server_fixtures::registry_with;

use super::*;

fn node(ready: &str) -> Node {
    let condition =
        Condition { r#type: "Ready".into(), status: ready.into(), ..Default::default() };
    Node {
        metadata: Some(ObjectMeta {
            name: "n1".into(),
            uid: "node-uid".into(),
            ..Default::default()
        }),
        status: Some(NodeStatus { conditions: vec![condition], ..Default::default() }),
        ..Default::default()
    }
}

fn pod(phase: &str, deleting: bool) -> Record {
    let pod = Pod {
        metadata: Some(ObjectMeta {
            name: "p".into(),
            namespace: "default".into(),
            deletion_timestamp: deleting.then(|| timestamp(1)),
            ..Default::default()
        }),
        spec: Some(PodSpec { node_name: "n1".into(), ..Default::default() }),
        status: Some(PodStatus { phase: phase.into(), ..Default::default() }),
        ..Default::default()
    };
    Record::new(pod.into_object()).expect("has metadata")
}

fn action_name(view: &View, pod: &Record) -> &'static str {
    match evaluate(view, pod, 7) {
        None => "nothing",
        Some(PodAction::NotReady(_)) => "not ready",
        Some(PodAction::Unknown(_)) => "unknown",
        Some(PodAction::Failed(_)) => "failed",
        Some(PodAction::Delete) => "delete",
    }
}

#[test]
fn the_action_on_a_pod_follows_from_its_node() {
    let ready = registry_with([node("True")]);
    let lost = registry_with([node("Unknown")]);
    let deleted = View::default();
    for (view, phase, deleting, expected) in [
        (&ready, "Running", false, "nothing"),
        (&lost, "Running", false, "unknown"),
        (&lost, "Pending", false, "unknown"),
        (&lost, "Unknown", false, "nothing"),
        (&lost, "Succeeded", false, "nothing"),
        (&lost, "Running", true, "unknown"),
        (&deleted, "Running", false, "failed"),
        (&deleted, "Unknown", false, "failed"),
        (&deleted, "Failed", false, "nothing"),
        (&deleted, "Running", true, "delete"),
        (&deleted, "Failed", true, "delete"),
    ] {
        assert_eq!(
            action_name(view, &pod(phase, deleting)),
            expected,
            "{phase}, deleting: {deleting}"
        );
    }
}

#[test]
fn a_pod_whose_eviction_is_delayed_keeps_its_phase_and_is_not_ready() {
    let true_condition =
        |name: &str| Condition { r#type: name.into(), status: "True".into(), ..Default::default() };
    let mut delayed = node("Unknown");
    delayed.status.as_mut().unwrap().conditions.push(true_condition(EVICTION_DELAYED));
    let view = registry_with([delayed]);
    let mut ready = pod("Running", false).pod().cloned().unwrap();
    ready.status.as_mut().unwrap().conditions.push(true_condition("Ready"));
    let Some(PodAction::NotReady(after)) =
        evaluate(&view, &Record::new(ready.into_object()).unwrap(), 7)
    else {
        panic!("expected the pod to become unready");
    };
    let status = after.status.clone().unwrap();
    assert_eq!((&*status.phase, &*status.conditions[0].status), ("Running", "Unknown"));
    assert_eq!(action_name(&view, &Record::new((*after).into_object()).unwrap()), "nothing");
}

#[test]
fn a_lost_pod_has_a_reason_and_a_message() {
    let Some(PodAction::Unknown(pod)) =
        evaluate(&registry_with([node("Unknown")]), &pod("Running", false), 7)
    else {
        panic!("the node is lost");
    };
    let status = pod.status.expect("the pod has a status");
    assert_eq!((&*status.phase, &*status.reason), ("Unknown", "StatusUnknown"));
    assert!(status.message.contains("n1"), "{}", status.message);
}

#[test]
fn a_pod_whose_node_is_deleted_fails_as_disrupted_even_with_a_finalizer() {
    let mut with_finalizer = pod("Running", true).object.clone();
    with_finalizer.metadata_mut().expect("has metadata").finalizers.push("example.com/hold".into());
    for record in [pod("Running", false), Record::new(with_finalizer).expect("has metadata")] {
        let Some(PodAction::Failed(pod)) = evaluate(&View::default(), &record, 7) else {
            panic!("the node is gone");
        };
        let conditions = pod.status.expect("the pod has a status").conditions;
        let reported: Vec<_> = conditions
            .iter()
            .map(|condition| [&condition.r#type, &condition.status, &condition.reason])
            .collect();
        assert_eq!(reported, [["DisruptionTarget", "True", "DeletionByPodGC"]]);
    }
}
