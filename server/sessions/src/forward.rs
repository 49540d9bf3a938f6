//! Session RPCs that the leader serves for the other servers. The caller must have checked that the
//! peer is a server.

use std::sync::{Arc, atomic::Ordering};

use boss_proto::{
    ids::{NodeName, ServerId},
    peer::v1::{HeartbeatBatch, HeartbeatConfirmation},
};
use boss_server_access::error::Error;
use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tonic::Status;

use super::{Sessions, session::millis};

impl Sessions {
    /// Confirms the heartbeats that another server relays, batch by batch, for as long as this
    /// server is the leader.
    pub fn heartbeats(
        self: &Arc<Self>,
        relay_server: ServerId,
        inbound: impl Stream<Item = Result<HeartbeatBatch, Status>> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<HeartbeatConfirmation, Status>>, Error> {
        let term = self.leading_term().ok_or_else(not_leader_error)?;
        let state = (RelayGuard::new(Arc::clone(self), relay_server), Box::pin(inbound));
        let confirmations = stream::try_unfold(state, move |(guard, mut inbound)| async move {
            let Some(batch) = inbound.next().await.transpose()? else { return Ok(None) };
            let confirmation = guard
                .sessions
                .confirm_batch(relay_server, term, &batch)
                .await
                .map_err(Status::from)?;
            Ok(Some((confirmation, (guard, inbound))))
        });
        Ok(confirmations.boxed())
    }

    async fn confirm_batch(
        &self,
        relay_server: ServerId,
        term: u64,
        batch: &HeartbeatBatch,
    ) -> Result<HeartbeatConfirmation, Error> {
        if self.leading_term() != Some(term) {
            return Err(not_leader_error());
        }
        let superseded = self.record_heartbeats(relay_server, batch);
        // A batch that only reports closed sessions needs no confirmation by a majority.
        let lease_ms = if batch.heartbeats.is_empty() || self.confirm_leadership(term).await {
            millis(self.timing().lease())
        } else {
            0
        };
        Ok(HeartbeatConfirmation { batch: batch.batch, lease_ms, superseded })
    }

    /// Returns the server that holds the node's session. Only the leader knows this.
    pub fn locate(&self, node: &NodeName) -> Result<Option<ServerId>, Error> {
        self.leading_term().ok_or_else(not_leader_error)?;
        Ok(self.liveness().holder(node))
    }
}

fn not_leader_error() -> Error {
    Error::Unavailable("this server is not the leader".to_owned())
}

/// Tracks one server's heartbeat stream. When its newest stream ends, no node counts as reachable
/// through that server.
struct RelayGuard {
    sessions: Arc<Sessions>,
    relay_server: ServerId,
    number: u64,
}

impl RelayGuard {
    fn new(sessions: Arc<Sessions>, relay_server: ServerId) -> Self {
        let number = sessions.next_relay.fetch_add(1, Ordering::Relaxed);
        sessions.relays().insert(relay_server, number);
        Self { sessions, relay_server, number }
    }
}

impl Drop for RelayGuard {
    fn drop(&mut self) {
        let mut relays = self.sessions.relays();
        if relays.get(&self.relay_server) == Some(&self.number) {
            relays.remove(&self.relay_server);
            drop(relays);
            self.sessions.liveness().server_disconnected(self.relay_server);
        }
    }
}
