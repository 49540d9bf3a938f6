//! The writer thread of the state store. It is never on the path of a write, never gets ahead of
//! the durable log, and writes each batch atomically.
//!
//! Periodically, and whenever the store falls behind or cannot be trusted, it writes a new
//! generation from memory and swaps it in. Neither reads nor writes wait for that.

mod volumes;

use std::time::Duration;

use boss_proto::ids::ClusterId;
use boss_raft_state::{
    Change,
    rows::{Row, changelog},
};
use prost::Message;
use tokio::{runtime::Handle, sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use self::volumes::{VolumeStart, Volumes};
use super::{
    generations::StoreGenerations,
    mailbox::{Batch, Mailbox, PositionedView, Work},
    meta::Meta,
    store::{Storage, StoreError},
};
use crate::{
    config::DISK_RESERVE_BYTES,
    failpoints::failpoint,
    log::can_contain,
    metric_definitions::{STORE_FAILURES, STORE_INDEX, STORE_REWRITES, STORE_WRITES},
    types::LogId,
};

/// The maximum number of batches that are merged into one write.
const MERGED_BATCHES_MAX: usize = 256;
/// The maximum number of rows per write during a rewrite.
const REWRITE_BATCH_ROWS_MAX: usize = 512;
/// The maximum bytes per write during a rewrite, because the store holds several copies in memory.
const REWRITE_BATCH_BYTES_MAX: usize = 8 << 20;
/// The backoff between rewrites after the store fell behind. A disk that is too slow for the
/// changes must not be kept busy with full rewrites.
const REWRITE_BACKOFF: Duration = Duration::from_secs(10);

/// The limits of the state store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreLimits {
    /// The size on disk below which the store is never rewritten to shrink it.
    pub floor_bytes: u64,
    /// The bytes of changes that may be queued for the store. As many again may accumulate during a
    /// rewrite.
    pub waiting_bytes_max: usize,
    /// How long changes wait to be batched with others.
    pub linger: Duration,
    /// The free disk space that a rewrite must leave for other writers.
    pub spare_bytes: u64,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            floor_bytes: 64 << 20,
            waiting_bytes_max: 64 << 20,
            linger: Duration::from_millis(100),
            spare_bytes: DISK_RESERVE_BYTES,
        }
    }
}

/// The reason for a full rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RewriteReason {
    /// A snapshot was installed, or the store was unusable at startup.
    Replaced,
    /// The store fell behind, or a write failed.
    Missed,
    /// Too little of the store's size on disk is live data.
    Shrink,
}

impl RewriteReason {
    fn as_str(self) -> &'static str {
        match self {
            Self::Replaced => "replaced",
            Self::Missed => "missed",
            Self::Shrink => "shrink",
        }
    }
}

pub(super) struct Writer<H: StoreGenerations> {
    generations: H,
    storage: H::Store,
    cluster_id: ClusterId,
    durable: watch::Receiver<Option<LogId>>,
    mailbox: Mailbox,
    token: CancellationToken,
    runtime: Handle,
    limits: StoreLimits,
    volumes: Volumes,
    /// The bytes written since the size on disk was last checked.
    unchecked_bytes: u64,
    /// The size on disk right after the last rewrite. Unknown for a store that was opened at
    /// startup.
    compacted_bytes: Option<u64>,
    rewritten_at: Option<Instant>,
}

/// The components of a writer.
pub(super) struct WriterParts<H: StoreGenerations> {
    pub(super) generations: H,
    pub(super) storage: H::Store,
    pub(super) cluster_id: ClusterId,
    pub(super) durable: watch::Receiver<Option<LogId>>,
    pub(super) mailbox: Mailbox,
    pub(super) token: CancellationToken,
    pub(super) runtime: Handle,
    pub(super) limits: StoreLimits,
}

impl<H: StoreGenerations> Drop for Writer<H> {
    fn drop(&mut self) {
        self.mailbox.close();
    }
}

impl<H: StoreGenerations> Writer<H> {
    pub(super) fn new(parts: WriterParts<H>) -> Self {
        let WriterParts {
            generations,
            storage,
            cluster_id,
            durable,
            mailbox,
            token,
            runtime,
            limits,
        } = parts;
        Self {
            generations,
            storage,
            cluster_id,
            durable,
            mailbox,
            token,
            runtime,
            limits,
            volumes: Volumes::default(),
            unchecked_bytes: 0,
            compacted_bytes: None,
            rewritten_at: None,
        }
    }

