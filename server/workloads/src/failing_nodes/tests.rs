//! Tests of when a failing node is tainted, and when the taint is removed.

use boss_proto::{
    key::Key,
    manifest,
    object::Resource,
    raft::v1::{Bind, Create, Update, UpdateStatus, operation::Action},
    v1::{ObjectMeta, OwnerReference, PodStatus},
};
use boss_server_controller::conditions::timestamp;
use boss_server_fixtures::{registry_of, view_after};

use super::*;

/// Parses a pod such as `web failed 10`: its owner, its outcome, and the second at which it was
/// bound. A running pod started one second later.
fn pod(text: &str) -> Arc<Record> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let [owner, outcome, at] = words[..] else { panic!("{text}") };
    let at_ms = at.parse::<u64>().unwrap() * 1_000;
    let owner = OwnerReference {
        kind: "ReplicaSet".into(),
        uid: owner.into(),
        controller: true,
        ..Default::default()
    };
    let (phase, reason) = match outcome {
        "failed" => ("Pending", "ProviderUnavailable"),
        "waits" => ("Pending", "ConfigMissing"),
        "runs" => ("Running", ""),
        reason => ("Pending", reason),
    };
    let status = PodStatus {
        phase: phase.into(),
        reason: reason.into(),
        message: "no space left".into(),
        scheduled_at: Some(timestamp(at_ms)),
        runtime_ready_at: (outcome == "runs").then(|| timestamp(at_ms + 1_000)),
        ..PodStatus::default()
    };
    let metadata = ObjectMeta {
        name: format!("{}-{at}", owner.uid),
        owner_references: vec![owner],
        ..ObjectMeta::default()
    };
    let pod = Pod { metadata: Some(metadata), status: Some(status), ..Pod::default() };
    Arc::new(Record::new(pod.into_object()).unwrap())
}

