//! The peer service, which handles the RPCs of other servers. It is the only part of this crate
//! that creates gRPC statuses.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the only part of the crate that creates statuses"
)]

mod callers;
mod entries;
mod snapshots;

use std::{
    future::ready,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use boss_proto::{
    ids::{ClusterId, ServerId},
    raft::v1::{self, peer_server},
};
use futures_util::{Stream, StreamExt, stream};
use openraft::{Raft, async_runtime::watch::WatchReceiver};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

pub use self::callers::{PeerId, PeerIdentity, PeerRejection, server_uri};
use self::{
    callers::check_vote_owner,
    entries::{append_response, disk_full},
};
use super::{
    LeaderContact, MESSAGE_BYTES_MAX,
    client::snapshot::{SNAPSHOT_PARTS_AHEAD, SnapshotSource},
    convert::{transfer_from_proto, vote_request_from_proto, vote_response_to_proto},
    known_members::KnownMembers,
};
use crate::{
    codec::{
        BadMessage, checkpoint_from_proto, checkpoint_to_proto, log_id_from_proto, log_id_to_proto,
        vote_to_proto,
    },
    disk::DiskSpace,
    handle::Handle,
    log::Log,
    reads::{Reads, VoteGuard},
    storage::{PublishedState, StateMachine, Transfer},
    types::{SnapshotMeta, TypeConfig, Vote},
};

/// How long a hash request waits for its entry to be applied. The caller gives up shortly
/// afterwards.
const HASH_WAIT_MAX: Duration = Duration::from_secs(4);

/// The service of the peer listener; see [`peer_server::PeerServer`].
#[derive(Clone)]
pub struct PeerService {
    pub(crate) cluster_id: ClusterId,
    pub(crate) server_id: ServerId,
    pub(crate) identity: PeerIdentity,
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) handle: Handle,
    pub(crate) published: PublishedState,
    pub(crate) reads: Reads,
    pub(crate) vote_guard: VoteGuard,
    pub(crate) log: Log,
    pub(crate) known_members: KnownMembers,
    pub(crate) disk_space: DiskSpace,
    /// Reports a fatal error of this server.
    pub(crate) failure: watch::Sender<Option<String>>,
    pub(crate) contact: LeaderContact,
    /// Cancelled when this server stops. Peer streams end then, or they would keep its port open
    /// forever.
    pub(crate) stopping: CancellationToken,
}

