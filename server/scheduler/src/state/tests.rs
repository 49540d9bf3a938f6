//! Tests how the scheduler's state plans, preempts and wakes pods.

use boss_raft_state::{Event, EventKind};
use boss_server_fixtures::{node, pod, spec};

use super::{super::tests::labelled, events::affects_placement, *};

fn state_with(nodes: &[&str]) -> SchedulerState {
    let mut state = SchedulerState::default();
    nodes.iter().for_each(|text| state.cluster.set_node(node(text)));
    state
}

fn next_plan(state: &mut SchedulerState) -> Plan {
    let view = &View::default();
    state.plan(&PlanContext {
        view,
        now_ms: 0,
        needs_status: |_, _| true,
        can_hibernate: |_, _| true,
    })
}

fn planned_names(state: &mut SchedulerState) -> Vec<String> {
    let plan = next_plan(state);
    plan.bound.iter().map(|(waiting, _)| waiting.record.key.name.clone()).collect()
}

#[test]
fn only_node_changes_that_affect_placement_wake_parked_pods() {
    for (before, now, is_relevant) in [
        ("n1", "n1", false),
        ("n1", "n1 cpu=8", true),
        ("n1", "n1 cordoned", true),
        ("n1", "n1 label=zone:a", true),
        ("n1 unready", "n1", true),
        ("n1 short=DiskPressure", "n1", true),
        ("n1", "n1 latency=5", true),
    ] {
        assert_eq!(affects_placement(&node(before), &node(now)), is_relevant, "{before} to {now}");
    }
}

const AMD64: &str = "amd cpu=1 label=kubernetes.io/arch:amd64";
const ARM64: &str = "arm cpu=8 label=kubernetes.io/arch:arm64";

#[test]
fn a_pod_that_waits_for_one_architecture_blocks_no_pod_of_the_same_shape() {
    let mut state = state_with(&[AMD64, ARM64]);
    for (name, image) in [("a", "x86"), ("b", "x86"), ("c", "unknown")] {
        let pod = pod(name, spec(&format!("cpu=1 image={image}:1")), "", "");
        assert!(state.place_new(&pod).is_none());
        state.set_pod(&pod);
    }
    assert!(next_plan(&mut state).is_empty());
    for key in state.take_unresolved().into_keys() {
        let found = key.1.contains("x86").then(|| "amd64".to_owned());
        state.set_architectures(key, Some(found.into_iter().collect()));
    }
    let plan = next_plan(&mut state);
    let bound = plan.bound.iter().map(|(pod, place)| (&*pod.record.key.name, place.node.as_str()));
    assert_eq!(Vec::from_iter(bound), [("a", "amd"), ("c", "arm")]);
    assert!(plan.unschedulable[0].1.contains("is arm64"), "{plan:?}");
}

#[test]
fn images_are_not_looked_up_once_the_cluster_has_one_architecture() {
    let mut state = state_with(&[AMD64, ARM64, ARM64]);
    state.cluster.remove_node(&NodeName::new("arm"));
    assert!(state.place_new(&pod("a", spec("cpu=1 image=a:1"), "", "")).is_some());
}

#[test]
fn a_stopped_pod_moves_only_within_its_architecture() {
    let mut state = state_with(&[AMD64, ARM64]);
    let stopped = pod("a", PodSpec { run_state: "Stopped".into(), ..spec("cpu=1") }, "amd", "");
    assert!(state.place_move(&stopped).unwrap_err().contains("is arm64"));
}

fn pod_with_priority(name: &str, text: &str, priority: i32, node_name: &str) -> Arc<Record> {
    let spec = PodSpec { priority: Some(priority), ..spec(text) };
    pod(name, spec, node_name, if node_name.is_empty() { "" } else { "Running" })
}

fn victim_names(plan: &Plan) -> Vec<String> {
    let victims = plan.preempting.iter().flat_map(|(_, preemption)| &preemption.victims);
    victims.map(|victim| victim.key.name.clone()).collect()
}

fn event(record: &Arc<Record>, kind: EventKind) -> Arc<Event> {
    let revision = record.revision;
    Arc::new(Event {
        revision,
        ordinal: 0,
        kind,
        record: record.clone(),
        previous: None,
        time_ms: 0,
    })
}

#[test]
fn a_higher_priority_pod_is_bound_after_its_victims_are_deleted() {
    let mut state = state_with(&["n1 cpu=2"]);
    let victim = pod_with_priority("low", "cpu=2", 0, "n1");
    state.set_pod(&victim);
    state.set_pod(&pod_with_priority("high", "cpu=2", 10, ""));
    let plan = next_plan(&mut state);
    assert_eq!((plan.bound.len(), victim_names(&plan)), (0, vec!["low".to_owned()]));
    assert!(plan.unschedulable[0].1.ends_with("preempting pods of lower priority on node n1"));
    // A second pod finds no further victims, and no pod gets the resources reserved for the
    // first.
    state.set_pod(&pod_with_priority("next", "cpu=1", 5, ""));
    assert_eq!(victim_names(&next_plan(&mut state)), [""; 0]);
    state.apply_events(&[event(&victim, EventKind::Deleted)]);
    assert!(state.place_new(&pod_with_priority("new", "cpu=1", 0, "")).is_none());
    assert_eq!(planned_names(&mut state), ["high"]);
}

