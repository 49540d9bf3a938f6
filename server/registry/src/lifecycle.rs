//! The life cycle log: what happened to each pod, in files on every server. Apply derives the events
//! and queues them, and one thread writes them. See docs/decisions/0199-sandbox-history.md.

mod backfill;
mod derive;
mod query;
mod segment;
mod store;
mod webhook;

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    metric_definitions::server as metric,
    tasks::{OnExit, Tasks},
};
use boss_proto::{egress::Entry, peer::v1::LifecycleBatch as Batch};
use boss_raft::{AppliedChanges, Exporter};
use boss_raft_state::Position;
use boss_server_access::error::Error;
use prost::Message;
use tokio::sync::{Notify, Semaphore, watch};

use self::store::{Appender, Store};
pub use self::{
    query::{Page, Query},
    webhook::Dispatcher,
};

/// How long events are kept, and retried by webhooks.
const RETENTION_MS: u64 = 7 * 86_400_000;
/// How long events are collected for one write. Frequent syncs would compete with the Raft log.
const LINGER: Duration = Duration::from_millis(100);
/// How often an idle writer deletes expired files.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3_600);
/// The encoded size of the events that may wait for a stalled disk: about 200,000 events.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The number of concurrent reads of the files.
const READERS_MAX: usize = 4;
/// How long a query waits for the events that are still queued.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of the life cycle log and its webhooks.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The size of the files above which the oldest are deleted.
    pub total_bytes: u64,
    /// The destinations that webhooks may reach.
    pub webhook_egress: Vec<Entry>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { total_bytes: 1 << 30, webhook_egress: vec![Entry::Internet] }
    }
}

/// A handle to the life cycle log. Cheap to clone.
#[derive(Clone)]
pub struct LifecycleLog(Arc<LogState>);

struct LogState {
    store: Store,
    queue: Mutex<Queue>,
    has_queued: Notify,
    has_new_gap: Notify,
    /// The last entry whose events were written or dropped.
    exported: watch::Sender<Position>,
    readers: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
}

/// What apply has passed on since the last write.
#[derive(Default)]
struct Queue {
    /// More than one only if revisions are missing in between.
    batches: Vec<Batch>,
    bytes: usize,
    position: Position,
    revision: u64,
    /// The last entry that had events.
    last_event: Position,
}

impl std::fmt::Debug for LifecycleLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LifecycleLog")
    }
}

impl LifecycleLog {
    /// Opens the files and starts the writer thread.
    pub fn start(
        directory: PathBuf,
        settings: &Settings,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> io::Result<Self> {
        let log = Self(Arc::new(LogState {
            store: Store::open(directory, settings.total_bytes)?,
            queue: Mutex::default(),
            has_queued: Notify::new(),
            has_new_gap: Notify::new(),
            exported: watch::Sender::default(),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            clock,
            tasks: tasks.clone(),
        }));
        tasks.spawn_on_thread("lifecycle-log", OnExit::StopProcess, log.clone().run_writer())?;
        Ok(log)
    }

    /// Returns one page of events, including those of every entry that this server has applied.
    /// The caller must have authorized the request.
    pub async fn query(&self, query: Query) -> Result<Page, Error> {
        let last_event = self.queue().last_event;
        let mut exported = self.exported();
        let flushed = exported.wait_for(|position| *position >= last_event);
        if tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
            return Err(Error::Unavailable("the disk of the life cycle log is too slow".into()));
        }
        let oldest_ms = self.oldest_ms();
        let mut page = self.read(move |store| query.run(store, u64::MAX)).await?;
        page.events.retain(|event| time_ms(event) >= oldest_ms);
        Ok(page)
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.0.readers.clone().acquire_owned().await;
        let log = self.clone();
        let result = self.0.tasks.run_blocking("lifecycle-read", move || {
            let _permit = permit;
            read(&log.0.store)
        });
        let result = result.await.unwrap_or_else(|failed| Err(io::Error::other(failed)));
        result.map_err(|error| {
            self.0.has_new_gap.notify_one();
            Error::Unavailable(format!("the life cycle log is not accessible: {error}"))
        })
    }

    /// Returns the time before which events have expired.
    fn oldest_ms(&self) -> u64 {
        self.0.clock.unix_millis().saturating_sub(RETENTION_MS)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run_writer(self) {
        let token = self.0.tasks.token();
        let mut appender = Appender::default();
        while !token.is_cancelled() {
            let due = async {
                let _ = tokio::time::timeout(PRUNE_INTERVAL, self.0.has_queued.notified()).await;
                tokio::time::sleep(LINGER).await;
            };
            token.run_until_cancelled(due).await;
            self.flush(&mut appender);
        }
    }

    fn flush(&self, appender: &mut Appender) {
        let (batches, position, revision) = {
            let mut queue = self.queue();
            queue.bytes = 0;
            (std::mem::take(&mut queue.batches), queue.position, queue.revision)
        };
        let store = &self.0.store;
        let before = store.end();
        for batch in batches {
            let count = batch.events.len();
            if let Err(error) = appender.append(store, batch) {
                tracing::warn!(%error, count, "failed to write the life cycle log");
                count_dropped(count);
            }
        }
        store.advance(revision);
        if !store.gaps_after(before).is_empty() {
            self.0.has_new_gap.notify_one();
        }
        store.prune(self.oldest_ms());
        self.0.exported.send_replace(position);
    }
}

impl Exporter for LifecycleLog {
    fn changed(&self, applied: &AppliedChanges<'_>) {
        let events = derive::events(applied);
        let bytes: usize = events.iter().map(Message::encoded_len).sum();
        let after = applied.previous_revision.0;
        let through = applied.registry.revision().0;
        let time_ms = applied.registry.time_ms();
        let mut queue = self.queue();
        queue.position = applied.position;
        queue.revision = through;
        if !events.is_empty() {
            queue.last_event = applied.position;
        }
        if queue.bytes > QUEUE_BYTES_MAX {
            // This leaves a gap, which is filled from another server.
            count_dropped(events.len());
        } else if let Some(last) = queue.batches.last_mut().filter(|last| last.through == after) {
            last.through = through;
            last.time_ms = time_ms;
            last.events.extend(events);
        } else {
            queue.batches.push(Batch { after, through, time_ms, events });
            self.0.has_queued.notify_one();
        }
        queue.bytes += bytes;
    }

    fn exported(&self) -> watch::Receiver<Position> {
        self.0.exported.subscribe()
    }
}

fn count_dropped(events: usize) {
    metrics::counter!(metric::LIFECYCLE_DROPPED).increment(events as u64);
}

fn time_ms(event: &boss_proto::v1::LifecycleEvent) -> u64 {
    event.time.as_ref().map_or(0, boss_proto::lifetime::unix_ms)
}
