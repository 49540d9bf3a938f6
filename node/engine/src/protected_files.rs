//! Keeps a pod with scheduled snapshots from starting again without its files, after its node has
//! rebooted or lost its disk.

use boss_node_services::{
    events::Severity,
    intent::{Refusal, Role},
};
use boss_proto::{
    hibernation,
    ids::Uid,
    intent::{Reason, RestartPolicy},
    lifetime::RecoveryPolicy,
    pod_restart,
    storage_snapshots::SNAPSHOT_CLASS,
    v1,
};

use super::{
    Engine, container::Container, desired_state, lifecycle::Event, pod::Pod,
    reconcile::DesiredState,
};

impl Engine {
    /// Restarts the pod with the files that are still on disk, which are newer than any snapshot.
    /// Without them, fails the pod if the servers then recreate it from a snapshot.
    pub(super) fn protect_files(&mut self, uid: &Uid) {
        let is_protected = |pod: &v1::Pod| {
            hibernation::annotation(pod, SNAPSHOT_CLASS).is_some()
                && desired_state(pod) == DesiredState::default()
                && !hibernation::is_requested(pod)
        };
        let Some(desired) = self.desired.get(uid).filter(|pod| is_protected(pod)) else { return };
        match self.pods.get(uid) {
            Some(pod) if !self.has_listed && is_interrupted(pod) => {
                let message =
                    "the pod ended while its node was down, and starts again with its files";
                self.emit(uid, Severity::Warning, "SandboxLost", message);
                self.apply(uid, Event::HaltRequested);
            }
            None if has_run(desired) && is_recreated(desired) => {
                let mut pod = Pod::new(uid.clone());
                pod.take_restart(desired);
                let message = "the node has lost the pod's files, so it is recreated from its last scheduled snapshot";
                pod.refusal =
                    Some(Refusal { reason: Reason::StatusUnknown, message: message.to_owned() });
                self.pods.insert(uid.clone(), pod);
            }
            Some(_) | None => {}
        }
    }
}

/// Whether all containers of an adopted pod have ended, and its restart policy starts one again.
fn is_interrupted(pod: &Pod) -> bool {
    let restarts = |container: &Container| {
        let Some(exit) = container.last_exit.as_ref() else { return false };
        let is_restarted = match container.policy {
            RestartPolicy::Always => true,
            RestartPolicy::OnFailure => !exit.is_success(),
            RestartPolicy::Never => false,
        };
        container.is_unwatched && container.role == Role::Main && is_restarted
    };
    pod.pod_phase.is_none() && !pod.is_running() && pod.containers.iter().any(restarts)
}

fn has_run(pod: &v1::Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.attempt > 0 && status.start_time.is_some())
}

fn is_recreated(pod: &v1::Pod) -> bool {
    let recovery = pod.spec.as_ref().and_then(|spec| spec.recovery.as_ref());
    recovery.is_some_and(|recovery| recovery.policy.parse() == Ok(RecoveryPolicy::Recreate))
        && pod_restart::workload(pod).is_none()
}
