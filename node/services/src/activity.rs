//! Tracks whether a pod is in use, and wakes it on demand. Streams, tunnels and commands hold a
//! [`BusyGuard`]; the engine suspends and resumes the pod.

use boss_proto::lifetime::SUSPENDED_REFUSAL;
use tokio::sync::watch;

/// The usage state of one pod, shared by all clones.
#[derive(Clone, Default)]
pub struct Activity(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The number of uses in progress.
    busy: usize,
    /// A counter that is incremented at the start and at the end of every use.
    uses: u64,
    /// The number of uses in progress that a hibernation would break.
    uninterruptible: usize,
    /// A counter that is incremented when a hibernation waits for those uses.
    waits: u64,
    wake_state: WakeState,
}

/// The suspension state that a new use encounters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum WakeState {
    /// The pod is not suspended.
    #[default]
    Active,
    /// The pod is suspended because it is idle, or is about to be.
    Idle,
    /// The pod is suspended because it is idle, and a use is waiting for it to resume.
    Waking,
    /// The pod is suspended on request.
    Suspended,
    /// The last resume failed for this reason; the next use retries it.
    Failed(String),
}

/// The reason why a pod cannot be woken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WakeError {
    /// The pod was suspended on request and must be resumed explicitly.
    #[error("{SUSPENDED_REFUSAL}: resume it with bossctl resume")]
    Suspended,
    /// The pod's provider could not resume it.
    #[error("failed to resume the pod: {0}")]
    Failed(String),
}

/// A guard for one use. The pod is not idle until the guard is dropped.
#[must_use = "the pod is busy only while this is held"]
pub(crate) struct BusyGuard(Activity);

/// A guard for a use that cannot continue after a hibernation.
#[must_use = "a hibernation waits only while this is held"]
pub(crate) struct UninterruptibleGuard {
    activity: Activity,
    seen_waits: u64,
}

impl UninterruptibleGuard {
    /// Resolves once for each time that a hibernation waits for this use. Cancel-safe.
    pub(crate) async fn awaited(&mut self) {
        let mut states = self.activity.0.subscribe();
        if let Ok(state) = states.wait_for(|state| state.waits != self.seen_waits).await {
            self.seen_waits = state.waits;
        }
    }
}

impl Activity {
    /// Asks the hibernations that Boss chooses to wait until the guard is dropped.
    pub(crate) fn uninterruptible(&self) -> UninterruptibleGuard {
        self.0.send_modify(|state| state.uninterruptible += 1);
        UninterruptibleGuard { activity: self.clone(), seen_waits: self.0.borrow().waits }
    }

    /// Whether a hibernation would break no use.
    pub fn is_interruptible(&self) -> bool {
        self.0.borrow().uninterruptible == 0
    }

    /// Asks the uses to suspend themselves, and resolves when a hibernation would break none.
    pub async fn until_interruptible(&self) {
        self.0.send_modify(|state| state.waits += 1);
        let _ = self.0.subscribe().wait_for(|state| state.uninterruptible == 0).await;
    }

    /// Begins a use. Requests that an idle pod be woken, but does not wait for it.
    pub(crate) fn busy(&self) -> BusyGuard {
        self.0.send_if_modified(|state| {
            state.busy += 1;
            state.uses += 1;
            let should_wake = matches!(state.wake_state, WakeState::Idle | WakeState::Failed(_));
            if should_wake {
                state.wake_state = WakeState::Waking;
            }
            should_wake
        });
        BusyGuard(self.clone())
    }

    /// Begins a use once the pod is awake. Any number of callers wait for the same resume.
    pub(crate) async fn wake(&self) -> Result<BusyGuard, WakeError> {
        let busy = self.busy();
        match self
            .wait_until(|wake_state| !matches!(wake_state, WakeState::Idle | WakeState::Waking))
            .await
        {
            WakeState::Suspended => Err(WakeError::Suspended),
            WakeState::Failed(reason) => Err(WakeError::Failed(reason)),
            WakeState::Active | WakeState::Idle | WakeState::Waking => Ok(busy),
        }
    }

    /// Records a use that ends immediately.
    pub fn touch(&self) {
        drop(self.busy());
    }

    /// Returns a counter that stays the same as long as the pod is not used, or `None` while it is
    /// in use.
    pub fn uses(&self) -> Option<u64> {
        let state = self.0.borrow();
        (state.busy == 0).then_some(state.uses)
    }

    /// Marks the pod idle, so that later uses must wake it, unless it has been used since
    /// [`Activity::uses`] returned `uses`.
    pub fn try_idle(&self, uses: u64) -> bool {
        self.0.send_if_modified(|state| {
            let is_idle = state.busy == 0 && state.uses == uses;
            if is_idle {
                state.wake_state = WakeState::Idle;
            }
            is_idle
        })
    }

    /// Whether the pod runs, or is about to.
    pub(crate) fn is_awake(&self) -> bool {
        matches!(self.0.borrow().wake_state, WakeState::Active | WakeState::Waking)
    }

    /// Publishes the state to the callers that wait for the pod.
    pub fn set(&self, wake_state: WakeState) {
        self.0.send_modify(|state| state.wake_state = wake_state);
    }

    /// Resolves when a use is waiting for the pod to wake.
    pub async fn wake_requested(&self) {
        self.wait_until(|wake_state| *wake_state == WakeState::Waking).await;
    }

    async fn wait_until(&self, predicate: impl Fn(&WakeState) -> bool) -> WakeState {
        let mut states = self.0.subscribe();
        let state = states.wait_for(|state| predicate(&state.wake_state)).await;
        state.expect("`self` holds the sender, so the channel is open").wake_state.clone()
    }
}

impl Drop for UninterruptibleGuard {
    fn drop(&mut self) {
        self.activity.0.send_modify(|state| state.uninterruptible -= 1);
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|state| {
            state.busy -= 1;
            state.uses += 1;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, future::join_all};

    use super::*;

    #[test]
    fn a_pod_becomes_idle_only_if_unused_since_the_last_check() {
        let activity = Activity::default();
        let before = activity.uses().unwrap();
        let busy = activity.busy();
        assert_eq!(activity.uses(), None);
        drop(busy);
        assert!(!activity.try_idle(before));
        assert!(activity.try_idle(activity.uses().unwrap()));
    }

    #[test]
    fn concurrent_wakes_share_one_resume_and_a_failed_resume_is_retried() {
        let activity = Activity::default();
        activity.set(WakeState::Idle);
        for (wake_state, expect_ok) in
            [(WakeState::Failed("no memory".into()), false), (WakeState::Active, true)]
        {
            assert!(activity.wake_requested().now_or_never().is_none());
            let mut wakes = Box::pin(join_all((0..20).map(|_| activity.wake())));
            assert!((&mut wakes).now_or_never().is_none());
            assert!(activity.wake_requested().now_or_never().is_some());
            activity.set(wake_state);
            assert!(wakes.now_or_never().unwrap().iter().all(|result| result.is_ok() == expect_ok));
        }
        activity.set(WakeState::Suspended);
        assert_eq!(activity.wake().now_or_never().unwrap().err(), Some(WakeError::Suspended));
    }
}
