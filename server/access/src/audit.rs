//! The audit log: tamper-evident files on this server that record every applied write, every
//! rejected request, and optionally reads. Callers only put records into a bounded queue; a single
//! thread writes them.

mod lines;
mod reading;
mod record;
mod refusals;
mod subject;
mod waiting;
mod writer;

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_base::{
    clock::Clock,
    journal::{Head, Limits},
    metric_definitions::server as metric,
    tasks::{OnExit, Tasks},
};
use boss_proto::{kind::Kind, limits::AUDIT_QUEUE_BYTES_MAX, v1::AuditState};
use boss_raft::{Exporter, LoggedCommand};
use boss_raft_state::{Outcome, Position};
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, watch};

use self::{
    reading::Archive,
    record::Item,
    refusals::Refusals,
    waiting::{Load, PendingCalls},
    writer::Writer,
};
pub use self::{
    reading::{Query, READERS_MAX, Records},
    record::{Call, object_name},
    subject::{Subject, truncate, truncate_subject},
};

/// The capacity of the record queue: about a second of heavy load. Its size in bytes has a separate
/// limit.
const QUEUE_MAX: usize = 16 * 1024;
/// The queue capacity that is kept free for entries about to be applied.
const ENTRY_HEADROOM: usize = 256;
/// The maximum length of a recorded error message, which may repeat the caller's input.
const MESSAGE_BYTES_MAX: usize = 512;
/// How often a full queue is polled for free space.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The level of detail of the audit log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Level {
    /// Record nothing.
    None,
    /// Record the caller, the action, the object's name and the outcome.
    #[default]
    Metadata,
    /// Also record the objects in write requests.
    Request,
}

impl std::str::FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self::None),
            "metadata" => Ok(Self::Metadata),
            "request" => Ok(Self::Request),
            other => Err(format!("{other:?} is not an audit level: use none, metadata or request")),
        }
    }
}

/// The behavior when records cannot be written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WhenFull {
    /// Continue, and count the lost records.
    #[default]
    Drop,
    /// Block requests that could not be recorded.
    Block,
}

impl std::str::FromStr for WhenFull {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "drop" => Ok(Self::Drop),
            "block" => Ok(Self::Block),
            other => Err(format!("{other:?} is not an action for a full disk: use drop or block")),
        }
    }
}

/// The settings of the audit log.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The level of detail.
    pub level: Level,
    /// Whether successful reads are recorded too.
    pub reads: bool,
    /// The directory of the files.
    pub directory: PathBuf,
    /// The size limits of the files.
    pub limits: Limits,
    /// The behavior when the files cannot be written.
    pub when_full: WhenFull,
    /// The kinds whose content is never recorded.
    pub redact: Vec<Kind>,
}

/// The default limits: small files, so that most records are compressed, and a total that a typical
/// disk can spare.
const DEFAULT_LIMITS: Limits =
    Limits { file_bytes: 16 << 20, files_max: 10_000, total_bytes: 1 << 30 };

impl Settings {
    /// Returns the default settings for this directory.
    #[must_use]
    pub fn in_dir(directory: PathBuf) -> Self {
        Self {
            level: Level::default(),
            reads: false,
            directory,
            limits: DEFAULT_LIMITS,
            when_full: WhenFull::default(),
            redact: Vec::new(),
        }
    }
}

/// A handle to the audit log. Cheap to clone. The default value records nothing.
#[derive(Debug, Clone, Default)]
pub struct Audit(Option<Arc<AuditInner>>);

boss_proto::declare_send_sync!(Audit { 0 });

#[derive(Debug)]
struct AuditInner {
    level: Level,
    reads: bool,
    when_full: WhenFull,
    queue: mpsc::Sender<Item>,
    /// The position up to which entries have been written or dropped.
    exported: watch::Sender<Position>,
    state: Arc<WriterState>,
    archive: Archive,
}

/// The state shared with the writer thread.
#[derive(Debug, Default)]
struct WriterState {
    head: Mutex<(String, Head)>,
    problem: Mutex<String>,
    failing: AtomicBool,
    dropped: AtomicU64,
    /// The size of the items not yet written, including those that the writer is processing.
    pending_bytes: AtomicUsize,
    /// The number and size of the request records that are not yet written.
    pending_calls: PendingCalls,
    /// The recent rejections of each caller.
    refusals: Mutex<Refusals>,
    /// The last entry that was dropped because the queue was full.
    last_dropped: Mutex<Position>,
}

impl Audit {
    /// Opens the files and starts the writer thread.
    pub fn start(
        settings: Settings,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> std::io::Result<Self> {
        if settings.level == Level::None {
            return Ok(Self(None));
        }
        let (queue, items) = mpsc::channel(QUEUE_MAX);
        let state = Arc::new(WriterState::default());
        let Settings { level, reads, when_full, .. } = settings;
        let archive = Archive::new(settings.directory.clone(), tasks.clone());
        let (writer, last) = Writer::open(settings, items, Arc::clone(&state), clock)?;
        let exported = watch::Sender::new(last);
        tasks.spawn_on_thread(
            "audit",
            OnExit::StopProcess,
            writer.run(exported.clone(), tasks.token()),
        )?;
        Ok(Self(Some(Arc::new(AuditInner {
            level,
            reads,
            when_full,
            queue,
            exported,
            state,
            archive,
        }))))
    }

    /// Returns whether auditing is enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether successful reads are recorded.
    #[must_use]
    pub fn records_reads(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.reads)
    }

