//! Builds a pod's status from the agent's state. Pure: no I/O and no clock.

mod conditions;
mod container;
pub mod image_events;
pub(crate) mod reporter;

use boss_node_services::intent::Refusal;
use boss_node_services::{events::timestamp, intent::Role};
use boss_proto::{
    ids::Uid,
    intent::{PodPhase, SandboxState},
    v1,
};
use boss_sandbox::{
    SandboxId,
    files::{Exit, ExitKind},
};

pub(crate) use container::describe_oom_kills;

pub use self::reporter::Reporter;
use crate::{container::Container, lifecycle::Phase, resources::ReadyTimes};

/// The reason of a pod that is stopped on request.
const STOPPED: &str = "Stopped";
/// The reason of a container that has exited and is waiting to be restarted.
const CRASH_LOOP: &str = "CrashLoopBackOff";
/// The message of a running container whose postStart hook has not finished.
const POST_START_RUNNING: &str = "the postStart hook has not finished yet";

/// The inputs from which a pod's status is built.
pub(crate) struct StatusInputs<'a> {
    /// The pod's phase on this node.
    pub(crate) phase: Phase,
    pub(crate) uid: &'a Uid,
    pub(crate) name: &'a str,
    /// The latest execution of any container; 0 before the first.
    pub(crate) attempt: u32,
    /// The generation of the spec that the pod runs.
    pub(crate) generation: u32,
    /// The pod's sandbox class.
    pub(crate) class: String,
    pub(crate) provider: &'a str,
    /// The address of this node.
    pub(crate) host_ip: String,
    /// The pod's address, if it has one.
    pub(crate) pod_ip: String,
    pub(crate) has_network_groups: bool,
    /// The reason why the pod cannot run at all.
    pub(crate) refusal: Option<&'a Refusal>,
    /// The start of the first execution that this agent knows of, in Unix microseconds.
    pub(crate) first_started_at_us: u64,
    /// The times at which the current execution's resources became ready.
    pub(crate) ready: ReadyTimes,
    /// The containers, in start order.
    pub(crate) containers: Vec<ContainerInputs<'a>>,
    /// The ephemeral containers, which count for neither the phase nor the conditions.
    pub(crate) ephemeral_containers: Vec<ContainerInputs<'a>>,
    /// The current time, in Unix milliseconds.
    pub(crate) now_ms: u64,
}

/// The status inputs of one container.
pub(crate) struct ContainerInputs<'a> {
    pub(crate) container: &'a Container,
    /// The image name, as written in the pod.
    pub(crate) image: &'a str,
    /// The digest of the running image.
    pub(crate) image_id: String,
}

/// Builds the status. Fields that the server owns (scheduling times and its condition) are left
/// empty; see [`merge`].
#[must_use]
pub(crate) fn pod_status(inputs: &StatusInputs<'_>) -> v1::PodStatus {
    let (phase, state) = phases(inputs);
    let (reason, message) = reason(inputs);
    let statuses = |init: bool| {
        let is_in_list =
            move |entry: &&ContainerInputs<'_>| (entry.container.role != Role::Main) == init;
        let selected = inputs.containers.iter().filter(is_in_list);
        selected.map(|entry| container::status(inputs, entry)).collect()
    };
    v1::PodStatus {
        phase: phase.to_string(),
        sandbox_state: state.to_string(),
        reason,
        message,
        host_ip: inputs.host_ip.clone(),
        pod_ip: inputs.pod_ip.clone(),
        start_time: timestamp(inputs.first_started_at_us),
        sandbox_id: main_sandbox(inputs).map_or_else(String::new, |id| id.to_string()),
        class: inputs.class.clone(),
        provider: inputs.provider.to_owned(),
        container_statuses: statuses(false),
        init_container_statuses: statuses(true),
        ephemeral_container_statuses: inputs
            .ephemeral_containers
            .iter()
            .map(|entry| v1::ContainerStatus {
                ready: false,
                started: None,
                ..container::status(inputs, entry)
            })
            .collect(),
        conditions: conditions::build(inputs, phase),
        observed_generation: inputs.generation,
        attempt: inputs.attempt,
        runtime_ready_at: timestamp(ready_at_us(inputs)),
        images_ready_at: timestamp(inputs.ready.image_us),
        network_ready_at: timestamp(inputs.ready.network_us),
        ..v1::PodStatus::default()
    }
}

