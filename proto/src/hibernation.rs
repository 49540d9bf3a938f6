//! The state of a pod's hibernation and of its move to another node, derived from its spec and
//! status. Pure. The state machine uses these functions, so released behaviour may change only with
//! a new apply version.

pub mod legacy;

use std::borrow::Cow;

use crate::{
    features::Feature,
    inodes::{self, Cause},
    intent::{PodPhase, RunState, SandboxState, words},
    lifetime::{HIBERNATED_CONDITION, RESUMED_CONDITION},
    v1::{Container, Pod, PodHibernationStatus, PodMove, PodMoveRequest, PodSpec, Resources},
};

/// The annotation that holds `spec.moveRequest` below apply version 18, as `ID` or `ID/NODE`.
pub const MOVE_REQUEST: &str = "boss.dev/move";
/// A node's message while a pod's memory does not fit. It keeps trying to wake the pod.
pub const LACKS_MEMORY: &str =
    "the node has too little free memory for the pod: move it, or remove other pods from the node";

words! {
    /// The place where a hibernated pod is stored.
    Location, "location" {
        /// The disk of the pod's node.
        Node = "Node",
        /// The cluster's bucket. The pod is bound to no node.
        Bucket = "Bucket",
    }
}

impl Location {
    /// Returns the location that the pod asks for.
    #[must_use]
    pub fn of(pod: &Pod) -> Self {
        let policy = pod.spec.as_ref().and_then(|spec| spec.hibernation.as_ref());
        policy.and_then(|policy| policy.location.parse().ok()).unwrap_or(Self::Node)
    }
}

words! {
    /// The phase of a move.
    MovePhase, "phase of a move" {
        /// No target is chosen yet.
        Pending = "Pending",
        /// Files are copied while the pod runs.
        Copying = "Copying",
        /// The pod is hibernated, and its memory and its last changes are copied.
        Transferring = "Transferring",
        /// The successor is starting on the target.
        Restoring = "Restoring",
        /// The sandbox is on the target.
        Succeeded = "Succeeded",
        /// The sandbox is on the source.
        Failed = "Failed",
    }
}

/// Whether commands, file operations and connections can reach a pod's processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Availability {
    /// Hibernation is not in the way. The pod's node may still reject a call.
    Available,
    /// The pod must be woken first.
    Hibernated,
    /// The pod is being woken or moved.
    Pending,
    /// The pod cannot be woken now, for this reason.
    Failed(String),
}

impl Availability {
    /// Returns the availability of the pod.
    #[must_use]
    pub fn of(pod: &Pod) -> Self {
        let phase = PodPhase::of(pod);
        let is_terminating = pod.metadata.iter().any(|meta| meta.deletion_timestamp.is_some());
        let is_alive = matches!(phase, PodPhase::Pending | PodPhase::Running) && !is_terminating;
        let Some(status) = pod.status.as_ref().filter(|_| is_alive) else { return Self::Available };
        let is_moving = active_move(pod).is_some();
        let is_waking = has_state(pod, SandboxState::Hibernated)
            || (phase == PodPhase::Pending && !status.restored_from.is_empty())
            || transition(pod)
                .is_some_and(|(generation, _)| status.observed_generation < generation);
        match run_state(pod) {
            Some(RunState::Hibernated) if is_moving => Self::Pending,
            Some(RunState::Hibernated) => Self::Hibernated,
            Some(RunState::Running | RunState::Suspended) if is_waking => {
                let start_failure = (!status.start_failure.is_empty()).then_some(&*status.message);
                match restore_failure(pod).filter(|_| !is_moving).or(start_failure) {
                    Some(message) => Self::Failed(message.to_owned()),
                    None => Self::Pending,
                }
            }
            Some(RunState::Running | RunState::Suspended | RunState::Stopped) | None => {
                Self::Available
            }
        }
    }
}

/// Whether the pod is paused for a move, or because it could not keep running. Its users did not ask
/// for that, so their calls wait.
#[must_use]
pub fn is_paused_temporarily(pod: &Pod) -> bool {
    Availability::of(pod) != Availability::Available
        && (active_move(pod).is_some() || inodes::automatic_cause(pod) == Some(Cause::Eviction))
}

/// Returns the pod's desired state, or `None` for a value from a newer release.
#[must_use]
pub fn run_state(pod: &Pod) -> Option<RunState> {
    RunState::of(pod.spec.as_ref()?).ok()
}

