//! Exports finished spans in batches, on a dedicated thread. Recording never waits for the
//! collector: when the queue is full, new spans are dropped.

use std::{
    io,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::{
    Config,
    collector::Collector,
    otlp::{self, KeyValue},
};

const QUEUED_SPANS_MAX: usize = 8_192;
const BATCH_SPANS_MAX: usize = 512;
/// How long a batch that is not full waits for more spans.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// How long a stopping process waits for the export of its last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

static TRACER: OnceLock<Tracer> = OnceLock::new();
/// The number of spans dropped since the last warning.
static DROPPED: AtomicUsize = AtomicUsize::new(0);

struct Tracer {
    queue: mpsc::Sender<otlp::Span>,
    sampling_rate_per_million: u64,
}

/// Whether this process records spans.
#[must_use]
#[inline]
pub fn is_enabled() -> bool {
    TRACER.get().is_some()
}

pub(crate) fn sampling_rate_per_million() -> u64 {
    TRACER.get().map_or(0, |tracer| tracer.sampling_rate_per_million)
}

pub(crate) fn enqueue(span: otlp::Span) {
    if TRACER.get().is_some_and(|tracer| tracer.queue.try_send(span).is_err()) {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// The exporter of this process. Dropping it flushes the queue and stops the thread.
pub struct Exporter {
    stopping: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Exporter {
    /// Enables tracing if it is configured. A failure is only logged, because the process works
    /// without traces. `service` is the program, and `instance` the server's or node's name.
    #[must_use]
    pub fn start(config: Option<&Config>, service: &str, instance: &str) -> Option<Self> {
        let config = config?;
        let resource = vec![
            KeyValue::text("service.name", service),
            KeyValue::text("service.instance.id", instance),
            KeyValue::text("service.version", env!("CARGO_PKG_VERSION")),
        ];
        Self::spawn(config, resource)
            .inspect_err(|error| tracing::error!(%error, "cannot start the trace exporter"))
            .ok()
    }

    fn spawn(config: &Config, resource: Vec<KeyValue>) -> io::Result<Self> {
        let (queue, spans) = mpsc::channel(QUEUED_SPANS_MAX);
        let stopping = CancellationToken::new();
        let collector = Collector::new(config);
        let worker = ExportWorker { collector, resource, spans, stopping: stopping.clone() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = thread::Builder::new().name("trace-exporter".to_owned()).spawn(move || {
            runtime.block_on(worker.run());
            // A DNS lookup may still be blocked.
            runtime.shutdown_background();
        })?;
        let tracer = Tracer { queue, sampling_rate_per_million: config.sampling_rate_per_million };
        TRACER.set(tracer).map_err(|_| io::Error::other("it has already been started"))?;
        Ok(Self { stopping, thread: Some(thread) })
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.stopping.cancel();
        if let Some(thread) = self.thread.take() {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

struct ExportWorker {
    collector: Collector,
    resource: Vec<KeyValue>,
    spans: mpsc::Receiver<otlp::Span>,
    stopping: CancellationToken,
}

impl ExportWorker {
    async fn run(mut self) {
        let stopping = self.stopping.clone();
        let deadline = async {
            stopping.cancelled().await;
            tokio::time::sleep(FLUSH_TIMEOUT).await;
        };
        tokio::select! {
            () = self.export_batches() => {}
            () = deadline => {}
        }
    }

    async fn export_batches(&mut self) {
        let mut next_warning = Duration::ZERO;
        while let Some(batch) = self.next_batch().await {
            let count = batch.len();
            let body = otlp::encode(&self.resource, batch);
            let error = self.collector.export(body.into()).await.err();
            if error.is_some() {
                DROPPED.fetch_add(count, Ordering::Relaxed);
            }
            let now = SystemClock.monotonic();
            if now >= next_warning && DROPPED.load(Ordering::Relaxed) > 0 {
                next_warning = now + WARNING_INTERVAL;
                let count = DROPPED.swap(0, Ordering::Relaxed);
                let error = error.as_ref().map(tracing::field::display);
                tracing::warn!(
                    count,
                    error,
                    "dropped spans: the trace collector failed or was too slow"
                );
            }
        }
    }

    /// Returns `None` when the process is stopping and the queue is empty.
    async fn next_batch(&mut self) -> Option<Vec<otlp::Span>> {
        let first = tokio::select! {
            biased;
            span = self.spans.recv() => span?,
            () = self.stopping.cancelled() => return None,
        };
        if self.spans.len() < BATCH_SPANS_MAX {
            self.stopping.run_until_cancelled(tokio::time::sleep(BATCH_DELAY)).await;
        }
        let mut batch = vec![first];
        while batch.len() < BATCH_SPANS_MAX
            && let Ok(span) = self.spans.try_recv()
        {
            batch.push(span);
        }
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::{Span, TraceContext};

    /// One test, because a process has only one exporter.
    #[test]
    fn spans_need_an_exporter_and_a_stalled_collector_blocks_neither_recording_nor_shutdown() {
        let parent = TraceContext { trace_id: [1; 16], span_id: [2; 8], is_sampled: true };
        assert_eq!(Span::child_of(Some(parent), "child").context(), None);

        let stalled = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = Config {
            url: format!("http://{}/v1/traces", stalled.local_addr().unwrap()).parse().unwrap(),
            ca: Default::default(),
            headers: http::HeaderMap::new(),
            sampling_rate_per_million: crate::config::MILLION,
        };
        let exporter = Exporter::start(Some(&config), "test", "test").unwrap();
        let unsampled = TraceContext { is_sampled: false, ..parent };
        assert_eq!(Span::child_of(Some(unsampled), "child").context(), None);

        let started = SystemClock.monotonic();
        let recorded = 2 * QUEUED_SPANS_MAX;
        for _ in 0..recorded {
            assert!(Span::root("root").context().is_some());
        }
        let retained = recorded - DROPPED.load(Ordering::Relaxed);
        assert!((QUEUED_SPANS_MAX..=QUEUED_SPANS_MAX + BATCH_SPANS_MAX).contains(&retained));
        drop(exporter);
        // Waiting for the retries of a single batch would take 45 seconds.
        assert!(SystemClock.monotonic() - started < Duration::from_secs(30));
    }
}
