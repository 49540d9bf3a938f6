//! When this server was last known to be in touch with a leader that a majority follows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::clock::Clock;
use tokio::sync::watch;

/// A server that has not heard from a leader for so long must ask before it answers from what it has, and ends its
/// watches: it cannot learn of revocations.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// How often a server that would lose contact for want of reads asks by itself: often enough for one attempt to fail.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(400);
/// Before the first contact.
const NEVER: u64 = u64::MAX;

/// The time of the last contact.
pub(super) struct Contact {
    /// Milliseconds of the monotonic clock.
    last_ms: AtomicU64,
    /// How often it was lost.
    losses: AtomicU64,
    /// Tells of each loss.
    lost: watch::Sender<()>,
    clock: Arc<dyn Clock>,
}

impl Contact {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            last_ms: AtomicU64::new(NEVER),
            losses: AtomicU64::new(0),
            lost: watch::Sender::new(()),
            clock,
        }
    }

    /// Before a question is asked, for [`Contact::made`].
    pub(super) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// A linearizable read that was asked for at `asked` has worked: the leader had its majority after that moment.
    pub(super) fn made(&self, asked: Duration) {
        let asked_ms = u64::try_from(asked.as_millis()).unwrap_or(NEVER - 1);
        let later = |last_ms| (last_ms == NEVER || last_ms < asked_ms).then_some(asked_ms);
        // Refused when another read was asked for later: that one says more.
        let _ = self.last_ms.fetch_update(Ordering::AcqRel, Ordering::Acquire, later);
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.is_younger_than(LOST_AFTER)
    }

    /// Whether there was one within this time.
    pub(super) fn is_younger_than(&self, limit: Duration) -> bool {
        self.age().is_some_and(|age| age < limit)
    }

    /// How long an attempt to keep it, or to regain it, may take.
    pub(super) fn left(&self) -> Duration {
        self.age().map_or(ASK_INTERVAL, |age| LOST_AFTER.saturating_sub(age)).max(ASK_INTERVAL)
    }

    /// Whether it will be lost soon unless somebody asks.
    pub(super) fn is_ageing(&self) -> bool {
        self.age().is_none_or(|age| age >= ASK_INTERVAL)
    }

    /// Counts a loss if there is none.
    pub(super) fn lose_if_old(&self) -> bool {
        let lost = !self.is_fresh();
        if lost {
            self.losses.fetch_add(1, Ordering::AcqRel);
            self.lost.send_replace(());
        }
        lost
    }

    /// Resolves once contact is lost and `ask`, which tells whether there is a leader again, has found none either. Has
    /// contact kept until then.
    pub(super) async fn lost_for_good<F: Future<Output = bool>>(&self, ask: impl Fn() -> F) {
        loop {
            // The sender is in `self`.
            let _ = self.follow().changed().await;
            // An election takes about as long as contact lasts.
            if !ask().await {
                return;
            }
        }
    }

    /// Hears of the next loss.
    fn follow(&self) -> watch::Receiver<()> {
        self.lost.subscribe()
    }

    pub(super) fn is_followed(&self) -> bool {
        self.lost.receiver_count() > 0
    }

    /// How often contact was lost: what was opened before the last time must end.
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
    fn contact_grows_old_and_is_lost() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let contact = Contact::new(clock.clone());
        assert!(!contact.is_fresh() && contact.lose_if_old());
        contact.made(contact.now());
        assert!(contact.is_fresh() && !contact.is_ageing());
        clock.advance(ASK_INTERVAL);
        assert!(contact.is_fresh() && contact.is_ageing() && !contact.lose_if_old());
        assert!(!contact.is_followed());
        let follower = contact.follow();
        assert!(
            contact.is_followed() && !follower.has_changed().unwrap(),
            "what was lost before is of no interest"
        );
        clock.advance(LOST_AFTER);
        assert!(!contact.is_fresh() && contact.lose_if_old());
        assert!(follower.has_changed().unwrap());
        assert_eq!(contact.losses(), 2);
    }

    #[tokio::test]
    async fn another_leader_is_asked_before_contact_is_given_up() {
        let contact = Contact::new(Arc::new(ManualClock::new(0, 1)));
        let leads = Cell::new(true);
        let mut lost = pin!(contact.lost_for_good(|| future::ready(leads.get())));
        assert!(poll!(&mut lost).is_pending() && contact.lose_if_old());
        assert!(poll!(&mut lost).is_pending(), "somebody leads");
        assert!(contact.is_followed() && contact.lose_if_old());
        leads.set(false);
        assert!(poll!(&mut lost).is_ready(), "nobody does");
    }

    #[test]
    fn contact_counts_from_the_question_and_never_goes_back() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let contact = Contact::new(clock.clone());
        let first = contact.now();
        clock.advance(LOST_AFTER * 2);
        let second = contact.now();
        contact.made(second);
        contact.made(first);
        assert!(contact.is_fresh());
        let late = Contact::new(clock);
        late.made(first);
        assert!(!late.is_fresh(), "the answer to an old question says nothing of now");
    }
}
