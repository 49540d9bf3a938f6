//! The stop signal and rate limit that workload clients share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// The limits of a rate, in operations per second.
const PER_SECOND_MIN: f64 = 0.001;
const PER_SECOND_MAX: f64 = 1e6;
/// How often a client that waits for the rate limiter checks the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Stops the clients that share it after their current operation, and limits their combined rate.
#[derive(Debug, Clone, Default)]
pub struct Stop {
    stopped: Arc<AtomicBool>,
    /// The stop flag of the parent, which stops these clients too.
    parent: Option<Arc<AtomicBool>>,
    rate_limiter: Option<Arc<RateLimiter>>,
}

#[derive(Debug)]
struct RateLimiter {
    interval: Duration,
    next: Mutex<Instant>,
}

impl RateLimiter {
    fn new(per_second: f64) -> Arc<Self> {
        let interval =
            Duration::from_secs_f64(1.0 / per_second.clamp(PER_SECOND_MIN, PER_SECOND_MAX));
        Arc::new(Self { interval, next: Mutex::new(Instant::now()) })
    }
}

impl Stop {
    /// Returns a handle with the same stop flag that limits its clients to this combined rate.
    #[must_use]
    pub fn with_rate(&self, per_second: f64) -> Self {
        Self { rate_limiter: Some(RateLimiter::new(per_second)), ..self.clone() }
    }

    /// Returns a handle with its own stop flag and rate, which also stops when this one does.
    #[must_use]
    pub fn child(&self, per_second: f64) -> Self {
        let parent = Some(self.stopped.clone());
        Self { stopped: Arc::default(), parent, rate_limiter: Some(RateLimiter::new(per_second)) }
    }

    /// Stops the clients.
    pub fn set(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    /// Returns whether the clients should stop.
    #[must_use]
    pub fn is_set(&self) -> bool {
        let is_parent_set =
            self.parent.as_ref().is_some_and(|parent| parent.load(Ordering::SeqCst));
        is_parent_set || self.stopped.load(Ordering::SeqCst)
    }

    /// Waits until the rate limit allows another operation. Returns false if the clients should
    /// stop.
    pub async fn acquire(&self) -> bool {
        if let Some(rate_limiter) = &self.rate_limiter {
            // The lock is held while waiting, so that clients are served in order.
            let mut next = rate_limiter.next.lock().await;
            while !self.is_set() && Instant::now() < *next {
                sleep_until((*next).min(Instant::now() + POLL_INTERVAL)).await;
            }
            // Unused permits do not accumulate into a burst.
            *next = (*next).max(Instant::now()) + rate_limiter.interval;
        }
        !self.is_set()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_share_a_rate_limit_and_stop_immediately() {
        let stop = Stop::default().with_rate(10.0);
        let started = Instant::now();
        let client = async {
            for _ in 0..10 {
                assert!(stop.acquire().await);
            }
        };
        tokio::join!(client, async {
            for _ in 0..10 {
                assert!(stop.acquire().await);
            }
        });
        let elapsed = started.elapsed();
        assert!(
            elapsed >= Duration::from_millis(1_900) && elapsed < Duration::from_millis(2_100),
            "{elapsed:?}"
        );
        let child = stop.child(1.0);
        assert!(child.acquire().await);
        stop.set();
        assert!(!stop.acquire().await && !child.acquire().await);
    }
}
