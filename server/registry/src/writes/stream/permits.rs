//! Flow control for one write stream: each of its entries waits for a permit, competing with all
//! other requests. Only one permit is requested at a time, so that entries stay in order.

use std::sync::Arc;

use boss_server_access::{
    auth::Identity,
    flow_control::{Limiter, Permit, Purpose, QueueFull},
};
use futures_util::future::BoxFuture;

/// Acquires the permits for a stream's entries.
pub(super) struct PermitSource {
    limiter: Limiter,
    caller: Arc<Identity>,
    pending: Option<BoxFuture<'static, Result<Permit, QueueFull>>>,
}

impl PermitSource {
    pub(super) fn new(limiter: Limiter, caller: Arc<Identity>) -> Self {
        Self { limiter, caller, pending: None }
    }

    /// Requests a permit, unless a request is already pending.
    pub(super) fn request(&mut self, purpose: Purpose) {
        if self.pending.is_none() {
            let limiter = self.limiter.clone();
            let caller = Arc::clone(&self.caller);
            self.pending = Some(Box::pin(async move { limiter.acquire(&caller, purpose).await }));
        }
    }

    /// Waits for the requested permit, or forever if none was requested. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Permit, QueueFull> {
        match &mut self.pending {
            None => std::future::pending().await,
            Some(pending) => {
                let result = pending.await;
                self.pending = None;
                result
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::SystemClock;
    use boss_server_access::flow_control::Limits;
    use futures_util::poll;

    use super::*;

    fn source(limiter: &Limiter, name: &str) -> PermitSource {
        PermitSource::new(limiter.clone(), Arc::new(Identity::for_tests(name)))
    }

    fn limiter() -> Limiter {
        let limits = Limits {
            in_flight_max: 1,
            in_flight_per_subject_max: 1,
            deletes_reserved: 1,
            queued_max: 1,
            queued_per_subject_max: 1,
        };
        Limiter::new("test", limits, Arc::new(SystemClock))
    }

    #[tokio::test]
    async fn an_entry_waits_for_its_permit_and_gets_none_without_a_request() {
        let limiter = limiter();
        let mut first = source(&limiter, "a");
        let mut second = source(&limiter, "b");
        assert!(poll!(Box::pin(first.next())).is_pending());
        first.request(Purpose::Other);
        let permit = first.next().await.unwrap();
        second.request(Purpose::Other);
        assert!(poll!(Box::pin(second.next())).is_pending(), "the only seat is taken");
        second.request(Purpose::Other);
        drop(permit);
        // The cancelled poll above has kept its place in the queue.
        assert!(second.next().await.is_ok());
        assert!(poll!(Box::pin(second.next())).is_pending(), "one permit covers one entry");
    }

    #[tokio::test]
    async fn a_full_queue_refuses_an_entry_and_lets_deletes_pass() {
        let limiter = limiter();
        let mut first = source(&limiter, "a");
        let mut second = source(&limiter, "b");
        let mut third = source(&limiter, "c");
        first.request(Purpose::Other);
        let _permit = first.next().await.unwrap();
        second.request(Purpose::Other);
        assert!(poll!(Box::pin(second.next())).is_pending());
        third.request(Purpose::Other);
        assert!(third.next().await.is_err(), "the queue is full");
        third.request(Purpose::Delete);
        assert!(third.next().await.is_ok());
    }
}
