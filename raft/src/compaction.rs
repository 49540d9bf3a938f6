//! Decides when to take a snapshot and how much of the log to purge. openraft counts only entries,
//! so a log of large entries would grow without limit.

use std::{sync::Arc, time::Duration};

use boss_base::{
    bugs::{self, Bug},
    clock::Clock,
    tasks::Tasks,
};
use boss_raft_state::rows::changelog;
use openraft::Raft;

use crate::{
    config::Limits,
    log::Log,
    metric_definitions::SNAPSHOTS_TRIGGERED,
    storage::{PublishedState, StateMachine},
    types::TypeConfig,
};

/// How often the log size is checked. The log grows by at most about 100 MB in this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a requested snapshot before requesting it again, because it may have been
/// deferred for lack of disk space. The core ignores the request while a snapshot is still being
/// written. This also limits the retry rate on a disk that corrupts every snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum log growth between snapshots, as a multiple of `snapshot_every_bytes`. Snapshots of
/// a large state are expensive, so the threshold grows with the state up to this limit.
const LARGE_STATE_FACTOR_MAX: u64 = 4;

/// The log growth since the last snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Backlog {
    entries: u64,
    bytes: u64,
    age: Duration,
    /// The size of the state at the last snapshot.
    state_bytes: u64,
    /// The last snapshot is corrupt, so a follower that needs one has to wait for the next.
    is_corrupt: bool,
}

/// Whether a snapshot is worth its cost now.
fn is_due(backlog: Backlog, limits: &Limits) -> bool {
    backlog.entries > 0
        && (backlog.is_corrupt
            || backlog.entries >= limits.snapshot_every_entries
            || backlog.bytes >= due_bytes(backlog.state_bytes, limits)
            || backlog.age >= limits.snapshot_every)
}

/// A snapshot's cost depends on the size of the state. Its file can be many times smaller,
/// because similar pods compress well.
fn due_bytes(state_bytes: u64, limits: &Limits) -> u64 {
    let threshold_min = limits.snapshot_every_bytes;
    state_bytes.clamp(threshold_min, threshold_min.saturating_mul(LARGE_STATE_FACTOR_MAX))
}

/// The log bytes to retain before a snapshot. A follower that lags by more than half the snapshot's
/// size catches up faster from the snapshot, unless both are small.
fn retained_bytes(snapshot_bytes: u64, limits: &Limits) -> u64 {
    limits.keep_bytes.max(snapshot_bytes / 2)
}

/// Tracks the newest snapshot and the pending snapshot request.
#[derive(Debug, Clone, Copy)]
struct Progress {
    /// The index of the last entry in the newest snapshot.
    newest: Option<u64>,
    /// The time at which that snapshot was first observed.
    observed_at: Duration,
    /// The applied index and the time of the last snapshot request.
    requested: Option<(u64, Duration)>,
}

impl Progress {
    fn new(now: Duration) -> Self {
        Self { newest: None, observed_at: now, requested: None }
    }

    /// Records the newest snapshot, and returns whether it changed.
    fn observe(&mut self, newest: Option<u64>, now: Duration) -> bool {
        let changed = self.newest != newest;
        if changed {
            self.newest = newest;
            self.observed_at = now;
        }
        changed
    }

    /// Whether a requested snapshot is still pending. Only one is requested at a time.
    fn is_pending(&self, now: Duration) -> bool {
        self.requested.is_some_and(|(applied_index, requested_at)| {
            self.newest < Some(applied_index) && now.saturating_sub(requested_at) < RETRY_INTERVAL
        })
    }

    fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.observed_at)
    }
}

/// The task that triggers snapshots and purges the log up to them.
pub(crate) struct Compaction {
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) log: Log,
    pub(crate) published: PublishedState,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) limits: Limits,
    /// Runs blocking disk operations.
    pub(crate) tasks: Tasks,
}

impl Compaction {
    /// Runs until the core stops.
    pub(crate) async fn run(self) {
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut progress = Progress::new(self.clock.monotonic());
        let mut last_purged = None;
        let mut state_bytes = 0;
        loop {
            ticker.tick().await;
            let purged = self.log.purged().map(|id| id.index);
            if purged != std::mem::replace(&mut last_purged, purged) {
                self.remove_unusable_snapshots(purged.unwrap_or_default()).await;
            }
            let snapshot = self.covered_index();
            let now = self.clock.monotonic();
            if progress.observe(snapshot, now) {
                if self.purge(snapshot).await.is_err() {
                    return;
                }
                state_bytes = self.state_bytes().await;
            }
            let applied = self.published.applied().borrow().log_id.map(|id| id.index);
            let Some(applied) = applied.filter(|applied| Some(*applied) > snapshot) else {
                continue;
            };
            if progress.is_pending(now)
                || !is_due(self.backlog(applied, state_bytes, &progress, now), &self.limits)
            {
                continue;
            }
            metrics::counter!(SNAPSHOTS_TRIGGERED).increment(1);
            if self.raft.trigger().snapshot().await.is_err() {
                return;
            }
            progress.requested = Some((applied, now));
        }
    }

    fn backlog(
        &self,
        applied: u64,
        state_bytes: u64,
        progress: &Progress,
        now: Duration,
    ) -> Backlog {
        Backlog {
            entries: applied + 1 - progress.newest.map_or(0, |newest| newest + 1),
            bytes: self.log.bytes_after(progress.newest.unwrap_or_default()),
            age: progress.age(now),
            state_bytes,
            is_corrupt: self
                .published
                .current_snapshot()
                .is_some_and(|(_, file)| file.is_corrupt()),
        }
    }

