//! The peer client: sends openraft's RPCs over one channel per peer. An unreachable peer is always
//! reported as an error, never as a response.

mod acknowledged;
mod append;
mod failure;
mod full_disks;
mod guarded_stream;
mod heartbeat;
pub(super) mod snapshot;
mod withheld_votes;

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use boss_proto::{
    ids::{ClusterId, ServerId},
    raft::v1::{self, peer_client::PeerClient},
};
use futures_util::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use tonic::{Request, Status, metadata::AsciiMetadataValue, transport::Channel};

use self::{
    acknowledged::AckTracker,
    failure::{bad_response, rpc_error, unreachable, with_timeout},
    full_disks::FullDisks,
    heartbeat::HeartbeatStream,
    snapshot::Snapshot,
    withheld_votes::WithholdingPeers,
};
use super::{
    MESSAGE_BYTES_MAX, PeerDialer,
    convert::{transfer_to_proto, vote_request_to_proto, vote_response_from_proto},
    known_members::KnownMembers,
    metadata,
};
use crate::{
    codec::checkpoint_to_proto,
    failpoints::failpoint,
    storage::{HashCheckpoint, PublishedState, SnapshotFile},
    types::{Address, Member, TypeConfig, Vote},
};

/// The result of one append, as openraft receives it.
type AppendResult = Result<openraft::raft::AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The channels to all peers, each created once and shared by all callers. Clones share them.
#[derive(Clone)]
pub struct Peers {
    dialer: PeerDialer,
    cluster: AsciiMetadataValue,
    own_id: ServerId,
    /// The state, from which this server's cluster incarnation is read.
    published: Option<PublishedState>,
    known_members: KnownMembers,
    /// The timeout for an append. It allows for a slow disk, but gives up on a hung peer.
    append_timeout: Duration,
    channels: Arc<Mutex<HashMap<ServerId, (Member, Channel)>>>,
    acknowledged: AckTracker,
    full_disk_peers: FullDisks,
    /// The peers whose clocks are skewed.
    skewed_clocks: Arc<Mutex<BTreeSet<ServerId>>>,
    withholding: WithholdingPeers,
}

/// The cluster's id cannot be sent as a header.
#[derive(Debug, thiserror::Error)]
#[error("the cluster id {0:?} has characters that are not allowed in a header")]
pub struct BadClusterId(ClusterId);

impl Peers {
    /// Creates the client without connecting to any peer.
    pub(crate) fn new(
        dialer: PeerDialer,
        cluster_id: &ClusterId,
        own_id: ServerId,
        append_timeout: Duration,
        known_members: KnownMembers,
    ) -> Result<Self, BadClusterId> {
        let cluster = cluster_id.as_str().parse().map_err(|_| BadClusterId(cluster_id.clone()))?;
        let channels = Arc::default();
        let acknowledged = AckTracker::default();
        let full_disk_peers = FullDisks::default();
        let skewed_clocks = Arc::default();
        Ok(Self {
            dialer,
            cluster,
            own_id,
            published: None,
            known_members,
            append_timeout,
            channels,
            acknowledged,
            full_disk_peers,
            skewed_clocks,
            withholding: WithholdingPeers::default(),
        })
    }

    /// Attaches the state, so that requests carry this server's cluster incarnation.
    #[must_use]
    pub fn with_state(self, published: PublishedState) -> Self {
        Self { published: Some(published), ..self }
    }

    /// Asks the leader for a read index, valid for every read that began before this call.
    pub(crate) async fn read_index(
        &self,
        leader: &Member,
        timeout: Duration,
    ) -> Result<u64, Status> {
        let mut peer = self.peer(leader);
        let (mut client, request) = peer.prepare_request(v1::ReadIndexRequest {})?;
        let response = tokio::time::timeout(timeout, client.read_index(request)).await;
        let response = response.map_err(|_| failure::timed_out("the leader did not answer"))?;
        Ok(response
            .inspect_err(|status| self.known_members.handle_rejection(leader.id, status))?
            .into_inner()
            .index)
    }