    /// Runs until the process stops and the queue is empty.
    pub(super) fn run(mut self) {
        while let Some(work) = self.next() {
            match work {
                NextAction::Work(Work::Apply(batch)) => self.apply(batch),
                NextAction::Work(Work::Replace(state)) => {
                    self.rewrite(state, RewriteReason::Replaced)
                }
                NextAction::Work(Work::Flush(sender)) => {
                    self.flush();
                    let _ = sender.send(());
                }
                NextAction::Missed => self.catch_up(),
            }
        }
        self.flush_storage();
    }

    fn next(&mut self) -> Option<NextAction> {
        loop {
            let is_stopping = self.token.is_cancelled() || self.mailbox.is_closed();
            let due = self.mailbox.remaining_linger(self.limits.linger);
            if (is_stopping || due == Some(Duration::ZERO))
                && let Some(work) = self.mailbox.pop()
            {
                return Some(NextAction::Work(work));
            }
            if is_stopping {
                return None;
            }
            let needs_rewrite = self.mailbox.needs_rewrite();
            let remaining_backoff = self.remaining_backoff();
            if needs_rewrite && remaining_backoff.is_zero() {
                return Some(NextAction::Missed);
            }
            let mailbox = &self.mailbox;
            let token = &self.token;
            let wait = due.into_iter().chain(needs_rewrite.then_some(remaining_backoff)).min();
            self.runtime.block_on(async {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = mailbox.arrived() => {}
                    () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                }
            });
        }
    }

    /// The time until the next rewrite is allowed.
    fn remaining_backoff(&self) -> Duration {
        self.rewritten_at.map_or(Duration::ZERO, |at| REWRITE_BACKOFF.saturating_sub(at.elapsed()))
    }

    /// Writes a batch, merged with the queued batches after it that are also durable.
    fn apply(&mut self, first: Batch) {
        if !self.wait_until_durable(first.after.position.log_id) {
            return self.mailbox.request_rewrite(first.after);
        }
        let mut merged = MergedRows::default();
        merged.add(&first.changes);
        let mut after = first.after;
        for _ in 1..MERGED_BATCHES_MAX {
            let durable = *self.durable.borrow();
            let Some(batch) =
                self.mailbox.pop_batch(|batch| can_contain(durable, batch.after.position.log_id))
            else {
                break;
            };
            merged.add(&batch.changes);
            after = batch.after;
        }
        let bytes = merged.bytes;
        failpoint!("store.batch.merged");
        if let Err(error) = self.write(&merged.rows, &after) {
            return self.handle_failure(&error, after);
        }
        failpoint!("store.batch.written");
        metrics::counter!(STORE_WRITES).increment(1);
        report_index(&after);
        self.shrink_if_bloated(bytes, after);
    }

    fn write(&mut self, rows: &[Row], after: &PositionedView) -> Result<(), StoreError> {
        let meta = self.meta(after);
        self.storage.write(rows, Some(&meta))?;
        self.volumes.record_write(self.storage.volume(), after.view.revision());
        Ok(())
    }

    /// Rewrites the store if too little of its size is live data.
    fn shrink_if_bloated(&mut self, written: usize, state: PositionedView) {
        self.unchecked_bytes += written as u64;
        if self.unchecked_bytes < self.limits.floor_bytes / 4 {
            return;
        }
        self.unchecked_bytes = 0;
        let disk = self.generations.store_bytes();
        // Most objects compress to about half their size.
        let compacted =
            *self.compacted_bytes.get_or_insert_with(|| changelog::live_bytes(&state.view) / 2);
        if disk >= self.limits.floor_bytes && is_bloated(disk, compacted) {
            self.rewrite(state, RewriteReason::Shrink);
        }
    }

    fn catch_up(&mut self) {
        if let Some(state) = self.mailbox.take_pending_rewrite() {
            self.rewritten_at = Some(Instant::now());
            self.rewrite(state, RewriteReason::Missed);
        }
    }

    /// Catches up and flushes, so that a stopping server leaves a store that needs no replay.
    fn flush(&mut self) {
        self.catch_up();
        self.flush_storage();
    }

    fn flush_storage(&mut self) {
        if let Err(error) = self.storage.flush() {
            tracing::warn!(%error, "failed to flush the state store");
        }
    }

    fn handle_failure(&mut self, error: &StoreError, state: PositionedView) {
        metrics::counter!(STORE_FAILURES).increment(1);
        tracing::error!(%error, "failed to write the state store; will retry later");
        self.rewritten_at = Some(Instant::now());
        self.mailbox.request_rewrite(state);
    }

    /// Writes the whole state, and the changes that arrive meanwhile, into a new generation, and
    /// swaps it in. The old one stays current until then, if the disk has space for both.
    fn rewrite(&mut self, state: PositionedView, reason: RewriteReason) {
        match self.ensure_space(&state) {
            Ok(true) => {}
            Ok(false) => return self.postpone(state),
            Err(error) => return self.handle_failure(&error, state),
        }
        let mut concurrent = ConcurrentChanges {
            after: state.clone(),
            merged: MergedRows::default(),
            has_changes: false,
        };
        let written = self.write_generation(&state, reason, &mut concurrent);
        match written {
            Ok(RewriteOutcome::Complete(new_store, mut volumes)) => {
                metrics::counter!(STORE_REWRITES, "reason" => reason.as_str()).increment(1);
                drop(std::mem::replace(&mut self.storage, new_store));
                volumes.record_write(self.storage.volume(), concurrent.after.view.revision());
                self.volumes = volumes;
                self.compacted_bytes = Some(self.generations.store_bytes());
                report_index(&concurrent.after);
            }
            Ok(RewriteOutcome::Abandoned) if reason == RewriteReason::Shrink => {
                self.write_to_old_generation(concurrent)
            }
            Ok(RewriteOutcome::Abandoned) => self.mailbox.request_rewrite(concurrent.after),
            Err(error) => self.handle_failure(&error, concurrent.after),
        }
        failpoint!("store.generation.swapped");
        self.generations.remove_others();
    }

    /// Whether a new generation fits, leaving the spare space. If not, the current one is deleted
    /// first: it is only a copy, whereas a full disk blocks all writes.
    fn ensure_space(&mut self, state: &PositionedView) -> Result<bool, StoreError> {
        // Typical data compresses to about half, but incompressible data takes nearly one and a
        // half times its size in sled.
        let max_bytes = changelog::live_bytes(&state.view) / 2 * 3;
        let needed = max_bytes.saturating_add(self.limits.spare_bytes);
        if self.generations.free_bytes() >= needed {
            return Ok(true);
        }
        if !self.storage.is_empty()? {
            let empty = self.generations.create()?;
            self.generations.adopt()?;
            drop(std::mem::replace(&mut self.storage, empty));
            self.volumes = Volumes::default();
            self.generations.remove_others();
        }
        Ok(self.generations.free_bytes() >= needed)
    }

    fn postpone(&mut self, state: PositionedView) {
        tracing::warn!(
            "the state store does not fit on the disk, so its rewrite is postponed; the next start will take longer"
        );
        self.rewritten_at = Some(Instant::now());
        self.mailbox.request_rewrite(state);
    }

    fn write_generation(
        &mut self,
        state: &PositionedView,
        reason: RewriteReason,
        concurrent: &mut ConcurrentChanges,
    ) -> Result<RewriteOutcome<H::Store>, StoreError> {
        let mut new_store = self.generations.create()?;
        failpoint!("store.generation.made");
        let first_reused =
            if reason == RewriteReason::Shrink { self.first_reusable_volume(state) } else { None };
        let is_written = match first_reused {
            Some(VolumeStart { after, .. }) => self.write_rows(
                &mut new_store,
                changelog::rows_until(&state.view, after),
                reason,
                concurrent,
            )?,
            None => {
                self.write_rows(&mut new_store, changelog::rows(&state.view), reason, concurrent)?
            }
        };
        if !is_written {
            return Ok(RewriteOutcome::Abandoned);
        }
        let volumes = match first_reused {
            Some(VolumeStart { volume, .. }) => self
                .volumes
                .renumbered_from(volume, new_store.reuse_volumes(&mut self.storage, volume)?),
            None => Volumes::after_rewrite(new_store.volume(), state.view.revision()),
        };
        failpoint!("store.generation.rows-written");
        concurrent.drain(&self.mailbox, self.limits.waiting_bytes_max);
        // A snapshot is durable by itself, but changes from the log must first be durable in the
        // log.
        let from_log = reason != RewriteReason::Replaced || concurrent.has_changes;
        if from_log && !self.wait_until_durable(concurrent.after.position.log_id) {
            return Ok(RewriteOutcome::Abandoned);
        }
        let rows = std::mem::take(&mut concurrent.merged).rows;
        new_store.write(&rows, Some(&self.meta(&concurrent.after)))?;
        failpoint!("store.generation.described");
        new_store.flush()?;
        failpoint!("store.generation.flushed");
        self.generations.adopt()?;
        failpoint!("store.generation.adopted");
        Ok(RewriteOutcome::Complete(new_store, volumes))
    }

    /// The first volume from which on all rows belong to the retained history. Those volumes are
    /// reused as they are, and only earlier data is rewritten. `None` while the history has trimmed
    /// events, because the volumes hold every version of those objects in full, without a limit.
    fn first_reusable_volume(&self, state: &PositionedView) -> Option<VolumeStart> {
        if state.view.history().has_trimmed() {
            return None;
        }
        self.volumes.last_starting_before(changelog::oldest_event_revision(&state.view))
    }

    /// Writes the rows to the new generation. Returns `false` if the rewrite was abandoned.
    fn write_rows(
        &self,
        new_store: &mut H::Store,
        rows: impl Iterator<Item = Row>,
        reason: RewriteReason,
        concurrent: &mut ConcurrentChanges,
    ) -> Result<bool, StoreError> {
        let mut chunk = Vec::with_capacity(REWRITE_BATCH_ROWS_MAX);
        let mut bytes = 0;
        for row in rows {
            bytes += row.value.as_ref().map_or(0, |value| value.len());
            chunk.push(row);
            if chunk.len() == REWRITE_BATCH_ROWS_MAX || bytes >= REWRITE_BATCH_BYTES_MAX {
                new_store.write(&chunk, None)?;
                bytes = 0;
                chunk.clear();
                concurrent.drain(&self.mailbox, self.limits.waiting_bytes_max);
                if self.should_abandon(reason) {
                    return Ok(false);
                }
            }
        }
        new_store.write(&chunk, None)?;
        Ok(true)
    }

    /// Whether a rewrite in progress is obsolete, or would delay a shutdown.
    fn should_abandon(&self, reason: RewriteReason) -> bool {
        let stopping = self.token.is_cancelled()
            || (reason == RewriteReason::Shrink && self.mailbox.has_pending_flush());
        stopping || self.mailbox.has_pending_replacement()
    }

    /// After an abandoned shrink, writes the changes that arrived meanwhile to the old generation,
    /// which is otherwise complete.
    fn write_to_old_generation(&mut self, concurrent: ConcurrentChanges) {
        if !concurrent.has_changes {
            return;
        }
        if !self.wait_until_durable(concurrent.after.position.log_id) {
            return self.mailbox.request_rewrite(concurrent.after);
        }
        if let Err(error) = self.write(&concurrent.merged.rows, &concurrent.after) {
            self.handle_failure(&error, concurrent.after);
        }
    }

    fn meta(&self, state: &PositionedView) -> Vec<u8> {
        Meta::new(&self.cluster_id, &state.position, &state.view).encode_to_vec()
    }

    /// Waits until the log has the entry on disk. Entries may be applied before that, but must not
    /// reach the store. Returns `false` if the log stops first.
    fn wait_until_durable(&mut self, log_id: Option<LogId>) -> bool {
        if can_contain(*self.durable.borrow(), log_id) {
            return true;
        }
        let durable = &mut self.durable;
        let token = &self.token;
        self.runtime.block_on(async {
            tokio::select! {
                reached = durable.wait_for(|durable| can_contain(*durable, log_id)) => reached.is_ok(),
                () = token.cancelled() => false,
            }
        })
    }
}