impl PeerService {
    /// Converts this into a tonic service.
    #[must_use]
    pub fn into_server(self) -> peer_server::PeerServer<Self> {
        peer_server::PeerServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

type SnapshotParts = Pin<Box<dyn Stream<Item = Result<v1::SnapshotPart, Status>> + Send>>;
type AppendResponseStream = Pin<Box<dyn Stream<Item = Result<v1::AppendResponse, Status>> + Send>>;

#[boss_service::grpc_service]
impl peer_server::Peer for PeerService {
    type AppendStream = AppendResponseStream;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<AppendResponseStream>, Status> {
        let from = self.authenticate(&request)?;
        // An undecodable message ends the stream, after the responses to the earlier messages.
        let this = self.clone();
        let is_rejected = Arc::new(AtomicBool::new(false));
        let rejected_flag = Arc::clone(&is_rejected);
        // Both directions end when this server stops. The core keeps the request stream even after
        // it stops, so an idle leader would hold the port open.
        let requests = request.into_inner().take_until(self.stopping.clone().cancelled_owned());
        let requests = requests.scan((), move |(), message| {
            ready(this.validate_append(message, from, &rejected_flag))
        });
        let disk_space = self.disk_space.clone();
        let results = self
            .raft
            .stream_append(requests)
            .map(move |result| append_response(result, disk_space.is_full()));
        // The rejection follows the responses to all requests that were accepted.
        let refusal =
            stream::once(
                async move { is_rejected.load(Ordering::Relaxed).then(|| Ok(disk_full())) },
            );
        let stopping = self.stopping.clone().cancelled_owned();
        Ok(Response::new(Box::pin(results.chain(refusal.filter_map(ready)).take_until(stopping))))
    }

    async fn request_vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteResponse>, Status> {
        let from = self.authenticate(&request)?;
        let message = request.into_inner();
        let preliminary = message.preliminary;
        let own = self.raft.server_metrics().borrow_watched().vote;
        let rpc = vote_request_from_proto(message, own).map_err(bad_message)?;
        check_vote_owner(&rpc.vote, from)?;
        if self.vote_guard.is_withholding() {
            return Err(Status::unavailable(
                "this server has just started and may have promised its vote to a leader",
            ));
        }
        let response =
            if preliminary { self.raft.pre_vote(rpc).await } else { self.raft.vote(rpc).await };
        Ok(Response::new(vote_response_to_proto(&response.map_err(consensus_stopped)?)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotPart>>,
    ) -> Result<Response<v1::SnapshotResponse>, Status> {
        let from = self.authenticate(&request)?;
        if self.disk_space.is_full() {
            self.published.partial_transfer().clear();
            return Err(PeerRejection::DiskFull.into());
        }
        let (vote, meta, snapshot) = self.receive(request.into_inner(), from).await?;
        tracing::info!(%from, bytes = snapshot.len(), "received a snapshot");
        let snapshot = openraft::Snapshot { meta, snapshot };
        let response =
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(consensus_stopped)?;
        Ok(Response::new(v1::SnapshotResponse { vote: Some(vote_to_proto(&response.vote)) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let from = self.authenticate(&request)?;
        let rpc = transfer_from_proto(request.into_inner()).map_err(bad_message)?;
        check_vote_owner(rpc.from_leader(), from)?;
        let response = self.raft.handle_transfer_leader(rpc).await.map_err(consensus_stopped)?;
        let refusal = response.err().map(|error| error.to_string()).unwrap_or_default();
        Ok(Response::new(v1::TransferLeaderResponse { refusal }))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexResponse>, Status> {
        self.authenticate(&request)?;
        let index = self
            .reads
            .confirm_as_leader()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(v1::ReadIndexResponse { index }))
    }

    async fn snapshot_progress(
        &self,
        request: Request<v1::SnapshotHeader>,
    ) -> Result<Response<v1::SnapshotProgressResponse>, Status> {
        let from = self.authenticate(&request)?;
        let header = request.into_inner();
        let transfer =
            Transfer { from, last: header.last_log_id.map(log_id_from_proto), bytes: header.bytes };
        Ok(Response::new(v1::SnapshotProgressResponse {
            offset: self.published.partial_transfer().received(transfer),
        }))
    }

    async fn state_hashes(
        &self,
        request: Request<v1::StateHashesRequest>,
    ) -> Result<Response<v1::StateHashesResponse>, Status> {
        self.authenticate(&request)?;
        let index = request.into_inner().wait_for_index;
        let mut applied = self.published.applied();
        let reached = applied.wait_for(|applied| applied.log_id.map_or(0, |id| id.index) >= index);
        // After a timeout the response lacks the requested hash.
        drop(tokio::time::timeout(HASH_WAIT_MAX, reached).await);
        let marks = self.published.checkpoints().iter().map(checkpoint_to_proto).collect();
        Ok(Response::new(v1::StateHashesResponse { marks }))
    }

    async fn step_aside(
        &self,
        request: Request<v1::StepAsideRequest>,
    ) -> Result<Response<v1::StepAsideResponse>, Status> {
        let from = self.authenticate(&request)?;
        let agreed = request
            .into_inner()
            .agreed
            .ok_or(BadMessage::Missing("agreed"))
            .and_then(checkpoint_from_proto);
        let agreed = agreed.map_err(bad_message)?;
        tracing::warn!(%from, index = agreed.log_id.index, "received a report that this server's state differs from the majority's");
        self.handle.on_divergence_reported(agreed);
        Ok(Response::new(v1::StepAsideResponse {}))
    }

    type FetchSnapshotStream = SnapshotParts;

    async fn fetch_snapshot(
        &self,
        request: Request<v1::FetchSnapshotRequest>,
    ) -> Result<Response<SnapshotParts>, Status> {
        let from = self.authenticate(&request)?;
        if let Some(reason) = self.handle.divergence_reason() {
            return Err(Status::unavailable(reason));
        }
        let file = self.handle.snapshot_at(request.into_inner().min_index).await;
        let file = file.map_err(|error| Status::unavailable(error.to_string()))?;
        tracing::info!(%from, bytes = file.len(), "serving a snapshot to a peer");
        let (parts, receiver) = tokio::sync::mpsc::channel(SNAPSHOT_PARTS_AHEAD);
        let source = SnapshotSource {
            vote: Vote::new(0, self.server_id.0),
            meta: SnapshotMeta::default(),
            file,
            offset: 0,
        };
        self.handle.spawn("send-snapshot", async move {
            if let Err(error) = source.send(parts).await {
                // The receiver detects the failure by the missing trailer.
                tracing::warn!(%from, %error, "cannot read the snapshot that a peer is fetching");
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver).map(Ok))))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        self.authenticate(&request)?;
        let formed = self.raft.is_initialized().await.map_err(consensus_stopped)?;
        let last_log_id = self.raft.data_metrics().borrow_watched().last_log;
        let vote = self.raft.server_metrics().borrow_watched().vote;
        let leader_id = self.raft.current_leader().await.unwrap_or_default();
        Ok(Response::new(v1::DescribeResponse {
            formed,
            term: vote.leader_id.term,
            leader_id,
            last_log_id: last_log_id.as_ref().map(log_id_to_proto),
            applied_index: self.published.applied().borrow().log_id.map_or(0, |id| id.index),
            storage_id: self.known_members.storage_id().to_owned(),
            apply_version_max: self.handle.apply_version_max().number(),
            unix_ms: self.handle.wall_clock_ms(),
            withholds_votes: self.handle.withholds_votes(),
            peer_address: self
                .handle
                .advertised()
                .map(|member| member.peer.clone())
                .unwrap_or_default(),
            api_address: self
                .handle
                .advertised()
                .map(|member| member.api.clone())
                .unwrap_or_default(),
        }))
    }
}

fn bad_message(error: BadMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

fn consensus_stopped(error: impl std::error::Error) -> Status {
    Status::unavailable(format!("this server's consensus has stopped: {error}"))
}
