//! Serves the calls of the servers. `own_connection` dials their tunnels, `tunnel` accepts the calls
//! in them, and `router` admits each call and chooses its handler. The other submodules are handlers.

mod archive;
mod attach;
mod budget;
mod calls;
pub(crate) mod channels;
pub(crate) mod commands;
mod exec;
mod files;
mod guest;
mod hibernation;
mod images;
pub(crate) mod logs;
pub(crate) mod network;
mod own_connection;
mod ports;
mod profile;
mod records;
mod reverse;
mod router;
mod tunnel;
mod udp;
mod usage;

use boss_base::tasks::Tasks;
use boss_proto::{
    ids::Uid,
    v1::{self, from_node::Body as FromNodeBody},
};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use self::budget::Budget;
pub(super) use self::{
    own_connection::{Connections, purposes},
    usage::UsageHistory,
};
use super::{
    activity::WakeError,
    sandbox::Sandbox,
    sandbox_index::{PodEntry, SandboxIndex},
    volumes::claims::NodeClaims,
};

/// The reason why a stream ended without its result.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("this agent serves {0:?} only in a tunnel: upgrade the servers")]
    UnknownPurpose(String),
    #[error("the server sent an unknown request: {0}")]
    UnknownRequest(#[from] prost::DecodeError),
    /// No container of the pod has run here. Released clients match on this message.
    #[error("nothing of it has run on this node yet")]
    NoSandbox,
    #[error(transparent)]
    Wake(#[from] WakeError),
    #[error("{}", boss_node_runtime::guest::Error::Ended)]
    PodDeleted,
    /// Each purpose has its own errors.
    #[error(transparent)]
    Handler(Box<dyn std::error::Error + Send + Sync>),
}

/// The future that serves one stream. Its error is sent to the caller. It is dropped if the caller
/// disconnects.
type StreamFuture = BoxFuture<'static, Result<(), Error>>;

/// The dependencies of stream handlers.
#[derive(Clone)]
pub(super) struct StreamContext {
    /// The index of sandboxes.
    pub(super) index: SandboxIndex,
    /// The image store.
    pub(super) images: boss_node_images::Images,
    /// The node's PersistentVolumeClaims; `None` on a simulated node.
    pub(super) claims: Option<NodeClaims>,
    /// The node's usage ledger; `None` on a simulated node.
    pub(super) accounting: Option<crate::accounting::Accounting>,
    /// The node's network; a simulated node has none.
    pub(super) network: Option<std::sync::Arc<dyn network::PodNetworks>>,
    /// The samples of earlier usage requests.
    pub(super) usage: UsageHistory,
    /// Owns the background tasks of streams.
    pub(super) tasks: Tasks,
    /// Dials the servers.
    pub(super) session: boss_client::Session,
    /// Fetches snapshots.
    pub(super) fetcher: super::snapshots::Fetcher,
    /// The limits on calls from all servers.
    pub(super) budget: Budget,
}

/// The latest execution of a container of the pod.
fn latest(index: &SandboxIndex, pod_uid: String, container: &str) -> Result<Sandbox, Error> {
    let entry = follow(index, pod_uid)?;
    let latest = entry.borrow().executions(container).next_back().cloned();
    latest.ok_or(Error::NoSandbox)
}

/// The pod's retained executions, latest first. All running executions share the pod's network.
fn executions_latest_first(index: &SandboxIndex, pod_uid: String) -> Result<Vec<Sandbox>, Error> {
    let entry = follow(index, pod_uid)?;
    let latest: Vec<_> = entry.borrow().attempts.iter().rev().cloned().collect();
    if latest.is_empty() { Err(Error::NoSandbox) } else { Ok(latest) }
}

/// Subscribes to the pod's index entry.
fn follow(index: &SandboxIndex, pod_uid: String) -> Result<watch::Receiver<PodEntry>, Error> {
    index.follow(&Uid::from(pod_uid)).ok_or(Error::NoSandbox)
}

/// Wraps a body in a session message.
#[must_use]
pub(super) fn from_node(body: FromNodeBody) -> v1::FromNode {
    v1::FromNode { body: Some(body) }
}
