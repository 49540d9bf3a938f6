//! A pod's expiry, suspension and infrastructure failures, derived from its spec and status. These
//! functions are pure and the state machine uses them, so released behaviour may change only with a
//! new apply version.

use pbjson_types::Timestamp;

use crate::{
    intent::{PodPhase, Reason, RunState, SandboxState, words},
    v1::{ContainerTerminated, Expiry, Pod, PodSpec, PodStatus},
};

/// The largest `expiry.afterSeconds`: ten years.
pub const EXPIRY_SECONDS_MAX: u32 = 10 * 365 * 86_400;
/// The default of `idle.cpu`, in millicores.
pub const IDLE_CPU_MILLIS_DEFAULT: u64 = 50;
/// The default of `recovery.afterSeconds`.
pub const RECOVERY_SECONDS_DEFAULT: u32 = 60;
/// The largest `recovery.afterSeconds`.
pub const RECOVERY_SECONDS_MAX: u32 = 86_400;
/// The prefix of the error with which an agent rejects a stream to a suspended pod.
pub const SUSPENDED_REFUSAL: &str = "the pod is suspended";
/// The `status.reason` of a pod that its node failed to suspend. The node retries.
pub const SUSPEND_FAILED: &str = "SuspendFailed";
/// The `status.reason` of a pod that its node failed to resume. The node retries.
pub const RESUME_FAILED: &str = "ResumeFailed";
/// The type of the condition that is `False` if a node failed to hibernate a pod.
pub const HIBERNATED_CONDITION: &str = "Hibernated";
/// The type of the condition that is `False` if a node failed to restore a hibernated pod.
pub const RESUMED_CONDITION: &str = "Resumed";

/// The annotation that wakes an idle pod when its value changes.
pub const WAKE: &str = "boss.dev/wake";
/// The annotation of a recreated pod that holds the UID of the pod that it replaces.
pub const REPLACES: &str = "boss.dev/replaces";
/// The annotation of a recreated pod that holds the cause: `Reset`, `Restore` or an
/// [`InfrastructureFailure`].
pub const RECREATED_FOR: &str = "boss.dev/recreated-for";
/// The annotation of a recreated pod that counts how often it has been recreated.
pub const RECREATIONS: &str = "boss.dev/recreations";

words! {
    /// The action that is taken when a pod expires.
    ExpiryAction, "expiry action" {
        /// The pod is deleted.
        Delete = "Delete",
        /// The pod is stopped. Its object, files and logs are kept.
        Stop = "Stop",
        /// The pod is suspended.
        Suspend = "Suspend",
    }
}

impl ExpiryAction {
    /// Returns the action of an expiry, or `None` for a value from a newer release.
    #[must_use]
    pub fn of(expiry: &Expiry) -> Option<Self> {
        if expiry.action.is_empty() { Some(Self::Delete) } else { expiry.action.parse().ok() }
    }

    /// Returns the run state that the action sets.
    #[must_use]
    pub fn run_state(self) -> Option<RunState> {
        match self {
            Self::Delete => None,
            Self::Stop => Some(RunState::Stopped),
            Self::Suspend => Some(RunState::Suspended),
        }
    }
}

words! {
    /// The policy for recovering a pod after its node fails.
    RecoveryPolicy, "recovery policy" {
        /// The pod is left unchanged.
        Manual = "Manual",
        /// The pod is recreated after a delay.
        Recreate = "Recreate",
    }
}

words! {
    /// The cause of a pod's suspension. It is the pod's `status.reason` while its sandbox state is
    /// Suspended.
    Suspension, "cause of a suspension" {
        /// Suspended by `spec.runState`. Only a change of that field resumes the pod.
        Requested = "Suspended",
        /// Suspended by `spec.idle`. Any use wakes the pod.
        Idle = "Idle",
    }
}

words! {
    /// The reason why a sandbox has terminated or is unreachable, when its own program is not the
    /// cause.
    InfrastructureFailure, "infrastructure failure" {
        /// The node is unreachable or no longer exists. This is cleared if the node comes back.
        NodeLost = "NodeLost",
        /// The node was restarted or has otherwise lost the sandbox.
        SandboxLost = "SandboxLost",
        /// The pod was evicted or preempted, or has exceeded its disk limit.
        Evicted = "Evicted",
        /// The kernel killed the pod at its memory limit.
        OutOfMemory = "OutOfMemory",
        /// The pod's expiry time or `activeDeadlineSeconds` has passed.
        Expired = "Expired",
        /// No source could deliver content of a lazily loaded image.
        ImageUnavailable = "ImageUnavailable",
    }
}

