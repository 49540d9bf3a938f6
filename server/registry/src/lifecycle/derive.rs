//! Derives life cycle events from the changes of one log entry. Pure, so every server gets the same
//! events.

use std::collections::BTreeMap;

use boss_proto::{
    annotations, containers, hibernation, inodes,
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifecycle::EventType,
    lifetime::{self, InfrastructureFailure, Suspension},
    object::Resource,
    pools, queue,
    snapshots::Phase as SnapshotPhase,
    v1::{ContainerStatus, ContainerTerminated, E2bAttributes, LifecycleEvent, Pod, PodSnapshot},
};
use boss_raft::AppliedChanges;
use boss_raft_state::{Change, Event, EventKind, Outcome, Record, Registry};
use boss_server_access::audit::truncate;
use serde::Deserialize;

/// The size limit of an event's labels, and of its E2B metadata. Pairs that do not fit are omitted.
const MAP_BYTES_MAX: usize = 4 * 1024;
/// The size limit of other text that a user or a node chooses.
const TEXT_BYTES_MAX: usize = 512;

/// What distinguishes the events of one change.
#[derive(Debug)]
struct Transition<'a> {
    event_type: EventType,
    reason: &'a str,
}

/// Returns the events of an entry, in order.
pub(super) fn events(applied: &AppliedChanges<'_>) -> Vec<LifecycleEvent> {
    let mut events: Vec<LifecycleEvent> = Vec::new();
    let mut operations = applied.operations.iter().zip(applied.outcomes).peekable();
    let history = applied.registry.history();
    let changes = applied.changes.iter().filter_map(|change| match change {
        // A pod that is decoded in the history's own event would stay decoded for an hour.
        Change::Event(event) if is_relevant(event) => Some(history.for_reader(event)),
        _ => None,
    });
    let changes: Vec<_> = changes.collect();
    let mut changes = changes.iter().map(|change| &**change).peekable();
    while let Some(change) = changes.next() {
        if change.key().kind == Kind::Namespace {
            // The same entry may create another namespace of that name.
            events.retain(|event| event.namespace != change.key().name);
            continue;
        }
        while operations.next_if(|(_, outcome)| revision(outcome) < change.revision.0).is_some() {}
        let operation = operations.peek().map(|(operation, _)| *operation);
        let caller = operation.and_then(|operation| operation.caller.as_ref());
        let user = caller
            .filter(|caller| caller.groups.iter().all(|group| group != "system:nodes"))
            .map_or("", |caller| caller.username.as_str());
        let is_by_user = operation.is_some_and(|operation| operation.leader_term.is_none());
        let successor = changes.next_if(|next| continues(change, next));
        let found = match successor {
            Some(next) => replacement(change, next),
            None if change.key().kind == Kind::Pod => pod_change(change, is_by_user),
            None => checkpoint(change, applied.registry),
        };
        let Some((pod, transitions)) = found else { continue };
        for transition in transitions {
            let Some(mut event) = describe(pod, &transition, applied.registry) else { break };
            event.revision = successor.unwrap_or(change).revision.0;
            let previous = events.last().filter(|previous| previous.revision == event.revision);
            event.ordinal = previous.map_or(0, |previous| previous.ordinal + 1);
            event.time = Some(lifetime::timestamp(change.time_ms));
            event.deleting = transition.event_type >= EventType::Deleted
                || change.previous.as_ref().is_some_and(|previous| previous.is_terminating());
            if transition.event_type == EventType::Restarted {
                let old = change.previous.as_deref().and_then(Record::pod);
                event.exit_code =
                    old.and_then(|old| restart_cause(old, pod)).map(|end| end.exit_code);
            }
            if transition.event_type == EventType::Paused {
                pause_cause(pod, user).clone_into(&mut event.message);
            }
            user.clone_into(&mut event.user);
            events.push(event);
        }
    }
    events
}

fn is_relevant(change: &Event) -> bool {
    match change.key().kind {
        Kind::Pod => !is_warm(&change.record),
        Kind::PodSnapshot => true,
        Kind::Namespace => change.kind == EventKind::Deleted,
        _ => false,
    }
}

/// Whether the pod waits to be claimed. Its life as a sandbox begins with the claim.
fn is_warm(record: &Record) -> bool {
    record.is_pod_matching(|pod| {
        let is_pooled = pod.controller.iter().any(|owner| owner.kind == Some(Kind::SandboxPool));
        pod.is_warm || (is_pooled && pod.labels.get(pools::TEMPLATE_LABEL).is_some())
    })
}

fn revision(outcome: &Outcome) -> u64 {
    match outcome {
        Outcome::Written { revision, .. }
        | Outcome::Deleted { revision, .. }
        | Outcome::Txn { revision, .. } => revision.0,
        Outcome::Readmit | Outcome::Rejected(_) => 0,
    }
}

/// Whether the sandbox of a removed pod goes on in a new pod.
fn continues(removal: &Event, next: &Event) -> bool {
    removal.kind == EventKind::Deleted
        && removal.key() == next.key()
        && removal.record.stable_uid() == next.record.stable_uid()
}

