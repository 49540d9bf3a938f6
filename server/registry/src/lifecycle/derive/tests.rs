//! Tests which events the changes of a pod cause.

use std::sync::Arc;

use boss_proto::{ids::Revision, manifest, v1::Object};
use boss_raft_state::Position;
use boss_server_fixtures::registry_of;

use super::*;

fn object(text: &str) -> Object {
    manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}")).unwrap().remove(0)
}

fn pod(metadata: &str, spec: &str, status: &str) -> Arc<Record> {
    let metadata = format!("metadata: {{name: p, namespace: team, {metadata}}}");
    let text = format!("kind: Pod\n{metadata}\nspec: {{{spec}}}\nstatus: {{{status}}}");
    Arc::new(Record::new(object(&text)).unwrap())
}

/// Returns the types and reasons of the events of a pod's versions. `None` is its removal.
fn life(versions: &[Option<&Arc<Record>>]) -> String {
    let mut previous: Option<Arc<Record>> = None;
    let mut changes = Vec::new();
    for (revision, version) in (1..).map(Revision).zip(versions) {
        let (kind, record) = match (version, &previous) {
            (None, _) => (EventKind::Deleted, previous.clone().unwrap()),
            (Some(record), None) => (EventKind::Added, Arc::clone(record)),
            (Some(record), Some(_)) => (EventKind::Modified, Arc::clone(record)),
        };
        let event = Event { revision, ordinal: 0, kind, record, previous, time_ms: 1 };
        changes.push(Change::Event(Arc::new(event)));
        previous = version.cloned();
    }
    let events = events(&AppliedChanges {
        position: Position::default(),
        previous_revision: Revision::ZERO,
        registry: &registry_of(vec![object("kind: Namespace\nmetadata: {name: team}")]),
        operations: &[],
        outcomes: &[],
        changes: &changes,
    });
    let words = events.iter().flat_map(|event| [&*event.r#type, &*event.reason]);
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_life_of_a_warm_pod_begins_with_its_claim() {
    let label = "uid: a, labels: {boss.dev/pool-template-hash: h}";
    assert_eq!(life(&[Some(&pod(label, "", "phase: Pending"))]), "Created");
    let owner = "ownerReferences: [{kind: SandboxPool, name: pool, uid: o, controller: true}]";
    let warm = pod(&format!("{label}, {owner}"), "", "phase: Running");
    let claimed = pod("uid: a", "", "phase: Running");
    assert_eq!(life(&[Some(&warm), None]), "");
    assert_eq!(life(&[Some(&warm), Some(&claimed), None]), "Created Started Deleted Removed");
}

#[test]
fn the_pods_in_the_watch_history_stay_encoded() {
    let versions =
        ["phase: Pending", "phase: Running"].map(|status| pod("", "", status).to_encoded_only());
    assert_eq!(life(&versions.each_ref().map(Some)), "Created Started");
    assert!(versions.iter().all(|version| version.is_encoded_only()));
}

#[test]
fn a_move_is_one_event_and_a_reset_is_another_sandbox() {
    let running = pod("uid: a", "", "phase: Running");
    let progress = "lastMove: {phase: Transferring, paused: true, runState: Running}";
    let paused = pod("uid: a", "runState: Hibernated", &format!("phase: Running, {progress}"));
    let moved = pod("uid: b", "", "phase: Pending, sandboxUid: a, lastMove: {phase: Restoring}");
    let woken = pod("uid: b", "", "phase: Running, sandboxUid: a, lastMove: {phase: Succeeded}");
    let versions = [Some(&running), Some(&paused), None, Some(&moved), Some(&woken)];
    assert_eq!(life(&versions), "Created Started Moved");
    let stopped = pod("uid: a", "runState: Stopped, recovery: {reset: true}", "phase: Pending");
    let fresh = pod("uid: b", "", "phase: Pending");
    let versions = [Some(&running), Some(&stopped), None, Some(&fresh)];
    assert_eq!(life(&versions), "Created Started Deleted Reset Removed Reset Created");
}

#[test]
fn pauses_and_the_end_have_their_causes() {
    let running = pod("uid: a", "", "phase: Running");
    let idle = pod("uid: a", "", "phase: Running, sandboxState: Suspended, reason: Idle");
    let killed = pod("uid: a", "", "phase: Failed, infrastructureFailure: OutOfMemory");
    let versions = [&running, &idle, &running, &idle, &killed].map(Some);
    assert_eq!(
        life(&versions),
        "Created Started Paused Idle Resumed Paused Idle Ended OutOfMemory"
    );
}

#[test]
fn a_pod_ends_with_the_reason_of_the_container_that_failed() {
    let statuses = "{name: a, state: {terminated: {reason: Completed}}}, \
                    {name: b, state: {terminated: {reason: Error, exitCode: 3}}}";
    let status = format!("phase: Failed, containerStatuses: [{statuses}]");
    let failed = pod("uid: a", "containers: [{name: a}, {name: b}]", &status);
    assert_eq!(life(&[Some(&failed)]), "Created Ended Error");
}

#[test]
fn a_crash_is_a_restart_and_the_start_of_a_stopped_pod_is_not() {
    let exit = "lastState: {terminated: {reason: Error, startedAt: '2030-01-01T00:00:00Z'}}";
    let status = format!("containerStatuses: [{{name: a, {exit}}}]");
    let running = pod("uid: a", "", "phase: Running");
    let stopped = pod("uid: a", "runState: Stopped", &format!("phase: Pending, {status}"));
    let again = pod("uid: a", "", &format!("phase: Running, {status}"));
    assert_eq!(life(&[&running, &again].map(Some)), "Created Started Restarted Error");
    assert!(!life(&[&running, &stopped, &again].map(Some)).contains("Restarted"));
}

#[test]
fn only_the_template_and_bounded_metadata_of_an_e2b_sandbox_are_kept() {
    let metadata = serde_json::json!({ "a": "x".repeat(MAP_BYTES_MAX), "b": "1" });
    let json = serde_json::json!({ "templateId": "base", "metadata": metadata, "network": {} });
    let metadata = [("b".to_owned(), "1".to_owned())].into();
    let expected = E2bAttributes { template_id: "base".to_owned(), metadata };
    assert_eq!(e2b_attributes(&json.to_string()), Some(expected));
}
