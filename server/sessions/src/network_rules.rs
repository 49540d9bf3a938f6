//! Resolves network policies for each node. A node receives the rules of its own pods, the
//! addresses that those rules refer to, and what its pod network needs to know about other nodes.
//! Every server computes this from its own copy of the registry, so pod changes cause no writes.

pub(crate) mod claims;
mod directory;
mod feed;
mod peer_feed;
mod peers;
mod rules;
mod shared;
mod stale;
mod stream;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use boss_base::tasks::Tasks;
use boss_proto::{
    features::Feature,
    intent::NetworkMode,
    v1::{NetworkRulesUpdate, Node, Pod, WatchNetworkRulesRequest},
};
use boss_raft::Handle;
use futures_util::stream::BoxStream;
use tonic::{Request, Status};

use self::{
    peer_feed::{PeerFeed, SharedDirectory},
    peers::Peer,
    shared::SharedQueries,
    stale::StaleQuery,
    stream::NodeStream,
};
pub(crate) use self::{
    peers::{address, group_members},
    rules::policies_selecting,
};
use crate::{
    admission::network_encryption,
    auth::Identity,
    error::Error,
    reads::{Consistency, Reads},
};

/// The `boss.v1.NetworkRules` gRPC service.
#[derive(Clone)]
pub struct NetworkRulesService(Arc<Sources>);

/// The state shared by the streams of all nodes.
struct Sources {
    handle: Handle,
    reads: Reads,
    tasks: Tasks,
    peers: SharedQueries<Peer>,
    stale: SharedQueries<StaleQuery>,
    directory: Arc<SharedDirectory>,
}

impl NetworkRulesService {
    /// Creates the service and starts the task that watches Node objects.
    #[must_use]
    pub fn new(handle: Handle, reads: Reads, tasks: Tasks) -> Self {
        let peers = SharedQueries::new(handle.clone(), tasks.clone());
        let stale = SharedQueries::new(handle.clone(), tasks.clone());
        let directory = SharedDirectory::start(handle.clone(), &tasks);
        Self(Arc::new(Sources { handle, reads, tasks, peers, stale, directory }))
    }

    async fn watch(
        &self,
        request: &Request<WatchNetworkRulesRequest>,
    ) -> Result<BoxStream<'static, Result<NetworkRulesUpdate, Status>>, Status> {
        let identity = Identity::from_request(request).map_err(Error::from)?;
        let forbidden =
            || Error::Forbidden("only the agent of a node may watch network rules".to_owned());
        let node = identity.node().cloned().ok_or_else(forbidden)?;
        // A lagging server would roll back what the node has learned from another server.
        let view = self.0.reads.at(Consistency::Linearizable).await.map_err(Error::from)?;
        if !request.get_ref().supports_encryption && network_encryption::setting(&view).is_some() {
            return Err(Error::Forbidden(network_encryption::AGENT_TOO_OLD.to_owned()).into());
        }
        let peers = request.get_ref().with_peers.then(|| PeerFeed::new(self.0.directory.clone()));
        Ok(NodeStream::open(Arc::clone(&self.0), node, peers, &view))
    }
}

/// Whether the pod has a network of its own, to which policies apply.
pub(crate) fn has_own_network(pod: &Pod) -> bool {
    network_mode(pod) == NetworkMode::Nat.as_str()
        && pod.spec.as_ref().and_then(boss_proto::shared_network::owner).is_none()
}

/// Whether the pod uses its node's network, where no policy applies.
pub(crate) fn has_host_network(pod: &Pod) -> bool {
    network_mode(pod) == NetworkMode::Host.as_str()
}

fn network_mode(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.network.as_ref()).map_or("", |network| &network.mode)
}

/// Whether the node gives pods networks without enforcing policies on them, as agents of earlier
/// releases do.
pub(crate) fn ignores_policies(node: &Node) -> bool {
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    capabilities.flat_map(|capability| &capability.providers).any(|provider| {
        provider.network_modes.iter().any(|mode| mode == NetworkMode::Nat.as_str())
            && !provider.features.iter().any(|feature| feature == Feature::NetworkPolicy.as_str())
    })
}