    /// Returns the reason why requests must be blocked; `None` if records can be written or may be
    /// dropped.
    #[must_use]
    pub fn block_reason(&self) -> Option<String> {
        let inner =
            self.0.as_ref().filter(|audit_inner| audit_inner.when_full == WhenFull::Block)?;
        let is_backlogged = inner.is_backlogged() || inner.state.pending_calls.is_full();
        let is_blocked = inner.state.failing.load(Ordering::Relaxed) || is_backlogged;
        is_blocked.then(|| match &*inner.state.problem() {
            "" => "the audit log cannot be written: its disk is too slow".to_owned(),
            problem => format!("the audit log cannot be written: {problem}"),
        })
    }

    /// Records a request, or only counts it if its caller has had many rejections. Fields that the
    /// caller controls are truncated.
    pub fn record_call(&self, call: Call) {
        let Some(inner) = &self.0 else { return };
        let object = truncate_subject(call.object);
        let message = truncate(call.message, MESSAGE_BYTES_MAX);
        let call = Call { object, message, ..call };
        let is_recorded = inner.state.refusals().should_record(&call);
        if is_recorded && !inner.enqueue_call(call) {
            inner.state.drop_records(1);
        }
    }

    /// Opens the records for reading. Returns `None` if there are too many readers or auditing is
    /// off.
    #[must_use]
    pub fn records(&self, query: Query) -> Option<Records> {
        self.0.as_ref()?.archive.open(query)
    }

    /// Returns the exporter through which Raft passes applied entries.
    #[must_use]
    pub fn exporter(&self) -> Option<Arc<dyn Exporter>> {
        self.0.clone().map(|inner| inner as Arc<dyn Exporter>)
    }

    /// Returns the progress and health of the audit log.
    #[must_use]
    pub fn state(&self) -> Option<AuditState> {
        let inner = self.0.as_ref()?;
        let (chain, Head { sequence, hash }) = inner.state.head();
        Some(AuditState {
            chain,
            sequence,
            hash,
            dropped: inner.state.dropped.load(Ordering::Relaxed),
            problem: inner.state.problem(),
            exported_index: inner.exported.borrow().index,
        })
    }
}

impl AuditInner {
    /// Queues an item. Returns `false` if the queue is full.
    fn enqueue(&self, item: Item) -> bool {
        let bytes = item.bytes();
        let queued_bytes = self.state.pending_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // In blocking mode, the byte limit was already enforced before the request or entry was
        // admitted.
        let fits = self.when_full == WhenFull::Block || queued_bytes <= AUDIT_QUEUE_BYTES_MAX;
        let is_queued = fits && self.queue.try_send(item).is_ok();
        if !is_queued {
            self.state.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        is_queued
    }

    /// Queues a request, within the share of the queue reserved for requests.
    fn enqueue_call(&self, call: Call) -> bool {
        // Records of rejected requests may be dropped even in blocking mode. Otherwise the
        // rejections caused by a full queue would use up its remaining space.
        let must_be_recorded = self.when_full == WhenFull::Block && call.code == "OK";
        let call = Item::Call(Box::new(call));
        let load = Load::from_items([&call]);
        let has_space = self.state.pending_calls.add(load) || must_be_recorded;
        let is_queued = has_space && self.enqueue(call);
        if !is_queued {
            self.state.pending_calls.remove(load);
        }
        is_queued
    }

    /// Returns whether further items must wait.
    fn is_backlogged(&self) -> bool {
        self.queue.capacity() < ENTRY_HEADROOM
            || self.state.pending_bytes.load(Ordering::Relaxed) > AUDIT_QUEUE_BYTES_MAX
    }
}

impl Exporter for AuditInner {
    fn begins_after(&self, position: Position) {
        // Entries that came in a snapshot, or were applied before auditing was enabled, never
        // passed through here.
        if position > *self.exported.borrow() && !self.enqueue(Item::Gap(position)) {
            self.state.drop_records(1);
            self.state.mark_dropped(position);
        }
    }

    fn applied(&self, position: Position, logged: Option<LoggedCommand<'_>>, outcomes: &[Outcome]) {
        // Skip entries that are replayed after a restart and already recorded, so that they do not
        // displace new ones.
        if position > *self.exported.borrow()
            && !self.enqueue(Item::entry(position, logged, outcomes, self.level))
        {
            self.state.drop_records(outcomes.len() as u64);
            self.state.mark_dropped(position);
        }
    }

    fn exported(&self) -> watch::Receiver<Position> {
        self.exported.subscribe()
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            while self.when_full == WhenFull::Block && self.is_backlogged() {
                tokio::time::sleep(SPACE_POLL_INTERVAL).await;
            }
        })
    }
}

impl WriterState {
    fn head(&self) -> (String, Head) {
        self.head.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_head(&self, chain: &str, head: &Head) {
        *self.head.lock().unwrap_or_else(PoisonError::into_inner) =
            (chain.to_owned(), head.clone());
    }

    fn problem(&self) -> String {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_problem(&self, problem: String) {
        self.failing.store(!problem.is_empty(), Ordering::Relaxed);
        *self.problem.lock().unwrap_or_else(PoisonError::into_inner) = problem;
    }

    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn mark_dropped(&self, position: Position) {
        let mut last_dropped = self.last_dropped.lock().unwrap_or_else(PoisonError::into_inner);
        *last_dropped = position.max(*last_dropped);
    }

    fn last_dropped(&self) -> Position {
        *self.last_dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn drop_records(&self, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
        metrics::counter!(metric::AUDIT_DROPPED).increment(count);
    }
}

#[cfg(test)]
mod tests;
