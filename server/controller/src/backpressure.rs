//! Keeps the controllers from getting ahead of the nodes. The leader creates and deletes pods in
//! batches, far faster than it processes the resulting status reports. Without a limit, the reports
//! of a large rollout would all queue up and time out.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::ids::{NodeName, Uid};
use boss_raft_state::{Event, EventKind};

/// The minimum cluster size for backpressure. A smaller cluster cannot send enough status reports
/// to overload the leader.
const NODES_MIN: usize = 100;
/// The largest number of pods that counts as a small batch.
const SMALL_BATCH: usize = 32;
/// The number of outstanding reports at which a large batch waits.
const OUTSTANDING_MAX_FOR_LARGE: usize = 768;
/// The number of outstanding reports at which a small batch waits. A single large batch cannot
/// reach this limit, so a large workload does not block small workloads.
const OUTSTANDING_MAX_FOR_SMALL: usize = 2_000;
/// How long a report is awaited. The node may be down, or the pod slow to stop.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a waiting controller checks again.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Tracks the pods that were bound or asked to stop, and have not been reported on since. Cheap to
/// clone.
#[derive(Clone)]
pub struct Backpressure {
    /// The deadline of each outstanding report.
    report_deadlines: Arc<Mutex<HashMap<Uid, Duration>>>,
    clock: Arc<dyn Clock>,
}

impl Backpressure {
    /// Creates an instance with no outstanding reports.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { report_deadlines: Arc::default(), clock }
    }

    /// Updates the outstanding reports from pod events, in a cluster with `nodes` nodes. No report
    /// is expected from a node that is not ready.
    pub fn apply_events(
        &self,
        events: &[Arc<Event>],
        nodes: usize,
        is_ready: impl Fn(&NodeName) -> bool,
    ) {
        if nodes < NODES_MIN {
            return;
        }
        let deadline = self.clock.monotonic() + REPORT_TIMEOUT;
        let mut deadlines = self.lock();
        for event in events {
            let Some(after) = event.record.pod_summary() else { continue };
            let before = event.previous.as_ref().and_then(|record| record.pod_summary());
            let expects_report = before.is_none_or(|before| {
                before.node.is_none() || before.is_terminating != after.is_terminating
            });
            if expects_report
                && event.kind != EventKind::Deleted
                && after.node.as_ref().is_some_and(&is_ready)
            {
                deadlines.insert(after.uid.clone(), deadline);
            } else {
                deadlines.remove(&after.uid);
            }
        }
    }

    /// Returns whether this many pods may be created, bound or deleted now.
    pub fn allows(&self, pods: usize) -> bool {
        let max =
            if pods > SMALL_BATCH { OUTSTANDING_MAX_FOR_LARGE } else { OUTSTANDING_MAX_FOR_SMALL };
        let mut deadlines = self.lock();
        if deadlines.len() >= max {
            let now = self.clock.monotonic();
            deadlines.retain(|_, deadline| *deadline > now);
        }
        pods == 0 || deadlines.len() < max
    }

    /// Returns whether a batch of any size is allowed.
    pub fn allows_any(&self) -> bool {
        self.allows(usize::MAX)
    }

    /// Waits until [`Self::allows`] returns true.
    pub async fn wait(&self, pods: usize) {
        while !self.allows(pods) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Uid, Duration>> {
        self.report_deadlines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::testing::ManualClock;
    use boss_server_fixtures::{pod, spec};

    use super::*;

    /// Returns events for pods that were on the node `from` and are now on n1.
    fn changes(count: usize, from: &str) -> Vec<Arc<Event>> {
        let change = |number: usize| {
            let record = pod(&format!("p{number}"), spec(""), "n1", "Pending");
            let previous = Some(pod(&record.key.name, spec(""), from, "Pending"));
            let revision = record.revision;
            let kind = EventKind::Modified;
            Arc::new(Event { revision, ordinal: 0, kind, record, previous, time_ms: 0 })
        };
        (0..count).map(change).collect()
    }

    #[test]
    fn large_batches_wait_for_the_reports_of_bound_pods_but_not_for_ever() {
        let clock = Arc::new(ManualClock::new(1_000, 1));
        let pressure = Backpressure::new(clock.clone());
        let bound = changes(OUTSTANDING_MAX_FOR_LARGE, "");
        pressure.apply_events(&bound, NODES_MIN - 1, |_| true);
        assert!(pressure.allows_any(), "a small cluster never waits");
        pressure.apply_events(&bound, NODES_MIN, |_| false);
        assert!(pressure.allows_any(), "no report is expected from a lost node");
        pressure.apply_events(&bound, NODES_MIN, |_| true);
        assert!(!pressure.allows_any() && pressure.allows(SMALL_BATCH));
        pressure.apply_events(&changes(1, "n1"), NODES_MIN, |_| true);
        assert!(pressure.allows_any());
        pressure.apply_events(&changes(OUTSTANDING_MAX_FOR_SMALL, ""), NODES_MIN, |_| true);
        assert!(!pressure.allows(1) && pressure.allows(0));
        clock.advance(REPORT_TIMEOUT);
        assert!(pressure.allows_any());
    }
}
