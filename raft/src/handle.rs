//! The entry point to the replicated registry: proposals, reads, watches, leadership and shutdown.

mod apply_version;
mod clocks;
mod disk;
mod divergence;
mod duplicate;
mod errors;
mod handover;
mod hashes;
mod leadership;
mod membership;
mod proposals;
mod snapshots;
mod start;
mod status;
mod storage_id;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use boss_base::{cached, clock::Clock, tasks::Tasks};
use boss_proto::{
    ids::{ClusterId, Incarnation, Revision, ServerId},
    raft::v1::Operation,
};
use boss_raft_state::{ApplyVersion, Outcome, View, WatchFilter, watch::Fanout};
use openraft::{
    Raft, RaftMetrics,
    async_runtime::watch::WatchReceiver,
    errors::{InitializeError as CoreInitializeError, RaftError},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use errors::{InitializeError, ProposeError, StartError};
pub use hashes::{HashCheck, MemberHash, Verdict};
pub use membership::{ChangeError, Health, MemberRefresh, TransferError};
pub use snapshots::{OpenSnapshot, SnapshotError};
pub use start::start;
pub use status::{DiskStatus, Leadership, Role, Status};

use crate::{
    disk::DiskSpace,
    log::Log,
    metric_definitions as metric,
    network::{LeaderContact, PeerIdentity, PeerService, Peers, known_members::KnownMembers},
    reads::{ReadError, Reads, VoteGuard},
    storage::{PublishedState, StateMachine},
    types::{Address, Member, TypeConfig},
    watch::Watcher,
};
use handover::{HandoverOutcome, LeadershipTransfer};
use proposals::Proposals;

/// How long a read waits for a leader's confirmation. This allows for several elections.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff between read attempts while the leadership is unchanged.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for asking another member whether it belongs to a formed cluster.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the background tasks to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the local Raft server. Clones are cheap and refer to the same server.
#[derive(Clone)]
pub struct Handle(Arc<Inner>);

boss_proto::declare_send_sync!(Handle { 0 });

struct Inner {
    server_id: ServerId,
    cluster_id: ClusterId,
    /// The newest apply version that this server accepts.
    apply_version_max: ApplyVersion,
    withholds_votes: bool,
    /// The addresses that this server advertises, if configured.
    advertised: Option<Member>,
    /// How long a successor may take to begin its term.
    handover_timeout: Duration,
    raft: Raft<TypeConfig, StateMachine>,
    log: Log,
    disk_space: DiskSpace,
    published: PublishedState,
    peers: Peers,
    known_members: KnownMembers,
    contact: LeaderContact,
    reads: Reads,
    vote_guard: VoteGuard,
    fanout: Fanout,
    proposals: Proposals,
    leadership: watch::Sender<Leadership>,
    applied: watch::Sender<Revision>,
    failure: watch::Sender<Option<String>>,
    /// The leader's description of a state divergence among the members.
    alarm: watch::Sender<Option<String>>,
    /// The reason this server has stopped serving: its state has diverged from the cluster's.
    divergence: watch::Sender<Option<String>>,
    /// The offset of this server's clock from the voters' median.
    clock_ahead_ms: watch::Sender<Option<i64>>,
    /// The reason this server needs a restart.
    restart: watch::Sender<Option<String>>,
    /// The reason the state was replaced at startup.
    notice: Option<String>,
    data_dir: PathBuf,
    /// Cancelled when this server shuts down gracefully.
    stopping: CancellationToken,
    tasks: Tasks,
    clock: Arc<dyn Clock>,
}

impl Handle {
    /// The id of this server.
    #[must_use]
    pub fn server_id(&self) -> ServerId {
        self.0.server_id
    }

    /// The state as last applied here; may lag behind the leader.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.published.view()
    }

    /// Returns a state that contains every write acknowledged, by any server, before this call.
    pub async fn linearizable_read(&self) -> Result<View, ReadError> {
        let mut is_confirmed = false;
        self.check_not_diverged()?;
        let read = async {
            let index = self.read_index().await?;
            is_confirmed = true;
            // The index is usually applied already, which saves a subscription.
            if !self.0.published.has_applied(index) {
                let mut applied = self.0.published.applied();
                let reached = applied
                    .wait_for(|applied| applied.log_id.is_some_and(|id| id.index >= index))
                    .await;
                reached.map_err(|_| ReadError::ShuttingDown)?;
            }
            self.check_not_diverged()?;
            cached!(counter metric::READS).increment(1);
            Ok(self.view())
        };
        match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(result) => result,
            Err(_) if is_confirmed => Err(ReadError::Behind { applied: self.view().revision() }),
            Err(_) => Err(ReadError::NoLeader),
        }
    }

    fn check_not_diverged(&self) -> Result<(), ReadError> {
        if self.0.divergence.borrow().is_some() { Err(ReadError::Diverged) } else { Ok(()) }
    }

    /// Retries until a leader confirms the read index. Each attempt uses a new round.
    async fn read_index(&self) -> Result<u64, ReadError> {
        let mut leadership = self.leadership();
        loop {
            leadership.mark_unchanged();
            match self.0.reads.confirm().await {
                Err(ReadError::NoLeader) if self.0.stopping.is_cancelled() => {
                    return Err(ReadError::ShuttingDown);
                }
                // Retry as soon as the leader changes, or else after a short backoff.
                Err(ReadError::NoLeader) => {
                    drop(tokio::time::timeout(READ_RETRY_INTERVAL, leadership.changed()).await);
                }
                result => return result,
            }
        }
    }

    /// Verifies that this server is the leader: a majority confirmed it in a round that began after
    /// this call. Unlike a read, this never falls back to a successor.
    pub async fn confirm_leadership(&self) -> Result<(), ReadError> {
        self.0.reads.confirm_as_leader().await.map(drop)
    }

    /// Waits until this server has applied `revision`, and returns the state.
    pub async fn wait_for_revision(&self, revision: Revision) -> Result<View, ReadError> {
        self.check_not_diverged()?;
        let mut applied = self.0.published.applied();
        match tokio::time::timeout(
            READ_TIMEOUT,
            applied.wait_for(|applied| applied.revision >= revision),
        )
        .await
        {
            Ok(Ok(_)) => Ok(self.view()),
            Ok(Err(_)) => Err(ReadError::ShuttingDown),
            Err(_) => Err(ReadError::Behind { applied: self.view().revision() }),
        }
    }

    /// Proposes the operations as one timestamped entry, and waits until it is applied locally.
    /// Leader only.
    pub async fn propose(&self, operations: Vec<Operation>) -> Result<Vec<Outcome>, ProposeError> {
        if self.0.divergence.borrow().is_some() {
            // Admission based on a diverged state may be wrong. Leadership is about to be
            // transferred.
            return Err(ProposeError::NotLeader { leader: None });
        }
        self.0.proposals.propose(self.0.published.apply_version(), operations).await
    }

    /// Subscribes to leadership changes.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.subscribe()
    }

    /// Subscribes to the revision that this server has applied.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<Revision> {
        self.0.applied.subscribe()
    }

    /// Watches all events after `from` that match `filter`. Each is delivered once, in order.
    #[must_use]
    pub fn watch(&self, filter: WatchFilter, from: Revision) -> Watcher {
        Watcher::new(self.0.published.clone(), &self.0.fanout, filter, from)
    }

    /// Wakes every watcher, whatever it is waiting for.
    pub fn wake_watchers(&self) {
        self.0.fanout.wake_all();
    }

    /// The status of this server.
    #[must_use]
    pub fn status(&self) -> Status {
        let published = &self.0.published;
        // Index and hash come from one view, because callers compare the hashes at equal indexes.
        let view = published.view();
        let disk_space = &self.0.disk_space;
        let registry = status::RegistryStatus {
            applied_index: view.applied_index(),
            snapshot: *published.snapshot().borrow(),
            revision: view.revision(),
            objects: view.len() as u64,
            disk: DiskStatus {
                free_bytes: disk_space.free_bytes(),
                total_bytes: disk_space.total_bytes(),
                free_inodes: disk_space.free_inodes(),
                full: disk_space.is_full(),
            },
            store_bytes: published.store_bytes() + self.0.log.store_bytes(),
            state_hash: view.hash().to_string(),
            apply_version: view.apply_version(),
        };
        status::status(&self.metrics(), registry)
    }

    /// Describes the problem and its remedy if the data directory was deleted or moved.
    #[must_use]
    pub fn data_dir_problem(&self) -> Option<String> {
        self.0.disk_space.is_dir_missing().then(|| crate::disk::DATA_DIR_MISSING.to_owned())
    }

    /// Updates the gauges that are computed on demand. Call it before metrics are scraped.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    pub fn report_gauges(&self) {
        let published = &self.0.published;
        let view = published.view();
        metrics::gauge!(metric::LOG_BYTES).set(self.0.log.store_bytes() as f64);
        metrics::gauge!(metric::LOG_PURGED_INDEX)
            .set(self.0.log.purged().map_or(0, |id| id.index) as f64);
        metrics::gauge!(metric::STORE_BYTES).set(published.store_bytes() as f64);
        metrics::gauge!(metric::STORE_LAG_BATCHES).set(published.store_lag_batches() as f64);
        metrics::gauge!(metric::OBJECTS).set(view.len() as f64);
        metrics::gauge!(metric::REVISION).set(view.revision().0 as f64);
        metrics::gauge!(metric::APPLY_VERSION).set(f64::from(view.apply_version().number()));
        metrics::gauge!(metric::HAS_LEADER).set(f64::from(self.live_leader().is_some()));
    }

    /// The cluster incarnation that this server belongs to, or `None` before it has applied
    /// anything.
    #[must_use]
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.0.published.incarnation()
    }

    /// The members, as last known here.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        status::members(&self.metrics())
    }

    /// Whether this server belongs to a formed cluster: it has a vote, a log or a membership.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        !self.0.log.is_pristine() || !self.members().is_empty()
    }

    /// The addresses that this server advertises to leaders.
    pub(crate) fn advertised(&self) -> Option<&Member> {
        self.0.advertised.as_ref()
    }

    /// Whether this server withholds its vote after a restart until every lease has expired.
    pub(crate) fn withholds_votes(&self) -> bool {
        self.0.withholds_votes
    }

    /// Clones the metrics immediately, because holding the borrow blocks the core.
    fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.0.raft.metrics().borrow_watched().clone()
    }

    /// Forms the cluster. Call it exactly once, on exactly one server. It first checks that no
    /// other member already belongs to a cluster.
    pub async fn initialize(&self, members: Vec<Member>) -> Result<(), InitializeError> {
        if self.is_formed() {
            return Err(InitializeError::AlreadyFormed);
        }
        let mut by_id: BTreeMap<u64, Address> =
            members.iter().map(|member| (member.id.0, member.address())).collect();
        if by_id.len() != members.len() {
            return Err(InitializeError::Members("two members have the same id".to_owned()));
        }
        if !by_id.contains_key(&self.0.server_id.0) {
            let problem = format!("this server, {}, is not among the members", self.0.server_id);
            return Err(InitializeError::Members(problem));
        }
        let mut storage_ids = self.check_peers_not_formed(&members).await?;
        storage_ids.insert(self.0.server_id, self.0.known_members.storage_id().to_owned());
        for (id, storage_id) in storage_ids {
            by_id.entry(id.0).and_modify(|address| address.storage_id = storage_id);
        }
        match self.0.raft.initialize(by_id).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(CoreInitializeError::NotAllowed(_))) => {
                Err(InitializeError::AlreadyFormed)
            }
            Err(RaftError::APIError(CoreInitializeError::NotInMembers(problem))) => {
                Err(InitializeError::Members(problem.to_string()))
            }
            Err(RaftError::APIError(CoreInitializeError::InvalidMembership(problem))) => {
                Err(InitializeError::Members(problem.to_string()))
            }
            Err(RaftError::Fatal(_)) => Err(InitializeError::ShuttingDown),
        }
    }

    /// Fails if another member already belongs to a cluster, and otherwise returns the storage ids
    /// of the members that responded. A member that does not respond is assumed not to have started
    /// yet.
    async fn check_peers_not_formed(
        &self,
        members: &[Member],
    ) -> Result<BTreeMap<ServerId, String>, InitializeError> {
        let others = members.iter().filter(|member| member.id != self.0.server_id);
        let requests = others.map(async |member| {
            let response = match self.0.peers.describe(member, DESCRIBE_TIMEOUT).await {
                // The connection may just have been broken; the retry opens a new one.
                Err(_) => self.0.peers.describe(member, DESCRIBE_TIMEOUT).await,
                response => response,
            };
            (member.id, response)
        });
        let responses = futures_util::future::join_all(requests).await;
        // A peer that rejects this server as removed already belongs to a cluster.
        let rejection = responses.iter().find(|(_, response)| {
            response.is_err() && self.0.known_members.expelled().borrow().is_some()
        });
        if let Some((server, _)) = rejection {
            return Err(InitializeError::FormedElsewhere { server: *server });
        }
        let responded =
            responses.into_iter().filter_map(|(id, response)| Some((id, response.ok()?)));
        let responded: Vec<_> = responded.collect();
        match responded.iter().find(|(_, response)| response.formed) {
            Some((server, _)) => Err(InitializeError::FormedElsewhere { server: *server }),
            None => {
                Ok(responded.into_iter().map(|(id, response)| (id, response.storage_id)).collect())
            }
        }
    }

    /// Builds the service for the peer listener. `identity` extracts the identity in the caller's
    /// certificate from a request.
    #[must_use]
    pub fn peer_service(&self, identity: PeerIdentity) -> PeerService {
        PeerService {
            cluster_id: self.0.cluster_id.clone(),
            server_id: self.0.server_id,
            identity,
            raft: self.0.raft.clone(),
            handle: self.clone(),
            published: self.0.published.clone(),
            reads: self.0.reads.clone(),
            vote_guard: self.0.vote_guard.clone(),
            log: self.0.log.clone(),
            known_members: self.0.known_members.clone(),
            disk_space: self.0.disk_space.clone(),
            failure: self.0.failure.clone(),
            contact: self.0.contact.clone(),
            stopping: self.0.stopping.clone(),
        }
    }

    /// Transfers leadership, fails pending requests, stops the core and flushes. Safe to call
    /// twice.
    pub async fn shutdown(&self) {
        self.hand_over().await;
        // Cancel before stopping the core. Otherwise its exit would be treated as a failure, and
        // watchers would wait forever.
        self.0.stopping.cancel();
        if self.0.raft.shutdown().await.is_err() {
            tracing::warn!("the Raft core panicked");
        }
        self.0.published.flush().await;
        self.0.tasks.cancel();
        if let Err(error) = self.0.log.close().await {
            tracing::debug!(%error, "the log was already closed");
        }
        if let Err(running) = self.0.tasks.stop(STOP_TIMEOUT).await {
            tracing::warn!(?running, "some Raft tasks did not stop");
        }
    }

    /// Prepares a leadership transfer away from this server.
    fn leadership_transfer(&self) -> LeadershipTransfer<'_> {
        LeadershipTransfer {
            raft: &self.0.raft,
            peers: &self.0.peers,
            timeout: self.0.handover_timeout,
        }
    }

    async fn hand_over(&self) {
        match self.leadership_transfer().hand_over().await {
            HandoverOutcome::NotNeeded => {}
            HandoverOutcome::Transferred(successor) => {
                tracing::info!(%successor, "handed over leadership")
            }
            HandoverOutcome::NoPeerAvailable => {
                tracing::info!("no other server is available to take over leadership")
            }
            HandoverOutcome::TimedOut => tracing::warn!("the leadership transfer timed out"),
        }
    }

    /// Resolves with the reason when the core has failed. The process must then exit.
    pub async fn failed(&self) -> String {
        let mut failure = self.0.failure.subscribe();
        match failure.wait_for(Option::is_some).await.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // Unreachable: `self` keeps the sender alive, and `wait_for` only returns `Some`.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
}
