//! Registry-wide maintenance operations: compacting old revisions, backing up to the bucket, and
//! comparing the members' state hashes.

use std::time::Duration;

use boss_proto::{
    ids::ServerId,
    peer::v1::TakeSnapshotRequest,
    raft::v1::{Caller, Compact, operation::Action},
    v1,
};
use boss_raft::{MemberHash, ProposeError};
use boss_server_access::error::{Error, write};
use boss_server_registry::bucket::BackupKind;

use super::{Members, control_plane, store::own_caller};

/// A server that does not take a snapshot within this time is skipped.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl Members {
    pub(crate) async fn compact(
        &self,
        caller: &Caller,
        request: v1::CompactRequest,
    ) -> Result<v1::CompactResponse, Error> {
        let current = self.0.raft.view().revision().0;
        let revision = if request.revision == 0 { current } else { request.revision };
        // The operation is authorized against the ControlPlane object, so that must exist.
        let members = self.0.raft.members();
        self.edit(&own_caller("compaction"), |spec| {
            control_plane::reserve_member_ids(spec, &members);
            Ok(())
        })
        .await?;
        let term = self.leading_term()?;
        self.propose(term, caller, Action::Compact(Compact { revision }), None).await?;
        let floor = self.0.raft.view().history().floor().0;
        self.snapshot_all().await;
        Ok(v1::CompactResponse { floor })
    }

    pub(crate) async fn back_up(&self) -> Result<v1::BackupResponse, Error> {
        let result =
            self.0.storage.back_up(BackupKind::Regular, &self.0.raft, &*self.0.clock).await;
        // Avoid `Unavailable`, which a client would retry for as long as a backup may take.
        result.map_err(|error| Error::Precondition(error.to_string()))
    }

    pub(crate) async fn check_hashes(&self) -> Result<v1::CheckHashesResponse, Error> {
        let check = self.0.raft.check_hashes().await.map_err(|error| match error {
            ProposeError::NotLeader { .. } => Error::Write(write::Error::NotLeader),
            other => Error::Unavailable(other.to_string()),
        })?;
        let to_proto = |response: &MemberHash| v1::HashAnswer {
            id: response.id.0,
            voter: response.voter,
            hash: response.hash.as_ref().map(ToString::to_string).unwrap_or_default(),
            error: response.hash.as_ref().err().cloned().unwrap_or_default(),
        };
        Ok(v1::CheckHashesResponse {
            index: check.index,
            verdict: check.verdict.as_str().to_owned(),
            agreed_hash: check.agreed.map(|hash| hash.to_string()).unwrap_or_default(),
            servers: check.responses.iter().map(to_proto).collect(),
        })
    }

    /// Asks every server to take a snapshot. A server that fails now takes one later, when it
    /// reaches its own thresholds.
    async fn snapshot_all(&self) {
        let own_id = self.0.raft.server_id();
        let snapshot_on = async |id: ServerId| {
            let request = async {
                if id == own_id {
                    self.0.raft.take_snapshot().await.map_err(|error| error.to_string())
                } else {
                    let mut client = self.0.peers.client(id).map_err(|error| error.to_string())?;
                    let response = client.take_snapshot(TakeSnapshotRequest {}).await;
                    response.map(drop).map_err(|status| status.message().to_owned())
                }
            };
            match tokio::time::timeout(PEER_TIMEOUT, request).await {
                Ok(Ok(())) => {}
                Ok(Err(problem)) => {
                    tracing::warn!(server = %id, problem, "snapshot after compaction failed")
                }
                Err(_) => {
                    tracing::warn!(server = %id, "snapshot after compaction timed out")
                }
            }
        };
        futures_util::future::join_all(
            self.0.raft.members().into_iter().map(|member| snapshot_on(member.id)),
        )
        .await;
    }
}
