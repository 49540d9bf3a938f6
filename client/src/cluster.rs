//! Cluster administration RPCs: status, membership, join tokens, snapshots and the audit log.

use boss_proto::{
    limits::MESSAGE_BYTES_MAX,
    v1::{
        self, audit_client::AuditClient, cluster_client::ClusterClient,
        server_join_client::ServerJoinClient,
    },
};
use tonic::Streaming;

use crate::{Client, Deadlines, Error, error::Detail};

/// The time in which the leader must have written a backup.
const BACKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

impl Client {
    /// Returns the state of the control plane, as one server sees it.
    pub async fn cluster_status(&self) -> Result<v1::ClusterStatusResponse, Error> {
        let send =
            |channel, request| async move { ClusterClient::new(channel).status(request).await };
        self.unary(v1::ClusterStatusRequest {}, send).await
    }

    /// Streams a snapshot of all acknowledged writes: first a header, then the bytes of the file.
    pub async fn save_snapshot(&self) -> Result<Streaming<v1::SaveSnapshotResponse>, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .save_snapshot(request)
                .await
        };
        self.open_stream(v1::SaveSnapshotRequest {}, send).await
    }

    /// Streams the audit log of the contacted server. Each server keeps its own, so query them one
    /// by one.
    pub async fn read_audit(
        &self,
        request: v1::ReadAuditRequest,
    ) -> Result<Streaming<v1::ReadAuditResponse>, Error> {
        let send = |channel, request| async move {
            AuditClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .read(request)
                .await
        };
        self.open_stream(request, send).await
    }

    /// Makes the members compare their state hashes now.
    pub async fn check_hashes(&self) -> Result<v1::CheckHashesResponse, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).check_hashes(request).await
        };
        self.unary(v1::CheckHashesRequest {}, send).await
    }

    /// Lists the cluster's servers.
    pub async fn members(&self) -> Result<v1::MembersResponse, Error> {
        let send =
            |channel, request| async move { ClusterClient::new(channel).members(request).await };
        self.unary(v1::MembersRequest {}, send).await
    }

    /// Lists the join tokens, without their secrets.
    pub async fn join_tokens(&self) -> Result<v1::ListJoinTokensResponse, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).list_join_tokens(request).await
        };
        self.unary(v1::ListJoinTokensRequest {}, send).await
    }

    /// Creates a join token. A retry after a lost response creates a second one; the first, whose
    /// secret was never delivered, stays listed until it expires.
    pub async fn create_join_token(
        &self,
        request: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).create_join_token(request).await
        };
        self.unary(request, send).await
    }

    /// Revokes a join token.
    pub async fn revoke_join_token(
        &self,
        id: String,
    ) -> Result<v1::RevokeJoinTokenResponse, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).revoke_join_token(request).await
        };
        self.unary(v1::RevokeJoinTokenRequest { id }, send).await
    }

    /// Starts removing a server. Repeating the `request_id` returns the change that the first
    /// request started.
    pub async fn remove_server(
        &self,
        request: v1::RemoveServerRequest,
    ) -> Result<v1::MembershipChange, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).remove_server(request).await
        };
        self.unary(request, send).await
    }

    /// Starts adding a server, initially as a learner. Repeating the `request_id` returns the
    /// change that the first request started.
    pub async fn add_server(
        &self,
        request: v1::AddServerRequest,
    ) -> Result<v1::MembershipChange, Error> {
        let send =
            |channel, request| async move { ClusterClient::new(channel).add_server(request).await };
        self.unary(request, send).await
    }

    /// Starts replacing one server with another. Repeating the `request_id` returns the change that
    /// the first request started.
    pub async fn replace_server(
        &self,
        request: v1::ReplaceServerRequest,
    ) -> Result<v1::MembershipChange, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).replace_server(request).await
        };
        self.unary(request, send).await
    }

    /// Joins a server with a join token. Repeating the same request is idempotent.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        let send =
            |channel, request| async move { ServerJoinClient::new(channel).join(request).await };
        self.unary(request, send).await
    }

    /// Returns the progress of a membership change.
    pub async fn membership_change(&self, number: u64) -> Result<v1::MembershipChange, Error> {
        let send =
            |channel, request| async move { ClusterClient::new(channel).change(request).await };
        self.unary(v1::ChangeRequest { number }, send).await
    }

    /// Cancels the membership change in progress, which must have this number.
    pub async fn cancel_membership_change(
        &self,
        number: u64,
    ) -> Result<v1::MembershipChange, Error> {
        let send = |channel, request| async move {
            ClusterClient::new(channel).cancel_change(request).await
        };
        self.unary(v1::CancelChangeRequest { number }, send).await
    }

    /// Transfers leadership to a server. With `None`, the current leader chooses the most suitable
    /// one.
    pub async fn transfer_leader(
        &self,
        to: Option<u64>,
    ) -> Result<v1::TransferLeaderResponse, Error> {
        let request = match to {
            Some(server_id) => v1::TransferLeaderRequest { server_id, from_server_id: 0 },
            // Name the current leader, so that a retry after a lost response does not make the next
            // leader transfer again.
            None => match self.members().await?.leader_id {
                0 => {
                    return Err(Error::Unavailable(Detail::new(
                        "the cluster currently has no leader",
                    )));
                }
                from_server_id => v1::TransferLeaderRequest { server_id: 0, from_server_id },
            },
        };
        let send = |channel, request| async move {
            ClusterClient::new(channel).transfer_leader(request).await
        };
        self.unary(request, send).await
    }

    /// Makes the leader write a backup to the cluster's bucket.
    pub async fn back_up(&self) -> Result<v1::BackupResponse, Error> {
        let send =
            |channel, request| async move { ClusterClient::new(channel).backup(request).await };
        let deadlines =
            Deadlines { attempt: BACKUP_TIMEOUT, overall: BACKUP_TIMEOUT, ..self.deadlines() };
        self.with_deadlines(deadlines).unary(v1::BackupRequest {}, send).await
    }

    /// Discards the watch history up to a revision, or all of it with `None`.
    pub async fn compact(&self, revision: Option<u64>) -> Result<v1::CompactResponse, Error> {
        let send =
            |channel, request| async move { ClusterClient::new(channel).compact(request).await };
        self.unary(v1::CompactRequest { revision: revision.unwrap_or_default() }, send).await
    }
}