fn stuck(pods: &str, since_s: u64) -> Option<usize> {
    let pods: Vec<_> = pods.split(',').map(pod).collect();
    match evaluate(pods.iter(), since_s * 1_000)? {
        NodeAction::Taint { reason, message, stuck } => {
            assert_eq!(reason, "ProviderUnavailable");
            assert!(message.contains("no space left"), "{message}");
            Some(stuck.len())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_node_is_tainted_when_pods_of_several_owners_fail_to_start() {
    assert_eq!(stuck("web failed 10, db failed 11, web failed 12", 0), Some(3));
    assert_eq!(
        stuck("web failed 10, web failed 11, web failed 12", 0),
        None,
        "a single owner may cause the failures"
    );
    assert_eq!(stuck("web failed 10, db failed 11", 0), None);
    assert_eq!(stuck("web failed 10, db failed 11, web failed 12, a runs 13", 0), None);
    assert_eq!(stuck("a runs 5, web failed 10, db failed 11, web failed 12", 0), Some(3));
    assert_eq!(stuck("web failed 10, db failed 11, web waits 12", 0), None);
    assert_eq!(
        stuck("web failed 10, db failed 11, web failed 12", 11),
        None,
        "failures before the last retry are ignored"
    );
}

#[test]
fn failures_that_a_pod_can_cause_never_count_against_a_node() {
    for reason in ["StartFailed", "CreateFailed", "NetworkUnavailable", "PermissionDenied"] {
        let pods = format!("web {reason} 10, db {reason} 11, web {reason} 12");
        let pods: Vec<_> = pods.split(',').map(pod).collect();
        assert_eq!(evaluate(pods.iter(), 0), None, "{reason}");
    }
}

fn object(yaml: &str) -> boss_proto::v1::Object {
    manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{yaml}")).unwrap().remove(0)
}

fn node(name: &str, spec: &str, ready: &str) -> boss_proto::v1::Object {
    object(&format!(
        "kind: Node\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\nstatus: {{conditions: [{{type: Ready, status: '{ready}'}}], \
         runtimeCapabilities: {{providers: [{{name: process, classes: [process], healthy: true}}]}}}}"
    ))
}

fn nodes(names: &[&str]) -> View {
    let namespace = object("kind: Namespace\nmetadata: {name: d}");
    registry_of(names.iter().map(|name| node(name, "", "True")).chain([namespace]).collect())
}

fn with_updated_node(view: &View, name: &str, spec: &str, ready: &str) -> View {
    let object = Some(node(name, spec, ready));
    let view = view_after(view, Action::Update(Update { object: object.clone() }));
    view_after(&view, Action::UpdateStatus(UpdateStatus { object }))
}

/// Adds three pods that the node has failed to start.
fn with_failed_pods(mut view: View, node: &str) -> View {
    for number in 0..3 {
        let name = format!("{node}-{number}");
        let object = Some(object(&format!(
            "kind: Pod\nmetadata: {{name: {name}, namespace: d, uid: {name}}}\nspec: {{sandboxClass: process}}\n\
             status: {{phase: Pending, reason: ProviderUnavailable, scheduledAt: '1970-01-01T00:00:01Z'}}"
        )));
        view = view_after(&view, Action::Create(Create { object: object.clone() }));
        let pod = Some(Key::new(Kind::Pod, "d", &*name).to_proto());
        let bind = Bind { pod, pod_uid: name, node_name: node.into(), ..Bind::default() };
        view = view_after(&view, Action::Bind(bind));
        view = view_after(&view, Action::UpdateStatus(UpdateStatus { object }));
    }
    view
}

/// Returns the planned actions: `-n1` for a node that is tainted, `+n1` for one whose taint is
/// removed.
fn planned_actions(
    view: &View,
    backoffs: &mut BTreeMap<String, NodeBackoff>,
    now_ms: u64,
) -> Vec<String> {
    let describe = |(node, action): (Arc<Record>, NodeAction)| {
        format!("{}{}", if action == NodeAction::Untaint { '+' } else { '-' }, node.key.name)
    };
    plan(view, backoffs, now_ms).into_iter().map(describe).collect()
}

const TAINTED: &str = "taints: [{key: node.boss.dev/starts-fail, effect: NoSchedule}]";
/// The ways in which a node can be unschedulable for ordinary pods.
const UNSCHEDULABLE: [(&str, &str); 3] = [
    ("unschedulable: true", "True"),
    ("", "Unknown"),
    ("taints: [{key: gpu, effect: NoSchedule}]", "True"),
];

#[test]
fn the_last_schedulable_node_is_never_tainted() {
    let first_plan = |view: &View| planned_actions(view, &mut BTreeMap::new(), 2_000);
    assert_eq!(first_plan(&with_failed_pods(nodes(&["n1"]), "n1")), [""; 0]);
    let view = with_failed_pods(nodes(&["n1", "n2"]), "n1");
    assert_eq!(first_plan(&view), ["-n1"]);
    for (spec, ready) in UNSCHEDULABLE.into_iter().chain([(TAINTED, "True")]) {
        assert_eq!(
            first_plan(&with_updated_node(&view, "n2", spec, ready)),
            [""; 0],
            "{spec} {ready}"
        );
    }
    assert_eq!(first_plan(&with_failed_pods(view, "n2")), ["-n1"], "both fail at once");
}

#[test]
fn the_taint_is_removed_immediately_if_no_other_node_is_schedulable() {
    let view = with_updated_node(&nodes(&["n1", "n2"]), "n1", TAINTED, "True");
    for (spec, ready) in UNSCHEDULABLE {
        let view = with_updated_node(&view, "n2", spec, ready);
        assert_eq!(planned_actions(&view, &mut BTreeMap::new(), 0), ["+n1"], "{spec} {ready}");
    }
}

#[test]
fn the_taint_is_removed_after_the_backoff() {
    let view = nodes(&["n1", "n2"]);
    let mut backoffs = BTreeMap::new();
    assert_eq!(plan(&view, &mut backoffs, 0), []);
    let view = with_updated_node(&view, "n1", TAINTED, "True");
    assert_eq!(plan(&view, &mut backoffs, 1_000), [], "a new leader restarts the backoff");
    assert_eq!(planned_actions(&view, &mut backoffs, 1_000 + BACKOFF_INITIAL_MS), ["+n1"]);
    let tainted = with_taint(&Node::default(), Some("ProviderUnavailable"));
    assert!(is_tainted(&tainted) && !is_tainted(&with_taint(&tainted, None)));
}
