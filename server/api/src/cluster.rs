//! The `boss.v1.Cluster` service, which reports and changes the state of the control plane. Status
//! requests also work without a leader, which is when operators need them most.

use std::time::Duration;

use boss_base::files::AsyncFile;
use boss_proto::{
    ids::ClusterId,
    key::Key,
    peer::v1::DescribeRequest,
    v1::{
        self, AuditState, CheckHashesRequest, CheckHashesResponse, ClusterStatusRequest,
        ClusterStatusResponse, MembersRequest, MembersResponse, SaveSnapshotRequest,
        SaveSnapshotResponse, SavedSnapshot, ServerStatus, cluster_server::Cluster,
        save_snapshot_response::Part,
    },
};
use boss_raft::{Handle, Member, Role, SnapshotError};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{
    auth::Identity,
    error::{Error, read, write},
};
use boss_server_admission::authorize;
use boss_server_membership::{LeaderRpc, Members};
use boss_server_registry::{bucket, writes::Peers};
use futures_util::{
    StreamExt,
    future::{join, join_all},
};
use prost::Message;
use tonic::{Request, Response, Status};

use super::permissions::{CLUSTER_SNAPSHOT_PATH, CLUSTER_STATUS_PATH};

/// How long a status request waits for a leader to confirm the caller's permissions. Most elections
/// are shorter.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a server's status before it is shown as unreachable.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of each chunk of a streamed snapshot.
const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

/// Serves the state of the control plane.
#[derive(Clone)]
pub(crate) struct ClusterService {
    cluster_id: ClusterId,
    raft: Handle,
    peers: Peers,
    members: Members,
}

impl ClusterService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(cluster_id: ClusterId, raft: Handle, peers: Peers, members: Members) -> Self {
        Self { cluster_id, raft, peers, members }
    }

    /// Runs the request on the leader.
    async fn run_on_leader<Q: Message, R: Message + Default>(
        &self,
        call: LeaderRpc,
        request: &Request<Q>,
    ) -> Result<Response<R>, Status> {
        let identity = Identity::from_request(request)?;
        Ok(Response::new(
            self.members.execute_on_leader(Some(&identity), call, request.get_ref()).await?,
        ))
    }

    /// Returns a linearizable view; `None` without a leader.
    async fn confirmed_view(&self) -> Option<View> {
        tokio::time::timeout(CONFIRM_TIMEOUT, self.raft.linearizable_read()).await.ok()?.ok()
    }

    async fn do_status(&self, identity: &Identity) -> Result<ClusterStatusResponse, Error> {
        let mut others = self.raft.members();
        others.retain(|member| member.id != self.raft.server_id());
        // Run both concurrently, because without a leader each takes its full timeout.
        let statuses = join_all(others.into_iter().map(|member| self.fetch_status(member)));
        let (view, mut servers) = join(self.confirmed_view(), statuses).await;
        let permission = Attributes::path("get", CLUSTER_STATUS_PATH);
        // A linearizable read has just confirmed the leader. Without one, report only a leader that
        // is still in contact.
        let leader = match view {
            Some(_) => self.raft.status().leader,
            None => self.raft.live_leader(),
        };
        match view {
            Some(view) => authorize(&view, identity, &permission)?,
            // Without a leader, use the local view. It may lack a recent grant, so report a denial
            // as a missing leader.
            None => authorize(&self.raft.view(), identity, &permission)
                .map_err(|_| write::Error::NoLeader)?,
        }
        let own_status = self.raft.status();
        servers.push(describe(&self.raft, &self.members));
        servers.sort_by_key(|server| server.id);
        let leader_status =
            servers.iter().find(|server| Some(server.id) == leader.map(|leader| leader.0));
        let last_log_index =
            leader_status.map_or(own_status.last_log_index, |leader| leader.last_log_index);
        for server in servers.iter_mut().filter(|server| server.error.is_empty()) {
            server.lag_entries = last_log_index.saturating_sub(server.applied_index);
        }
        let leader_alarm = leader.is_none().then(|| no_leader_alarm(&servers));
        let alarms = leader_alarm.into_iter().chain(servers.iter().flat_map(alarms_of));
        let alarms = alarms.chain(bucket::alarms(&servers)).collect();
        Ok(ClusterStatusResponse {
            cluster_id: self.cluster_id.to_string(),
            incarnation: self.raft.view().incarnation().to_string(),
            leader_id: leader.unwrap_or_default().0,
            term: own_status.term,
            revision: own_status.revision.0,
            servers,
            alarms,
        })
    }

    async fn fetch_status(&self, member: Member) -> ServerStatus {
        let unreachable = |error: String| ServerStatus {
            id: member.id.0,
            name: member.name.clone(),
            role: "unreachable".to_owned(),
            voter: self.raft.status().voters.contains(&member.id),
            api_address: member.api.clone(),
            peer_address: member.peer.clone(),
            error,
            ..Default::default()
        };
        let mut client = match self.peers.client(member.id) {
            Ok(client) => client,
            Err(error) => return unreachable(error.to_string()),
        };
        match tokio::time::timeout(DESCRIBE_TIMEOUT, client.describe(DescribeRequest {})).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => unreachable(status.message().to_owned()),
            Err(_elapsed) => unreachable(format!("no response within {DESCRIBE_TIMEOUT:?}")),
        }
    }
}

