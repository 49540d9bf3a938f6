//! What the state of a pod means for whoever waits for its program. Pure.

use boss_proto::{
    intent::{PodPhase, SandboxState},
    v1,
};

use crate::failure::NOT_RUN;

/// Reasons of pods that wait and will not run without somebody's help. Whoever looks on would rather know.
const HOPELESS: [&str; 7] = [
    "Unschedulable",
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerConfigError",
    "NetworkUnavailable",
];

/// How far a pod is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::commands) enum Stage {
    /// Its program does not run yet; the reason, if there is one.
    Waits(String),
    /// Its program runs, or has.
    Runs,
    /// Its program will not run.
    Refused {
        /// For the shell.
        code: u8,
        /// For people.
        why: String,
    },
}

impl Stage {
    /// That of a pod as it is now.
    pub(in crate::commands) fn of(pod: &v1::Pod) -> Self {
        let status = pod.status.clone().unwrap_or_default();
        let has_failed = status.sandbox_state == SandboxState::Failed.as_str();
        match PodPhase::of(pod) {
            PodPhase::Running | PodPhase::Succeeded => Self::Runs,
            PodPhase::Failed if ended(pod).is_some_and(|end| end.started_at.is_some()) => {
                Self::Runs
            }
            PodPhase::Failed => Self::Refused { code: exit_code(pod), why: status.message },
            PodPhase::Pending if has_failed => {
                Self::Refused { code: exit_code(pod), why: status.message }
            }
            PodPhase::Pending if reasons(&status).any(|it| HOPELESS.contains(&it)) => {
                Self::Refused { code: NOT_RUN, why: status.message }
            }
            PodPhase::Pending | PodPhase::Unknown => Self::Waits(status.message),
        }
    }
}

/// Why it waits: what the pod says, and what its container does.
fn reasons(status: &v1::PodStatus) -> impl Iterator<Item = &str> {
    let waiting = status
        .container_statuses
        .iter()
        .filter_map(|container| Some(container.state.as_ref()?.waiting.as_ref()?.reason.as_str()));
    waiting.chain([status.reason.as_str()])
}

/// What the shell is told of a program that is over, or that never ran.
pub(super) fn exit_code(pod: &v1::Pod) -> u8 {
    // Below zero: nothing is known of an end.
    let code = ended(pod).and_then(|end| u8::try_from(end.exit_code).ok());
    code.unwrap_or(NOT_RUN)
}

fn ended(pod: &v1::Pod) -> Option<&v1::ContainerTerminated> {
    let container = pod.status.as_ref()?.container_statuses.first()?;
    let states = [&container.state, &container.last_state];
    states.into_iter().find_map(|state| state.as_ref()?.terminated.as_ref())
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

    #[test]
    fn a_pod_that_cannot_run_is_told_from_one_that_will() {
        let refused = |code, why: &str| Stage::Refused { code, why: why.to_owned() };
        let ended = |phase: &str, code: i32, times: &str| {
            format!(
                "phase: {phase}, message: no, containerStatuses: [{{state: {{terminated: {{exitCode: {code}{times}}}}}}}]"
            )
        };
        let ran = ", startedAt: '2026-01-01T00:00:00Z'";
        for (status, expected) in [
            ("".to_owned(), Stage::Waits(String::new())),
            ("phase: Pending, message: soon".to_owned(), Stage::Waits("soon".to_owned())),
            (
                "phase: Pending, reason: ErrImagePull, message: no image".to_owned(),
                refused(125, "no image"),
            ),
            (
                "phase: Pending, reason: ArtifactFetchFailed, message: no such image, \
                 containerStatuses: [{state: {waiting: {reason: ErrImagePull}}}]"
                    .to_owned(),
                refused(125, "no such image"),
            ),
            (
                "phase: Pending, reason: Unschedulable, message: full".to_owned(),
                refused(125, "full"),
            ),
            ("phase: Running".to_owned(), Stage::Runs),
            (ended("Succeeded", 0, ran), Stage::Runs),
            (ended("Failed", 3, ran), Stage::Runs),
            (ended("Failed", 127, ""), refused(127, "no")),
            (ended("Failed", -1, ""), refused(125, "no")),
            (
                ended("Pending", 126, "").replace("phase", "sandboxState: Failed, phase"),
                refused(126, "no"),
            ),
        ] {
            assert_eq!(Stage::of(&pod(&status)), expected, "{status}");
        }
    }
}
