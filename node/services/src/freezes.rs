//! Records when a pod is frozen for a snapshot, so that neither its probes nor its deadline count
//! that time against it.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use tokio::sync::watch;

/// The freezes of one pod. Clones share them.
#[derive(Clone, Default)]
pub struct Freezes(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The number of snapshots that are being captured.
    active: usize,
    /// How many freezes have begun.
    count: u64,
    /// The monotonic time at which `active` became nonzero.
    since: Duration,
    /// The total duration of the freezes that have ended.
    total: Duration,
}

/// The pod counts as frozen until this is dropped.
#[must_use = "the pod counts as frozen only while this is held"]
pub(crate) struct Freeze {
    freezes: Freezes,
    clock: Arc<dyn Clock>,
}

impl Freezes {
    /// Records the start of a freeze. Call it before the pod is frozen.
    pub(crate) fn begin(&self, clock: Arc<dyn Clock>) -> Freeze {
        self.0.send_modify(|state| {
            if state.active == 0 {
                state.since = clock.monotonic();
            }
            state.active += 1;
            state.count += 1;
        });
        Freeze { freezes: self.clone(), clock }
    }

    /// Runs `attempt` while the pod is not frozen, and again if a freeze has begun meanwhile.
    pub(crate) async fn retry_if_frozen<F: Future>(&self, attempt: impl Fn() -> F) -> F::Output {
        loop {
            let (count, _) = self.wait_until_thawed().await;
            let output = attempt().await;
            if self.0.borrow().count == count {
                return output;
            }
        }
    }

    /// Sleeps for as long as the pod has been frozen, including freezes that begin meanwhile.
    pub async fn sleep_for_frozen_time(&self) {
        let mut slept = Duration::ZERO;
        loop {
            let (_, total) = self.wait_until_thawed().await;
            if total == slept {
                return;
            }
            tokio::time::sleep(total.saturating_sub(slept)).await;
            slept = total;
        }
    }

    /// Waits until the pod is not frozen, and returns the number and the length of its freezes.
    async fn wait_until_thawed(&self) -> (u64, Duration) {
        let mut states = self.0.subscribe();
        let state =
            states.wait_for(|state| state.active == 0).await.expect("`self` holds the sender");
        (state.count, state.total)
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        self.freezes.0.send_modify(|state| {
            state.active -= 1;
            if state.active == 0 {
                state.total += self.clock.monotonic().saturating_sub(state.since);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use boss_base::clock::testing::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_probe_waits_for_the_thaw_and_is_repeated_if_a_freeze_overlaps_it() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let freezes = Freezes::default();
        let attempts = Cell::new(0);
        let frozen = freezes.begin(clock.clone());
        let mut probing = Box::pin(freezes.retry_if_frozen(|| async {
            if attempts.replace(attempts.get() + 1) == 0 {
                drop(freezes.begin(clock.clone()));
            }
            attempts.get()
        }));
        assert_eq!(((&mut probing).now_or_never(), attempts.get()), (None, 0));
        drop(frozen);
        assert_eq!(probing.now_or_never(), Some(2));
    }

    #[tokio::test]
    async fn a_deadline_is_extended_by_the_frozen_time() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let freezes = Freezes::default();
        let overlapping = [freezes.begin(clock.clone()), freezes.begin(clock.clone())];
        clock.advance(Duration::from_secs(3_600));
        drop(overlapping);
        assert_eq!(freezes.wait_until_thawed().await, (2, Duration::from_secs(3_600)));
        assert!(freezes.sleep_for_frozen_time().now_or_never().is_none());
        assert!(Freezes::default().sleep_for_frozen_time().now_or_never().is_some());
    }
}
