//! Linearizable reads on any server: a majority confirms the leader, and then this server waits
//! until it has applied everything committed by then.
//!
//! Reads share confirmation rounds. A read joins only a round that has not started yet, so that the
//! round always starts after the read. Each retry uses a new round.

mod suspension;
#[cfg(test)]
mod tests;
mod vote_guard;

use std::{sync::Arc, time::Duration};

use boss_base::{
    bugs::{self, Bug},
    cached,
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::ids::{Revision, ServerId};
use futures_util::FutureExt;
use openraft::{
    LinearizerOption, Raft, ReadPolicy,
    async_runtime::watch::WatchReceiver,
    errors::{LinearizableReadError, RaftError},
};
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::{suspension::SuspendDetector, vote_guard::VoteGuard};
use crate::{
    config::{ElectionProfile, ReadMode},
    metric_definitions::{READ_ROUND_READS, READ_ROUND_SECONDS, READ_ROUNDS},
    network::Peers,
    storage::StateMachine,
    types::{Member, TypeConfig},
};

/// The capacity of the queue of reads that wait for a round.
const READS_WAITING_MAX: usize = 16 * 1_024;

/// The reason a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader is known, or it could not reach a majority.
    #[error("no leader could confirm the read")]
    NoLeader,
    /// This server did not catch up in time.
    #[error("this server is behind: it has revision {applied}")]
    Behind {
        /// The revision that this server has applied.
        applied: Revision,
    },
    /// This server's state has diverged from the cluster's. It is fetching the majority's state and
    /// will restart.
    #[error(
        "this server's state differs from the majority's; it is fetching the majority's state and will restart"
    )]
    Diverged,
    /// The server is stopping.
    #[error("the server is shutting down")]
    ShuttingDown,
}

impl ReadError {
    /// Whether the same read may work a moment later or on another server.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NoLeader | Self::Behind { .. } | Self::Diverged | Self::ShuttingDown => true,
        }
    }
}

/// The servers that may confirm a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConfirmedBy {
    /// This server only. Used for requests from peers, where forwarding could loop.
    ThisLeader,
    /// This server or the leader that it knows.
    AnyLeader,
}

struct PendingRead {
    confirmed_by: ConfirmedBy,
    reply: oneshot::Sender<Result<u64, ReadError>>,
}

/// Obtains read indexes. Clones share the confirmation rounds.
#[derive(Clone)]
pub(crate) struct Reads {
    queue: mpsc::Sender<PendingRead>,
}

impl Reads {
    /// Starts the task that runs the rounds.
    pub(crate) fn start(rounds: ReadRounds, tasks: &Tasks) -> Self {
        let (queue, receiver) = mpsc::channel(READS_WAITING_MAX);
        let token = tasks.token();
        tasks.spawn("read-rounds", OnExit::StopProcess, async move {
            token.run_until_cancelled(rounds.run(receiver)).await;
        });
        Self { queue }
    }

    /// An index that contains every write acknowledged before this call, on any server.
    pub(crate) async fn confirm(&self) -> Result<u64, ReadError> {
        self.enqueue(ConfirmedBy::AnyLeader).await
    }

    /// Like `confirm`, but succeeds only if this server is the leader.
    pub(crate) async fn confirm_as_leader(&self) -> Result<u64, ReadError> {
        self.enqueue(ConfirmedBy::ThisLeader).await
    }

    async fn enqueue(&self, confirmed_by: ConfirmedBy) -> Result<u64, ReadError> {
        let (reply, result) = oneshot::channel();
        self.queue
            .send(PendingRead { confirmed_by, reply })
            .await
            .map_err(|_| ReadError::ShuttingDown)?;
        result.await.map_err(|_| ReadError::ShuttingDown)?
    }
}

/// Runs one round after another, each for all reads that are waiting when it starts. A read that
/// arrives during a round waits for the next one.
async fn run_rounds<F: Future<Output = ()>>(
    mut queue: mpsc::Receiver<PendingRead>,
    run_round: impl Fn(Vec<PendingRead>) -> F,
) {
    while let Some(first) = queue.recv().await {
        // A round costs the cluster more than many reads do. Requests that arrived together reach
        // the queue one by one, so yield to let them join. Without load this takes almost no time.
        tokio::task::yield_now().await;
        let mut round = Vec::with_capacity(1 + queue.len());
        round.push(first);
        queue.recv_many(&mut round, READS_WAITING_MAX).now_or_never();
        run_round(round).await;
    }
}

/// The task that runs the confirmation rounds.
pub(crate) struct ReadRounds {
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) peers: Peers,
    /// Whether the leader may serve reads from its lease.
    pub(crate) mode: ReadMode,
    /// The timeout of one round.
    pub(crate) timeout: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    /// Detects a system suspend, during which another server may have been elected.
    pub(crate) suspension: SuspendDetector,
}

impl ReadRounds {
    async fn run(self, queue: mpsc::Receiver<PendingRead>) {
        run_rounds(queue, |round| self.run_round(round)).await;
    }