impl InfrastructureFailure {
    /// Returns the failure that is recorded in the pod's status.
    #[must_use]
    pub fn of(pod: &Pod) -> Option<Self> {
        pod.status.as_ref()?.infrastructure_failure.parse().ok()
    }

    /// Derives [`Self::ImageUnavailable`], which apply versions before 16 do not know.
    #[must_use]
    pub fn of_image(pod: &Pod) -> Option<Self> {
        (pod.status.as_ref()?.reason == Reason::ImageUnavailable.as_str())
            .then_some(Self::ImageUnavailable)
    }

    /// Derives the failure from the pod's other fields. The first cause wins: a pod that has
    /// already failed does not become Expired.
    #[must_use]
    pub fn derive(pod: &Pod, now_ms: u64) -> Option<Self> {
        let status = pod.status.as_ref()?;
        let disruption =
            status.conditions.iter().find(|condition| condition.r#type == "DisruptionTarget");
        let disruption = disruption
            .filter(|condition| condition.status == "True")
            .map(|condition| condition.reason.as_str());
        match (PodPhase::of(pod), disruption) {
            (PodPhase::Unknown, _) | (_, Some("DeletionByPodGC")) => Some(Self::NodeLost),
            (_, Some(_)) => Some(Self::Evicted),
            (PodPhase::Failed, None) => Self::from_failed_status(status),
            (PodPhase::Succeeded, None) => None,
            (PodPhase::Pending | PodPhase::Running, None) => {
                is_ended_by_expiry(pod, now_ms).then_some(Self::Expired)
            }
        }
    }

    fn from_failed_status(status: &PodStatus) -> Option<Self> {
        let containers = status.init_container_statuses.iter().chain(&status.container_statuses);
        let mut terminations =
            containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref());
        let from_termination = |termination: &ContainerTerminated| match termination.reason.as_str()
        {
            "OOMKilled" => Some(Self::OutOfMemory),
            "Lost" => Some(Self::SandboxLost),
            _ => None,
        };
        match status.reason.parse() {
            Ok(Reason::Evicted | Reason::DiskLimitExceeded) => Some(Self::Evicted),
            Ok(Reason::DeadlineExceeded) => Some(Self::Expired),
            Ok(Reason::StatusUnknown) => Some(Self::SandboxLost),
            _ => terminations.find_map(from_termination),
        }
    }
}

/// Whether the pod is being deleted or stopped because it expired.
fn is_ended_by_expiry(pod: &Pod, now_ms: u64) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let deleted = pod.metadata.as_ref().and_then(|metadata| metadata.deletion_timestamp.as_ref());
    let has_expired_by = |ms: u64| expires_at_ms(spec).is_some_and(|time| time <= ms);
    match spec.expiry.as_ref().and_then(ExpiryAction::of) {
        Some(ExpiryAction::Delete) => deleted.is_some_and(|time| has_expired_by(unix_ms(time))),
        Some(ExpiryAction::Stop) => {
            RunState::of(spec) == Ok(RunState::Stopped) && has_expired_by(now_ms)
        }
        Some(ExpiryAction::Suspend) | None => false,
    }
}

/// Returns the sandbox id: the UID of the sandbox's first pod. It stays the same across a snapshot
/// restore, which replaces the pod.
#[must_use]
pub fn sandbox_uid(pod: &Pod) -> &str {
    match &pod.status {
        Some(status) if !status.sandbox_uid.is_empty() => &status.sandbox_uid,
        _ => pod.metadata.as_ref().map_or("", |metadata| &metadata.uid),
    }
}

/// Whether `uid` is the pod's UID or its sandbox id.
#[must_use]
pub fn has_uid(pod: &Pod, uid: &str) -> bool {
    sandbox_uid(pod) == uid || pod.metadata.as_ref().is_some_and(|metadata| metadata.uid == uid)
}

/// Returns the pod's expiry time in Unix milliseconds.
#[must_use]
pub fn expires_at_ms(spec: &PodSpec) -> Option<u64> {
    spec.expiry.as_ref()?.expires_at.as_ref().map(unix_ms)
}

