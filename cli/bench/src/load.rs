//! Drives many concurrent workers, and records their latencies and errors.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{task::JoinSet, time::Instant};

use super::{
    plan::Stop,
    summary::{Summary, WorkerStats},
};

/// The delay after a failed operation, which avoids a tight loop against a server that rejects
/// requests.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);
/// An operation that takes longer counts as an error.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of a failed operation. There should be few distinct texts, so that they can be counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationError(pub String);

/// A client that has one request in flight at a time.
pub trait Worker: Send + 'static {
    /// Performs one operation.
    fn run_once(&mut self) -> impl Future<Output = Result<(), OperationError>> + Send;
}

/// The rate and length of a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Pace {
    /// The condition that ends the run.
    pub stop: Stop,
    /// Operations per second of all workers together; as many as possible when `None`.
    pub rate: Option<f64>,
}

/// Runs all workers until the stop condition is met.
pub async fn drive<W: Worker>(workers: Vec<W>, pace: Pace) -> Summary {
    let schedule = Arc::new(Schedule { started: Instant::now(), pace, issued: AtomicU64::new(0) });
    let mut worker_tasks = JoinSet::new();
    for worker in workers {
        worker_tasks.spawn(run_worker(worker, Arc::clone(&schedule)));
    }
    let mut stats = WorkerStats::default();
    while let Some(joined) = worker_tasks.join_next().await {
        match joined {
            Ok(worker_tally) => stats.merge(worker_tally),
            Err(_panicked) => stats.record_error("a worker panicked"),
        }
    }
    Summary { stats, elapsed: schedule.started.elapsed() }
}

struct Schedule {
    started: Instant,
    pace: Pace,
    issued: AtomicU64,
}

impl Schedule {
    /// Returns when the next operation is due, or `None` if the run is over.
    fn next(&self) -> Option<Instant> {
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        // With a rate, latency counts from when the operation was due, to avoid coordinated
        // omission.
        let due = match self.pace.rate {
            Some(rate) => self.started + Duration::from_secs_f64(number as f64 / rate),
            None => now,
        };
        let is_finished = match self.pace.stop {
            Stop::After(duration) => due.max(now) >= self.started + duration,
            Stop::Total(total) => number >= total,
        };
        (!is_finished).then_some(due)
    }
}

async fn run_worker<W: Worker>(mut worker: W, schedule: Arc<Schedule>) -> WorkerStats {
    let mut stats = WorkerStats::default();
    while let Some(due) = schedule.next() {
        if schedule.pace.rate.is_some() {
            tokio::time::sleep_until(due).await;
        }
        match tokio::time::timeout(OPERATION_TIMEOUT, worker.run_once()).await {
            Ok(Ok(())) => stats.latencies.record(due.elapsed()),
            Ok(Err(OperationError(kind))) => {
                stats.record_error(&kind);
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
            Err(_elapsed) => stats.record_error("no answer"),
        }
    }
    stats
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FakeWorker {
        latency: Duration,
        fail: bool,
    }

    impl Worker for FakeWorker {
        async fn run_once(&mut self) -> Result<(), OperationError> {
            tokio::time::sleep(self.latency).await;
            if self.fail { Err(OperationError("no".to_owned())) } else { Ok(()) }
        }
    }

    fn workers(count: usize, millis: u64) -> Vec<FakeWorker> {
        (0..count)
            .map(|_| FakeWorker { latency: Duration::from_millis(millis), fail: false })
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_total_is_met_exactly_by_all_workers_together() {
        let summary = drive(workers(7, 10), Pace { stop: Stop::Total(100), rate: None }).await;
        assert_eq!((summary.stats.latencies.total(), summary.failed()), (100, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_ends_after_its_time() {
        let summary =
            drive(workers(4, 10), Pace { stop: Stop::After(Duration::from_secs(1)), rate: None })
                .await;
        assert_eq!(summary.stats.latencies.total(), 400);
        assert_eq!(summary.elapsed, Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_kept_and_latency_counts_from_the_due_time() {
        let pace = Pace { stop: Stop::Total(50), rate: Some(10.0) };
        let summary = drive(workers(4, 10), pace).await;
        assert!((4.9..5.1).contains(&summary.elapsed.as_secs_f64()), "{:?}", summary.elapsed);
        // A worker that takes 200 ms for operations due every 100 ms falls further and further
        // behind.
        let overloaded = drive(workers(1, 200), pace).await;
        assert!(overloaded.latency_ms(1.0) > 4_000.0, "{}", overloaded.latency_ms(1.0));
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_counted_by_kind_and_do_not_spin() {
        let failing = vec![FakeWorker { latency: Duration::ZERO, fail: true }];
        let summary =
            drive(failing, Pace { stop: Stop::After(Duration::from_secs(1)), rate: None }).await;
        assert_eq!(summary.stats.errors.keys().collect::<Vec<_>>(), ["no"]);
        assert!(summary.failed() <= 51, "{}", summary.failed());
    }
}