    async fn run_round(&self, round: Vec<PendingRead>) {
        cached!(counter READ_ROUNDS).increment(1);
        cached!(histogram READ_ROUND_READS).record(round.len() as f64);
        let started_at = self.clock.monotonic();
        let local = self.confirm_round(&round).await;
        let remote = match &local {
            Err(LocalReadError::Leader(leader))
                if round.iter().any(|read| read.confirmed_by == ConfirmedBy::AnyLeader) =>
            {
                self.ask_leader(leader).await
            }
            _ => Err(ReadError::NoLeader),
        };
        let elapsed = self.clock.monotonic().saturating_sub(started_at);
        cached!(histogram READ_ROUND_SECONDS).record(elapsed.as_secs_f64());
        for read in round {
            let result = match (&local, read.confirmed_by) {
                (Ok(index), _) => Ok(*index),
                (Err(LocalReadError::Stopped), _) => Err(ReadError::ShuttingDown),
                (Err(_), ConfirmedBy::AnyLeader) => remote.clone(),
                (Err(_), ConfirmedBy::ThisLeader) => Err(ReadError::NoLeader),
            };
            // The caller may have gone away.
            drop(read.reply.send(result));
        }
    }

    /// Confirms a round locally. A leadership check always needs a majority's confirmation; a plain
    /// read may use the lease, if there is one.
    async fn confirm_round(&self, round: &[PendingRead]) -> Result<u64, LocalReadError> {
        if bugs::on(Bug::StaleRead)
            && let Some(index) = self.unconfirmed_index()
        {
            return Ok(index);
        }
        let allows_any_leader =
            round.iter().all(|read| read.confirmed_by == ConfirmedBy::AnyLeader);
        if allows_any_leader && let Some(leader) = self.other_leader() {
            return Err(LocalReadError::Leader(leader));
        }
        if self.mode == ReadMode::Lease
            && allows_any_leader
            && !self.suspension.was_suspended_recently(&*self.clock, lease_age_max())
            && self.all_members_honor_lease()
            && let Ok(index) = self.confirm_locally(lease_read_option()).await
        {
            return Ok(index);
        }
        self.confirm_locally(ReadPolicy::ReadIndex.into()).await
    }

    /// The leader, if it is known to be another server. This saves a round trip through the core,
    /// and is safe because a deposed leader rejects the request.
    fn other_leader(&self) -> Option<Member> {
        let metrics = self.raft.metrics();
        let current = metrics.borrow_watched();
        let leader = current
            .current_leader
            .filter(|id| *id != current.id && current.running_state.is_ok())?;
        current.membership_config.get_node(&leader).map(|node| Member::new(leader, node.clone()))
    }

    /// Whether every member honors the lease across restarts. A restarted voter has forgotten the
    /// lease, so each must have reported that it withholds its vote. Learners count too: the local
    /// membership may be slightly stale, and every new voter was a learner first.
    fn all_members_honor_lease(&self) -> bool {
        let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
        self.peers.all_withhold_votes(membership.nodes().map(|(id, _)| ServerId(*id)))
    }

    async fn confirm_locally(&self, option: LinearizerOption) -> Result<u64, LocalReadError> {
        let result =
            tokio::time::timeout(self.timeout, self.raft.get_read_linearizer(option)).await;
        match result.map_err(|_| LocalReadError::Unconfirmed)? {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                let leader = forward.leader_id.zip(forward.leader_node);
                Err(leader.map_or(LocalReadError::Unconfirmed, |(id, node)| {
                    LocalReadError::Leader(Member::new(id, node))
                }))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(LocalReadError::Unconfirmed)
            }
            Err(RaftError::Fatal(_)) => Err(LocalReadError::Stopped),
        }
    }

    /// The applied index, if this server believes that it leads. It is unconfirmed, and only the
    /// deliberate stale read bug uses it.
    fn unconfirmed_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let is_leader = metrics.current_leader == Some(metrics.id);
        metrics.last_applied.filter(|_| is_leader).map(|applied| applied.index)
    }

    async fn ask_leader(&self, leader: &Member) -> Result<u64, ReadError> {
        self.peers.read_index(leader, self.timeout).await.map_err(|status| {
            tracing::debug!(leader = %leader.id, %status, "the leader did not confirm a read");
            ReadError::NoLeader
        })
    }
}

/// The option for a lease read, which succeeds immediately or not at all. Voters may use a
/// different election profile, so the lease is trusted only for the timeout of the fastest profile.
fn lease_read_option() -> LinearizerOption {
    LinearizerOption::new(Some(lease_age_max()), false).with_wait_timeout(Duration::ZERO)
}

fn lease_age_max() -> Duration {
    ElectionProfile::Fast.election_timeout_max()
}

/// The reason this server cannot confirm a read by itself.
enum LocalReadError {
    /// Another server is the leader.
    Leader(Member),
    /// No leader is known, or no majority responded.
    Unconfirmed,
    /// The core has stopped.
    Stopped,
}