/// Returns the run state as users see it: a pod that is hibernated for a move has the state that it
/// gets afterwards.
#[must_use]
pub fn lasting_run_state(pod: &Pod) -> Option<RunState> {
    match active_move(pod) {
        Some((progress, _)) if progress.paused && is_requested(pod) => {
            progress.run_state.parse().ok()
        }
        _ => run_state(pod),
    }
}

/// Whether the pod counts as paused. Like an idle pod that is suspended, one that is hibernated
/// counts as running.
#[must_use]
pub fn is_paused(pod: &Pod) -> bool {
    match lasting_run_state(pod) {
        Some(RunState::Suspended) => true,
        Some(RunState::Hibernated) => pod.spec.iter().all(|spec| spec.idle.is_none()),
        Some(RunState::Running | RunState::Stopped) | None => false,
    }
}

/// Returns the word with which lists show a pod that is hibernated, waking or paused for a move.
#[must_use]
pub fn summary(pod: &Pod) -> Option<&'static str> {
    match Availability::of(pod) {
        Availability::Available => None,
        Availability::Hibernated if is_hibernated(pod) => Some("Hibernated"),
        Availability::Hibernated => Some("Hibernating"),
        Availability::Pending if active_move(pod).is_some() => Some("Moving"),
        Availability::Pending => Some("Waking"),
        Availability::Failed(_) => restore_failure(pod).map(|_| "RestoreFailed"),
    }
}

/// Whether the pod's desired state is Hibernated.
#[must_use]
pub fn is_requested(pod: &Pod) -> bool {
    run_state(pod) == Some(RunState::Hibernated)
}

/// Whether the node last reported this sandbox state.
#[must_use]
pub fn has_state(pod: &Pod, state: SandboxState) -> bool {
    pod.status.as_ref().is_some_and(|status| status.sandbox_state == state.as_str())
}

/// Returns the progress of the pod's hibernation.
#[must_use]
pub fn progress(pod: &Pod) -> Cow<'_, PodHibernationStatus> {
    match pod.status.as_ref().and_then(|status| status.hibernation.as_ref()) {
        Some(progress) => Cow::Borrowed(progress),
        None => Cow::Owned(legacy::read(pod)),
    }
}

/// Changes the progress in a pod that the leader is about to write.
pub fn update_progress(pod: &mut Pod, change: impl FnOnce(&mut PodHibernationStatus)) {
    let mut changed = progress(pod).into_owned();
    change(&mut changed);
    if changed != *progress(pod) {
        legacy::write_all(pod, &changed);
        pod.status.get_or_insert_default().hibernation = Some(changed);
    }
}

/// Returns why the pod was not hibernated, or not stored in the bucket.
#[must_use]
pub fn failure(pod: &Pod) -> Option<String> {
    Some(progress(pod).failure.clone()).filter(|failure| !failure.is_empty())
}

/// Returns the generation of the last change to or from Hibernated, and the run state before it.
#[must_use]
pub fn transition(pod: &Pod) -> Option<(u32, RunState)> {
    let progress = progress(pod);
    let generation = Some(progress.generation).filter(|generation| *generation > 0)?;
    Some((generation, progress.previous_run_state.parse().ok()?))
}

/// Returns an annotation of the pod.
#[must_use]
pub fn annotation<'p>(pod: &'p Pod, key: &str) -> Option<&'p str> {
    pod.metadata.as_ref()?.annotations.get(key).map(String::as_str)
}

/// Whether the status was reported after the last change to or from Hibernated.
#[must_use]
pub fn is_status_current(pod: &Pod) -> bool {
    let generation = transition(pod).map_or(1, |(generation, _)| generation);
    pod.status.as_ref().is_some_and(|status| status.observed_generation >= generation)
}

/// Whether the pod is proven to have no processes, and gets none until its spec changes.
#[must_use]
pub fn is_hibernated(pod: &Pod) -> bool {
    is_requested(pod)
        && (is_in_bucket(pod)
            || (has_state(pod, SandboxState::Hibernated) && is_status_current(pod)))
}

/// Whether the pod is hibernated and bound to no node.
#[must_use]
pub fn is_in_bucket(pod: &Pod) -> bool {
    is_requested(pod) && pod.spec.iter().all(|spec| spec.node_name.is_empty())
}

