//! The interface from streams to the node's network: the addresses of pods, and the confirmation
//! that the network policies of a claimed pod are in force.

use std::net::IpAddr;

use boss_client::tunnel::{Incoming, Refusal};
use boss_proto::ids::Uid;
use tokio::sync::watch;

use super::{StreamContext, router::unknown_path};
use crate::network::Networks;

/// The network of this node.
#[derive(Clone)]
pub struct NodeNetwork {
    /// The networks of its pods.
    pub networks: Networks,
    /// The node's own address.
    pub address: watch::Receiver<Option<IpAddr>>,
}

impl NodeNetwork {
    /// Returns the addresses of a pod, or the node's address if the pod has no network of its own.
    pub(super) fn pod_addresses(&self, pod: &Uid) -> Vec<IpAddr> {
        match self.networks.addresses(pod) {
            Some(addresses) => vec![addresses.v4.into(), addresses.v6.into()],
            None => Vec::from_iter(*self.address.borrow()),
        }
    }
}

/// Answers `/claims/UID` once the pod's network policies are in force.
pub(super) async fn confirm_claim(request: Incoming, context: &StreamContext) {
    let Some(network) = &context.network else { return request.refuse(&unknown_path()) };
    let pod = Uid::from(request.path().split('/').nth(2).unwrap_or_default());
    match network.networks.enforce_claim(&pod).await {
        Ok(()) => request.confirm(),
        Err(error) => request.refuse(&Refusal::Failed(error.to_string())),
    }
}
