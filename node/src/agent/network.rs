//! Supplies pod networking with cluster state: Services, Nodes, network policies, and the addresses of
//! the servers. Also connects it to the calls of the servers.

mod peers;
pub(crate) mod policies;
pub(crate) mod server_guard;
pub(crate) mod services;

use std::{io, net::IpAddr};

use boss_node_engine::Credentials;
use boss_node_host::pod_network::Addresses;
use boss_node_network::Networks;
use boss_node_services::PodNetworks;
use boss_proto::{ids::Uid, v1};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

/// The network of this node.
pub(super) struct NodeNetwork {
    pub(super) networks: Networks,
    pub(super) credentials: Credentials,
    pub(super) address: watch::Receiver<Option<IpAddr>>,
}

impl PodNetworks for NodeNetwork {
    fn addresses(&self, pod: &Uid) -> Option<Addresses> {
        self.networks.addresses(pod)
    }

    fn node_address(&self) -> Option<IpAddr> {
        *self.address.borrow()
    }

    fn resolved_names(&self, pod: &Uid) -> Option<io::Result<Vec<u8>>> {
        let names = self.networks.resolved_names(pod);
        (!names.is_empty()).then(|| Ok(serde_json::to_vec(&names)?))
    }

    fn enforce_claim<'a>(&'a self, pod: &'a Uid) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(self.networks.enforce_claim(pod))
    }

    fn enforce(
        &self,
        uid: Uid,
        request: v1::EnforceNetworkRequest,
    ) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if request.member_address != 0 {
                return self.networks.accept_member(&uid, request.member_address).await;
            }
            let pod = self.networks.desired(&uid, request.generation).await;
            self.credentials.sync(&pod).await.map_err(io::Error::other)?;
            self.networks.update(&uid).await?;
            self.networks.enforce_groups(&pod).await
        })
    }

    fn egress_log(&self, pod: Uid) -> BoxFuture<'_, io::Result<Vec<v1::EgressLogEntry>>> {
        Box::pin(self.networks.egress_log(pod))
    }
}