    /// Requests a server's description of itself.
    pub(crate) async fn describe(
        &self,
        member: &Member,
        timeout: Duration,
    ) -> Result<v1::DescribeResponse, Status> {
        let mut peer = self.peer(member);
        let (mut client, request) = peer.prepare_request(v1::DescribeRequest {})?;
        let response = tokio::time::timeout(timeout, client.describe(request)).await;
        let response = response.map_err(|_| failure::timed_out("the server did not answer"))?;
        let response = response
            .inspect_err(|status| self.known_members.handle_rejection(member.id, status))?
            .into_inner();
        self.withholding.record(member.id, &response);
        Ok(response)
    }

    /// Requests a server's recorded state hashes, once it has applied `index`.
    pub(crate) async fn state_hashes(
        &self,
        member: &Member,
        index: u64,
        timeout: Duration,
    ) -> Result<v1::StateHashesResponse, Status> {
        let mut peer = self.peer(member);
        let (mut client, request) =
            peer.prepare_request(v1::StateHashesRequest { wait_for_index: index })?;
        let response = tokio::time::timeout(timeout, client.state_hashes(request)).await;
        Ok(response.map_err(|_| failure::timed_out("the server did not answer"))??.into_inner())
    }

    /// Notifies a server that its state differs from the majority's, and names the servers that
    /// have the correct one.
    pub(crate) async fn report_divergence(
        &self,
        member: &Member,
        agreed: HashCheckpoint,
        donors: &[ServerId],
        timeout: Duration,
    ) -> Result<(), Status> {
        let mut peer = self.peer(member);
        let donors = donors.iter().map(|id| id.0).collect();
        let message = v1::StepAsideRequest { agreed: Some(checkpoint_to_proto(&agreed)), donors };
        let (mut client, request) = peer.prepare_request(message)?;
        let response = tokio::time::timeout(timeout, client.step_aside(request)).await;
        response.map_err(|_| failure::timed_out("the server did not answer"))?.map(drop)
    }

    /// Fetches a snapshot from a server that covers at least `min_index`.
    pub(crate) async fn fetch_snapshot(
        &self,
        member: &Member,
        min_index: u64,
    ) -> Result<tonic::Streaming<v1::SnapshotPart>, Status> {
        let mut peer = self.peer(member);
        let (mut client, request) = peer.prepare_request(v1::FetchSnapshotRequest { min_index })?;
        Ok(client.fetch_snapshot(request).await?.into_inner())
    }

    /// The peers that reported a full disk to this server while it was the leader.
    pub(crate) fn full_disks(&self) -> BTreeSet<ServerId> {
        self.full_disk_peers.all()
    }

    /// Replaces the set of peers whose clocks are skewed.
    pub(crate) fn set_skewed_clocks(&self, peers: BTreeSet<ServerId>) {
        *self.skewed_clocks.lock().unwrap_or_else(PoisonError::into_inner) = peers;
    }

    /// Whether all these members, apart from this server, have reported that they withhold their
    /// votes after a restart.
    pub(crate) fn all_withhold_votes(&self, members: impl Iterator<Item = ServerId>) -> bool {
        self.withholding.contains_all(members.filter(|member| *member != self.own_id))
    }

    /// The peers with a full disk or a skewed clock. They should not become leader, because they
    /// would transfer leadership again.
    pub(crate) fn unhealthy(&self) -> BTreeSet<ServerId> {
        let skewed_clocks = self.skewed_clocks.lock().unwrap_or_else(PoisonError::into_inner);
        &self.full_disks() | &*skewed_clocks
    }

    fn peer(&self, member: &Member) -> Peer {
        Peer {
            peers: self.clone(),
            member: member.clone(),
            client: None,
            purpose: Purpose::General,
            heartbeat_stream: None,
        }
    }

    fn channel(&self, member: &Member) -> Result<Channel, Status> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((cached_member, channel)) = channels.get(&member.id)
            && cached_member == member
        {
            return Ok(channel.clone());
        }
        let channel = self.dialer.dial(member).map_err(|error| failure::dial_failed(&error))?;
        channels.insert(member.id, (member.clone(), channel.clone()));
        Ok(channel)
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Address) -> Peer {
        self.peer(&Member::new(target, node.clone()))
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Address) -> Peer {
        Peer { purpose: Purpose::Heartbeats, ..self.peer(&Member::new(target, node.clone())) }
    }
}

