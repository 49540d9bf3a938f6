//! The sessions that this server holds: the newest one for each node.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_proto::{
    ids::NodeName,
    v1::{ToNode, to_node},
};
use boss_server_access::error::Error;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::streams::Streams;

/// A session that cannot accept a message for this long counts as stuck.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type Outbound = mpsc::Sender<Result<ToNode, Status>>;

/// A handle for sending messages to the node of one open session.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) outbound: Outbound,
    pub(super) streams: Arc<Streams>,
    /// Cancelled when a newer session of the node exists.
    pub(super) superseded: CancellationToken,
}

impl Session {
    /// Sends a message that must not be dropped, waiting for capacity.
    pub(super) async fn send_reliably(&self, body: to_node::Body) -> Result<(), Error> {
        let sent = tokio::time::timeout(SEND_TIMEOUT, send(&self.outbound, body)).await;
        sent.map_err(|_| stuck_error())?.map_err(|()| closed_error())
    }

    /// Reserves capacity for one message, which can then be sent without waiting.
    pub(super) async fn reserve_slot(
        &self,
    ) -> Result<mpsc::OwnedPermit<Result<ToNode, Status>>, Error> {
        let slot = tokio::time::timeout(SEND_TIMEOUT, self.outbound.clone().reserve_owned()).await;
        slot.map_err(|_| stuck_error())?.map_err(|_| closed_error())
    }
}

pub(super) async fn send(outbound: &Outbound, body: to_node::Body) -> Result<(), ()> {
    outbound.send(Ok(ToNode { body: Some(body) })).await.map_err(drop)
}

fn stuck_error() -> Error {
    Error::Unavailable("the node's session is not accepting messages; try again".to_owned())
}

fn closed_error() -> Error {
    Error::Unavailable("the node's session has just ended; try again".to_owned())
}

#[derive(Default)]
pub(super) struct SessionTable {
    sessions: Mutex<HashMap<NodeName, Session>>,
}

impl SessionTable {
    /// Registers a session and supersedes the node's previous one.
    pub(super) fn insert(&self, node: NodeName, session: Session) {
        if let Some(old) = self.lock().insert(node, session) {
            old.superseded.cancel();
        }
    }

    /// Removes a session that has ended. Returns whether it was the node's newest.
    pub(super) fn remove(&self, node: &NodeName, id: u64) -> bool {
        let mut sessions = self.lock();
        let is_newest = sessions.get(node).is_some_and(|session| session.id == id);
        if is_newest {
            sessions.remove(node);
        }
        is_newest
    }

    pub(super) fn get(&self, node: &NodeName) -> Option<Session> {
        self.lock().get(node).cloned()
    }

    /// Returns the session if it is still the node's newest on this server.
    pub(super) fn get_by_id(&self, node: &NodeName, id: u64) -> Option<Session> {
        self.get(node).filter(|session| session.id == id)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeName, Session>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
