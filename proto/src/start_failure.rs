//! Decides whether a pod will not start without intervention. Pure. The state machine stores the
//! result in `status.startFailure`, so it may change only with a new apply version.

use crate::{
    intent::{PodPhase, SandboxState},
    v1::{ContainerTerminated, Pod},
};

/// The waiting reasons that block a start.
const BLOCKING_REASONS: [(&str, StartFailureKind); 7] = [
    ("Unschedulable", StartFailureKind::Unschedulable),
    ("ErrImagePull", StartFailureKind::Image),
    ("ImagePullBackOff", StartFailureKind::Image),
    ("ErrImageNeverPull", StartFailureKind::Image),
    ("InvalidImageName", StartFailureKind::Image),
    ("CreateContainerConfigError", StartFailureKind::Configuration),
    ("NetworkUnavailable", StartFailureKind::Network),
];

/// The category of a start failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartFailureKind {
    /// No node currently fits.
    Unschedulable,
    /// The image cannot be pulled.
    Image,
    /// The configuration is invalid.
    Configuration,
    /// The node cannot set up the pod's network.
    Network,
    /// The sandbox or its command could not be started.
    Failed,
}

impl StartFailureKind {
    /// Classifies the pod's start failure. It also works below apply version 10, where the status
    /// lacks the field, and for the reasons of newer servers, which count as `Failed`.
    #[must_use]
    pub fn of(pod: &Pod) -> Option<Self> {
        let is_reported = !pod.status.as_ref()?.start_failure.is_empty();
        derive(pod).map(|(_, kind)| kind).or(is_reported.then_some(Self::Failed))
    }
}

/// Derives the value of `status.startFailure`, and its category, from the rest of the status.
#[must_use]
pub fn derive(pod: &Pod) -> Option<(&str, StartFailureKind)> {
    let status = pod.status.as_ref()?;
    let has_failed = match PodPhase::of(pod) {
        PodPhase::Pending => status.sandbox_state == SandboxState::Failed.as_str(),
        PodPhase::Failed if termination(pod).is_none_or(|end| end.started_at.is_none()) => true,
        _ => return None,
    };
    let blocked = status
        .container_statuses
        .iter()
        .filter_map(|container| Some(container.state.as_ref()?.waiting.as_ref()?.reason.as_str()))
        .chain([status.reason.as_str()])
        .find_map(|reason| BLOCKING_REASONS.into_iter().find(|(name, _)| *name == reason));
    if !has_failed {
        return blocked;
    }
    let reason = blocked.map_or(status.reason.as_str(), |(name, _)| name);
    Some((if reason.is_empty() { "Failed" } else { reason }, StartFailureKind::Failed))
}

/// Returns the latest termination of the pod's first container.
#[must_use]
pub fn termination(pod: &Pod) -> Option<&ContainerTerminated> {
    let container = pod.status.as_ref()?.container_statuses.first()?;
    let states = [&container.state, &container.last_state];
    states.into_iter().find_map(|state| state.as_ref()?.terminated.as_ref())
}
