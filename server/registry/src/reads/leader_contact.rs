//! Tracks when this server last had contact with a leader that a majority follows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::clock::Clock;
use tokio::sync::watch;

/// After this long without contact, a server must confirm the leader before serving local reads,
/// and it ends its watches: it cannot learn of revocations.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a server polls the leader in the absence of linearizable reads. It is
/// short enough to tolerate one failed attempt.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The value of `last_ms` before the first contact.
const NEVER: u64 = u64::MAX;

/// The time of the last contact with the leader.
pub(super) struct LeaderContact {
    /// The time of the last contact, in milliseconds of the monotonic clock.
    last_ms: AtomicU64,
    /// The number of times that contact was lost.
    losses: AtomicU64,
    /// Notifies subscribers of each loss.
    lost: watch::Sender<()>,
    clock: Arc<dyn Clock>,
}

impl LeaderContact {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            last_ms: AtomicU64::new(NEVER),
            losses: AtomicU64::new(0),
            lost: watch::Sender::new(()),
            clock,
        }
    }

    /// Returns the start time to pass to [`LeaderContact::record`].
    pub(super) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Records that a linearizable read that began at `started` has succeeded: the leader had a
    /// majority after that time.
    pub(super) fn record(&self, started: Duration) {
        let started_ms = u64::try_from(started.as_millis()).unwrap_or(NEVER - 1);
        let advance = |last_ms| (last_ms == NEVER || last_ms < started_ms).then_some(started_ms);
        // The update fails if a read that started later has already been recorded.
        let _ = self.last_ms.try_update(Ordering::AcqRel, Ordering::Acquire, advance);
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.had_contact_within(CONTACT_TIMEOUT)
    }

    /// Whether the last contact was within `limit`.
    pub(super) fn had_contact_within(&self, limit: Duration) -> bool {
        self.age().is_some_and(|age| age < limit)
    }

    /// Returns the timeout for an attempt to keep or regain contact.
    pub(super) fn attempt_timeout(&self) -> Duration {
        self.age()
            .map_or(POLL_INTERVAL, |age| CONTACT_TIMEOUT.saturating_sub(age))
            .max(POLL_INTERVAL)
    }

    /// Whether contact will soon be lost unless the leader is polled.
    pub(super) fn needs_refresh(&self) -> bool {
        self.age().is_none_or(|age| age >= POLL_INTERVAL)
    }

    /// Records a loss if the last contact is too old, and returns whether it did.
    pub(super) fn mark_lost_if_stale(&self) -> bool {
        let lost = !self.is_fresh();
        if lost {
            self.losses.fetch_add(1, Ordering::AcqRel);
            self.lost.send_replace(());
        }
        lost
    }

    /// Resolves once contact is lost and `probe` finds no leader either. The server polls the
    /// leader while this is awaited.
    pub(super) async fn until_lost<F: Future<Output = bool>>(&self, probe: impl Fn() -> F) {
        loop {
            // This cannot fail, because `self` holds the sender.
            let _ = self.subscribe().changed().await;
            // An election takes about as long as the contact timeout, so check once more.
            if !probe().await {
                return;
            }
        }
    }

    /// Subscribes to the next loss.
    fn subscribe(&self) -> watch::Receiver<()> {
        self.lost.subscribe()
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.lost.receiver_count() > 0
    }

    /// Returns the number of losses. Streams opened before the last one must end.
    pub(super) fn losses(&self) -> u64 {
        self.losses.load(Ordering::Acquire)
    }

    fn age(&self) -> Option<Duration> {
        let last_ms = self.last_ms.load(Ordering::Acquire);
        (last_ms != NEVER)
            .then(|| self.clock.monotonic().saturating_sub(Duration::from_millis(last_ms)))
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future, pin::pin};

    use boss_base::clock::testing::ManualClock;
    use futures_util::poll;

    use super::*;

    #[test]
    fn contact_expires_after_the_timeout() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let contact = LeaderContact::new(clock.clone());
        assert!(!contact.is_fresh() && contact.mark_lost_if_stale());
        contact.record(contact.now());
        assert!(contact.is_fresh() && !contact.needs_refresh());
        clock.advance(POLL_INTERVAL);
        assert!(contact.is_fresh() && contact.needs_refresh() && !contact.mark_lost_if_stale());
        assert!(!contact.has_subscribers());
        let subscriber = contact.subscribe();
        assert!(
            contact.has_subscribers() && !subscriber.has_changed().unwrap(),
            "earlier losses are not reported"
        );
        clock.advance(CONTACT_TIMEOUT);
        assert!(!contact.is_fresh() && contact.mark_lost_if_stale());
        assert!(subscriber.has_changed().unwrap());
        assert_eq!(contact.losses(), 2);
    }

    #[tokio::test]
    async fn the_leader_is_probed_before_contact_is_given_up() {
        let contact = LeaderContact::new(Arc::new(ManualClock::new(0, 1)));
        let has_leader = Cell::new(true);
        let mut lost = pin!(contact.until_lost(|| future::ready(has_leader.get())));
        assert!(poll!(&mut lost).is_pending() && contact.mark_lost_if_stale());
        assert!(poll!(&mut lost).is_pending(), "there is a leader");
        assert!(contact.has_subscribers() && contact.mark_lost_if_stale());
        has_leader.set(false);
        assert!(poll!(&mut lost).is_ready(), "there is no leader");
    }

    #[test]
    fn contact_dates_from_the_start_of_the_read_and_never_moves_back() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let contact = LeaderContact::new(clock.clone());
        let first = contact.now();
        clock.advance(CONTACT_TIMEOUT * 2);
        let second = contact.now();
        contact.record(second);
        contact.record(first);
        assert!(contact.is_fresh());
        let late = LeaderContact::new(clock);
        late.record(first);
        assert!(!late.is_fresh(), "the response to an old read does not prove current contact");
    }
}
