//! What a pod's status says, from what the agent knows. Pure: knows no registry and no clock.

mod conditions;
mod container;
pub mod events;
pub(crate) mod image_events;
pub mod reporter;

use boss_proto::{
    ids::Uid,
    intent::{PodPhase, SandboxState},
    v1,
};
use boss_sandbox::{
    SandboxId,
    files::{Exit, ExitKind},
};
use pbjson_types::Timestamp;

pub use container::killed_for_memory;

use super::{
    engine::{container::Container, order::Role},
    intent::Refusal,
};
use crate::agent::engine::{lifecycle::Phase, resources::ReadyTimes};

/// The reason of a pod that stands still because that is wanted.
const STOPPED: &str = "Stopped";
/// Why a pod does not run that has ended and is to be started again after a pause.
const CRASH_LOOP: &str = "CrashLoopBackOff";
/// Why a container that runs is not ready.
const IN_HOOK: &str = "its postStart hook has not ended yet";

/// Everything that a status is made from.
pub(crate) struct Facts<'a> {
    /// Where the pod stands.
    pub(crate) phase: Phase,
    pub(crate) uid: &'a Uid,
    pub(crate) name: &'a str,
    /// The latest execution of any container; 0 before the first.
    pub(crate) attempt: u32,
    /// Generation of the spec that it was made from.
    pub(crate) generation: u32,
    /// Class and provider that run it.
    pub(crate) class: String,
    pub(crate) provider: &'a str,
    /// Address of this node.
    pub(crate) host_ip: String,
    /// Its own address, if it has one.
    pub(crate) pod_ip: String,
    /// Why nothing is run at all.
    pub(crate) refusal: Option<&'a Refusal>,
    /// When the first execution that this agent knows of started, Unix microseconds.
    pub(crate) first_started_at_us: u64,
    /// When the current execution had what it needs.
    pub(crate) ready: ReadyTimes,
    /// Its containers, in the order in which they begin.
    pub(crate) containers: Vec<ContainerFacts<'a>>,
    /// Unix time.
    pub(crate) now_ms: u64,
}

/// One container of it.
pub(crate) struct ContainerFacts<'a> {
    pub(crate) container: &'a Container,
    /// The image, as the pod names it.
    pub(crate) image: &'a str,
    /// The digest of the image that runs.
    pub(crate) image_id: String,
}

/// The status. What the server owns (times of scheduling, its condition) is left empty: see [`merge`].
#[must_use]
pub(crate) fn pod_status(facts: &Facts<'_>) -> v1::PodStatus {
    let (phase, state) = phases(facts);
    let (reason, message) = reason(facts);
    let statuses = |are_first: bool| {
        let meant =
            move |seen: &&ContainerFacts<'_>| (seen.container.role != Role::Main) == are_first;
        let of_list = facts.containers.iter().filter(meant);
        of_list.map(|seen| container::status(facts, seen)).collect()
    };
    v1::PodStatus {
        phase: phase.to_string(),
        sandbox_state: state.to_string(),
        reason,
        message,
        host_ip: facts.host_ip.clone(),
        pod_ip: facts.pod_ip.clone(),
        start_time: timestamp(facts.first_started_at_us),
        sandbox_id: main_sandbox(facts).map_or_else(String::new, |id| id.to_string()),
        class: facts.class.clone(),
        provider: facts.provider.to_owned(),
        container_statuses: statuses(false),
        init_container_statuses: statuses(true),
        conditions: conditions::of(facts, phase),
        observed_generation: facts.generation,
        attempt: facts.attempt,
        runtime_ready_at: timestamp(ready_at_us(facts)),
        images_ready_at: timestamp(facts.ready.image_us),
        network_ready_at: timestamp(facts.ready.network_us),
        ..v1::PodStatus::default()
    }
}

