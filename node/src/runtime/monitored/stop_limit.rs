//! Limits the sandboxes that are stopping at once. The kernel's cleanup of thousands of networks
//! and cgroups would otherwise leave the agent no CPU time for heartbeats.

use std::{num::NonZero, pin::pin, sync::LazyLock, time::Duration};

use tokio::sync::Semaphore;

const STOPS_PER_CORE: usize = 8;
/// A stop that takes longer is waiting for its grace period, and must not delay the others.
const SLOT_TIMEOUT: Duration = Duration::from_millis(500);

/// The slots that all providers share.
pub(super) static STOP_SLOTS: LazyLock<Semaphore> = LazyLock::new(|| {
    Semaphore::new(STOPS_PER_CORE * std::thread::available_parallelism().map_or(1, NonZero::get))
});

/// Runs `stop` once a slot is free.
pub(super) async fn run_in_slot<T>(slots: &Semaphore, stop: impl Future<Output = T>) -> T {
    let mut stop = pin!(stop);
    let slot = slots.acquire().await;
    if let Ok(result) = tokio::time::timeout(SLOT_TIMEOUT, &mut stop).await {
        return result;
    }
    drop(slot);
    stop.await
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stops_take_turns_but_do_not_wait_for_a_grace_period() {
        let (slots, start) = (Semaphore::new(1), Instant::now());
        let stops = [100, 30_000, 100].map(|millis| {
            run_in_slot(&slots, async move {
                sleep(Duration::from_millis(millis)).await;
                start.elapsed().as_millis()
            })
        });
        assert_eq!(join_all(stops).await, [100, 30_100, 700]);
    }
}
