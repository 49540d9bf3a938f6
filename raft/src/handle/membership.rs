//! Single membership change steps, executed on the leader. The caller decides whether a change is
//! safe.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use boss_proto::ids::ServerId;
use futures_util::future::join_all;
use openraft::{
    ChangeMembers,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
};
use tokio::sync::watch;

use super::{DESCRIBE_TIMEOUT, Handle};
use crate::{
    network::{RevocationReport, known_members},
    storage::StateMachine,
    types::{Address, Member, TypeConfig},
};

/// How long to wait for a step to commit. After a timeout the step may still commit.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of election timeouts after which a leadership transfer has failed.
const TRANSFER_ELECTIONS: u32 = 4;

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The result of a health check of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The member that was checked.
    pub member: Member,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The index of the member's last log entry, or the reason it did not respond.
    pub last_log_index: Result<u64, String>,
    /// Whether the member's storage id is recorded in the membership.
    pub storage_id_known: bool,
}

/// The result of refreshing the members' addresses and storage ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRefresh {
    /// Every member responded.
    Complete,
    /// Some members did not respond, and their addresses may have changed.
    SomeUnreachable,
    /// Some members did not respond, and their storage ids are not recorded yet.
    StorageIdsMissing,
}

/// The reason a membership step failed, or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only the leader can change the membership.
    #[error("this server is not the leader")]
    NotLeader,
    /// Another change is not committed yet.
    #[error("another membership change is not committed yet")]
    InProgress,
    /// The change is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The outcome is unknown: the change may still be committed.
    #[error("no majority answered in time; the change may still happen")]
    Timeout,
    /// The server is stopping.
    #[error("the server is shutting down")]
    ShuttingDown,
}

/// The reason a leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can transfer leadership.
    #[error("this server is not the leader")]
    NotLeader,
    /// The target is not a voter.
    #[error("server {0} is not a voter")]
    NotVoter(ServerId),
    /// This server is the only voter.
    #[error("there is no other voter")]
    OnlyVoter,
    /// No other voter is reachable.
    #[error("no other voter is reachable")]
    NoVoterReachable,
    /// The target did not start its term in time.
    #[error("server {0} did not take over in time")]
    TimedOut(ServerId),
    /// The server is stopping.
    #[error("the server is shutting down")]
    ShuttingDown,
}

impl Handle {
    /// Checks all members concurrently. This server reports its own status without an RPC.
    pub async fn health(&self) -> Vec<Health> {
        let status = self.status();
        let members = self.membership();
        let requests = members.into_iter().map(async |(id, address)| {
            let member = Member::new(id.0, address.clone());
            let last_log_index = if id == self.server_id() {
                Ok(status.last_log_index)
            } else {
                let response = self.0.peers.describe(&member, DESCRIBE_TIMEOUT).await;
                response
                    .map(|response| response.last_log_id.map_or(0, |last| last.index))
                    .map_err(|status| status.message().to_owned())
            };
            let voter = status.voters.contains(&id);
            Health {
                member,
                voter,
                last_log_index,
                storage_id_known: !address.storage_id.is_empty(),
            }
        });
        join_all(requests).await
    }

    fn membership(&self) -> BTreeMap<ServerId, Address> {
        let metrics = self.metrics();
        let members = metrics.membership_config.nodes();
        members.map(|(id, address)| (ServerId(*id), address.clone())).collect()
    }

    /// Whether a voter change is in progress, with a joint configuration of two voter sets.
    #[must_use]
    pub fn is_joint_configuration(&self) -> bool {
        self.metrics().membership_config.membership().get_joint_config().len() > 1
    }

    /// Adds a non-voting member. Does nothing if the server is already a member.
    pub async fn add_learner(&self, member: &Member) -> Result<(), ChangeError> {
        if self.membership().contains_key(&member.id) {
            return Ok(());
        }
        if let Some(problem) = self.check_joining_version(member).await {
            return Err(ChangeError::Invalid(problem));
        }
        self.change(ChangeMembers::AddNodes([(member.id.0, member.address())].into())).await
    }

