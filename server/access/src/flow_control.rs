//! Overload protection: requests from users and nodes are queued fairly, and are rejected with a
//! retry delay when the queue is full. Independent of methods and objects.

mod queue;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::{clock::Clock, metric_definitions::server as metric};
use boss_proto::limits::{
    DELETES_RESERVED, LARGE_WRITES_IN_FLIGHT_MAX, LARGE_WRITES_QUEUED_MAX, QUEUE_WAIT_MAX_MS,
    QUEUED_MAX, QUEUED_PER_SUBJECT_MAX, READS_IN_FLIGHT_MAX, RETRY_AFTER_MAX_MS,
    WRITES_IN_FLIGHT_MAX,
};
use metrics::{Counter, Gauge, Histogram};
use tokio::sync::oneshot;

pub use self::queue::Limits;
use self::queue::{EnqueueResult, Level, Queue, Seat};
use crate::auth::{Identity, Role};

/// The minimum retry delay for a rejected request.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(20);
/// The smoothing factor of the moving average of service time: each new sample has a weight of
/// `1 / AVERAGE_WINDOW`.
const AVERAGE_WINDOW: u64 = 16;

/// The request queues of one server. Cheap to clone.
#[derive(Clone)]
pub struct FlowControl {
    /// The queue for all writes, in front of the Raft log.
    pub writes: Limiter,
    /// An additional queue for large writes.
    pub large_writes: Limiter,
    /// The queue for all other unary requests.
    pub reads: Limiter,
}

impl FlowControl {
    /// Creates the queues with the production limits.
    #[must_use]
    pub fn new(clock: &Arc<dyn Clock>) -> Self {
        let limits = |in_flight_max: usize, deletes_reserved| Limits {
            in_flight_max,
            in_flight_per_subject_max: in_flight_max / 4 * 3,
            deletes_reserved,
            queued_max: QUEUED_MAX,
            queued_per_subject_max: QUEUED_PER_SUBJECT_MAX,
        };
        let large = Limits {
            in_flight_max: LARGE_WRITES_IN_FLIGHT_MAX,
            in_flight_per_subject_max: LARGE_WRITES_IN_FLIGHT_MAX / 2,
            deletes_reserved: 1,
            queued_max: LARGE_WRITES_QUEUED_MAX,
            queued_per_subject_max: LARGE_WRITES_QUEUED_MAX / 4,
        };
        Self {
            large_writes: Limiter::new("large-writes", large, clock.clone()),
            writes: Limiter::new(
                "writes",
                limits(WRITES_IN_FLIGHT_MAX, DELETES_RESERVED),
                clock.clone(),
            ),
            reads: Limiter::new("reads", limits(READS_IN_FLIGHT_MAX, 0), clock.clone()),
        }
    }
}

/// The kind of request, as far as it affects queuing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A deletion. It frees resources, so it has reserved seats.
    Delete,
    /// Any other request.
    Other,
}

/// The queue is full; the request was not executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many {queue} are queued on this server; the limits are {queued_per_subject_max} per caller and {queued_max} in total"
)]
pub struct QueueFull {
    queue: &'static str,
    queued_per_subject_max: usize,
    queued_max: usize,
    /// The estimated time until the queue has room.
    pub(crate) retry_after: Duration,
}

/// A fair queue in front of a fixed number of seats. Cheap to clone.
#[derive(Clone)]
pub struct Limiter(Arc<LimiterState>);

struct LimiterState {
    name: &'static str,
    limits: Limits,
    queue: Mutex<Queue<oneshot::Sender<Permit>>>,
    tickets: AtomicU64,
    /// The moving average of the time for which a permit is held, in microseconds.
    service_micros: AtomicU64,
    clock: Arc<dyn Clock>,
    metrics: QueueMetrics,
}

struct QueueMetrics {
    in_flight: Gauge,
    depth: [Gauge; 4],
    wait_time: [Histogram; 4],
    refused: [Counter; 4],
}

