//! Collects usage from all nodes periodically, and records it in one transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{kind::Kind, v1::UsageBatch};
use boss_raft_state::{ApplyVersion, Outcome, View};
use boss_server_controller::{Controller, Error, Leader, NextRun};
use boss_server_objects::{nodes::is_ready, scan::scan};
use boss_server_registry::accounting::{
    self,
    update::{self, Change, usage_transaction},
};
use boss_server_sessions::Sessions;
use futures_util::{StreamExt, stream};

/// Stretches the interval in large clusters, because each node may have to open a connection.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(60);
/// The number of nodes that are called concurrently.
const CONCURRENCY: usize = 32;
/// The maximum number of batches from one node in a round, so that it cannot delay the others.
const BATCHES_MAX: usize = 8;

/// Records the usage of namespaces.
pub(crate) struct UsageCollector {
    leader: Leader,
    sessions: Arc<Sessions>,
    clock: Arc<dyn Clock>,
    interval: Duration,
    /// Whether the outcome of the last write is unknown.
    needs_barrier: bool,
    /// The nodes whose failure has been logged.
    failing: BTreeSet<String>,
}

impl Controller for UsageCollector {
    const NAME: &'static str = "usage";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let started_at = self.clock.unix_seconds();
        let node_count = u32::try_from(self.ready_nodes().len()).unwrap_or(u32::MAX);
        // Waiting first keeps both a new leader and a retry from calling all nodes at once.
        tokio::time::sleep(self.interval.max(INTERVAL_PER_NODE * node_count)).await;
        if self.leader.view().apply_version() >= ApplyVersion::WITH_IMAGE_VOLUMES {
            self.run_round(started_at).await?;
        }
        Ok(NextRun::Within(Duration::ZERO))
    }

    /// Never resolves: usage is collected only periodically.
    async fn changed(&mut self) {
        std::future::pending().await
    }
}

impl UsageCollector {
    /// Creates the controller for one term.
    pub(crate) fn new(
        leader: Leader,
        sessions: Arc<Sessions>,
        clock: Arc<dyn Clock>,
        interval: Duration,
    ) -> Self {
        Self { leader, sessions, clock, interval, needs_barrier: false, failing: BTreeSet::new() }
    }

    async fn run_round(&mut self, started_at: u64) -> Result<(), Error> {
        if self.needs_barrier {
            self.leader.barrier().await?;
            self.needs_barrier = false;
        }
        let mut nodes = self.ready_nodes();
        self.failing.retain(|node| nodes.contains(node));
        for _ in 0..BATCHES_MAX {
            if !nodes.is_empty() {
                nodes = self.collect(nodes).await?;
            }
        }
        let now = self.clock.unix_seconds();
        while self.commit(|view| update::record_storage(view, started_at, now)).await? {}
        while self.commit(|view| update::compact(view, now)).await? {}
        Ok(())
    }

    fn ready_nodes(&self) -> BTreeSet<String> {
        let view = self.leader.view();
        let ready =
            view.list(Kind::Node, None).filter(|record| record.node().is_some_and(is_ready));
        ready.map(|record| record.key.name.clone()).collect()
    }

    /// Records one batch of each node. Returns the nodes that have more.
    async fn collect(&mut self, nodes: BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        let cursors = accounting::cursors(&self.leader.view());
        let requested = cursors.clone();
        let sessions = Arc::clone(&self.sessions);
        let calls = stream::iter(nodes).map(move |node: String| {
            let recorded_id = cursors.get(&node).map_or(0, |cursor| cursor.batch_id);
            let sessions = Arc::clone(&sessions);
            async move {
                let response = sessions.collect_usage(&node, recorded_id).await;
                (node, response)
            }
        });
        let responses: Vec<_> = calls.buffer_unordered(CONCURRENCY).collect().await;
        let now = self.clock.unix_seconds();
        let mut hours: BTreeMap<u64, Vec<(String, UsageBatch)>> = BTreeMap::new();
        let mut unfinished = BTreeSet::new();
        for (node, response) in responses {
            match response {
                Ok(batch) => {
                    self.failing.remove(&node);
                    unfinished.extend(batch.has_more.then(|| node.clone()));
                    if let Some(hour) = update::hour_of(&batch, now) {
                        hours.entry(hour).or_default().push((node, batch));
                    }
                }
                Err(status) if self.failing.insert(node.clone()) => {
                    tracing::warn!(%node, error = status.message(), "usage collection failed");
                }
                Err(_) => {}
            }
        }
        for (hour, mut batches) in hours {
            self.commit(|view| {
                // A node responds to an outdated cursor with a batch that is already recorded.
                let current = accounting::cursors(view);
                batches.retain(|(node, _)| current.get(node) == requested.get(node));
                update::record_batches(view, hour, &batches, now)
            })
            .await?;
        }
        Ok(unfinished)
    }

    /// Writes the planned changes. Returns `false` if there are none.
    async fn commit(&mut self, plan: impl FnOnce(&View) -> Vec<Change>) -> Result<bool, Error> {
        let view = self.leader.view();
        let changes = scan(&view, || plan(&view));
        if changes.is_empty() {
            return Ok(false);
        }
        self.needs_barrier = true;
        let outcomes = self.leader.write(vec![usage_transaction(changes)]).await?;
        self.needs_barrier = false;
        match outcomes.first() {
            Some(Outcome::Rejected(rejection)) => Err(Error::Refused {
                subject: "an update of usage records".to_owned(),
                reason: rejection.to_string(),
            }),
            outcome => Ok(matches!(outcome, Some(Outcome::Txn { .. }))),
        }
    }
}
