//! Restricts who may set a terminal pod phase. Quotas count only pods that have not terminated, so
//! no status update may revive a terminated pod.

use boss_proto::{intent::PodPhase, pod_restart, v1::Pod};

use super::{AdmissionContext, checks::Report};

impl AdmissionContext<'_> {
    /// Checks a phase change. A terminal phase is final, and only the node's agent or a server may
    /// set one on a bound pod.
    pub(super) fn check_phase(&self, stored: &Pod, new: &mut Pod, report: &mut Report) {
        let observed = new.status.as_ref().map_or(0, |status| status.observed_generation);
        if self.identity.node().is_some() && observed < pod_restart::generation(stored) {
            // Ignore a stale status that the agent observed before the pod was restarted.
            new.status.clone_from(&stored.status);
        }
        let stored_phase = PodPhase::of(stored);
        let phase = PodPhase::of(new);
        if stored_phase == phase || self.is_server() {
            return;
        }
        if self.identity.node().is_some() {
            if stored_phase.is_terminal() {
                keep_terminal_phase(stored, new);
            }
        } else if stored_phase.is_terminal() {
            let problem =
                format!("is {phase}, but the pod has ended as {stored_phase}, which is final");
            report.add("status.phase", problem, "create another pod");
        } else if phase.is_terminal() && is_bound(stored) {
            let problem = format!("is {phase}, which only the agent of the pod's node may set");
            report.add("status.phase", problem, "delete the pod to terminate it");
        }
    }
}

/// Keeps the terminal phase that a server set while the agent was unreachable. Whatever the agent
/// observes, a replacement may already be running.
fn keep_terminal_phase(stored: &Pod, new: &mut Pod) {
    let Some(terminal) = &stored.status else { return };
    let status = new.status.get_or_insert_default();
    status.phase.clone_from(&terminal.phase);
    status.reason.clone_from(&terminal.reason);
    status.message.clone_from(&terminal.message);
}

fn is_bound(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| !spec.node_name.is_empty())
}
