//! Lets a stopped pod move. Apply replaces only a pod that is proven hibernated, so the leader
//! hibernates a stopped pod too, and the node confirms that it has no processes.

use boss_proto::{
    hibernation,
    intent::{RunState, SandboxState},
    v1,
};

use super::Stage;
use crate::{lifecycle::Phase, pod::Pod};

impl Pod {
    /// Whether the pod is stopped, and its spec says Hibernated only for a move.
    pub(super) fn is_stopped_for_move(&self, desired: &v1::Pod) -> bool {
        hibernation::is_requested(desired)
            && hibernation::lasting_run_state(desired) == Some(RunState::Stopped)
            && self.phase() == Phase::Halted
            && self.hibernation.stage == Stage::Awake
    }

    /// Reports such a pod as hibernated.
    pub(crate) fn apply_stopped_move_to_status(
        &self,
        desired: &v1::Pod,
        status: &mut v1::PodStatus,
    ) {
        if self.is_stopped_for_move(desired) {
            status.sandbox_state = SandboxState::Hibernated.to_string();
            status.observed_generation =
                desired.metadata.as_ref().map_or(0, |metadata| metadata.generation);
        }
    }
}