/// Whether the pod's CPU and memory requests are free for others. A pod that is hibernated for a
/// move keeps them, so that it can always be woken again.
#[must_use]
pub fn frees_resources(pod: &Pod) -> bool {
    is_requested(pod)
        // A successor that was created as hibernated has never had processes.
        && (is_hibernated(pod) || transition(pod).is_none())
        && active_move(pod).is_none_or(|(progress, _)| !progress.paused)
}

/// Whether the pod was stopped after a hibernation, and has no processes. Its CPU and memory stay out
/// of quotas until it is started, so that no quota can refuse the stop.
#[must_use]
pub fn is_stopped_after_hibernation(pod: &Pod) -> bool {
    run_state(pod) == Some(RunState::Stopped)
        && transition(pod).is_some_and(|(_, before)| before == RunState::Hibernated)
        && (PodPhase::of(pod) != PodPhase::Running || has_state(pod, SandboxState::Hibernated))
}

/// Returns the spec without CPU and memory: what a hibernated pod needs of a node.
#[must_use]
pub fn without_compute(spec: &PodSpec) -> PodSpec {
    let mut spec = PodSpec { overhead: None, counts_init_containers: false, ..spec.clone() };
    let of_containers = spec.containers.iter_mut().map(|container| &mut container.resources);
    for Resources { requests, limits } in of_containers.chain([&mut spec.resources]).flatten() {
        for list in [requests, limits].into_iter().flatten() {
            list.cpu.clear();
            list.memory.clear();
        }
    }
    spec
}

/// Returns the node's message if it has failed to hibernate the pod.
#[must_use]
pub fn checkpoint_failure(pod: &Pod) -> Option<&str> {
    failed_condition(pod, HIBERNATED_CONDITION).filter(|_| is_requested(pod) && !is_hibernated(pod))
}

/// Returns the node's message if it has failed to restore the pod.
#[must_use]
pub fn restore_failure(pod: &Pod) -> Option<&str> {
    failed_condition(pod, RESUMED_CONDITION).filter(|_| !is_requested(pod))
}

fn failed_condition<'p>(pod: &'p Pod, condition_type: &str) -> Option<&'p str> {
    let conditions = &pod.status.as_ref().filter(|_| is_status_current(pod))?.conditions;
    let condition = conditions.iter().find(|condition| condition.r#type == condition_type)?;
    (condition.status == "False").then_some(&*condition.message)
}

/// Explains why no provider can save the pod's memory, if that follows from its spec.
#[must_use]
pub fn obstacle(spec: &PodSpec) -> Option<&'static str> {
    let resources = running_containers(spec).flat_map(|container| &container.resources);
    let mut lists = resources
        .chain(&spec.resources)
        .flat_map(|resources| resources.requests.iter().chain(&resources.limits));
    if lists.any(|list| !matches!(list.gpu.as_str(), "" | "0")) {
        Some("the state of its GPU cannot be saved")
    } else if crate::shared_network::owner(spec).is_some() {
        Some("it uses the network of another pod")
    } else {
        None
    }
}

/// Whether the pod's owner lets a node that is short of memory hibernate it now.
#[must_use]
pub fn is_allowed_under_pressure(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let is_idle = crate::lifetime::suspension(pod) == Some(crate::lifetime::Suspension::Idle);
    let is_allowed = spec.hibernation.as_ref().is_some_and(|policy| policy.on_preemption)
        || (is_idle && spec.idle.as_ref().is_some_and(|idle| idle.hibernate_after_seconds > 0));
    is_allowed && obstacle(spec).is_none() && failure(pod).is_none()
}

/// Returns whether several containers of the pod run at the same time, not counting debug containers.
#[must_use]
pub fn has_several_containers(spec: &PodSpec) -> bool {
    running_containers(spec).nth(1).is_some()
}

/// Returns the feature that a provider needs to save or restore the pod's memory.
#[must_use]
pub fn required_feature(pod: &Pod) -> Feature {
    if pod.spec.as_ref().is_some_and(has_several_containers) {
        Feature::HibernateContainers
    } else {
        Feature::Hibernate
    }
}

/// Whether a container or a sidecar mounts the volume. A wake does without those of init containers.
#[must_use]
pub fn is_mounted_after_wake(spec: &PodSpec, volume: &str) -> bool {
    let mut mounts = running_containers(spec).flat_map(|container| &container.volume_mounts);
    mounts.any(|mount| mount.name == volume)
}