/// Merges the agent's status with the server-owned fields of the stored one.
#[must_use]
pub fn merge(mut status: v1::PodStatus, stored: Option<&v1::PodStatus>) -> v1::PodStatus {
    if let Some(stored) = stored {
        status.conditions = conditions::merge(status.conditions, &stored.conditions);
        status.scheduled_at = stored.scheduled_at;
        status.qos_class.clone_from(&stored.qos_class);
        status.infrastructure_failure.clone_from(&stored.infrastructure_failure);
        status.sandbox_uid.clone_from(&stored.sandbox_uid);
        status.restored_from.clone_from(&stored.restored_from);
        status.last_move.clone_from(&stored.last_move);
        status.hibernation.clone_from(&stored.hibernation);
        status.restoring = stored.restoring;
        status.start_failure.clone_from(&stored.start_failure);
        status.files_reset_at = status.files_reset_at.or(stored.files_reset_at);
        // A pod keeps its last address after it has finished.
        if status.pod_ip.is_empty() && status.sandbox_state != SandboxState::Hibernated.as_str() {
            status.pod_ip = stored.pod_ip.clone();
        }
        status.data_plane_ready_at = stored.data_plane_ready_at;
        // A pod that has run keeps its start times.
        status.start_time = status.start_time.or(stored.start_time);
        status.runtime_ready_at = status.runtime_ready_at.or(stored.runtime_ready_at);
        // These times refer to the first execution.
        status.images_ready_at = stored.images_ready_at.or(status.images_ready_at);
        status.network_ready_at = stored.network_ready_at.or(status.network_ready_at);
    }
    status
}

/// The sandbox that identifies the pod: that of its first main container or, before that starts,
/// the latest one.
fn main_sandbox(inputs: &StatusInputs<'_>) -> Option<SandboxId> {
    let main = inputs.containers.iter().find(|entry| entry.container.role == Role::Main);
    let attempt = main.map_or(0, |entry| entry.container.attempt);
    let attempt = if attempt > 0 { attempt } else { inputs.attempt };
    (attempt > 0).then(|| SandboxId::new(inputs.uid, attempt))
}

/// The latest start time among the running main containers.
fn ready_at_us(inputs: &StatusInputs<'_>) -> u64 {
    let main = inputs.containers.iter().filter(|entry| entry.container.role == Role::Main);
    let started = main.filter_map(|entry| Some(entry.container.running.as_ref()?.started_at_us));
    started.max().unwrap_or_default()
}

fn phases(inputs: &StatusInputs<'_>) -> (PodPhase, SandboxState) {
    let state = match inputs.phase {
        Phase::Waiting => SandboxState::Pending,
        Phase::Preparing => SandboxState::Preparing,
        Phase::Starting => SandboxState::Starting,
        Phase::Running => SandboxState::Running,
        Phase::BackingOff if !inputs.containers.iter().any(|entry| has_run(entry.container)) => {
            SandboxState::Failed
        }
        Phase::BackingOff => SandboxState::Exited,
        Phase::Halting | Phase::Stopping => return (PodPhase::Running, SandboxState::Stopping),
        Phase::Halted => return (PodPhase::Pending, SandboxState::Exited),
        Phase::Ended => return final_phases(inputs),
        Phase::Removing | Phase::Gone => return (final_phases(inputs).0, SandboxState::Removed),
    };
    // As in Kubernetes, once every main container has run, the pod is Running until it finishes.
    let mut main = inputs.containers.iter().filter(|entry| entry.container.role == Role::Main);
    if main.all(|entry| has_run(entry.container)) {
        (PodPhase::Running, state)
    } else {
        (PodPhase::Pending, state)
    }
}

fn has_run(container: &Container) -> bool {
    let ran = |exit: &Exit| !matches!(exit.kind, ExitKind::NotStarted { .. });
    container.phase == Phase::Running || container.last_exit.as_ref().is_some_and(ran)
}

fn final_phases(inputs: &StatusInputs<'_>) -> (PodPhase, SandboxState) {
    if inputs.refusal.is_some() {
        return (PodPhase::Failed, SandboxState::Failed);
    }
    let has_ended = |entry: &ContainerInputs<'_>| entry.container.last_exit.is_some();
    match failed_container(inputs).map(|entry| entry.container.last_exit.as_ref()) {
        None if inputs.containers.iter().any(has_ended) => {
            (PodPhase::Succeeded, SandboxState::Exited)
        }
        Some(Some(Exit { kind: ExitKind::NotStarted { .. }, .. })) => {
            (PodPhase::Failed, SandboxState::Failed)
        }
        _ => (PodPhase::Failed, SandboxState::Exited),
    }
}