/// Checks that the caller may administer the control plane.
fn authorize_control_plane_update(view: &View, identity: &Identity) -> Result<(), Error> {
    Ok(authorize(view, identity, &Attributes::for_object("update", &Key::control_plane()))?)
}

/// Returns this server's own status.
pub(super) fn describe(raft: &Handle, members: &Members) -> ServerStatus {
    let status = raft.status();
    let own_member = status.members.iter().find(|member| member.id == status.id);
    let (name, api_address, peer_address) = own_member
        .map(|own_member| {
            (own_member.name.clone(), own_member.api.clone(), own_member.peer.clone())
        })
        .unwrap_or_default();
    let mut server_status = ServerStatus {
        id: status.id.0,
        role: role_name(status.role).to_owned(),
        term: status.term,
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        revision: status.revision.0,
        objects: status.objects,
        store_bytes: status.store_bytes,
        state_hash: status.state_hash,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: boss_base::version::commit().to_owned(),
        name,
        api_address,
        peer_address,
        voter: status.voters.contains(&status.id),
        purged_index: status.purged_index,
        disk_free_bytes: status.disk.free_bytes,
        disk_total_bytes: status.disk.total_bytes,
        disk_free_inodes: status.disk.free_inodes,
        disk_full: status.disk.full,
        can_sign: members.can_sign(),
        storage_id: raft.storage_id().to_owned(),
        notice: notice(raft),
        apply_version: status.apply_version.number(),
        apply_version_max: raft.apply_version_max().number(),
        clock_ahead_ms: raft.clock_ahead_ms(),
        ..ServerStatus::default()
    };
    members.describe(&mut server_status);
    server_status
}

/// Returns the most important warning about this server: a missing data directory, its own
/// divergence, that of other servers, clock skew, or an earlier divergence.
fn notice(raft: &Handle) -> String {
    let replaced = || raft.notice().map(str::to_owned);
    raft.data_dir_problem()
        .or_else(|| raft.divergence_reason())
        .or_else(|| raft.alarm())
        .or_else(|| raft.clock_problem())
        .or_else(replaced)
        .unwrap_or_default()
}