/// Sets an absent `expiry.expiresAt` from `expiry.afterSeconds`.
pub fn arm(spec: &mut PodSpec, now_ms: u64) {
    // The lifetime of a queued pod starts at its admission.
    if crate::queue::is_unadmitted(spec) {
        return;
    }
    if let Some(expiry) = spec.expiry.as_mut().filter(|expiry| expiry.after_seconds > 0) {
        let at_ms = now_ms.saturating_add(u64::from(expiry.after_seconds) * 1_000);
        expiry.expires_at.get_or_insert(timestamp(at_ms));
    }
}

/// Returns the cause of the suspension, if the node reports the pod as suspended.
#[must_use]
pub fn suspension(pod: &Pod) -> Option<Suspension> {
    let status = pod.status.as_ref()?;
    status.reason.parse().ok().filter(|_| status.sandbox_state == SandboxState::Suspended.as_str())
}

/// Converts a timestamp to Unix milliseconds. Times before 1970 become 0.
#[must_use]
pub fn unix_ms(time: &Timestamp) -> u64 {
    let Ok(seconds) = u64::try_from(time.seconds) else { return 0 };
    let millis = u64::try_from(time.nanos / 1_000_000).unwrap_or(0);
    seconds.saturating_mul(1_000).saturating_add(millis)
}

/// The inverse of [`unix_ms`].
#[must_use]
pub fn timestamp(unix_ms: u64) -> Timestamp {
    let seconds = i64::try_from(unix_ms / 1_000).unwrap_or(i64::MAX);
    Timestamp { seconds, nanos: i32::try_from(unix_ms % 1_000).unwrap_or(0) * 1_000_000 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{manifest, object::Resource};

    fn pod(metadata: &str, spec: &str, status: &str) -> Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, {metadata}}}\nspec: {{{spec}}}\nstatus: {{{status}}}"
        );
        Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
    }

    #[test]
    fn an_infrastructure_failure_is_distinguished_from_a_program_exit() {
        let terminated = |reason: &str| {
            format!(
                "phase: Failed, containerStatuses: [{{state: {{terminated: {{exitCode: 137, reason: {reason}}}}}}}]"
            )
        };
        let disrupted = |phase: &str, reason: &str| {
            format!(
                "phase: {phase}, conditions: [{{type: DisruptionTarget, status: 'True', reason: {reason}}}]"
            )
        };
        for (status, expected) in [
            (terminated("Signalled"), None),
            (terminated("OOMKilled"), Some("OutOfMemory")),
            (terminated("Lost"), Some("SandboxLost")),
            (format!("reason: Evicted, {}", terminated("Signalled")), Some("Evicted")),
            ("phase: Failed, reason: DeadlineExceeded".to_owned(), Some("Expired")),
            ("phase: Unknown".to_owned(), Some("NodeLost")),
            (disrupted("Failed", "DeletionByPodGC"), Some("NodeLost")),
            (disrupted("Running", "PreemptionByScheduler"), Some("Evicted")),
            ("phase: Running".to_owned(), None),
        ] {
            let failure = InfrastructureFailure::derive(&pod("", "", &status), 0);
            assert_eq!(failure.map(InfrastructureFailure::as_str), expected, "{status}");
        }
    }

    #[test]
    fn a_pod_is_expired_once_the_expiry_action_was_taken_after_the_expiry_time() {
        let deleted = |second: u32| format!("deletionTimestamp: '1970-01-01T00:00:{second}Z'");
        for (metadata, state, action, now_ms, has_expired) in [
            (deleted(20), "Running", "Delete", 30_000, true),
            (deleted(19), "Running", "Delete", 30_000, false),
            (String::new(), "Running", "Stop", 30_000, false),
            (String::new(), "Stopped", "Stop", 20_000, true),
            (String::new(), "Stopped", "Stop", 19_999, false),
            (String::new(), "Suspended", "Suspend", 30_000, false),
        ] {
            let spec = format!(
                "runState: {state}, expiry: {{expiresAt: '1970-01-01T00:00:20Z', action: {action}}}"
            );
            let failure =
                InfrastructureFailure::derive(&pod(&metadata, &spec, "phase: Running"), now_ms);
            assert_eq!(failure.is_some(), has_expired, "{metadata} {spec} {now_ms}");
        }
    }

    #[test]
    fn a_duration_sets_the_expiry_time_once() {
        let mut spec = pod("", "expiry: {afterSeconds: 60}", "").spec.unwrap();
        arm(&mut spec, 1_500);
        arm(&mut spec, 9_000);
        assert_eq!(expires_at_ms(&spec), Some(61_500));
    }
}