type Transitions<'a> = Option<(&'a Pod, Vec<Transition<'a>>)>;

fn replacement<'a>(removal: &'a Event, creation: &'a Event) -> Transitions<'a> {
    let old = removal.record.pod()?;
    let new = creation.record.pod()?;
    let has_moved = hibernation::last_move(new).is_some();
    let event_type = if has_moved { EventType::Moved } else { EventType::Restored };
    let first = Transition { event_type, reason: "" };
    Some((new, [first].into_iter().chain(pause_change(Some(old), new)).collect()))
}

fn checkpoint<'a>(change: &'a Event, registry: &'a Registry) -> Transitions<'a> {
    let old = PodSnapshot::from_object(&change.previous.as_ref()?.object)?;
    let new = PodSnapshot::from_object(&change.record.object)?;
    if SnapshotPhase::of(old) != SnapshotPhase::Pending || !SnapshotPhase::of(new).is_usable() {
        return None;
    }
    let spec = new.spec.as_ref()?;
    let source = registry.get(&Key::new(Kind::Pod, &*change.key().namespace, &*spec.pod_name))?;
    let pod = source.pod().filter(|_| source.has_uid(&spec.pod_uid))?;
    Some((
        pod,
        vec![Transition { event_type: EventType::Checkpointed, reason: &change.key().name }],
    ))
}

fn pod_change(change: &Event, is_by_user: bool) -> Transitions<'_> {
    let old = change.previous.as_deref().filter(|old| !is_warm(old)).and_then(Record::pod);
    let new = change.record.pod()?;
    let mut found = transitions(old, new, change.kind == EventKind::Deleted);
    let deadline_ms =
        queue::request(new).filter(|request| !request.resume).and_then(queue::deadline_ms);
    if !is_by_user && deadline_ms.is_some_and(|at_ms| at_ms <= change.time_ms) {
        let ends = found.iter_mut().filter(|found| found.event_type >= EventType::Deleted);
        ends.for_each(|end| end.reason = queue::TIMEOUT);
    }
    let metadata = new.metadata.as_ref()?;
    let is_updated = old.and_then(|old| old.metadata.as_ref()).is_some_and(|old| {
        is_by_user && (old.generation != metadata.generation || old.labels != metadata.labels)
    });
    let is_binding = old.is_some_and(|old| node_name(old) != node_name(new));
    if found.is_empty() && is_updated && !is_binding {
        found.push(Transition { event_type: EventType::Updated, reason: "" });
    }
    Some((new, found))
}

fn transitions<'a>(old: Option<&Pod>, new: &'a Pod, is_removed: bool) -> Vec<Transition<'a>> {
    let mut found = Vec::new();
    let mut add = |event_type, reason| found.push(Transition { event_type, reason });
    let old_phase = old.map_or(PodPhase::Pending, PodPhase::of);
    let phase = PodPhase::of(new);
    if old.is_none() {
        add(EventType::Created, "");
    }
    let main = containers::default_status(new).and_then(last_end);
    let has_run = phase.is_terminal() && main.is_some_and(|end| end.started_at.is_some());
    // A woken or moved pod continues its processes.
    let is_continued =
        || hibernation::last_move(new).is_some() || hibernation::transition(new).is_some();
    if old_phase == PodPhase::Pending && (phase == PodPhase::Running || has_run) && !is_continued()
    {
        add(EventType::Started, "");
    }
    if let Some(end) = old.and_then(|old| restart_cause(old, new)) {
        add(EventType::Restarted, end.reason.as_str());
    }
    if phase.is_terminal() && !old_phase.is_terminal() {
        add(EventType::Ended, end_reason(new));
    }
    if (is_removed || is_terminating(new)) && !old.is_some_and(is_terminating) {
        add(EventType::Deleted, end_reason(new));
    }
    if is_removed {
        add(EventType::Removed, end_reason(new));
    } else if !phase.is_terminal() && !is_terminating(new) {
        found.extend(pause_change(old, new));
    }
    found
}

fn pause_change(old: Option<&Pod>, new: &Pod) -> Option<Transition<'static>> {
    match (old.and_then(pause_reason), pause_reason(new)) {
        (None, Some(reason)) => Some(Transition { event_type: EventType::Paused, reason }),
        (Some(_), None) => Some(Transition { event_type: EventType::Resumed, reason: "" }),
        _ => None,
    }
}

/// Returns why the pod is paused. The pauses within a move, a reset or a restore do not count.
fn pause_reason(pod: &Pod) -> Option<&'static str> {
    match hibernation::lasting_run_state(pod)? {
        RunState::Running => lifetime::suspension(pod)
            .filter(|cause| *cause == Suspension::Idle)
            .map(Suspension::as_str),
        state => (!is_resetting(pod)).then_some(state.as_str()),
    }
}

/// Explains a hibernation that Boss has chosen, by the controller that has asked for it.
fn pause_cause(pod: &Pod, user: &str) -> &'static str {
    match user {
        "system:controller:memory-pressure" => "its node is short of memory",
        "system:scheduler" => "it makes room for a pod with a higher priority, or for a fair share",
        _ if inodes::automatic_cause(pod) == Some(inodes::Cause::Eviction) => "its node is drained",
        _ => "",
    }
}