fn no_leader_alarm(servers: &[ServerStatus]) -> String {
    let voters = servers.iter().filter(|server| server.voter);
    let unreachable: Vec<&ServerStatus> =
        voters.clone().filter(|server| !server.error.is_empty()).collect();
    let voter_count: usize = voters.count();
    let consequence = "there is no leader: writes and linearizable reads are unavailable";
    if unreachable.is_empty() {
        return format!(
            "{consequence}; all servers are reachable, so an election should complete soon"
        );
    }
    let ids: Vec<String> = unreachable.iter().map(|server| server.id.to_string()).collect();
    format!(
        "{consequence}; {} of {voter_count} servers must be running, and these are unreachable: {}",
        voter_count / 2 + 1,
        ids.join(", ")
    )
}

fn alarms_of(server: &ServerStatus) -> impl Iterator<Item = String> {
    let notice =
        (!server.notice.is_empty()).then(|| format!("server {}: {}", server.id, server.notice));
    let audit =
        server.audit.as_ref().filter(|audit| !audit.problem.is_empty() || audit.dropped > 0);
    let audit = audit.map(|audit| audit_alarm(server.id, audit));
    server.disk_full.then(|| full_disk_alarm(server)).into_iter().chain(notice).chain(audit)
}

fn audit_alarm(id: u64, audit: &AuditState) -> String {
    let problem =
        if audit.problem.is_empty() { "the log is writable again" } else { &audit.problem };
    format!("server {id}: {} audit records were lost; {problem}", audit.dropped)
}

fn full_disk_alarm(server: &ServerStatus) -> String {
    let free = match server.disk_free_inodes {
        Some(inodes) if inodes < 2 * boss_raft::disk::INODES_MIN => format!("{inodes} inodes"),
        _ => format!("{} MiB", server.disk_free_bytes >> 20),
    };
    format!(
        "server {}: its disk is full ({free} left); it rejects writes until there is free space",
        server.id
    )
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped",
    }
}

fn saved_part(part: Part) -> SaveSnapshotResponse {
    SaveSnapshotResponse { part: Some(part) }
}

fn snapshot_error(error: SnapshotError) -> Error {
    match error {
        SnapshotError::Read(error) => Error::Read(error.into()),
        SnapshotError::Timeout | SnapshotError::Io(_) => Error::Unavailable(error.to_string()),
    }
}

async fn next_chunk(
    mut file: AsyncFile,
) -> Result<Option<(SaveSnapshotResponse, AsyncFile)>, Status> {
    let read = file.read_chunk(SNAPSHOT_CHUNK_BYTES).await;
    let chunk =
        read.map_err(|error| Error::Unavailable(format!("failed to read the snapshot: {error}")))?;
    Ok((!chunk.is_empty()).then(|| (saved_part(Part::Chunk(chunk.into())), file)))
}

type SavedParts = std::pin::Pin<
    Box<dyn futures_util::Stream<Item = Result<SaveSnapshotResponse, Status>> + Send>,
>;

#[boss_service::grpc_service]
impl Cluster for ClusterService {
    type SaveSnapshotStream = SavedParts;

    async fn save_snapshot(
        &self,
        request: Request<SaveSnapshotRequest>,
    ) -> Result<Response<SavedParts>, Status> {
        let identity = Identity::from_request(&request)?;
        // Authorize against a linearizable view, because a lagging server may not know that the
        // permission was removed.
        let view = self.raft.linearizable_read().await.map_err(Error::from)?;
        authorize(&view, &identity, &Attributes::path("get", CLUSTER_SNAPSHOT_PATH))
            .map_err(Error::from)?;
        let snapshot = self.raft.save_snapshot().await.map_err(snapshot_error)?;
        tracing::info!(
            user = identity.caller().username,
            index = snapshot.index,
            "sending a snapshot to a client"
        );
        let header = SavedSnapshot {
            cluster_id: self.cluster_id.to_string(),
            incarnation: snapshot.incarnation.to_string(),
            index: snapshot.index,
            revision: snapshot.revision.0,
            state_hash: snapshot.state_hash,
            bytes: snapshot.bytes,
        };
        let chunks = futures_util::stream::try_unfold(snapshot.file, next_chunk);
        let header = futures_util::stream::once(async { Ok(saved_part(Part::Header(header))) });
        Ok(Response::new(Box::pin(header.chain(chunks))))
    }

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<v1::BackupResponse>, Status> {
        self.run_on_leader(LeaderRpc::Backup, &request).await
    }

