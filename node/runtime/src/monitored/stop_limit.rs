//! Limits the sandboxes that are stopping at once. The kernel's cleanup of thousands of networks
//! and cgroups would otherwise leave the agent no CPU time for heartbeats.

use std::{
    collections::VecDeque,
    num::NonZero,
    pin::pin,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_sandbox::SandboxId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

const STOPS_PER_CORE: usize = 8;
/// A stop that takes longer is waiting for its grace period, and must not delay the others.
const SLOT_TIMEOUT: Duration = Duration::from_millis(500);

/// The limit that all providers share.
pub static STOP_LIMIT: LazyLock<StopLimit> = LazyLock::new(|| {
    StopLimit::new(STOPS_PER_CORE * std::thread::available_parallelism().map_or(1, NonZero::get))
});

/// Gives slots to the oldest and the newest stop in turn, so that a forced deletion or another
/// tenant's pod does not wait for a large deletion, and no stop waits forever.
pub struct StopLimit {
    slots: Arc<Semaphore>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<(SandboxId, oneshot::Sender<OwnedSemaphorePermit>)>,
    is_newest_next: bool,
}

impl StopLimit {
    fn new(slots: usize) -> Self {
        Self { slots: Arc::new(Semaphore::new(slots)), queue: Mutex::default() }
    }

    /// Removes the limit for the rest of the process's life.
    pub fn remove(&self) {
        self.slots.close();
    }

    /// Runs `stop` once the sandbox has a slot.
    pub(super) async fn run<T>(&self, id: &SandboxId, stop: impl Future<Output = T>) -> T {
        let mut stop = pin!(stop);
        let slot = self.acquire(id).await;
        if let Ok(result) = tokio::time::timeout(SLOT_TIMEOUT, &mut stop).await {
            return result;
        }
        drop(slot);
        stop.await
    }

    /// Returns `None` if the stop needs no slot of its own.
    async fn acquire(&self, id: &SandboxId) -> Option<OwnedSemaphorePermit> {
        let (sender, mut granted) = oneshot::channel();
        self.lock().waiting.push_back((id.clone(), sender));
        loop {
            tokio::select! {
                biased;
                slot = &mut granted => return slot.ok(),
                slot = Arc::clone(&self.slots).acquire_owned() => self.grant(slot.ok()?),
            }
        }
    }

    fn grant(&self, slot: OwnedSemaphorePermit) {
        let Queue { waiting, is_newest_next } = &mut *self.lock();
        let next = if *is_newest_next { waiting.pop_back() } else { waiting.pop_front() };
        *is_newest_next = !*is_newest_next;
        let Some((id, sender)) = next else { return };
        // A shorter grace period is a second stop, and the pod is removed only after the first.
        waiting.retain(|(other, _)| *other != id);
        // The slot of a cancelled stop becomes free again.
        let _ = sender.send(slot);
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    /// Stops a sandbox in `millis`, and returns how long that took with the wait.
    async fn stop(limit: &StopLimit, attempt: u32, millis: u64) -> u128 {
        let (id, start) = (SandboxId { uid: "pod".to_owned(), attempt }, Instant::now());
        limit.run(&id, async { sleep(Duration::from_millis(millis)).await }).await;
        start.elapsed().as_millis()
    }

    /// Stops ten sandboxes that ignore SIGTERM, and returns their times.
    async fn stop_many(limit: &StopLimit) -> Vec<u128> {
        join_all((0..10).map(|attempt| stop(limit, attempt, 30_000))).await
    }

    #[tokio::test(start_paused = true)]
    async fn stops_take_turns_but_do_not_wait_for_a_grace_period() {
        let mut times = stop_many(&StopLimit::new(1)).await;
        times.sort_unstable();
        assert_eq!(times, Vec::from_iter((30_000..35_000).step_by(500)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_stop_does_not_wait_for_a_large_deletion() {
        let limit = StopLimit::new(1);
        let (times, later) = tokio::join!(biased; stop_many(&limit), stop(&limit, 10, 100));
        assert_eq!((later, times[1]), (600, 30_600));
    }

    #[tokio::test(start_paused = true)]
    async fn the_stops_of_one_sandbox_share_a_slot() {
        let limit = StopLimit::new(1);
        let (times, forced) = tokio::join!(biased; stop_many(&limit), stop(&limit, 5, 100));
        assert_eq!((forced, times[5]), (600, 30_500));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_stops_keep_no_slot() {
        let limit = StopLimit::new(1);
        timeout(Duration::from_millis(700), stop_many(&limit)).await.unwrap_err();
        assert_eq!(stop(&limit, 10, 100).await, 100);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_stops_begin_when_the_limit_is_removed() {
        let limit = StopLimit::new(1);
        let (times, ()) = tokio::join!(biased; stop_many(&limit), async { limit.remove() });
        assert_eq!(times, [30_000; 10]);
    }
}
