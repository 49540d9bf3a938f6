//! Builds a container's status, with the reasons that Kubernetes uses.

use boss_node_services::events::timestamp;
use boss_proto::{
    intent::{Reason, SandboxClass},
    v1::{
        ContainerRunning, ContainerState, ContainerStatus, ContainerTerminated, ContainerWaiting,
    },
};
use boss_sandbox::files::{Exit, ExitKind};

use super::{CRASH_LOOP, Container, ContainerInputs, Role, StatusInputs, container_reason};
use crate::lifecycle::Phase;

/// The waiting reason while the image is being pulled, or another container's postStart hook runs.
const CREATING: &str = "ContainerCreating";
/// The waiting reason of a container that cannot be created.
const CREATE_ERROR: &str = "CreateContainerError";
/// The waiting reason of a container whose command cannot be started.
const RUN_ERROR: &str = "RunContainerError";
/// The waiting reason while init containers run.
const INITIALIZING: &str = "PodInitializing";
/// The termination reason of a container that failed after the kernel killed one of its processes
/// at the memory limit.
const OOM_KILLED: &str = "OOMKilled";
/// The total size of the termination messages in one status, since objects have a size limit.
const MESSAGES_BYTES_MAX: usize = 12 << 10;
/// The length of a termination message when it is quoted in the pod's message.
const QUOTED_CHARS_MAX: usize = 256;

pub(super) fn status(inputs: &StatusInputs<'_>, entry: &ContainerInputs<'_>) -> ContainerStatus {
    let container = entry.container;
    let termination_message = truncate(
        &container.termination_message,
        MESSAGES_BYTES_MAX / (inputs.containers.len() + inputs.ephemeral_containers.len()).max(1),
    );
    let last = container.last_exit.as_ref().map(|exit| ContainerState {
        terminated: Some(terminated(exit, termination_message)),
        ..ContainerState::default()
    });
    // A container that exited while no agent was running is still in phase `Running`.
    let has_ended = matches!(container.phase, Phase::Ended | Phase::Running)
        || container.role == Role::Ephemeral;
    let is_terminated =
        has_ended || matches!(inputs.phase, Phase::Ended | Phase::Removing | Phase::Gone);
    let (state, last_state) = match &container.running {
        Some(running) => {
            let running = Some(ContainerRunning { started_at: timestamp(running.started_at_us) });
            (ContainerState { running, ..ContainerState::default() }, last)
        }
        None => match last {
            Some(last) if is_terminated => (last, None),
            last => (waiting(inputs, container), last),
        },
    };
    let is_done = container.role == Role::Init
        && has_ended
        && container.running.is_none()
        && container.last_exit.as_ref().is_some_and(Exit::is_success);
    let running_spec = container.running.as_ref().and(container.spec.as_ref());
    ContainerStatus {
        name: container.name.clone(),
        state: Some(state),
        last_state,
        restart_count: container.runs.saturating_sub(1),
        pid: container.running.as_ref().map_or(0, |running| running.pid),
        ready: is_done || (container.running.is_some() && container.health.is_ready),
        started: Some(container.running.is_some() && container.health.has_started),
        image: entry.image.to_owned(),
        image_id: entry.image_id.clone(),
        readiness_failure: container.health.readiness_failure(&container.checks),
        resources: running_spec.map(|spec| spec.limits.size().to_resources()),
    }
}

fn waiting(inputs: &StatusInputs<'_>, container: &Container) -> ContainerState {
    let (reason, message) = match inputs.refusal {
        Some(refusal) => (refusal.reason.to_string(), refusal.message.clone()),
        None => container_reason(container).unwrap_or_default(),
    };
    let (reason, message) = match blocked_by(inputs, container) {
        Some(blocker) => {
            (CREATING.to_owned(), format!("waiting for the postStart hook of container {blocker}"))
        }
        None => (waiting_reason(inputs, container, &reason).to_owned(), message),
    };
    let waiting = Some(ContainerWaiting { reason, message });
    ContainerState { waiting, ..ContainerState::default() }
}

/// The container whose postStart hook blocks this one.
fn blocked_by<'a>(inputs: &StatusInputs<'a>, container: &Container) -> Option<&'a str> {
    let mut containers = inputs.containers.iter().map(|entry| entry.container);
    let blocker = containers
        .find(|other| other.role == Role::Main && other.is_active() && other.blocks_later())?;
    (container.phase == Phase::Waiting && !inputs.phase.is_halted()).then_some(&blocker.name)
}

/// Process pods keep the reasons that they showed in releases without containers.
fn waiting_reason<'a>(
    inputs: &StatusInputs<'_>,
    container: &'a Container,
    reason: &'a str,
) -> &'a str {
    let is_container = inputs.class != SandboxClass::Process.as_str();
    match (container.phase, &container.wait_reason, &container.last_exit) {
        (Phase::Preparing, Some(wait_reason), _) => wait_reason.waiting,
        (Phase::Preparing, None, _) if container.pull_progress.is_some() => CREATING,
        (Phase::BackingOff, _, Some(Exit { kind: ExitKind::NotStarted { reason, .. }, .. }))
            if is_container =>
        {
            if reason == Reason::StartFailed.as_str() {
                RUN_ERROR
            } else {
                CREATE_ERROR
            }
        }
        (Phase::BackingOff, ..) => CRASH_LOOP,
        (Phase::Waiting, ..) if reason.is_empty() && waits_for_init(inputs, container) => {
            INITIALIZING
        }
        _ => reason,
    }
}

