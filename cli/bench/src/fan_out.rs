//! Measures watch fan-out: the time until the last of many watchers has received a write.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Notify, task::JoinSet, time::Instant};

use super::{
    load::{OperationError, Pace, Worker},
    plan::Stop,
    summary::{Summary, WorkerStats},
};

/// The timeout of one round. It is generous, because the first event also opens all streams.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// An open watch.
pub trait EventFeed: Send + 'static {
    /// Waits for the next message and returns the number of events in it.
    fn next(&mut self) -> impl Future<Output = Result<u64, OperationError>> + Send;
}

/// Counts the events that all watchers together have received.
#[derive(Default)]
struct Deliveries {
    events: AtomicU64,
    target: AtomicU64,
    complete: Notify,
}

impl Deliveries {
    fn count(&self, events: u64) {
        let previous_count = self.events.fetch_add(events, Ordering::SeqCst);
        let target = self.target.load(Ordering::SeqCst);
        if previous_count < target && previous_count + events >= target {
            self.complete.notify_one();
        }
    }
}

/// Writes with `writer` at the given pace, each time waiting until all `feeds` have received the
/// write. A latency covers a whole round, from the start of the write to the last delivery. With a
/// rate it starts when the write was due, as in `drive`. An initial warm-up round is not counted.
pub async fn fan_out<F: EventFeed, W: Worker>(feeds: Vec<F>, mut writer: W, pace: Pace) -> Summary {
    let watchers = feeds.len() as u64;
    let deliveries = Arc::new(Deliveries::default());
    let mut watcher_tasks = JoinSet::new();
    for feed in feeds {
        watcher_tasks.spawn(count_events(feed, Arc::clone(&deliveries)));
    }
    let mut stats = WorkerStats::default();
    let mut started = Instant::now();
    for round in 0_u64.. {
        if round == 1 {
            started = Instant::now();
        }
        let due = pace
            .rate
            .filter(|_| round > 0)
            .map(|rate| Duration::from_secs_f64((round - 1) as f64 / rate));
        if is_finished(pace.stop, round, started.elapsed().max(due.unwrap_or_default())) {
            break;
        }
        let round_start = due.map_or_else(Instant::now, |due| started + due);
        if due.is_some() {
            tokio::time::sleep_until(round_start).await;
        }
        deliveries.target.store((round + 1) * watchers, Ordering::SeqCst);
        let result = tokio::select! {
            result = tokio::time::timeout(ROUND_TIMEOUT, run_round(&mut writer, &deliveries)) => {
                result.unwrap_or_else(|_elapsed| Err(OperationError("not all watchers saw the write".to_owned())))
            }
            Some(exited) = watcher_tasks.join_next() => Err(exited.unwrap_or(OperationError("a watcher panicked".to_owned()))),
        };
        match result {
            Ok(()) if round > 0 => stats.latencies.record(round_start.elapsed()),
            Ok(()) => {}
            // Stop: after a failure, the event count no longer shows when a round is complete.
            Err(OperationError(kind)) => {
                stats.record_error(&kind);
                break;
            }
        }
    }
    Summary { stats, elapsed: started.elapsed() }
}

fn is_finished(stop: Stop, round: u64, elapsed: Duration) -> bool {
    match stop {
        Stop::Total(total) => round > total,
        Stop::After(duration) => round > 0 && elapsed >= duration,
    }
}

async fn run_round<W: Worker>(
    writer: &mut W,
    deliveries: &Deliveries,
) -> Result<(), OperationError> {
    writer.run_once().await?;
    deliveries.complete.notified().await;
    Ok(())
}

async fn count_events<F: EventFeed>(mut feed: F, deliveries: Arc<Deliveries>) -> OperationError {
    loop {
        match feed.next().await {
            Ok(events) => deliveries.count(events),
            Err(error) => return error,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast;

    use super::*;

    /// Returns a pace of `total` rounds without a rate limit.
    fn rounds(total: u64) -> Pace {
        Pace { stop: Stop::Total(total), rate: None }
    }

    struct FakeFeed(broadcast::Receiver<()>);

    impl EventFeed for FakeFeed {
        async fn next(&mut self) -> Result<u64, OperationError> {
            self.0.recv().await.map(|()| 1).map_err(|_| OperationError("closed".to_owned()))
        }
    }

    struct FakeWriter(broadcast::Sender<()>, u32);

    impl Worker for FakeWriter {
        async fn run_once(&mut self) -> Result<(), OperationError> {
            self.1 = self.1.checked_sub(1).ok_or(OperationError("no writes left".to_owned()))?;
            tokio::time::sleep(Duration::from_millis(5)).await;
            self.0.send(()).map(drop).map_err(|_| OperationError("no receivers".to_owned()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_lasts_until_all_have_seen_the_write() {
        let (sender, _) = broadcast::channel(8);
        let feeds: Vec<FakeFeed> = (0..50).map(|_| FakeFeed(sender.subscribe())).collect();
        let summary = fan_out(feeds, FakeWriter(sender, 100), rounds(10)).await;
        assert_eq!((summary.stats.latencies.total(), summary.failed()), (10, 0));
        assert!((5.0..6.1).contains(&summary.latency_ms(0.5)), "{}", summary.latency_ms(0.5));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_follow_the_requested_rate() {
        for stop in [Stop::Total(5), Stop::After(Duration::from_millis(500))] {
            let (sender, receiver) = broadcast::channel(8);
            let pace = Pace { stop, rate: Some(10.0) };
            let summary = fan_out(vec![FakeFeed(receiver)], FakeWriter(sender, 100), pace).await;
            assert_eq!((summary.stats.latencies.total(), summary.failed()), (5, 0), "{stop:?}");
            assert!(
                (0.4..0.51).contains(&summary.elapsed.as_secs_f64()),
                "{stop:?}: {:?}",
                summary.elapsed
            );
            assert!(
                summary.latency_ms(1.0) < 8.0,
                "a write counts from when it was due: {}",
                summary.latency_ms(1.0)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_fails_ends_the_run_and_is_counted() {
        let (sender, receiver) = broadcast::channel(8);
        let summary = fan_out(vec![FakeFeed(receiver)], FakeWriter(sender, 3), rounds(10)).await;
        assert_eq!((summary.stats.latencies.total(), summary.failed()), (2, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_watcher_that_receives_nothing_fails_the_run() {
        let (sender, _receiver) = broadcast::channel(8);
        let (_other, silent) = broadcast::channel(8);
        let feeds = vec![FakeFeed(sender.subscribe()), FakeFeed(silent)];
        let summary = fan_out(feeds, FakeWriter(sender, 3), rounds(10)).await;
        assert_eq!(
            summary.stats.errors.keys().collect::<Vec<_>>(),
            ["not all watchers saw the write"]
        );
    }
}