/// Our status with what the server owns in the one that stands.
#[must_use]
pub fn merge(mut ours: v1::PodStatus, standing: Option<&v1::PodStatus>) -> v1::PodStatus {
    if let Some(standing) = standing {
        ours.conditions = conditions::merge(ours.conditions, &standing.conditions);
        ours.scheduled_at = standing.scheduled_at;
        ours.qos_class.clone_from(&standing.qos_class);
        ours.infrastructure_failure.clone_from(&standing.infrastructure_failure);
        ours.files_reset_at = ours.files_reset_at.or(standing.files_reset_at);
        // What had an address had it until its end.
        if ours.pod_ip.is_empty() {
            ours.pod_ip = standing.pod_ip.clone();
        }
        ours.data_plane_ready_at = standing.data_plane_ready_at;
        // A pod that ran keeps what it knew of its start.
        ours.start_time = ours.start_time.or(standing.start_time);
        ours.runtime_ready_at = ours.runtime_ready_at.or(standing.runtime_ready_at);
        // These are of the first execution.
        ours.images_ready_at = standing.images_ready_at.or(ours.images_ready_at);
        ours.network_ready_at = standing.network_ready_at.or(ours.network_ready_at);
    }
    ours
}

/// The execution by which the pod is known: that of its first container, or of whatever ran before it.
fn main_sandbox(facts: &Facts<'_>) -> Option<SandboxId> {
    let main = facts.containers.iter().find(|seen| seen.container.role == Role::Main);
    let attempt = main.map_or(0, |seen| seen.container.attempt);
    let attempt = if attempt > 0 { attempt } else { facts.attempt };
    (attempt > 0).then(|| SandboxId::new(facts.uid, attempt))
}

/// When the last of its containers began that run now.
fn ready_at_us(facts: &Facts<'_>) -> u64 {
    let main = facts.containers.iter().filter(|seen| seen.container.role == Role::Main);
    let started = main.filter_map(|seen| Some(seen.container.running.as_ref()?.started_at_us));
    started.max().unwrap_or_default()
}

fn phases(facts: &Facts<'_>) -> (PodPhase, SandboxState) {
    let state = match facts.phase {
        Phase::Waiting => SandboxState::Pending,
        Phase::Preparing => SandboxState::Preparing,
        Phase::Starting => SandboxState::Starting,
        Phase::Running => SandboxState::Running,
        Phase::BackingOff if !facts.containers.iter().any(|seen| has_run(seen.container)) => {
            SandboxState::Failed
        }
        Phase::BackingOff => SandboxState::Exited,
        Phase::Halting | Phase::Stopping => return (PodPhase::Running, SandboxState::Stopping),
        Phase::Halted => return (PodPhase::Pending, SandboxState::Exited),
        Phase::Ended => return ended(facts),
        Phase::Removing | Phase::Gone => return (ended(facts).0, SandboxState::Removed),
    };
    // As Kubernetes says it: once each container has run, the pod does until its end.
    let mut main = facts.containers.iter().filter(|seen| seen.container.role == Role::Main);
    match main.all(|seen| has_run(seen.container)) {
        true => (PodPhase::Running, state),
        false => (PodPhase::Pending, state),
    }
}

fn has_run(container: &Container) -> bool {
    let ran = |exit: &Exit| !matches!(exit.how, ExitKind::NotStarted { .. });
    container.phase == Phase::Running || container.last_exit.as_ref().is_some_and(ran)
}

fn ended(facts: &Facts<'_>) -> (PodPhase, SandboxState) {
    if facts.refusal.is_some() {
        return (PodPhase::Failed, SandboxState::Failed);
    }
    let has_ended = |seen: &ContainerFacts<'_>| seen.container.last_exit.is_some();
    match culprit(facts).map(|seen| seen.container.last_exit.as_ref()) {
        None if facts.containers.iter().any(has_ended) => {
            (PodPhase::Succeeded, SandboxState::Exited)
        }
        Some(Some(Exit { how: ExitKind::NotStarted { .. }, .. })) => {
            (PodPhase::Failed, SandboxState::Failed)
        }
        _ => (PodPhase::Failed, SandboxState::Exited),
    }
}

