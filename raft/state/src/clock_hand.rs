//! Paces the eviction of decoded pods, which visits pods round-robin as the CLOCK algorithm does.
//! See docs/decisions/0101-registry-in-memory.md.

use std::sync::Arc;

use boss_proto::key::Key;

/// The visits for each pod that is left decoded. About one in this many pods is decoded under load.
const VISITS_PER_POD: isize = 24;
/// The fewest visits at a time, because seeking to the hand costs as much as several.
const VISITS_MIN: usize = 32;
/// Limits the visits of one log entry, so that it takes a time proportional to its size.
const VISITS_PER_CHANGE_MAX: usize = 8;

/// The position of the eviction, and the visits that are due.
#[derive(Debug, Clone, Default)]
pub(super) struct ClockHand {
    /// The last pod that was visited.
    pub(super) last: Option<Arc<Key>>,
    /// Negative after recently written pods were deleted, so that short-lived pods cause no visits.
    due: isize,
}

impl ClockHand {
    /// Records a write of a pod.
    pub(super) fn record_write(&mut self, was_recent: bool, exists: bool) {
        self.due += VISITS_PER_POD * (isize::from(exists) - isize::from(was_recent));
    }

    /// Records the pods that were found decoded. If a reader has decoded them, more will follow.
    pub(super) fn record_evictions(&mut self, pods: usize) {
        self.due += VISITS_PER_POD * pods.cast_signed();
    }

    /// Returns the number of visits after a log entry with this many changes.
    pub(super) fn take_visits(&mut self, changes: usize, pods: usize) -> usize {
        // Each entry adds a visit, because nothing reports the pods that readers decode.
        self.due = (self.due + 1).min(pods.max(VISITS_MIN).cast_signed());
        let due = usize::try_from(self.due).ok().filter(|due| *due >= VISITS_MIN).unwrap_or(0);
        let visits = due.min(VISITS_MIN.max(changes * VISITS_PER_CHANGE_MAX));
        self.due -= visits.cast_signed();
        visits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_lived_pods_cause_far_fewer_visits_than_pods_that_stay() {
        let visits = |is_deleted: bool| {
            let mut hand = ClockHand::default();
            let life_cycle = |_| {
                hand.record_write(false, true);
                let visits = hand.take_visits(3, 100_000);
                hand.record_write(true, !is_deleted);
                visits + hand.take_visits(3, 100_000)
            };
            (0..1_000).map(life_cycle).sum::<usize>()
        };
        assert!((1_900..2_100).contains(&visits(true)), "{}", visits(true));
        assert!(visits(false) > 24_000, "{}", visits(false));
    }
}