impl QueueMetrics {
    fn new(queue: &'static str) -> Self {
        let level = |index: usize| Level::ALL[index].as_str();
        Self {
            in_flight: metrics::gauge!(metric::QUEUE_IN_FLIGHT, "queue" => queue),
            depth: std::array::from_fn(
                |index| metrics::gauge!(metric::QUEUE_DEPTH, "queue" => queue, "level" => level(index)),
            ),
            wait_time: std::array::from_fn(
                |index| metrics::histogram!(metric::QUEUE_WAIT_SECONDS, "queue" => queue, "level" => level(index)),
            ),
            refused: std::array::from_fn(
                |index| metrics::counter!(metric::QUEUE_REFUSED, "queue" => queue, "level" => level(index)),
            ),
        }
    }
}

/// The right to execute one request. Dropping it passes the seat to the next request.
pub struct Permit {
    state: Arc<LimiterState>,
    seat: Seat,
    acquired_at: Duration,
}

impl Limiter {
    /// Creates a limiter with its own queue.
    #[must_use]
    pub fn new(name: &'static str, limits: Limits, clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(LimiterState {
            name,
            limits,
            queue: Mutex::new(Queue::new(limits)),
            tickets: AtomicU64::new(0),
            service_micros: AtomicU64::new(0),
            clock,
            metrics: QueueMetrics::new(name),
        }))
    }

    /// Waits for a permit. Cancelling the future removes the request from the queue.
    pub async fn acquire(&self, caller: &Identity, purpose: Purpose) -> Result<Permit, QueueFull> {
        let level = match (purpose, &caller.role) {
            (_, Role::Server(_) | Role::Controller) => Level::System,
            (Purpose::Delete, _) => Level::Deletes,
            (Purpose::Other, Role::Node(_)) => Level::Nodes,
            (Purpose::Other, Role::User) => Level::Users,
        };
        self.acquire_as(level, &caller.uid).await
    }

    async fn acquire_as(&self, level: Level, subject: &str) -> Result<Permit, QueueFull> {
        let state = &self.0;
        let free_seat = state.queue().try_admit(level, subject);
        if let Some(seat) = free_seat {
            return Ok(Permit::new(state.clone(), seat));
        }
        let ticket = state.tickets.fetch_add(1, Ordering::Relaxed);
        let (wake, receiver) = oneshot::channel();
        let arrival = state.queue().arrive(level, subject, ticket, wake);
        match arrival {
            EnqueueResult::Admitted(seat, _) => Ok(Permit::new(state.clone(), seat)),
            EnqueueResult::Refused(_) => Err(state.reject(level)),
            EnqueueResult::Queued { evicted } => {
                // The closed channel tells the evicted request that it was rejected.
                drop(evicted);
                let waiting = QueuedRequest {
                    state: state.clone(),
                    level,
                    subject: subject.to_owned(),
                    ticket,
                };
                waiting.wait(receiver).await
            }
        }
    }
}

/// A queued request. Dropping it removes the request from the queue.
struct QueuedRequest {
    state: Arc<LimiterState>,
    level: Level,
    subject: String,
    ticket: u64,
}

impl QueuedRequest {
    async fn wait(self, receiver: oneshot::Receiver<Permit>) -> Result<Permit, QueueFull> {
        let state = &self.state;
        let level = self.level;
        state.metrics.depth[level as usize].increment(1);
        let started = state.clock.monotonic();
        let permit = tokio::time::timeout(Duration::from_millis(QUEUE_WAIT_MAX_MS), receiver).await;
        let wait_time = state.clock.monotonic().saturating_sub(started);
        state.metrics.wait_time[level as usize].record(wait_time.as_secs_f64());
        match permit {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(state.reject(level)),
        }
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        self.state.metrics.depth[self.level as usize].decrement(1);
        self.state.queue().cancel(self.level, &self.subject, self.ticket);
    }
}

