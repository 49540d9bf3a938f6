//! What the write path and the webhooks need from the sessions of nodes.

use std::{collections::BTreeSet, sync::Arc};

use boss_proxy::{Endpoint, Failure, Socket};
use boss_raft_state::View;
use futures_util::future::BoxFuture;

/// The nodes, as this server reaches them.
pub trait Nodes: Send + Sync {
    /// Returns the nodes that have stopped sending heartbeats.
    fn silent_nodes(&self, view: &View) -> Arc<BTreeSet<String>>;

    /// Connects to a pod, once its network policies are enforced.
    fn connect(self: Arc<Self>, pod: &Endpoint) -> BoxFuture<'_, Result<Box<dyn Socket>, Failure>>;
}