    /// Replaces the set of voters. Members that lose their vote are removed. Also completes a
    /// change that a previous leader left unfinished.
    pub async fn set_voters(&self, voters: BTreeSet<ServerId>) -> Result<(), ChangeError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters.into_iter().map(|id| id.0).collect()))
            .await
    }

    /// Removes a non-voting member. Does nothing if the server is not a member.
    pub async fn remove_learner(&self, id: ServerId) -> Result<(), ChangeError> {
        if !self.membership().contains_key(&id) {
            return Ok(());
        }
        self.change(ChangeMembers::RemoveNodes([id.0].into())).await
    }

    /// Records the current addresses and the storage id of each member that responds.
    pub async fn refresh_members(&self) -> Result<MemberRefresh, ChangeError> {
        let members = self.membership();
        let requests = members
            .iter()
            .map(async |(id, recorded)| Some((id.0, self.query_address(*id, recorded).await?)));
        let responses = join_all(requests).await;
        let if_unreachable = |((_, recorded), response): (_, &Option<_>)| -> Option<&Address> {
            response.is_none().then_some(recorded)
        };
        let unreachable: Vec<&Address> =
            members.iter().zip(&responses).filter_map(if_unreachable).collect();
        let result = if unreachable.is_empty() {
            MemberRefresh::Complete
        } else if unreachable.iter().all(|member| !member.storage_id.is_empty()) {
            MemberRefresh::SomeUnreachable
        } else {
            MemberRefresh::StorageIdsMissing
        };
        let is_new = |id: u64, reported: &Address| members.get(&ServerId(id)) != Some(reported);
        let updates: BTreeMap<u64, Address> = responses
            .into_iter()
            .flatten()
            .filter(|(id, reported)| is_new(*id, reported))
            .collect();
        for (id, reported) in &updates {
            tracing::info!(
                server = id,
                peer = reported.peer,
                api = reported.api,
                "recording a member's addresses"
            );
        }
        if !updates.is_empty() {
            self.change(ChangeMembers::SetNodes(updates)).await?;
        }
        Ok(result)
    }

    /// Queries a member's addresses and storage id. Returns `None` if it does not respond or has no
    /// storage id yet.
    async fn query_address(&self, id: ServerId, recorded: &Address) -> Option<Address> {
        let (peer, api, storage_id) = if id == self.server_id() {
            let local = self.advertised().cloned().unwrap_or_default();
            (local.peer, local.api, self.0.known_members.storage_id().to_owned())
        } else {
            let member = Member::new(id.0, recorded.clone());
            let response = self.0.peers.describe(&member, DESCRIBE_TIMEOUT).await.ok()?;
            (response.peer_address, response.api_address, response.storage_id)
        };
        let or_recorded = |reported: String, fallback: &str| {
            if reported.is_empty() { fallback.to_owned() } else { reported }
        };
        // A recorded storage id never changes: a server that returns with a different one has lost
        // the entries that it acknowledged.
        let storage_id = or_recorded(recorded.storage_id.clone(), &storage_id);
        (!storage_id.is_empty()).then(|| Address {
            name: recorded.name.clone(),
            peer: or_recorded(peer, &recorded.peer),
            api: or_recorded(api, &recorded.api),
            storage_id,
        })
    }

    async fn change(&self, change: ChangeMembers<u64, Address>) -> Result<(), ChangeError> {
        match tokio::time::timeout(STEP_TIMEOUT, self.0.raft.change_membership(change, false)).await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(error))) => Err(change_error(error)),
            Ok(Err(RaftError::Fatal(_))) => Err(ChangeError::ShuttingDown),
            Err(_) => Err(ChangeError::Timeout),
        }
    }

    /// Transfers leadership to the given voter, or to the most up-to-date reachable one, and waits
    /// until another server is the leader.
    pub async fn transfer_leader(
        &self,
        target: Option<ServerId>,
    ) -> Result<ServerId, TransferError> {
        let metrics = self.metrics();
        if !self.leadership().borrow().is_self {
            return Err(TransferError::NotLeader);
        }
        let successor = match target {
            Some(target) if !metrics.membership_config.voter_ids().any(|id| id == target.0) => {
                return Err(TransferError::NotVoter(target));
            }
            Some(target) => target,
            None => match self.leadership_transfer().successor(&metrics).await {
                Some(successor) => ServerId(successor),
                None if metrics.membership_config.voter_ids().nth(1).is_none() => {
                    return Err(TransferError::OnlyVoter);
                }
                None => return Err(TransferError::NoVoterReachable),
            },
        };
        if successor == self.server_id() {
            return Ok(successor);
        }
        let triggered = self.0.raft.trigger().transfer_leader(successor.0).await;
        triggered.map_err(|_| TransferError::ShuttingDown)?;
        let mut leadership = self.leadership();
        let new_leader = leadership
            .wait_for(|current| current.leader.is_some_and(|leader| leader != self.server_id()));
        match tokio::time::timeout(self.0.handover_timeout * TRANSFER_ELECTIONS, new_leader).await {
            Ok(Ok(current)) => Ok(current.leader.unwrap_or(successor)),
            Ok(Err(_)) => Err(TransferError::ShuttingDown),
            Err(_) => Err(TransferError::TimedOut(successor)),
        }
    }

    /// Takes a snapshot of the applied state, even if none is due. The log is then purged according
    /// to the usual limits.
    pub async fn take_snapshot(&self) -> Result<(), ChangeError> {
        self.0.raft.trigger().snapshot().await.map_err(|_| ChangeError::ShuttingDown)
    }

    /// Whether the server was removed from the cluster, so that its peers reject it.
    #[must_use]
    pub fn is_removed(&self, server: ServerId) -> bool {
        known_members::is_removed(&self.view(), server)
    }

    /// The unique id of this server's data directory.
    #[must_use]
    pub fn storage_id(&self) -> &str {
        self.0.known_members.storage_id()
    }

    /// Resolves with the reason when this server no longer belongs to the cluster. The process must
    /// then exit, and a restart does not help.
    pub async fn expelled(&self) -> String {
        let mut expelled = self.0.known_members.expelled();
        match expelled.wait_for(Option::is_some).await.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // Unreachable: `self` keeps the sender alive, and `wait_for` only returns `Some`.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Subscribes to rejections of this server by a peer because its certificate was revoked.
    #[must_use]
    pub fn revoked(&self) -> watch::Receiver<Option<RevocationReport>> {
        self.0.known_members.revoked()
    }

    /// Clears a reported revocation, after a leader has accepted this server's certificate.
    pub fn clear_revoked(&self) {
        self.0.known_members.clear_revoked();
    }

    /// Transfers leadership, if this server is the leader and another voter exists.
    pub async fn step_down(&self) {
        self.hand_over().await;
    }
}

fn change_error(error: ClientWriteError<TypeConfig>) -> ChangeError {
    use openraft::errors::ChangeMembershipError as Refused;
    match error {
        ClientWriteError::ForwardToLeader(_) => ChangeError::NotLeader,
        ClientWriteError::ChangeMembershipError(
            Refused::InProgress(_) | Refused::UncommittedLeaderLog(_),
        ) => ChangeError::InProgress,
        ClientWriteError::LogEntryDiscarded(_) => ChangeError::Timeout,
        other => ChangeError::Invalid(other.to_string()),
    }
}

/// Keeps the known members up to date until the core stops.
pub(super) async fn watch_members(raft: Raft, known_members: known_members::KnownMembers) {
    let mut metrics = raft.server_metrics();
    let mut known = None;
    loop {
        let current = metrics.borrow_watched().clone();
        let log_id = *current.membership_config.log_id();
        let committed = log_id == *current.committed_membership_config.log_id();
        // A follower's metrics also change with each message from the leader.
        if known.replace((log_id, committed)) != Some((log_id, committed)) {
            let nodes = current.membership_config.nodes();
            let members = nodes.map(|(id, address)| (ServerId(*id), address.clone())).collect();
            known_members.set_members(members, committed);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