/// openraft's client for one peer. openraft creates one for replication and one for heartbeats in
/// each term that this server leads, so no response to a request of an earlier term arrives here.
pub struct Peer {
    peers: Peers,
    member: Member,
    client: Option<PeerClient<Channel>>,
    purpose: Purpose,
    /// The heartbeat stream. It is `None` until the first heartbeat, and after any failure.
    heartbeat_stream: Option<HeartbeatStream>,
}

/// The traffic for which openraft created a [`Peer`].
enum Purpose {
    General,
    /// Heartbeats and nothing else.
    Heartbeats,
}

impl Peer {
    /// Returns a client, and a request with the metadata that every peer RPC carries.
    fn prepare_request<T>(
        &mut self,
        message: T,
    ) -> Result<(PeerClient<Channel>, Request<T>), Status> {
        let client = match &self.client {
            Some(client) => client.clone(),
            None => {
                let client = PeerClient::new(self.peers.channel(&self.member)?)
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(MESSAGE_BYTES_MAX);
                self.client.insert(client).clone()
            }
        };
        let mut request = Request::new(message);
        let headers = request.metadata_mut();
        headers.insert(metadata::CLUSTER, self.peers.cluster.clone());
        headers.insert(metadata::FROM, self.peers.own_id.0.into());
        headers.insert(metadata::TO, self.member.id.0.into());
        let header_value = |id: &str| id.parse::<AsciiMetadataValue>().ok();
        if let Some(storage_id) = header_value(self.peers.known_members.storage_id()) {
            headers.insert(metadata::FROM_STORAGE, storage_id);
        }
        if let Some(process) = header_value(self.peers.known_members.process_id()) {
            headers.insert(metadata::FROM_PROCESS, process);
        }
        if let Some(expected) =
            self.peers.known_members.storage_id_of(self.member.id).as_deref().and_then(header_value)
        {
            headers.insert(metadata::TO_STORAGE, expected);
        }
        if let Some(incarnation) =
            self.peers.published.as_ref().and_then(PublishedState::incarnation)
        {
            let text = incarnation.to_string().parse().expect("hexadecimal digits are ASCII");
            headers.insert(metadata::INCARNATION, text);
        }
        Ok((client, request))
    }

    /// Awaits an RPC, and checks whether a rejection means that this server must exit.
    async fn check_rejection<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        call.await
            .inspect_err(|status| self.peers.known_members.handle_rejection(self.member.id, status))
    }

    async fn send_vote_request(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let (mut client, request) =
            self.prepare_request(vote_request_to_proto(&rpc, is_pre_vote)).map_err(rpc_error)?;
        failpoint!("vote.asking");
        let response =
            with_timeout(option.hard_ttl(), self.check_rejection(client.request_vote(request)))
                .await?;
        failpoint!("vote.answered");
        vote_response_from_proto(response.into_inner()).map_err(bad_response)
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> AppendResult {
        let mut responses = self.stream_append(stream::iter([rpc]), option).await?;
        responses.next().await.unwrap_or_else(|| Err(unreachable("the peer closed the stream")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.purpose {
            Purpose::General => Box::pin(append::pipeline(self, input)),
            Purpose::Heartbeats => {
                Box::pin(async move { Ok(heartbeat::responses(self, input, option.hard_ttl())) })
            }
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.send_vote_request(rpc, false, option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.send_vote_request(rpc, true, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        snapshot::send(self, vote, snapshot, cancel).await
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let (mut client, request) =
            self.prepare_request(transfer_to_proto(&req)).map_err(rpc_error)?;
        // The peer waits until its log is durable before it responds.
        let timeout = option.hard_ttl().max(self.peers.append_timeout);
        let response =
            with_timeout(timeout, self.check_rejection(client.transfer_leader(request))).await?;
        match response.into_inner().refusal {
            refusal if refusal.is_empty() => Ok(Ok(())),
            refusal => Err(RPCError::Network(NetworkError::from_string(refusal))),
        }
    }
}