/// The container for which a pod that is over has failed. How sidecars end says nothing of its work, unless one never came up.
fn culprit<'f, 'a>(facts: &'f Facts<'a>) -> Option<&'f ContainerFacts<'a>> {
    let failed = |seen: &&ContainerFacts<'_>| {
        let exit = seen.container.last_exit.as_ref();
        let has_failed = exit.is_none_or(|exit| !exit.is_success());
        has_failed && (seen.container.role != Role::Sidecar || !seen.container.has_started)
    };
    let begun = |seen: &&ContainerFacts<'_>| seen.container.phase != Phase::Waiting;
    let mut containers = facts.containers.iter();
    containers.find(|seen| begun(seen) && failed(seen))
}

/// Of the pod: only what keeps it from being as wanted.
fn reason(facts: &Facts<'_>) -> (String, String) {
    if let Some(refusal) = facts.refusal {
        return (refusal.reason.to_string(), refusal.message.clone());
    }
    if facts.phase == Phase::Halted {
        let message = "spec.runState is Stopped: its files are kept until it runs again";
        return (STOPPED.to_owned(), message.to_owned());
    }
    let why = |seen: &ContainerFacts<'_>| {
        let (reason, message) = reason_of(seen.container)?;
        Some((reason, with_name(facts, seen.container, message)))
    };
    let found = match facts.phase {
        Phase::Ended => culprit(facts).and_then(why),
        _ => facts
            .containers
            .iter()
            .filter(|seen| seen.container.phase != Phase::Ended)
            .find_map(why),
    };
    found.unwrap_or_default()
}

/// What keeps one container from running.
fn reason_of(container: &Container) -> Option<(String, String)> {
    if container.phase == Phase::Preparing {
        let missing = container.wait_reason.as_ref();
        let missing = missing.map(|missing| (missing.reason.to_string(), missing.message.clone()));
        return missing.or_else(|| Some((String::new(), container.pull_progress.clone()?)));
    }
    let exit = container.last_exit.as_ref();
    // A program that was stopped for its probes knows nothing of them.
    let sickness = container.health.problem.clone().filter(|_| container.ending.is_some());
    let told = || {
        sickness
            .or_else(|| exit.map(|exit| container::explain(exit, &container.termination_message)))
    };
    match (container.phase, exit) {
        (
            Phase::Ended | Phase::BackingOff,
            Some(Exit { how: ExitKind::NotStarted { reason, message }, .. }),
        ) => Some((reason.clone(), message.clone())),
        (Phase::Running, _) if container.health.is_in_hook => {
            Some((String::new(), IN_HOOK.to_owned()))
        }
        // Nothing of it runs, whatever the phase says.
        (Phase::BackingOff, _) => Some((CRASH_LOOP.to_owned(), told().unwrap_or_default())),
        // An ordinary exit code needs no stable reason beside the container's own.
        (Phase::Ended, Some(exit)) if !exit.is_success() => Some((String::new(), told()?)),
        _ => None,
    }
}

/// Of several containers one is named, and where to read on.
fn with_name(facts: &Facts<'_>, container: &Container, message: String) -> String {
    if facts.containers.len() < 2 || message.is_empty() {
        return message;
    }
    let kind = if container.role == Role::Main { "container" } else { "init container" };
    let name = &container.name;
    let next = match has_run(container) && container.phase != Phase::Preparing {
        true => format!("; see bossctl logs {} -c {name}", facts.name),
        false => String::new(),
    };
    format!("{kind} {name}: {message}{next}")
}

/// Bytes for people: `52.1 MiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    let tenths = |unit: u64| format!("{}.{}", bytes / unit, bytes % unit * 10 / unit);
    match bytes {
        ..0x10_0000 => format!("{} KiB", tenths(1 << 10)),
        0x10_0000..0x4000_0000 => format!("{} MiB", tenths(1 << 20)),
        _ => format!("{} GiB", tenths(1 << 30)),
    }
}

/// Unix microseconds as they travel; 0 is none.
#[must_use]
pub fn timestamp(unix_us: u64) -> Option<Timestamp> {
    let seconds = i64::try_from(unix_us / 1_000_000).ok()?;
    let nanos = i32::try_from(unix_us % 1_000_000 * 1_000).ok()?;
    (unix_us > 0).then_some(Timestamp { seconds, nanos })
}

#[cfg(test)]
mod tests;
