//! Lets pods join the network namespace of another pod, its owner. They have no assignment: the
//! link and its rules are the owner's, and are removed when the owner stops.

use std::{fs, io};

use boss_node_host::pod_network::Network;
use boss_proto::ids::Uid;
use rustix::mount::mount_bind;

use super::{
    Networks,
    manager::{NetworkManager, SHARED_DIR},
    netns,
};

impl Networks {
    /// Returns the network of a running pod of this namespace.
    pub fn join(&self, namespace: &str, owner: &Uid) -> io::Result<Network> {
        // The lock keeps the owner from releasing the network meanwhile.
        let state = self.0.lock();
        let assignment = state.assignments.get(owner);
        let (assignment, setup) = assignment
            .filter(|assignment| assignment.request.policy.namespace == namespace)
            .zip(state.setup.as_ref())
            .ok_or_else(|| io::Error::other("the pod in spec.network.owner is not running"))?;
        // By the time the container starts, the numbered file could be another tenant's network.
        let dir = self.0.dir.join(SHARED_DIR);
        let pin = dir.join(owner.as_str());
        if !netns::exists(&pin) {
            fs::create_dir_all(dir)?;
            fs::File::create(&pin)?;
            mount_bind(self.0.netns_path(assignment.number), &pin)?;
        }
        Ok(Network {
            namespace: pin,
            addresses: setup.range.pod(assignment.number),
            resolver: setup.range.gateway().v4,
        })
    }
}

impl NetworkManager {
    /// Leaves the pods that have joined a network with only loopback, and returns whether there
    /// were any. Must be called before the owner's rules are removed.
    pub(super) fn stop_sharing(&self, owner: &str, number: u32) -> bool {
        let pin = self.dir.join(SHARED_DIR).join(owner);
        if !pin.exists() {
            return false;
        }
        self.remove_link(number);
        if let Err(error) = netns::remove(&pin) {
            tracing::warn!(%error, pod = owner, "cannot unpin a shared network namespace");
        }
        true
    }
}
