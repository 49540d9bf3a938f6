//! The status that a server reports about itself.

use boss_proto::ids::{Revision, ServerId};
use boss_raft_state::ApplyVersion;
use openraft::{RaftMetrics, ServerState};

use crate::types::{LogId, Member, TypeConfig};

/// The leadership as this server sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The leader of that term, when it is known.
    pub leader: Option<ServerId>,
    /// Whether this server is that leader.
    pub is_self: bool,
    /// Whether this server is the leader and has applied an entry of its own term. Only then may
    /// leader-only work start.
    pub ready: bool,
}

/// The Raft role of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Orders the writes.
    Leader,
    /// Votes and follows.
    Follower,
    /// Campaigns in an election.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// The core has stopped.
    Stopped,
}

impl Role {
    /// The name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }

    fn from_metrics(metrics: &RaftMetrics<TypeConfig>) -> Self {
        match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => Self::Stopped,
            (Ok(()), ServerState::Leader) => Self::Leader,
            (Ok(()), ServerState::Follower) => Self::Follower,
            (Ok(()), ServerState::Candidate) => Self::Candidate,
            (Ok(()), ServerState::Learner) => Self::Learner,
        }
    }
}

/// The space on the file system of a server's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskStatus {
    /// Bytes free, without the reserve.
    pub free_bytes: u64,
    /// Bytes of the whole file system.
    pub total_bytes: u64,
    /// Free inodes, or `None` if the file system does not count them.
    pub free_inodes: Option<u64>,
    /// Whether free space is below the reserve, so that the server rejects writes.
    pub full: bool,
}

/// The status of this server.
#[derive(Debug, Clone)]
pub struct Status {
    /// The id of this server.
    pub id: ServerId,
    /// The server's Raft role.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader, when it is known.
    pub leader: Option<ServerId>,
    /// Last entry in the log.
    pub last_log_index: u64,
    /// Last entry known to be on a majority.
    pub committed_index: u64,
    /// Last entry applied to the state.
    pub applied_index: u64,
    /// Last entry covered by a durable snapshot; 0 without one.
    pub snapshot_index: u64,
    /// Last entry removed from the log; 0 when none was.
    pub purged_index: u64,
    /// Registry-wide revision.
    pub revision: Revision,
    /// Objects in the registry.
    pub objects: u64,
    /// The server's disk space.
    pub disk: DiskStatus,
    /// Bytes of log, state and snapshots on disk.
    pub store_bytes: u64,
    /// Running hash of the state in hexadecimal digits.
    pub state_hash: String,
    /// The apply version by which the server applies commands.
    pub apply_version: ApplyVersion,
    /// The members.
    pub members: Vec<Member>,
    /// Ids of the members that vote.
    pub voters: Vec<ServerId>,
}

/// The parts of the status that come from the registry, not from the core's metrics.
pub(super) struct RegistryStatus {
    pub(super) applied_index: u64,
    pub(super) snapshot: Option<LogId>,
    pub(super) revision: Revision,
    pub(super) objects: u64,
    pub(super) disk: DiskStatus,
    pub(super) store_bytes: u64,
    pub(super) state_hash: String,
    pub(super) apply_version: ApplyVersion,
}

pub(super) fn status(metrics: &RaftMetrics<TypeConfig>, registry: RegistryStatus) -> Status {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    Status {
        id: ServerId(metrics.id),
        role: Role::from_metrics(metrics),
        term: metrics.current_term,
        leader: metrics.current_leader.map(ServerId),
        last_log_index: metrics.last_log_index.unwrap_or_default(),
        committed_index: index(metrics.cluster_committed.max(metrics.local_committed)),
        applied_index: registry.applied_index,
        snapshot_index: index(registry.snapshot),
        purged_index: index(metrics.purged),
        revision: registry.revision,
        objects: registry.objects,
        disk: registry.disk,
        store_bytes: registry.store_bytes,
        state_hash: registry.state_hash,
        apply_version: registry.apply_version,
        members: members(metrics),
        voters: metrics.membership_config.voter_ids().map(ServerId).collect(),
    }
}

/// The members as the core knows them, voters and learners.
pub(super) fn members(metrics: &RaftMetrics<TypeConfig>) -> Vec<Member> {
    let nodes = metrics.membership_config.nodes();
    nodes.map(|(id, address)| Member::new(*id, address.clone())).collect()
}