impl LimiterState {
    fn queue(&self) -> MutexGuard<'_, Queue<oneshot::Sender<Permit>>> {
        // No critical section can leave the queue inconsistent.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reject(&self, level: Level) -> QueueFull {
        self.metrics.refused[level as usize].increment(1);
        let waiting = self.queue().waiting(level) as u64;
        let service_micros = self.service_micros.load(Ordering::Relaxed);
        let Limits { in_flight_max, queued_max, queued_per_subject_max, .. } = self.limits;
        let drain_time =
            Duration::from_micros(waiting * service_micros / (in_flight_max as u64).max(1));
        let retry_after =
            drain_time.clamp(RETRY_AFTER_MIN, Duration::from_millis(RETRY_AFTER_MAX_MS.into()));
        QueueFull { queue: self.name, queued_per_subject_max, queued_max, retry_after }
    }

    /// Updates the moving average. Concurrent updates may lose a sample, which is harmless.
    fn record_service_time(&self, duration: Duration) {
        let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let average = self.service_micros.load(Ordering::Relaxed);
        let next = average - average / AVERAGE_WINDOW + duration_us / AVERAGE_WINDOW;
        self.service_micros.store(next, Ordering::Relaxed);
    }
}

impl Permit {
    fn new(state: Arc<LimiterState>, seat: Seat) -> Self {
        state.metrics.in_flight.increment(1);
        Self { acquired_at: state.clock.monotonic(), state, seat }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.state.metrics.in_flight.decrement(1);
        self.state
            .record_service_time(self.state.clock.monotonic().saturating_sub(self.acquired_at));
        let next = self.state.queue().release(self.seat);
        if let Some((_, seat, wake)) = next {
            // If the waiter has been cancelled, dropping its permit passes the seat on again.
            drop(wake.send(Self::new(self.state.clone(), seat)));
        }
    }
}

#[cfg(test)]
mod tests {
    mod limits;

    use boss_base::clock::SystemClock;

    use super::*;

    const LIMITS: Limits = Limits {
        in_flight_max: 2,
        in_flight_per_subject_max: 2,
        deletes_reserved: 1,
        queued_max: 4,
        queued_per_subject_max: 2,
    };

    fn limiter() -> Limiter {
        Limiter::new("test", LIMITS, Arc::new(SystemClock))
    }

    #[tokio::test]
    async fn a_cancelled_waiter_passes_its_seat_to_the_next() {
        let limiter = limiter();
        let first = limiter.acquire_as(Level::Users, "a").await.unwrap();
        let second = limiter.acquire_as(Level::Users, "a").await.unwrap();
        let mut cancelled = Box::pin(limiter.acquire_as(Level::Users, "a"));
        let mut waiting = Box::pin(limiter.acquire_as(Level::Users, "b"));
        assert!(futures_util::poll!(&mut cancelled).is_pending());
        assert!(futures_util::poll!(&mut waiting).is_pending());
        drop(cancelled);
        drop(first);
        let third = waiting.await.unwrap();
        drop((second, third));
        assert!(limiter.acquire_as(Level::Users, "c").await.is_ok());
    }

    #[tokio::test]
    async fn a_full_queue_refuses_with_a_hint_and_deletes_pass() {
        let limiter = limiter();
        let _permits = [
            limiter.acquire_as(Level::Users, "a").await.unwrap(),
            limiter.acquire_as(Level::Users, "a").await.unwrap(),
        ];
        let mut waiting = [
            Box::pin(limiter.acquire_as(Level::Users, "a")),
            Box::pin(limiter.acquire_as(Level::Users, "a")),
        ];
        for call in &mut waiting {
            assert!(futures_util::poll!(call).is_pending());
        }
        let full = limiter.acquire_as(Level::Users, "a").await.err().expect("its queue is full");
        assert!(full.retry_after >= RETRY_AFTER_MIN, "{full:?}");
        assert!(full.to_string().contains("limits are 2 per caller and 4 in total"), "{full}");
        assert!(limiter.acquire_as(Level::Deletes, "a").await.is_ok());
    }

    #[tokio::test]
    async fn a_queued_request_times_out() {
        let limiter = limiter();
        let _permits = [
            limiter.acquire_as(Level::Users, "a").await.unwrap(),
            limiter.acquire_as(Level::Users, "a").await.unwrap(),
        ];
        assert!(limiter.acquire_as(Level::Users, "b").await.is_err());
        assert_eq!(
            limiter.0.queue().waiting(Level::Users),
            0,
            "a request that times out leaves the queue"
        );
    }
}
