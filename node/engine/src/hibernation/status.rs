//! Reflects a pod's hibernation in its status. Pure: no I/O and no clock.

use boss_node_services::{events::timestamp, intent::Role};
use boss_proto::{
    hibernation::{is_requested, restored_from, transition},
    intent::{PodPhase, Reason, SandboxState},
    lifetime::{HIBERNATED_CONDITION, RESUMED_CONDITION},
    quantity::Bytes,
    v1,
};

use super::{Stage, requesting_generation};
use crate::{lifecycle::Phase, pod::Pod};

const HIBERNATED: &str = "the pod's memory is on disk: any use wakes it";
const FETCHING: &str = "fetching the pod's files from a storage snapshot";

impl Pod {
    /// Whether the pod has a status to report. While it is being saved, it neither runs nor is
    /// hibernated, and the servers take a hibernated pod's checkpoint to be on disk.
    pub(crate) fn has_status(&self) -> bool {
        match self.hibernation.stage {
            Stage::Saving => self.hibernation.is_reserving,
            Stage::Hibernated => self.phase() != Phase::Halting,
            Stage::Awake | Stage::Fetching => true,
        }
    }

    /// Adds the hibernation to the status. `observedGeneration` reaches that of a request to
    /// hibernate only once the request has succeeded or failed.
    pub(crate) fn apply_hibernation_to_status(
        &self,
        desired: &v1::Pod,
        status: &mut v1::PodStatus,
        now_ms: u64,
    ) {
        let state = &self.hibernation;
        let phase = self.phase();
        let stage = state.stage;
        let is_affected = stage != Stage::Awake
            || transition(desired).is_some()
            || restored_from(desired).is_some();
        if !is_affected || phase == Phase::Ended || phase.is_terminating() {
            return;
        }
        let has_failed = |(generation, _): &(u32, _)| *generation == requesting_generation(desired);
        let is_decided = match stage {
            Stage::Hibernated => phase == Phase::Halted,
            Stage::Awake | Stage::Fetching | Stage::Saving => {
                state.save_failure.iter().any(has_failed)
            }
        };
        if is_decided || !is_requested(desired) {
            let generation = desired.metadata.as_ref().map_or(0, |metadata| metadata.generation);
            status.observed_generation = status.observed_generation.max(generation);
        }
        let waiting =
            self.containers.iter().filter(|container| container.phase == Phase::Preparing);
        let waiting = waiting.filter_map(|container| container.wait_reason.as_ref()).next();
        let restore_failure = waiting
            .filter(|_| stage == Stage::Hibernated && phase != Phase::Halted)
            .filter(|wait| !wait.is_recovering)
            .map(|wait| &wait.message);
        let restore_failure = restore_failure.or(state.restore_failure.as_ref());
        match stage {
            Stage::Hibernated => show_hibernated(self, status),
            Stage::Fetching => {
                status.sandbox_state = SandboxState::Preparing.to_string();
                (status.reason, status.message) = (String::new(), FETCHING.to_owned());
            }
            Stage::Saving if state.is_reserving => {
                status.checkpoint_size = Bytes(state.checkpoint_bytes).to_string();
            }
            Stage::Awake | Stage::Saving => {}
        }
        if let Some(message) = restore_failure {
            (status.reason, status.message) = (Reason::RestoreFailed.to_string(), message.clone());
        }
        let save_failure = state.save_failure.as_ref().map(|(_, failure)| &failure.message);
        let failures = [
            (HIBERNATED_CONDITION, Reason::CheckpointFailed, save_failure),
            (RESUMED_CONDITION, Reason::RestoreFailed, restore_failure),
        ];
        for (name, reason, message) in failures {
            status.conditions.extend(message.map(|message| v1::Condition {
                r#type: name.to_owned(),
                status: "False".to_owned(),
                reason: reason.to_string(),
                message: message.clone(),
                last_transition_time: timestamp(now_ms * 1_000),
                observed_generation: status.observed_generation,
            }));
        }
    }
}

fn show_hibernated(pod: &Pod, status: &mut v1::PodStatus) {
    let reason = SandboxState::Hibernated.to_string();
    status.phase = PodPhase::Running.to_string();
    status.sandbox_state.clone_from(&reason);
    status.pod_ip.clear();
    status.checkpoint_size = Bytes(pod.hibernation.checkpoint_bytes).to_string();
    for condition in &mut status.conditions {
        let is_ready = condition.r#type.ends_with("Ready");
        // The init containers have completed, but an adopted pod may no longer have their exits.
        if is_ready { "False" } else { "True" }.clone_into(&mut condition.status);
        condition.reason = if is_ready { reason.clone() } else { String::new() };
        condition.message.clear();
    }
    let sidecars = status.init_container_statuses.iter_mut().filter(|reported| {
        let mut containers = pod.containers.iter();
        containers
            .any(|container| container.role == Role::Sidecar && container.name == reported.name)
    });
    for container in sidecars.chain(&mut status.container_statuses) {
        let waiting = Some(v1::ContainerWaiting { reason: reason.clone(), message: String::new() });
        container.state = Some(v1::ContainerState { waiting, ..Default::default() });
        container.last_state = None;
    }
    (status.reason, status.message) = (reason, HIBERNATED.to_owned());
}
