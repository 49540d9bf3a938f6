//! The queue between apply and the store's writer.
//!
//! Apply never waits. When the store is too far behind, individual changes are dropped and only the
//! newest view is kept, from which the writer rewrites the store. A slow or dead disk therefore
//! neither stalls apply nor fills the memory.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_raft_state::{Change, View};
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use super::meta::AppliedPosition;
use crate::metric_definitions::STORE_OVERFLOWS;

/// The memory overhead of a change, excluding the objects that it shares with the state.
const CHANGE_BYTES: usize = 256;
/// The queue size at which the writer stops waiting for more changes.
const WRITE_THRESHOLD_BYTES: usize = 1024 * 1024;

/// The maximum number of queued batches; later ones are merged into the last. Each batch pins a
/// state, which retains replaced data that the size of the changes does not account for.
pub(super) const QUEUED_BATCHES_MAX: usize = 64;

/// The state at one log position.
#[derive(Clone)]
pub(super) struct PositionedView {
    pub(super) position: AppliedPosition,
    pub(super) view: View,
}

/// The changes since the previous batch, and the state after them.
pub(super) struct Batch {
    pub(super) changes: Vec<Change>,
    pub(super) after: PositionedView,
}

impl Batch {
    /// The estimated memory that this batch keeps alive after its objects are replaced in the
    /// state.
    fn bytes(&self) -> usize {
        let object_bytes = |change: &Change| match change {
            Change::Object(record) => record.encoded().len(),
            Change::Event(event) => event.record.encoded().len(),
            _ => 0,
        };
        self.changes.iter().map(|change| CHANGE_BYTES + object_bytes(change)).sum()
    }

    /// Merges the next batch into this one.
    fn merge(&mut self, next: Self) {
        self.changes.extend(next.changes);
        self.after = next.after;
    }
}

pub(super) enum Work {
    Apply(Batch),
    /// A durable snapshot replaces the whole state.
    Replace(PositionedView),
    Flush(oneshot::Sender<()>),
}

/// Both ends of the writer's queue.
#[derive(Clone)]
pub(super) struct Mailbox {
    shared: Arc<MailboxState>,
    /// A guard that closes the queue when the last sender is dropped. `None` at the writer's end.
    _senders: Option<Arc<Senders>>,
}

/// Shared by all senders, excluding the writer. Dropping it closes the queue.
struct Senders(Arc<MailboxState>);

impl Drop for Senders {
    fn drop(&mut self) {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner).closed = true;
        self.0.arrived.notify_one();
    }
}

struct MailboxState {
    bytes_max: usize,
    queue: Mutex<Queue>,
    arrived: Notify,
}

#[derive(Default)]
struct Queue {
    work: VecDeque<Work>,
    bytes: usize,
    /// The arrival time of the oldest batch.
    oldest_arrival: Option<Instant>,
    /// The newest state, if changes before it were dropped.
    pending_rewrite: Option<PositionedView>,
    /// Whether the senders or the writer are gone.
    closed: bool,
}

impl Queue {
    fn push_or_overflow(&mut self, batch: Batch, bytes_max: usize) -> PushResult {
        let bytes = batch.bytes();
        let is_full = self.work.len() >= QUEUED_BATCHES_MAX;
        if self.pending_rewrite.is_none() && self.bytes + bytes <= bytes_max {
            // The writer wakes for the first batch and when its linger time ends. In between, only
            // reaching the threshold needs to wake it.
            let should_wake = self.work.is_empty()
                || (self.bytes < WRITE_THRESHOLD_BYTES
                    && self.bytes + bytes >= WRITE_THRESHOLD_BYTES);
            self.oldest_arrival.get_or_insert_with(Instant::now);
            self.bytes += bytes;
            match self.work.back_mut() {
                Some(Work::Apply(last)) if is_full => last.merge(batch),
                _ => self.work.push_back(Work::Apply(batch)),
            }
            return if should_wake { PushResult::WakeWriter } else { PushResult::Queued };
        }
        match self.pending_rewrite.replace(batch.after) {
            None => PushResult::Overflowed,
            Some(_) => PushResult::Dropped,
        }
    }
}

impl Queue {
    /// Accounts for the removal of a batch of this size.
    fn record_removal(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        if self.work.is_empty() {
            self.oldest_arrival = None;
        }
    }

    /// Resets the accounting after all batches were removed.
    fn reset_accounting(&mut self) {
        self.bytes = 0;
        self.oldest_arrival = None;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PushResult {
    /// The batch was queued, and the writer must be woken.
    WakeWriter,
    Queued,
    Overflowed,
    Dropped,
}

impl Mailbox {
    /// Creates an empty mailbox that holds up to `bytes_max` of changes.
    pub(super) fn new(bytes_max: usize) -> Self {
        let shared =
            Arc::new(MailboxState { bytes_max, queue: Mutex::default(), arrived: Notify::new() });
        Self { shared: Arc::clone(&shared), _senders: Some(Arc::new(Senders(shared))) }
    }

    /// The writer's end, which detects when all senders are dropped.
    pub(super) fn for_writer(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), _senders: None }
    }

