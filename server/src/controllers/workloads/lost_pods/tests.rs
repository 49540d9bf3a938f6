//! What is said of pods whose node is lost or gone, as a table.

use boss_proto::{
    object::Resource,
    v1::{Condition, Node, NodeStatus, ObjectMeta, PodSpec, PodStatus},
};

use super::*;
use crate::controllers::testing::registry_with;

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
            deletion_timestamp: deleting.then(|| conditions::timestamp(1)),
            ..Default::default()
        }),
        spec: Some(PodSpec { node_name: "n1".into(), ..Default::default() }),
        status: Some(PodStatus { phase: phase.into(), ..Default::default() }),
        ..Default::default()
    };
    Record::new(pod.into_object()).expect("has metadata")
}

fn verdict(view: &View, pod: &Record) -> &'static str {
    match judge(view, pod, 7) {
        None => "nothing",
        Some(Act::NotReady(_)) => "not ready",
        Some(Act::Unknown(_)) => "unknown",
        Some(Act::Failed(_)) => "failed",
        Some(Act::Delete) => "delete",
    }
}

#[test]
fn pods_are_judged_by_their_node() {
    let ready = registry_with([node("True")]);
    let lost = registry_with([node("Unknown")]);
    let gone = View::default();
    for (view, phase, deleting, expected) in [
        (&ready, "Running", false, "nothing"),
        (&lost, "Running", false, "unknown"),
        (&lost, "Pending", false, "unknown"),
        (&lost, "Unknown", false, "nothing"),
        (&lost, "Succeeded", false, "nothing"),
        (&lost, "Running", true, "unknown"),
        (&gone, "Running", false, "failed"),
        (&gone, "Unknown", false, "failed"),
        (&gone, "Failed", false, "nothing"),
        (&gone, "Running", true, "delete"),
        (&gone, "Failed", true, "delete"),
    ] {
        assert_eq!(verdict(view, &pod(phase, deleting)), expected, "{phase}, deleting: {deleting}");
    }
}

#[test]
fn a_pod_whose_eviction_is_delayed_keeps_its_phase_and_is_not_ready() {
    let is =
        |name: &str| Condition { r#type: name.into(), status: "True".into(), ..Default::default() };
    let mut delayed = node("Unknown");
    delayed.status.as_mut().unwrap().conditions.push(is(EVICTION_DELAYED));
    let view = registry_with([delayed]);
    let mut ready = pod("Running", false).pod().cloned().unwrap();
    ready.status.as_mut().unwrap().conditions.push(is("Ready"));
    let Some(Act::NotReady(after)) = judge(&view, &Record::new(ready.into_object()).unwrap(), 7)
    else {
        panic!("it was ready");
    };
    let status = after.status.clone().unwrap();
    assert_eq!((&*status.phase, &*status.conditions[0].status), ("Running", "Unknown"));
    assert_eq!(verdict(&view, &Record::new((*after).into_object()).unwrap()), "nothing");
}

#[test]
fn a_lost_pod_says_why() {
    let Some(Act::Unknown(pod)) =
        judge(&registry_with([node("Unknown")]), &pod("Running", false), 7)
    else {
        panic!("the node is lost");
    };
    let status = pod.status.expect("written");
    assert_eq!((&*status.phase, &*status.reason), ("Unknown", "StatusUnknown"));
    assert!(status.message.contains("n1"), "{}", status.message);
}

#[test]
fn a_pod_whose_node_is_gone_fails_as_disrupted_also_while_a_finalizer_holds_it() {
    let mut held = pod("Running", true).object.clone();
    held.metadata_mut().expect("it has").finalizers.push("example.com/hold".into());
    for record in [pod("Running", false), Record::new(held).expect("has metadata")] {
        let Some(Act::Failed(pod)) = judge(&View::default(), &record, 7) else {
            panic!("the node is gone");
        };
        let conditions = pod.status.expect("written").conditions;
        let said: Vec<_> =
            conditions.iter().map(|it| [&it.r#type, &it.status, &it.reason]).collect();
        assert_eq!(said, [["DisruptionTarget", "True", "DeletionByPodGC"]]);
    }
}
