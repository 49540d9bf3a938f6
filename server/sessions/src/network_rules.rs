//! Resolves network policies for each node. A node receives the rules of its own pods, the
//! addresses that those rules refer to, and what its pod network needs to know about other nodes.
//! Every server computes this from its own copy of the registry, so pod changes cause no writes.

mod directory;
mod feed;
mod peer_feed;
mod shared;
mod stale;
mod stream;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use boss_base::tasks::Tasks;
use boss_proto::v1::{NetworkRulesUpdate, WatchNetworkRulesRequest};
use boss_raft::Handle;
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission::network_encryption;
use boss_server_objects::network_policy::peers::Peer;
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::stream::BoxStream;
use tonic::{Request, Status};

use self::{
    peer_feed::{PeerFeed, SharedDirectory},
    shared::SharedQueries,
    stale::StaleQuery,
    stream::NodeStream,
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