#[test]
fn each_of_several_identical_pods_gets_its_own_victims() {
    let mut state = state_with(&["n1 cpu=2", "n2 cpu=2"]);
    for (name, node) in [("a", "n1"), ("b", "n2"), ("c", "n2")] {
        let cpu = if node == "n1" { "cpu=2" } else { "cpu=1" };
        state.set_pod(&pod_with_priority(name, cpu, 0, node));
    }
    for name in ["x", "y", "z"] {
        state.set_pod(&pod_with_priority(name, "cpu=2", 10, ""));
    }
    let plan = next_plan(&mut state);
    assert_eq!(victim_names(&plan), ["a", "b", "c"]);
    assert_eq!(plan.preempting.len(), 2, "no victims are left for the third pod");
}

#[test]
fn a_victim_whose_deletion_failed_is_preempted_again() {
    let mut state = state_with(&["n1 cpu=2"]);
    state.set_pod(&pod_with_priority("low", "cpu=2", 0, "n1"));
    state.set_pod(&pod_with_priority("high", "cpu=2", 10, ""));
    let mut plan = next_plan(&mut state);
    let (waiting, preemption) = plan.preempting.remove(0);
    state.cancel_preemption(&preemption.victims[0].key, waiting);
    assert!(state.has_postponed());
    state.apply_events(&[]);
    assert_eq!(victim_names(&next_plan(&mut state)), ["low"]);
}

#[test]
fn a_pod_with_affinity_is_retried_when_a_matching_pod_is_bound() {
    let mut state = state_with(&["n1", "n2"]);
    state.set_pod(&pod("web", spec("near=app:db"), "", ""));
    assert!(planned_names(&mut state).is_empty());
    let bound = |name: &str, label: &str| {
        labelled(&pod(name, spec(""), "n2", "Running"), &[("app", label)])
    };
    let added = |record: &Arc<Record>| event(record, EventKind::Added);
    state.apply_events(&[added(&bound("other", "cache"))]);
    assert!(planned_names(&mut state).is_empty());
    state.apply_events(&[added(&bound("db", "db"))]);
    assert_eq!(planned_names(&mut state), ["web"]);
    assert_eq!(state.cluster.node_of(&pod("web", spec(""), "", "").key), Some(&"n2".into()));
}

#[test]
fn a_verdict_does_not_apply_to_a_pod_that_requests_less() {
    let with_port = |port| {
        let port = boss_proto::v1::ContainerPort { host_port: port, ..Default::default() };
        let container = boss_proto::v1::Container { ports: vec![port], ..Default::default() };
        PodSpec { containers: vec![container], ..spec("cpu=1") }
    };
    let mut state = state_with(&["n1 cpu=4"]);
    state.set_pod(&pod("first", with_port(80), "n1", "Running"));
    state.set_pod(&pod("second", with_port(80), "", ""));
    state.set_pod(&pod("third", with_port(0), "", ""));
    assert_eq!(planned_names(&mut state), ["third"]);
}

#[test]
fn a_new_pod_is_placed_only_if_no_pod_is_queued() {
    let mut state = state_with(&["n1 cpu=4"]);
    assert!(state.place_new(&pod("a", spec("cpu=1"), "", "")).is_some());
    state.set_pod(&pod("b", spec("cpu=1"), "", ""));
    assert!(state.place_new(&pod("c", spec("cpu=1"), "", "")).is_none(), "pod b is queued first");
    assert_eq!(planned_names(&mut state), ["b"]);
    assert!(state.place_new(&pod("c", spec("cpu=1"), "", "")).is_some());
    assert!(
        state.place_new(&pod("d", spec("cpu=2"), "", "")).is_none(),
        "three of four CPUs are in use"
    );
}

#[test]
fn a_failed_creation_releases_its_assumed_resources() {
    let mut state = state_with(&["n1 cpu=1"]);
    let first = pod("a", spec("cpu=1"), "", "");
    let second = pod("b", spec("cpu=1"), "", "");
    assert!(state.place_new(&first).is_some());
    assert!(state.place_new(&first).is_none(), "a pod with the same name is in flight");
    state.set_pod(&second);
    assert!(planned_names(&mut state).is_empty());
    state.resync_pod(&first.key, None);
    assert_eq!(planned_names(&mut state), ["b"]);
}

#[test]
fn a_parked_pod_is_retried_when_an_assumption_is_withdrawn() {
    let mut state = state_with(&["n1 cpu=1"]);
    let first = pod("a", spec("cpu=1"), "", "");
    let second = pod("b", spec("cpu=1"), "", "");
    state.set_pod(&first);
    state.set_pod(&second);
    assert_eq!(planned_names(&mut state), ["a"]);
    // The pod was deleted before its binding was applied.
    state.withdraw(&first.key);
    assert_eq!(planned_names(&mut state), ["b"]);
}

#[test]
fn a_pod_that_was_created_but_not_bound_waits_like_any_other() {
    let mut state = state_with(&["n1 cpu=1"]);
    let created = pod("a", spec("cpu=1"), "", "");
    assert!(state.place_new(&created).is_some());
    // The pod's event arrives while its binding is assumed.
    state.set_pod(&created);
    assert!(planned_names(&mut state).is_empty());
    state.resync_pod(&created.key, Some(&created));
    assert_eq!(planned_names(&mut state), ["a"]);
}