    async fn check_hashes(
        &self,
        request: Request<CheckHashesRequest>,
    ) -> Result<Response<CheckHashesResponse>, Status> {
        self.run_on_leader(LeaderRpc::CheckHashes, &request).await
    }

    async fn status(
        &self,
        request: Request<ClusterStatusRequest>,
    ) -> Result<Response<ClusterStatusResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_status(&identity).await?))
    }

    async fn members(
        &self,
        request: Request<MembersRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let view = self.confirmed_view().await.unwrap_or_else(|| self.raft.view());
        let leader_id = self.raft.status().leader.unwrap_or_default().0;
        let is_admin = authorize_control_plane_update(&view, &identity).is_ok();
        let change = if is_admin { self.members.change(None) } else { None };
        Ok(Response::new(MembersResponse {
            members: self.members.proto_members(),
            leader_id,
            change,
        }))
    }

    async fn add_server(
        &self,
        request: Request<v1::AddServerRequest>,
    ) -> Result<Response<v1::MembershipChange>, Status> {
        self.run_on_leader(LeaderRpc::AddServer, &request).await
    }

    async fn remove_server(
        &self,
        request: Request<v1::RemoveServerRequest>,
    ) -> Result<Response<v1::MembershipChange>, Status> {
        self.run_on_leader(LeaderRpc::RemoveServer, &request).await
    }

    async fn replace_server(
        &self,
        request: Request<v1::ReplaceServerRequest>,
    ) -> Result<Response<v1::MembershipChange>, Status> {
        self.run_on_leader(LeaderRpc::ReplaceServer, &request).await
    }

    async fn change(
        &self,
        request: Request<v1::ChangeRequest>,
    ) -> Result<Response<v1::MembershipChange>, Status> {
        let identity = Identity::from_request(&request)?;
        let view = self
            .raft
            .linearizable_read()
            .await
            .map_err(|error| Error::from(read::Error::from(error)))?;
        authorize(&view, &identity, &Attributes::path("get", CLUSTER_STATUS_PATH))
            .map_err(Error::from)?;
        let number = request.get_ref().number;
        let change = self.members.change(Some(number));
        Ok(Response::new(change.ok_or_else(|| {
            Error::NotFound(format!("membership change {number} does not exist"))
        })?))
    }

    async fn cancel_change(
        &self,
        request: Request<v1::CancelChangeRequest>,
    ) -> Result<Response<v1::MembershipChange>, Status> {
        self.run_on_leader(LeaderRpc::CancelChange, &request).await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        self.run_on_leader(LeaderRpc::TransferLeader, &request).await
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenResponse>, Status> {
        self.run_on_leader(LeaderRpc::CreateJoinToken, &request).await
    }

    async fn list_join_tokens(
        &self,
        request: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let view = self
            .raft
            .linearizable_read()
            .await
            .map_err(|error| Error::from(read::Error::from(error)))?;
        authorize_control_plane_update(&view, &identity)?;
        Ok(Response::new(v1::ListJoinTokensResponse { tokens: self.members.join_tokens() }))
    }

    async fn revoke_join_token(
        &self,
        request: Request<v1::RevokeJoinTokenRequest>,
    ) -> Result<Response<v1::RevokeJoinTokenResponse>, Status> {
        self.run_on_leader(LeaderRpc::RevokeJoinToken, &request).await
    }

    async fn compact(
        &self,
        request: Request<v1::CompactRequest>,
    ) -> Result<Response<v1::CompactResponse>, Status> {
        self.run_on_leader(LeaderRpc::Compact, &request).await
    }
}