fn running_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    let is_sidecar = |container: &&Container| !container.restart_policy.is_empty();
    spec.containers.iter().chain(spec.init_containers.iter().filter(is_sidecar))
}

/// Returns the request for a move that has not started yet.
#[must_use]
pub fn move_request(pod: &Pod) -> Option<PodMoveRequest> {
    pod.spec.as_ref()?.move_request.clone().or_else(|| {
        let text = annotation(pod, MOVE_REQUEST)?;
        let (id, node_name) = text.split_once('/').unwrap_or((text, ""));
        Some(PodMoveRequest { id: id.to_owned(), node_name: node_name.to_owned() })
    })
}

/// Removes the request for a move, in both of its forms, and returns it.
pub fn take_move_request(pod: &mut Pod) -> Option<PodMoveRequest> {
    let request = move_request(pod)?;
    pod.spec.as_mut()?.move_request = None;
    pod.metadata.as_mut()?.annotations.remove(MOVE_REQUEST);
    Some(request)
}

/// Returns the pod's current or last move.
#[must_use]
pub fn last_move(pod: &Pod) -> Option<&PodMove> {
    pod.status.as_ref()?.last_move.as_ref()
}

/// Returns the move that is in progress.
#[must_use]
pub fn active_move(pod: &Pod) -> Option<(&PodMove, MovePhase)> {
    let progress = last_move(pod)?;
    match progress.phase.parse().ok()? {
        MovePhase::Succeeded | MovePhase::Failed => None,
        phase => Some((progress, phase)),
    }
}

/// Returns the name of the StorageSnapshot that the pod was created from.
#[must_use]
pub fn restored_from(pod: &Pod) -> Option<&str> {
    pod.status.as_ref().map(|status| &*status.restored_from).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{legacy::TRANSITION, *};
    use crate::{manifest, object::Resource};

    fn pod(state: &str, status: &str) -> Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, annotations: {{{TRANSITION}: 7/Running}}}}\n\
             spec: {{nodeName: a, runState: {state}}}\nstatus: {{phase: Running, {status}}}"
        );
        Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
    }

    #[test]
    fn only_a_report_about_the_current_request_proves_a_hibernation() {
        let paused = "lastMove: {phase: Transferring, paused: true}";
        for (state, reported, generation, extra, expected) in [
            ("Hibernated", "Hibernated", 7, "", (true, true)),
            ("Hibernated", "Hibernated", 9, "", (true, true)),
            // The node may have restored it for generation 6.
            ("Hibernated", "Hibernated", 5, "", (false, false)),
            ("Hibernated", "Running", 7, "", (false, false)),
            ("Running", "Hibernated", 7, "", (false, false)),
            ("Hibernated", "Hibernated", 7, paused, (true, false)),
        ] {
            let status =
                format!("sandboxState: {reported}, observedGeneration: {generation}, {extra}");
            let pod = pod(state, &status);
            assert_eq!((is_hibernated(&pod), frees_resources(&pod)), expected, "{state} {status}");
        }
    }

    #[test]
    fn a_call_wakes_a_hibernated_pod_and_waits_for_one_that_is_waking_or_moving() {
        let failed = "conditions: [{type: Resumed, status: 'False', message: why}]";
        let moving = "lastMove: {phase: Transferring}";
        for (state, reported, generation, extra, expected) in [
            ("Hibernated", "Hibernated", 7, "", Availability::Hibernated),
            ("Hibernated", "Running", 6, "", Availability::Hibernated),
            ("Hibernated", "Hibernated", 7, moving, Availability::Pending),
            ("Running", "Hibernated", 7, "", Availability::Pending),
            // The node may be in the middle of the checkpoint.
            ("Running", "Running", 5, "", Availability::Pending),
            ("Running", "Hibernated", 7, failed, Availability::Failed("why".to_owned())),
            ("Running", "Running", 7, "lastMove: {phase: Copying}", Availability::Available),
            ("Stopped", "Hibernated", 6, "", Availability::Available),
        ] {
            let status =
                format!("sandboxState: {reported}, observedGeneration: {generation}, {extra}");
            assert_eq!(Availability::of(&pod(state, &status)), expected, "{state} {status}");
        }
    }
}