/// The container that caused a finished pod to fail. A sidecar's exit does not count, unless it
/// never started up.
fn failed_container<'f, 'a>(inputs: &'f StatusInputs<'a>) -> Option<&'f ContainerInputs<'a>> {
    let failed = |entry: &&ContainerInputs<'_>| {
        let exit = entry.container.last_exit.as_ref();
        let has_failed = exit.is_none_or(|exit| !exit.is_success());
        has_failed && (entry.container.role != Role::Sidecar || !entry.container.has_started)
    };
    let has_started = |entry: &&ContainerInputs<'_>| entry.container.phase != Phase::Waiting;
    let mut containers = inputs.containers.iter();
    containers.find(|entry| has_started(entry) && failed(entry))
}

/// The pod's reason and message; empty unless something keeps it from its desired state.
fn reason(inputs: &StatusInputs<'_>) -> (String, String) {
    if let Some(refusal) = inputs.refusal {
        return (refusal.reason.to_string(), refusal.message.clone());
    }
    if inputs.phase == Phase::Halted {
        let message = "spec.runState is Stopped: its files are kept until it runs again";
        return (STOPPED.to_owned(), message.to_owned());
    }
    let explain = |entry: &ContainerInputs<'_>| {
        let (reason, message) = container_reason(entry.container)?;
        Some((reason, with_container_name(inputs, entry.container, message)))
    };
    let explanation = match inputs.phase {
        Phase::Ended => failed_container(inputs).and_then(explain),
        _ => inputs
            .containers
            .iter()
            .filter(|entry| entry.container.phase != Phase::Ended)
            .find_map(explain),
    };
    explanation.unwrap_or_default()
}

/// The reason and message of a container that is not running.
fn container_reason(container: &Container) -> Option<(String, String)> {
    if container.phase == Phase::Preparing {
        let wait_reason = container.wait_reason.as_ref();
        let missing =
            wait_reason.map(|missing| (missing.reason.to_string(), missing.message.clone()));
        return missing.or_else(|| Some((String::new(), container.pull_progress.clone()?)));
    }
    let exit = container.last_exit.as_ref();
    // If failed probes stopped the container, report the probe failure, which the exit status does
    // not show.
    let probe_problem =
        container.health.problem.clone().filter(|_| container.stop_reason.is_some());
    let explanation = || {
        probe_problem
            .or_else(|| exit.map(|exit| container::explain(exit, &container.termination_message)))
    };
    match (container.phase, exit) {
        (
            Phase::Ended | Phase::BackingOff,
            Some(Exit { kind: ExitKind::NotStarted { reason, message }, .. }),
        ) => Some((reason.clone(), message.clone())),
        (Phase::Running, _) if container.health.is_in_hook => {
            Some((String::new(), POST_START_RUNNING.to_owned()))
        }
        // Nothing of the container is running, even though the pod's phase may be Running.
        (Phase::BackingOff, _) => Some((CRASH_LOOP.to_owned(), explanation().unwrap_or_default())),
        // For an ordinary nonzero exit, the container status has the reason, so the pod's reason
        // stays empty.
        (Phase::Ended, Some(exit)) if !exit.is_success() => Some((String::new(), explanation()?)),
        _ => None,
    }
}

/// In a pod with several containers, prefixes the message with the container's name and points to
/// its logs.
fn with_container_name(
    inputs: &StatusInputs<'_>,
    container: &Container,
    message: String,
) -> String {
    if inputs.containers.len() < 2 || message.is_empty() {
        return message;
    }
    let kind = if container.role == Role::Main { "container" } else { "init container" };
    let name = &container.name;
    let hint = if has_run(container) && container.phase != Phase::Preparing {
        format!("; see bossctl logs {} -c {name}", inputs.name)
    } else {
        String::new()
    };
    format!("{kind} {name}: {message}{hint}")
}

/// Formats bytes for people: `52.1 MiB`.
#[must_use]
pub(crate) fn size(bytes: u64) -> String {
    let tenths = |unit: u64| format!("{}.{}", bytes / unit, bytes % unit * 10 / unit);
    match bytes {
        ..0x10_0000 => format!("{} KiB", tenths(1 << 10)),
        0x10_0000..0x4000_0000 => format!("{} MiB", tenths(1 << 20)),
        _ => format!("{} GiB", tenths(1 << 30)),
    }
}

#[cfg(test)]
mod tests;
