//! Writes that are too large to share a Raft entry. They have their own queue, so that only a few
//! are ever ahead of other callers' writes in the log or on the stream to the leader.

use boss_proto::{
    key::Key,
    limits::BATCH_BYTES_MAX,
    raft::v1::{Operation, operation::Action},
};
use boss_raft_state::View;
use boss_server_access::{
    auth::Identity,
    error::write::Error,
    flow_control::{Permit, Purpose},
};
use boss_server_admission::Write;
use prost::Message;

use super::{IncomingWrite, Writes, wire::key_of};

/// Returns an operation's cost for the log and apply, in bytes: its own size, or that of the large
/// objects that it refers to.
pub(crate) fn weight(view: &View, operation: &Operation) -> usize {
    operation.encoded_len().max(large_stored_bytes(view, operation))
}

fn large_stored_bytes(view: &View, operation: &Operation) -> usize {
    if let Some(Action::Txn(txn)) = &operation.action {
        let inner = txn.success.iter().chain(&txn.failure);
        return inner.map(|inner| large_stored_bytes(view, inner)).sum();
    }
    large_bytes_at(view, key_of(operation))
}

fn large_bytes_at(view: &View, key: Option<Key>) -> usize {
    let stored = key.and_then(|key| view.get(&key));
    stored.filter(|record| record.is_large()).map_or(0, |record| record.encoded().len())
}

impl Writes {
    /// Estimates a write's weight before admission, where a patch converts its whole object to JSON
    /// and back.
    pub(super) fn estimated_weight(&self, write: &IncomingWrite) -> usize {
        let IncomingWrite::Decoded(Write::Patch(patch)) = write else { return write.bytes() };
        let key = patch.key.as_ref().and_then(|key| Key::try_from(key).ok());
        write.bytes().max(large_bytes_at(&self.0.raft.view(), key))
    }

    /// Acquires a permit for a large write. A small write needs none.
    pub(super) async fn acquire_if_large(
        &self,
        identity: &Identity,
        write: &IncomingWrite,
        bytes: usize,
    ) -> Result<Option<Permit>, Error> {
        if bytes <= BATCH_BYTES_MAX {
            return Ok(None);
        }
        let deletes =
            matches!(write, IncomingWrite::Decoded(Write::Delete(_) | Write::DeleteCollection(_)));
        let purpose = if deletes { Purpose::Delete } else { Purpose::Other };
        // Boxed, because this path is rare and would enlarge the future of every pending write.
        Ok(Some(Box::pin(self.0.flow_control.large_writes.acquire(identity, purpose)).await?))
    }
}