fn is_resetting(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| &spec.recovery).any(|recovery| recovery.reset)
}

fn end_reason(pod: &Pod) -> &str {
    let Some(status) = &pod.status else { return "" };
    let failure = InfrastructureFailure::of(pod).map(InfrastructureFailure::as_str);
    let exit = termination(pod).map(|end| end.reason.as_str());
    let is_final = matches!(PodPhase::of(pod), PodPhase::Failed | PodPhase::Succeeded);
    failure.or(is_resetting(pod).then_some("Reset")).unwrap_or(if is_final {
        exit.unwrap_or(status.reason.as_str())
    } else {
        status.start_failure.as_str()
    })
}

fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().map_or("", |spec| &spec.node_name)
}

fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.iter();
    status
        .flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses))
}

fn last_end(container: &ContainerStatus) -> Option<&ContainerTerminated> {
    let state = container.state.as_ref().filter(|state| state.running.is_none())?;
    state.terminated.as_ref().or_else(|| container.last_state.as_ref()?.terminated.as_ref())
}

/// Returns the new exit of a container that is being restarted. The restart count would also
/// include the start of a stopped pod.
fn restart_cause<'a>(old: &Pod, new: &'a Pod) -> Option<&'a ContainerTerminated> {
    fn last_exit(container: &ContainerStatus) -> Option<&ContainerTerminated> {
        container.last_state.as_ref()?.terminated.as_ref().filter(|end| end.started_at.is_some())
    }
    let end = statuses(new).find_map(|container| {
        let end = last_exit(container)?;
        let known = statuses(old).find(|old| old.name == container.name).and_then(last_exit);
        known.is_none_or(|known| known.started_at != end.started_at).then_some(end)
    });
    end.filter(|_| hibernation::run_state(new) == Some(RunState::Running) && !is_terminating(new))
}

/// Returns how the main container has last ended, or another container that has failed the pod.
fn termination(pod: &Pod) -> Option<&ContainerTerminated> {
    let main = containers::default_status(pod).and_then(last_end);
    let mut all = main.into_iter().chain(statuses(pod).filter_map(last_end));
    all.find(|end| end.exit_code != 0 && PodPhase::of(pod) == PodPhase::Failed).or(main)
}

fn describe(pod: &Pod, transition: &Transition<'_>, registry: &Registry) -> Option<LifecycleEvent> {
    let metadata = pod.metadata.as_ref()?;
    let status = pod.status.as_ref()?;
    let namespace = registry.get(&Key::cluster(Kind::Namespace, &*metadata.namespace))?;
    let owner = metadata.owner_references.iter().find(|owner| owner.controller);
    let is_end = transition.event_type >= EventType::Ended;
    Some(LifecycleEvent {
        r#type: transition.event_type.as_str().to_owned(),
        namespace: metadata.namespace.clone(),
        namespace_uid: namespace.metadata().uid.clone(),
        name: metadata.name.clone(),
        sandbox_uid: lifetime::sandbox_uid(pod).to_owned(),
        pod_uid: metadata.uid.clone(),
        labels: bounded_map(metadata.labels.clone()),
        node_name: node_name(pod).to_owned(),
        reason: bounded_text(transition.reason),
        message: bounded_text(if is_end { &status.message } else { "" }),
        exit_code: termination(pod).filter(|_| is_end).map(|end| end.exit_code),
        image: bounded_text(containers::default_container(pod).map_or("", |main| &main.image)),
        phase: status.phase.clone(),
        created_at: metadata.creation_timestamp,
        owner: owner.map(|owner| format!("{}/{}", owner.kind, owner.name)).unwrap_or_default(),
        e2b: metadata
            .annotations
            .get(annotations::E2B_SANDBOX)
            .and_then(|json| e2b_attributes(json)),
        expires_at: pod.spec.as_ref().and_then(|spec| spec.expiry.as_ref()?.expires_at),
        ..LifecycleEvent::default()
    })
}

/// Extracts what E2B's events show. The rest of the annotation may be confidential.
fn e2b_attributes(json: &str) -> Option<E2bAttributes> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Annotation {
        template_id: String,
        metadata: BTreeMap<String, String>,
    }
    let Annotation { template_id, metadata } = serde_json::from_str(json).ok()?;
    Some(E2bAttributes { template_id: bounded_text(&template_id), metadata: bounded_map(metadata) })
}

fn bounded_text(text: &str) -> String {
    truncate(text.to_owned(), TEXT_BYTES_MAX)
}

fn bounded_map(mut map: BTreeMap<String, String>) -> BTreeMap<String, String> {
    /// The encoded size of a pair beyond its text.
    const PAIR_BYTES: usize = 8;
    let mut free = MAP_BYTES_MAX;
    map.retain(|key, value| {
        let rest = free.checked_sub(key.len() + value.len() + PAIR_BYTES);
        free = rest.unwrap_or(free);
        rest.is_some()
    });
    map
}

#[cfg(test)]
mod tests;
