//! Applies changes of the node's network to its pods.

use std::{net::IpAddr, time::Duration};

use boss_node_network::Warning;
use boss_node_services::events::Severity;
use boss_proto::ids::Uid;
use tokio::sync::{mpsc, watch};

use super::Engine;
use crate::{
    container::{Container, StopReason},
    lifecycle::Phase,
    pod::Pod,
};

/// The maximum grace period of a disconnected pod: the node is not Ready until the pod has stopped.
const DISCONNECTED_GRACE_PERIOD_MAX: Duration = Duration::from_secs(10);

impl Engine {
    /// Subscribes to network warnings about pods and to changes of the node's address.
    pub fn follow_network(
        &mut self,
        warnings: mpsc::Receiver<Warning>,
        address: watch::Receiver<Option<IpAddr>>,
    ) {
        self.network_warnings = warnings;
        self.address = address;
    }

    pub(super) fn handle_warning(&mut self, warning: Warning) {
        let Warning { pod, reason, message, must_restart } = warning;
        if !must_restart || self.leave_network(&pod) {
            self.emit(&pod, Severity::Warning, reason, message);
        }
    }

    /// Handles a new node address. It changes every pod's `hostIP`, and the `podIP` of pods on the
    /// host network.
    pub(super) fn handle_address(&mut self) {
        let address = *self.address.borrow_and_update();
        self.deps.host_ip = address.map(|address| address.to_string()).unwrap_or_default();
        self.sandbox_tasks.set_host_address(address);
        let is_watched =
            |pod: &&Pod| pod.containers.iter().all(|container| !container.is_unwatched);
        let running = self.pods.values().filter(|pod| pod.is_running()).filter(is_watched);
        running.for_each(|pod| self.report(&pod.uid));
    }

    /// Frees the address and host ports of a pod that has nothing running. Its checkpoint, if it has
    /// one, first gets the addresses that it has resolved.
    pub(super) fn release_network(&self, uid: &Uid) {
        if !self.unsupported.contains_key(uid) {
            if let Some(runtime) = self.pods.get(uid).and_then(|pod| pod.runtime.as_ref()) {
                self.deps.resources.save_wake_state(&**runtime, uid);
            }
            self.deps.resources.release_network(uid);
        }
    }

    /// Stops the pod's containers, which restart according to their policy, or releases its network
    /// if none is running. Returns whether it began to stop a container.
    fn leave_network(&mut self, uid: &Uid) -> bool {
        let is_running = |container: &Container| {
            container.phase == Phase::Starting || container.running.is_some()
        };
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.containers.iter().any(is_running))
        else {
            self.release_network(uid);
            return false;
        };
        let mut has_stopped_any = false;
        for index in 0..pod.containers.len() {
            let container = &mut pod.containers[index];
            let is_stopping = container.stop_reason.is_some() || pod.pod_phase.is_some();
            if container.phase == Phase::Running && !container.is_unwatched && !is_stopping {
                container.stop_reason = Some(StopReason::Unhealthy);
                container.probe_guard = None;
                self.sandbox_tasks.terminate(
                    pod,
                    index,
                    pod.grace.min(DISCONNECTED_GRACE_PERIOD_MAX),
                );
                has_stopped_any = true;
            }
        }
        if pod.pod_phase == Some(Phase::Stopping) && pod.grace > DISCONNECTED_GRACE_PERIOD_MAX {
            pod.grace = DISCONNECTED_GRACE_PERIOD_MAX;
            self.sandbox_tasks.shorten_grace_period(pod);
        }
        has_stopped_any
    }
}
