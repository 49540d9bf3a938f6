//! Validates a leader's append requests before the core sees them. A request is dropped if it
//! cannot be decoded, names another leader, does not fit on this disk, or shows that this server
//! has lost its log.

use std::sync::atomic::{AtomicBool, Ordering};

use boss_proto::{ids::ServerId, raft::v1};
use openraft::{
    EntryPayload,
    errors::Fatal,
    raft::{AppendEntriesRequest, AppendResult},
};
use tonic::Status;

use super::{PeerService, callers::check_vote_owner, consensus_stopped};
use crate::{
    codec::BadMessage,
    metric_definitions::APPENDS_REFUSED,
    network::convert::{append_from_proto, append_result_to_proto},
    types::{BadProposal, Entry, TypeConfig},
};

impl PeerService {
    /// Returns the decoded request, or `None` if it is not accepted.
    pub(super) fn validate_append(
        &self,
        message: Result<v1::AppendRequest, Status>,
        from: ServerId,
        is_rejected: &AtomicBool,
    ) -> Option<AppendEntriesRequest<TypeConfig>> {
        let message = message.inspect_err(
            |status| tracing::debug!(%from, %status, "a peer's stream of entries ended"),
        );
        let message = message.ok()?;
        let heartbeat = message.heartbeat;
        let request = append_from_proto(message)
            .inspect_err(|error| self.report_undecodable(from, error))
            .ok()?;
        let owner_check = check_vote_owner(&request.vote, from);
        owner_check
            .inspect_err(
                |error| tracing::warn!(%from, %error, "a peer sent entries of another leader"),
            )
            .ok()?;
        if heartbeat && let Some(problem) = self.detect_lost_entries(&request) {
            self.failure.send_replace(Some(problem));
            return None;
        }
        if self.disk_space.is_full()
            && request.entries.iter().any(|entry| self.needs_disk_space(entry))
        {
            metrics::counter!(APPENDS_REFUSED).increment(1);
            is_rejected.store(true, Ordering::Relaxed);
            return None;
        }
        self.contact.record(from);
        Some(request)
    }

    /// Logs an undecodable request. If this server is too old for its cluster it stops, because it
    /// could not apply any later entry either.
    fn report_undecodable(&self, from: ServerId, error: &BadMessage) {
        tracing::warn!(%from, %error, "a peer sent entries that cannot be read");
        if let BadMessage::Command(newer @ BadProposal::NewerApplyVersion { .. }) = error {
            self.failure
                .send_replace(Some(format!("this server is too old for its cluster: {newer}")));
        }
    }

    /// Whether a full disk must reject the entry. Raft's own entries are few and fit in the
    /// remaining space. Entries that are already stored are accepted too: a new leader starts by
    /// resending them, and could otherwise never commit the entry of its own term that follows.
    fn needs_disk_space(&self, entry: &Entry) -> bool {
        matches!(entry.payload, EntryPayload::Normal(_)) && !self.log.contains(entry.log_id)
    }

    /// Returns an error message if a heartbeat refers to an entry that this server acknowledged but
    /// no longer has. The disk has then lost data or was replaced, and the server must not vote.
    /// Heartbeats from a leader that is known to be deposed are ignored.
    fn detect_lost_entries(&self, heartbeat: &AppendEntriesRequest<TypeConfig>) -> Option<String> {
        let acknowledged = heartbeat.prev_log_id?;
        let last_stored = self.log.last().max(self.published.applied().borrow().log_id);
        let deposed = self.log.vote().is_some_and(|vote| vote > heartbeat.vote);
        if deposed || last_stored.is_some_and(|stored| stored.index >= acknowledged.index) {
            return None;
        }
        Some(format!(
            "server {} has lost its log: it acknowledged entries up to {}, its log ends at {}. It must not vote any \
             more: remove it from the cluster and add it under a fresh id with an empty data directory",
            self.server_id,
            acknowledged.index,
            last_stored.map_or(0, |stored| stored.index),
        ))
    }
}

/// Builds an append response with the disk status. A full disk still accepts blank and membership
/// entries: they are as small as votes, and without them no leader could serve reads.
pub(super) fn append_response(
    result: Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>,
    disk_full: bool,
) -> Result<v1::AppendResponse, Status> {
    let response =
        result.map(|result| append_result_to_proto(&result)).map_err(consensus_stopped)?;
    Ok(v1::AppendResponse { disk_full, ..response })
}

/// The response that rejects entries because the disk is full.
pub(super) fn disk_full() -> v1::AppendResponse {
    v1::AppendResponse { result: None, disk_full: true }
}
