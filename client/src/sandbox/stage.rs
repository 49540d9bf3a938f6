//! Interprets a pod's status for callers that wait for it to start, become ready or exit. Pure.

use boss_proto::{
    containers::default_status,
    hibernation,
    intent::{PodPhase, RestartPolicy, RunState, SandboxState},
    snapshots::is_restoring,
    start_failure::{StartFailureKind, termination},
    v1,
};

use super::{NotStarted, NotStartedReason as Reason};

/// The reason of a pod that was stopped on request.
const STOPPED: &str = "Stopped";

/// A pod's progress towards an awaited state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stage {
    /// The state has not been reached yet. Carries the reason, if there is one.
    Waiting(String),
    Reached,
    Unreachable(NotStarted),
}

impl Stage {
    /// Returns the pod's progress towards starting its command. A command that has already exited
    /// counts as started.
    pub(super) fn for_start(pod: &v1::Pod) -> Self {
        let message = pod.status.as_ref().map(|status| status.message.clone()).unwrap_or_default();
        if let Some(end) = failure_beside_sidecar(pod) {
            let (message, exit_code) = (end.message.clone(), u8::try_from(end.exit_code).ok());
            return Self::Unreachable(NotStarted { reason: Reason::Failed, message, exit_code });
        }
        let reason = match StartFailureKind::of(pod) {
            Some(StartFailureKind::Unschedulable) => Reason::Unschedulable,
            Some(StartFailureKind::Image) => Reason::Image,
            Some(StartFailureKind::Configuration) => Reason::Configuration,
            Some(StartFailureKind::Network) => Reason::Network,
            Some(StartFailureKind::Failed) => return Self::unreachable(Reason::Failed, pod),
            None if matches!(PodPhase::of(pod), PodPhase::Pending | PodPhase::Unknown) => {
                return Self::Waiting(message);
            }
            None => return Self::Reached,
        };
        Self::Unreachable(NotStarted { reason, message, exit_code: None })
    }

    /// Returns the progress towards all containers running and passing their readiness probes.
    pub(super) fn for_readiness(pod: &v1::Pod) -> Self {
        if is_restoring(pod) {
            return Self::Waiting("it is being restored".to_owned());
        }
        let status = pod.status.clone().unwrap_or_default();
        let state = hibernation::lasting_run_state(pod);
        if state == Some(RunState::Hibernated) && !hibernation::is_paused(pod) {
            return Self::Reached;
        }
        if let Some(state @ (RunState::Stopped | RunState::Suspended | RunState::Hibernated)) =
            state
        {
            let message = format!("it is {}", state.as_str().to_lowercase());
            return Self::Unreachable(NotStarted {
                reason: Reason::Stopped,
                message,
                exit_code: None,
            });
        }
        let unready = status
            .conditions
            .iter()
            .find(|condition| condition.r#type == "Ready" && condition.status != "True");
        let mut states =
            status.container_statuses.iter().filter_map(|container| container.state.as_ref());
        let all_running = states.all(|state| state.running.is_some());
        match Self::for_start(pod) {
            Self::Reached if PodPhase::of(pod).is_terminal() => {
                Self::unreachable(Reason::Exited, pod)
            }
            Self::Reached if unready.is_some() || !all_running => Self::Waiting(
                unready.map(|condition| condition.message.clone()).unwrap_or_default(),
            ),
            stage => stage,
        }
    }

    pub(super) fn unreachable(reason: Reason, pod: &v1::Pod) -> Self {
        let mut message =
            pod.status.as_ref().map(|status| status.message.clone()).unwrap_or_default();
        if message.is_empty() && reason == Reason::Exited {
            "it has exited".clone_into(&mut message);
        }
        // A negative code means that the exit status is unknown.
        let exit_code = termination(pod).and_then(|end| u8::try_from(end.exit_code).ok());
        Self::Unreachable(NotStarted { reason, message, exit_code })
    }
}

/// Returns why the default container could not start, while others keep the pod from failing.
fn failure_beside_sidecar(pod: &v1::Pod) -> Option<&v1::ContainerTerminated> {
    let spec = pod.spec.as_ref().filter(|spec| spec.containers.len() > 1)?;
    let end = default_status(pod)?.state.as_ref()?.terminated.as_ref()?;
    let is_final = spec.restart_policy == RestartPolicy::Never.as_str() && !is_stopped(pod);
    (is_final && end.started_at.is_none() && PodPhase::of(pod) == PodPhase::Pending).then_some(end)
}

pub(super) fn is_stopped(pod: &v1::Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason == STOPPED)
}

pub(super) fn has_failed_to_start(pod: &v1::Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.sandbox_state == SandboxState::Failed.as_str())
}

/// Returns the status of the named container, or of the pod's default container if the name is
/// empty.
pub(super) fn container<'a>(pod: &'a v1::Pod, name: &str) -> Option<&'a v1::ContainerStatus> {
    let status = pod.status.as_ref()?;
    let statuses = &status.container_statuses;
    if !name.is_empty() {
        return statuses
            .iter()
            .chain(&status.init_container_statuses)
            .find(|container| container.name == name);
    }
    default_status(pod)
}