    /// The index of the last entry in the newest snapshot. A corrupt snapshot covers nothing, so it
    /// causes no further purging.
    fn covered_index(&self) -> Option<u64> {
        let (last, file) = self.published.current_snapshot()?;
        last.filter(|_| !file.is_corrupt()).map(|id| id.index)
    }

    fn snapshot_bytes(&self) -> u64 {
        self.published.current_snapshot().map_or(0, |(_, file)| file.len())
    }

    /// The size of the current state before compression. This visits every object.
    async fn state_bytes(&self) -> u64 {
        let view = self.published.view();
        let measure = move || changelog::live_bytes(&view);
        self.tasks.run_blocking("measure-state", measure).await.unwrap_or_default()
    }

    /// Deletes older snapshots whose subsequent log entries have been purged, because such
    /// snapshots cannot be used for recovery.
    async fn remove_unusable_snapshots(&self, purged: u64) {
        let snapshots = self.published.snapshots().clone();
        let remove = move || snapshots.remove_unusable(purged);
        if self.tasks.run_blocking("forget-snapshots", remove).await.is_err() {
            tracing::debug!("cannot remove old snapshots; will retry after the next log purge");
        }
    }

    /// Purges the log up to the snapshot, which is already synced. Retains the entries that a
    /// lagging follower may still need.
    async fn purge(
        &self,
        snapshot: Option<u64>,
    ) -> Result<(), openraft::errors::Fatal<TypeConfig>> {
        let Some(snapshot) = snapshot else { return Ok(()) };
        let keep_entries =
            if bugs::on(Bug::PurgeBeforeSnapshot) { 0 } else { self.limits.keep_entries };
        match self.log.purge_bound(
            snapshot,
            keep_entries,
            retained_bytes(self.snapshot_bytes(), &self.limits),
        ) {
            Some(purge_index) => self.raft.trigger().purge_log(purge_index).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_due(entries: u64, bytes: u64, seconds: u64, due: bool) {
        let limits = Limits {
            snapshot_every_entries: 100,
            snapshot_every_bytes: 1_000,
            snapshot_every: Duration::from_secs(60),
            ..Limits::default()
        };
        let age = Duration::from_secs(seconds);
        let backlog = Backlog { entries, bytes, age, state_bytes: 0, is_corrupt: false };
        assert_eq!(is_due(backlog, &limits), due, "{backlog:?}");
    }

    #[test]
    fn entries_bytes_or_time_make_a_snapshot_due() {
        check_due(99, 999, 59, false);
        check_due(100, 0, 0, true);
        check_due(1, 1_000, 0, true);
        check_due(1, 1, 60, true);
    }

    #[test]
    fn a_deferred_snapshot_is_requested_again() {
        let limits = Limits { snapshot_every: Duration::from_secs(60), ..Limits::default() };
        let should_request = |progress: &Progress, now| {
            let age = progress.age(now);
            let backlog = Backlog { entries: 1, bytes: 1, age, state_bytes: 0, is_corrupt: false };
            !progress.is_pending(now) && is_due(backlog, &limits)
        };
        let mut progress = Progress::new(Duration::ZERO);
        let due_at = limits.snapshot_every;
        assert!(should_request(&progress, due_at));
        progress.requested = Some((7, due_at));
        assert!(
            !progress.observe(None, due_at) && !should_request(&progress, due_at),
            "the snapshot is still being written"
        );
        let later = due_at + RETRY_INTERVAL;
        assert!(should_request(&progress, later), "the snapshot was not taken");
        assert!(
            progress.observe(Some(7), later) && !should_request(&progress, later + RETRY_INTERVAL)
        );
        assert!(should_request(&progress, later + due_at));
    }

    #[test]
    fn a_corrupt_snapshot_is_replaced_immediately_but_retries_are_rate_limited() {
        let should_request = |progress: &Progress, now| {
            let backlog = Backlog {
                entries: 8,
                bytes: 0,
                age: progress.age(now),
                state_bytes: 0,
                is_corrupt: true,
            };
            !progress.is_pending(now) && is_due(backlog, &Limits::default())
        };
        let mut progress = Progress::new(Duration::ZERO);
        let found_at = RETRY_INTERVAL;
        progress.requested = Some((7, Duration::ZERO));
        assert!(
            progress.observe(Some(7), Duration::from_secs(1)) && progress.observe(None, found_at)
        );
        assert!(
            should_request(&progress, found_at),
            "nothing was applied since, and nothing else is due"
        );
        progress.requested = Some((7, found_at));
        // The next snapshot is corrupt, too.
        let later = found_at + Duration::from_secs(1);
        assert!(progress.observe(Some(7), later) && progress.observe(None, later));
        assert!(
            !should_request(&progress, later)
                && should_request(&progress, found_at + RETRY_INTERVAL)
        );
    }

    #[test]
    fn a_large_state_raises_the_log_threshold_up_to_a_limit() {
        let limits = Limits { snapshot_every_bytes: 1_000, keep_bytes: 300, ..Limits::default() };
        for (snapshot, due, retained) in
            [(0, 1_000, 300), (900, 1_000, 450), (1_500, 1_500, 750), (9_000, 4_000, 4_500)]
        {
            assert_eq!(
                (due_bytes(snapshot, &limits), retained_bytes(snapshot, &limits)),
                (due, retained),
                "{snapshot}"
            );
        }
    }

    #[test]
    fn an_idle_server_takes_no_snapshot() {
        check_due(0, 0, 1_000_000, false);
    }
}
