//! Runs a pod's tasks in order. The pod's lock gives mutual exclusion, but tasks do not start in
//! the order in which they were spawned.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::coop::unconstrained,
};

/// Joins the lock's queue during this call, not when the future is first polled.
pub(super) fn enqueue(
    serial: &Arc<Mutex<()>>,
) -> impl Future<Output = OwnedMutexGuard<()>> + Send + use<> {
    // Without `unconstrained`, a caller that has used up its Tokio budget would return before
    // joining the queue.
    let mut acquire = Box::pin(unconstrained(Arc::clone(serial).lock_owned()));
    let acquired = acquire.as_mut().now_or_never();
    async move {
        match acquired {
            Some(guard) => guard,
            None => acquire.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_later_task_cannot_overtake_one_that_has_not_been_polled_yet() {
        let serial = Arc::new(Mutex::new(()));
        for is_busy in [false, true] {
            let preparation = is_busy.then(|| serial.try_lock().unwrap());
            let start = enqueue(&serial);
            drop(preparation);
            let mut stop = Box::pin(serial.lock());
            assert!(
                stop.as_mut().now_or_never().is_none(),
                "the stop must not run before the start"
            );
            drop(start.await);
            drop(stop.await);
        }
    }
}