/// Returns `None` until the container has exited or has restarted more than `restarts` times. An
/// error explains why there is no exit code.
pub(super) fn exit_code(pod: &v1::Pod, name: &str, restarts: u32) -> Option<Result<u8, String>> {
    let end = container(pod, name).and_then(|container| {
        let state = container.state.as_ref()?;
        let has_exited = state.running.is_none() || container.restart_count > restarts;
        let last = container.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        state.terminated.as_ref().or(last.filter(|_| has_exited))
    });
    match end {
        Some(end) => Some(u8::try_from(end.exit_code).map_err(|_| end.message.clone())),
        None if PodPhase::of(pod).is_terminal() => {
            Some(Err(pod.status.as_ref().map(|status| status.message.clone()).unwrap_or_default()))
        }
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    fn pod(status: &str) -> v1::Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nstatus: {{{status}}}\n"
        );
        let object = manifest::from_yaml(&text).unwrap().remove(0);
        v1::Pod::try_from_object(object).unwrap()
    }

    fn unreachable(reason: Reason, exit_code: Option<u8>, message: &str) -> Stage {
        Stage::Unreachable(NotStarted { reason, message: message.to_owned(), exit_code })
    }

    fn terminated_status(phase: &str, code: i32, times: &str) -> String {
        format!(
            "phase: {phase}, message: no, containerStatuses: [{{state: {{terminated: {{exitCode: {code}{times}}}}}}}]"
        )
    }

    const STARTED_AT: &str = ", startedAt: '2026-01-01T00:00:00Z'";

    #[test]
    fn a_pod_that_cannot_start_is_distinguished_from_one_that_is_starting() {
        for (status, expected) in [
            (String::new(), Stage::Waiting(String::new())),
            ("phase: Pending, message: soon".to_owned(), Stage::Waiting("soon".to_owned())),
            (
                "phase: Pending, reason: ErrImagePull, message: no image".to_owned(),
                unreachable(Reason::Image, None, "no image"),
            ),
            (
                "phase: Pending, reason: ArtifactFetchFailed, message: no such image, \
                 containerStatuses: [{state: {waiting: {reason: ErrImagePull}}}]"
                    .to_owned(),
                unreachable(Reason::Image, None, "no such image"),
            ),
            (
                "phase: Pending, reason: Unschedulable, message: full".to_owned(),
                unreachable(Reason::Unschedulable, None, "full"),
            ),
            ("phase: Running".to_owned(), Stage::Reached),
            (terminated_status("Succeeded", 0, STARTED_AT), Stage::Reached),
            (terminated_status("Failed", 3, STARTED_AT), Stage::Reached),
            (terminated_status("Failed", 127, ""), unreachable(Reason::Failed, Some(127), "no")),
            (terminated_status("Failed", -1, ""), unreachable(Reason::Failed, None, "no")),
            (
                terminated_status("Pending", 126, "")
                    .replace("phase", "sandboxState: Failed, phase"),
                unreachable(Reason::Failed, Some(126), "no"),
            ),
        ] {
            assert_eq!(Stage::for_start(&pod(&status)), expected, "{status}");
        }
    }

    #[test]
    fn a_pod_is_ready_while_it_runs_and_passes_its_probes() {
        let running = |ready: &str| {
            format!(
                "phase: Running, containerStatuses: [{{state: {{running: {{}}}}}}], \
                 conditions: [{{type: Ready, status: '{ready}', message: probing}}]"
            )
        };
        for (status, expected) in [
            (running("True"), Stage::Reached),
            (running("False"), Stage::Waiting("probing".to_owned())),
            (terminated_status("Running", 1, STARTED_AT), Stage::Waiting(String::new())),
            (
                terminated_status("Failed", 3, STARTED_AT),
                unreachable(Reason::Exited, Some(3), "no"),
            ),
        ] {
            assert_eq!(Stage::for_readiness(&pod(&status)), expected, "{status}");
        }
    }

    #[test]
    fn the_exit_code_is_that_of_the_execution_that_was_waited_for() {
        let last = "lastState: {terminated: {exitCode: 4}}";
        let lost = "state: {terminated: {exitCode: -1, message: lost}}";
        for (phase, container, expected) in [
            ("Pending", "state: {waiting: {}}".to_owned(), None),
            ("Running", "state: {running: {}}".to_owned(), None),
            ("Running", format!("state: {{running: {{}}}}, restartCount: 1, {last}"), None),
            ("Running", format!("state: {{running: {{}}}}, restartCount: 2, {last}"), Some(Ok(4))),
            ("Running", format!("state: {{waiting: {{}}}}, restartCount: 1, {last}"), Some(Ok(4))),
            ("Failed", format!("state: {{terminated: {{exitCode: 137}}}}, {last}"), Some(Ok(137))),
            ("Failed", lost.to_owned(), Some(Err("lost".to_owned()))),
            ("Failed", "state: {waiting: {}}".to_owned(), Some(Err("init failed".to_owned()))),
        ] {
            let status = format!(
                "phase: {phase}, message: init failed, containerStatuses: [{{{container}}}]"
            );
            assert_eq!(exit_code(&pod(&status), "", 1), expected, "{status}");
        }
    }
}