    /// Whether the mailbox is closed.
    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn apply(&self, batch: Batch) {
        let mut queue = self.lock();
        if queue.closed {
            return;
        }
        let pushed = queue.push_or_overflow(batch, self.shared.bytes_max);
        drop(queue);
        if pushed == PushResult::Overflowed {
            metrics::counter!(STORE_OVERFLOWS).increment(1);
            tracing::warn!("the state store is too slow; it will be rewritten from memory");
        }
        if matches!(pushed, PushResult::WakeWriter | PushResult::Overflowed) {
            self.shared.arrived.notify_one();
        }
    }

    /// How much longer the queued work may wait for more, up to `linger` in total. `None` if the
    /// queue is empty. Only plain changes linger.
    pub(super) fn remaining_linger(&self, linger: Duration) -> Option<Duration> {
        let queue = self.lock();
        queue.work.front()?;
        let only_changes = queue.work.iter().all(|work| matches!(work, Work::Apply(_)));
        if !only_changes || queue.bytes >= WRITE_THRESHOLD_BYTES {
            return Some(Duration::ZERO);
        }
        Some(
            queue
                .oldest_arrival
                .map_or(Duration::ZERO, |since| linger.saturating_sub(since.elapsed())),
        )
    }

    /// Queues a full replacement of the state, and drops the changes that it supersedes.
    pub(super) fn replace(&self, state: PositionedView) {
        let mut queue = self.lock();
        if queue.closed {
            return;
        }
        queue.work.retain(|work| matches!(work, Work::Flush(_)));
        queue.work.push_front(Work::Replace(state));
        queue.reset_accounting();
        queue.pending_rewrite = None;
        drop(queue);
        self.shared.arrived.notify_one();
    }

    /// Waits until all earlier work is in the store, or the writer has stopped.
    pub(super) async fn flush(&self) {
        let (sender, receiver) = oneshot::channel();
        {
            let mut queue = self.lock();
            if queue.closed {
                return;
            }
            queue.work.push_back(Work::Flush(sender));
        }
        self.shared.arrived.notify_one();
        // A dropped sender means that the writer has stopped.
        let _ = receiver.await;
    }

    /// Closes the mailbox when the writer stops, which releases pending flushes.
    pub(super) fn close(&self) {
        let mut queue = self.lock();
        queue.closed = true;
        queue.work.clear();
    }

    /// The number of queued batches and flushes. Merged batches count once.
    pub(super) fn queued_len(&self) -> usize {
        self.lock().work.len()
    }

    pub(super) fn pop(&self) -> Option<Work> {
        let mut queue = self.lock();
        let work = queue.work.pop_front()?;
        if let Work::Apply(batch) = &work {
            queue.record_removal(batch.bytes());
        }
        Some(work)
    }

    /// Pops the next item if it is a batch that satisfies the predicate.
    pub(super) fn pop_batch(&self, predicate: impl FnOnce(&Batch) -> bool) -> Option<Batch> {
        let mut queue = self.lock();
        match queue.work.front() {
            Some(Work::Apply(batch)) if predicate(batch) => {}
            _ => return None,
        }
        let Some(Work::Apply(batch)) = queue.work.pop_front() else { return None };
        queue.record_removal(batch.bytes());
        Some(batch)
    }

    /// Whether a snapshot is waiting to replace the state.
    pub(super) fn has_pending_replacement(&self) -> bool {
        matches!(self.lock().work.front(), Some(Work::Replace(_)))
    }

    /// Takes the state to rewrite, if changes were dropped. Later changes are queued again.
    pub(super) fn take_pending_rewrite(&self) -> Option<PositionedView> {
        let mut queue = self.lock();
        // The view already contains the queued changes. Flushes stay.
        let pending_rewrite = queue.pending_rewrite.take()?;
        queue.work.retain(|work| !matches!(work, Work::Apply(_)));
        queue.reset_accounting();
        Some(pending_rewrite)
    }

    pub(super) fn needs_rewrite(&self) -> bool {
        self.lock().pending_rewrite.is_some()
    }

    /// Whether a flush is waiting.
    pub(super) fn has_pending_flush(&self) -> bool {
        self.lock().work.iter().any(|work| matches!(work, Work::Flush(_)))
    }

    /// Records that the changes up to this state did not reach the store. Queued and later changes
    /// are dropped too, until the store is rewritten. A queued snapshot already contains
    /// everything.
    pub(super) fn request_rewrite(&self, state: PositionedView) {
        let mut queue = self.lock();
        if matches!(queue.work.front(), Some(Work::Replace(_))) {
            return;
        }
        let newest = queue.work.iter().rev().find_map(|work| match work {
            Work::Apply(batch) => Some(batch.after.clone()),
            Work::Replace(_) | Work::Flush(_) => None,
        });
        queue.pending_rewrite.get_or_insert(newest.unwrap_or(state));
        queue.work.retain(|work| !matches!(work, Work::Apply(_)));
        queue.reset_accounting();
    }

    /// Waits for new work. Returns immediately if work has arrived since the last call.
    pub(super) async fn arrived(&self) {
        self.shared.arrived.notified().await;
    }
}