fn waits_for_init(inputs: &StatusInputs<'_>, container: &Container) -> bool {
    let first = inputs.containers.first().map(|entry| entry.container);
    let has_first =
        first.is_some_and(|first| first.role != Role::Main && first.name != container.name);
    has_first && !matches!(inputs.phase, Phase::Waiting | Phase::Halted)
}

fn terminated(exit: &Exit, termination_message: &str) -> ContainerTerminated {
    let (exit_code, signal, reason) = match &exit.kind {
        ExitKind::Code(0) => (0, 0, "Completed"),
        ExitKind::Code(code) if exit.memory_kills > 0 => (*code, 0, OOM_KILLED),
        ExitKind::Code(code) => (*code, 0, "Error"),
        ExitKind::Signal { number, out_of_memory } => {
            let number = u32::try_from(*number).unwrap_or(0);
            let code = 128 + i32::try_from(number).unwrap_or(0);
            (code, number, if *out_of_memory { OOM_KILLED } else { "Signalled" })
        }
        ExitKind::NotStarted { reason, .. } => (-1, 0, reason.as_str()),
        ExitKind::Lost { .. } => (-1, 0, "Lost"),
    };
    ContainerTerminated {
        exit_code,
        signal,
        reason: reason.to_owned(),
        message: if termination_message.is_empty() {
            describe(exit)
        } else {
            termination_message.to_owned()
        },
        started_at: timestamp(exit.started_at_us),
        finished_at: timestamp(exit.finished_at_us),
    }
}

/// Describes an exit, followed by the container's termination message.
pub(super) fn explain(exit: &Exit, termination_message: &str) -> String {
    let summary = describe(exit);
    let text = termination_message.trim();
    let separator = if summary.is_empty() { "" } else { ": " };
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        _ if text.is_empty() => summary,
        Some((end, _)) => format!("{summary}{separator}{}...", &text[..end]),
        None => format!("{summary}{separator}{text}"),
    }
}

fn describe(exit: &Exit) -> String {
    let summary = match &exit.kind {
        ExitKind::Code(0) => String::new(),
        ExitKind::Code(code) => format!("exited with code {code}"),
        ExitKind::Signal { out_of_memory: true, .. } => {
            "killed by the kernel: it reached its memory limit".to_owned()
        }
        ExitKind::Signal { number, .. } => format!("ended by signal {number}"),
        ExitKind::NotStarted { message, .. } | ExitKind::Lost { message } => message.clone(),
    };
    match describe_oom_kills(exit) {
        Some(killed) if summary.is_empty() => killed,
        Some(killed) => format!("{summary}; {killed}"),
        None => summary,
    }
}

/// Describes OOM kills of processes other than the main one, which the container may never have
/// reported.
#[must_use]
pub(crate) fn describe_oom_kills(exit: &Exit) -> Option<String> {
    if matches!(exit.kind, ExitKind::Signal { out_of_memory: true, .. }) {
        return None;
    }
    match exit.memory_kills {
        0 => None,
        1 => Some("the kernel killed a process at the memory limit".to_owned()),
        count => Some(format!("the kernel killed {count} processes at the memory limit")),
    }
}

/// Truncates `text` to at most `bytes_max` bytes, on a character boundary.
fn truncate(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_was_killed_for_memory_is_mentioned() {
        let message = |kind, memory_kills| {
            terminated(&Exit { memory_kills, ..Exit::new(kind, 1, 2) }, "").message
        };
        assert_eq!(
            message(ExitKind::Code(137), 1),
            "exited with code 137; the kernel killed a process at the memory limit"
        );
        assert!(message(ExitKind::Code(0), 2).starts_with("the kernel killed 2 processes"));
        assert_eq!(message(ExitKind::Code(1), 0), "exited with code 1");
        let main_process = ExitKind::Signal { number: 9, out_of_memory: true };
        assert_eq!(message(main_process, 1), "killed by the kernel: it reached its memory limit");
    }

    #[test]
    fn a_container_that_fails_after_a_kill_at_its_memory_limit_is_oom_killed() {
        for (kind, memory_kills, reason) in [
            (ExitKind::Signal { number: 9, out_of_memory: true }, 1, "OOMKilled"),
            (ExitKind::Code(137), 1, "OOMKilled"),
            (ExitKind::Code(137), 0, "Error"),
            (ExitKind::Code(0), 1, "Completed"),
        ] {
            let exit = Exit { memory_kills, ..Exit::new(kind, 1, 2) };
            assert_eq!(terminated(&exit, "").reason, reason, "{exit:?}");
        }
    }

    #[test]
    fn a_termination_message_is_shown_verbatim() {
        let exit = Exit::new(ExitKind::Code(3), 1, 2);
        assert_eq!(terminated(&exit, "no such table\n").message, "no such table\n");
        assert_eq!(explain(&exit, "no such table\n"), "exited with code 3: no such table");
        let long = explain(&exit, &"é".repeat(1_000));
        assert!(long.ends_with("é...") && long.chars().count() < 300, "{long}");
        assert_eq!(truncate("aé", 2), "a");
    }
}