enum NextAction {
    Work(Work),
    /// Changes were dropped, so the store must be rewritten.
    Missed,
}

enum RewriteOutcome<S> {
    Complete(S, Volumes),
    Abandoned,
}

/// The changes that arrive while a generation is being written.
struct ConcurrentChanges {
    after: PositionedView,
    merged: MergedRows,
    has_changes: bool,
}

impl ConcurrentChanges {
    /// Moves batches out of the mailbox, up to the limit. The rest stays in the mailbox, which has
    /// its own limit.
    fn drain(&mut self, mailbox: &Mailbox, bytes_max: usize) {
        while self.merged.bytes < bytes_max {
            let Some(batch) = mailbox.pop_batch(|_| true) else { return };
            self.merged.add(&batch.changes);
            self.after = batch.after;
            self.has_changes = true;
        }
    }
}

/// Whether the store should be rewritten to drop overwritten rows: when it is twice the size of a
/// fresh one. The history's volumes are reused then, so each written row causes at most one extra
/// row write.
fn is_bloated(disk_bytes: u64, compacted_bytes: u64) -> bool {
    disk_bytes > 2 * compacted_bytes
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn report_index(state: &PositionedView) {
    metrics::gauge!(STORE_INDEX).set(state.position.log_id.map_or(0, |id| id.index) as f64);
}

/// The rows of several batches, in order. The last row of a key wins.
#[derive(Default)]
struct MergedRows {
    rows: Vec<Row>,
    bytes: usize,
}

impl MergedRows {
    fn add(&mut self, changes: &[Change]) {
        for row in changes.iter().map(changelog::change_row) {
            self.bytes += row.key.len() + row.value.as_ref().map_or(0, |value| value.len());
            self.rows.push(row);
        }
    }
}

#[cfg(test)]
mod tests;
