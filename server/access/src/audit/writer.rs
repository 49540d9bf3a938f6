//! The writer thread of the audit log. It takes batches from the queue, serializes them, and writes
//! each with one fsync.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use boss_base::{clock::Clock, journal::Journal, metric_definitions::server as metric};
use boss_proto::kind::Kind;
use boss_raft_state::Position;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::{
    Settings, WhenFull, WriterState,
    lines::Lines,
    record::{self, Item},
    refusals::CallerRejections,
    waiting::Load,
};

/// The maximum number of items in a batch.
const BATCH_MAX: usize = 4_096;
/// How long a batch waits for more items to share its fsync. No request waits for the fsync, and
/// frequent ones would compete with the Raft log for the disk. After a crash, lost write records
/// are replayed from the Raft log, but the latest rejections are not.
const LINGER: Duration = Duration::from_millis(200);
/// How often a lingering batch is checked for being full, because a busy server could fill the
/// queue within one linger period.
const LINGER_STEP: Duration = Duration::from_millis(25);
/// The delay between attempts of a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of bytes of rotated files compressed at once. This takes a few milliseconds, during
/// which records are queued.
const COMPRESS_STEP_BYTES: u64 = 4 << 20;
/// The delay between attempts of a failed compression.
const COMPRESS_RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often an idle writer checks for shutdown.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Writer {
    journal: Journal,
    items: mpsc::Receiver<Item>,
    state: Arc<WriterState>,
    clock: Arc<dyn Clock>,
    when_full: WhenFull,
    redact: Vec<Kind>,
    position: Position,
    /// The number of dropped records already reported in the log.
    reported_dropped: u64,
    /// The monotonic time before which compression is not retried.
    compress_after: Duration,
}

impl Writer {
    /// Opens the files. Also returns the position of the last recorded entry.
    pub(super) fn open(
        settings: Settings,
        items: mpsc::Receiver<Item>,
        state: Arc<WriterState>,
        clock: Arc<dyn Clock>,
    ) -> io::Result<(Self, Position)> {
        let Settings { directory, limits, when_full, redact, .. } = settings;
        let journal = Journal::open(&directory, &format!("{:016x}", clock.random_u64()), limits)?;
        let position = journal.last_line_at_open().and_then(position_of).unwrap_or_default();
        state.set_head(journal.chain(), journal.head());
        Ok((
            Self {
                journal,
                items,
                state,
                clock,
                when_full,
                redact,
                position,
                reported_dropped: 0,
                compress_after: Duration::ZERO,
            },
            position,
        ))
    }

    /// Writes until the server stops and the queue is empty.
    pub(super) async fn run(mut self, exported: watch::Sender<Position>, token: CancellationToken) {
        loop {
            let batch = self.next_batch(&token).await;
            self.compress();
            let is_idle = batch.is_empty();
            let is_done = is_idle && (token.is_cancelled() || self.items.is_closed());
            let suppressed = self.suppressed(is_done);
            if !is_idle || !suppressed.is_empty() {
                self.write_batch(batch, &suppressed, &token).await;
                exported.send_if_modified(|position| {
                    let moved = self.position > *position;
                    *position = (*position).max(self.position);
                    moved
                });
            }
            if is_idle {
                self.skip_dropped(&exported);
            }
            if is_done {
                return;
            }
        }
    }

    /// Returns the suppressed rejections to report, once a second and at shutdown.
    fn suppressed(&self, is_done: bool) -> Vec<CallerRejections> {
        let mut refusals = self.state.refusals();
        if is_done {
            refusals.take_suppressed()
        } else {
            refusals.end_interval(self.clock.unix_millis())
        }
    }

    async fn write_batch(
        &mut self,
        batch: Vec<Item>,
        suppressed: &[CallerRejections],
        token: &CancellationToken,
    ) {
        let bytes: usize = batch.iter().map(Item::bytes).sum();
        let calls = Load::from_items(&batch);
        let mut lines = self.lines(&batch);
        let now_ms = self.clock.unix_millis();
        // The last line must have the latest position.
        suppressed.iter().for_each(|refused| {
            lines.push(&record::write_suppressed(self.position, refused, now_ms))
        });
        self.write(&lines, token).await;
        self.state.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.state.pending_calls.remove(calls);
    }

    async fn next_batch(&mut self, token: &CancellationToken) -> Vec<Item> {
        let items = &mut self.items;
        let mut batch = Vec::new();
        let mut lingered = Duration::ZERO;
        let _ =
            tokio::time::timeout(IDLE_POLL_INTERVAL, items.recv_many(&mut batch, BATCH_MAX)).await;
        loop {
            while batch.len() < BATCH_MAX
                && let Ok(item) = items.try_recv()
            {
                batch.push(item);
            }
            // A full batch does not linger, because more items are probably queued.
            let is_full = batch.len() >= BATCH_MAX;
            if batch.is_empty() || is_full || lingered >= LINGER || token.is_cancelled() {
                return batch;
            }
            tokio::select! {
                () = tokio::time::sleep(LINGER_STEP) => lingered += LINGER_STEP,
                () = token.cancelled() => {}
            }
        }
    }

    fn lines<'a>(&mut self, batch: &'a [Item]) -> Lines<'a> {
        let mut lines = Lines::default();
        let dropped = self.state.dropped.load(Ordering::Relaxed);
        if dropped > self.reported_dropped {
            lines.push(&record::write_dropped(
                self.position,
                dropped - self.reported_dropped,
                self.clock.unix_millis(),
            ));
            self.reported_dropped = dropped;
        }
        for item in batch {
            match item {
                Item::Call(call) => lines.push(&call.write(self.position)),
                // Replayed after a restart, and already recorded.
                Item::Entry(entry) if entry.position <= self.position => {}
                Item::Entry(entry) => {
                    self.position = entry.position;
                    entry.write(&self.redact, &mut lines);
                }
                Item::Gap(to) if *to <= self.position => {}
                Item::Gap(to) => {
                    lines.push(&record::write_gap(self.position, *to, self.clock.unix_millis()));
                    self.position = *to;
                }
            }
        }
        lines
    }

    /// Appends the lines, retrying until that succeeds or they are dropped.
    async fn write(&mut self, lines: &Lines<'_>, token: &CancellationToken) {
        loop {
            let Err(error) = self.journal.append(lines.iter()) else {
                if self.state.failing.load(Ordering::Relaxed) {
                    tracing::info!("the audit log is writable again");
                    self.state.set_problem(String::new());
                    metrics::gauge!(metric::AUDIT_FAILING).set(0.0);
                }
                metrics::counter!(metric::AUDIT_RECORDS).increment(lines.count());
                return self.state.set_head(self.journal.chain(), self.journal.head());
            };
            if !self.state.failing.load(Ordering::Relaxed) {
                tracing::error!(%error, "failed to write the audit log");
            }
            self.state.set_problem(error.to_string());
            metrics::gauge!(metric::AUDIT_FAILING).set(1.0);
            if self.when_full == WhenFull::Drop || token.is_cancelled() {
                return self.state.drop_records(lines.count());
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY_DELAY) => {}
                () = token.cancelled() => {}
            }
        }
    }

    /// Compresses a small part of the rotated files. It runs on this thread, which owns the files.
    /// A failure loses no records and only costs disk space.
    fn compress(&mut self) {
        let now = self.clock.monotonic();
        if now < self.compress_after {
            return;
        }
        if let Err(error) = self.journal.compress(COMPRESS_STEP_BYTES) {
            tracing::warn!(%error, "compressing an audit file failed; will retry later");
            self.compress_after = now + COMPRESS_RETRY_DELAY;
        }
    }

    /// Advances the exported position past dropped entries once the queue is empty, so that Raft
    /// does not wait for them.
    fn skip_dropped(&mut self, exported: &watch::Sender<Position>) {
        let last_dropped = self.state.last_dropped();
        if last_dropped > self.position {
            self.position = last_dropped;
            exported.send_replace(self.position);
        }
    }
}

/// Parses the log position of a record.
fn position_of(line: &str) -> Option<Position> {
    let value: serde_json::Value = serde_json::from_str(line).ok()?;
    Some(Position { term: value.get("term")?.as_u64()?, index: value.get("index")?.as_u64()? })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use boss_base::clock::SystemClock;
    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn a_full_batch_does_not_linger() {
        const BATCHES: u32 = 10;
        let directory = tempfile::tempdir().unwrap();
        let (queue, items) = mpsc::channel(2 * BATCH_MAX);
        let settings = Settings::in_dir(directory.path().join("audit"));
        let (mut writer, _) =
            Writer::open(settings, items, Arc::default(), Arc::new(SystemClock)).unwrap();
        let token = CancellationToken::new();
        let send = |count: usize| {
            (0..count).for_each(|_| queue.try_send(Item::Gap(Position::default())).unwrap())
        };
        send(BATCH_MAX / 2);
        let started = SystemClock.monotonic();
        for _ in 0..BATCHES {
            let mut next = pin!(writer.next_batch(&token));
            assert!(poll!(&mut next).is_pending(), "a half-full batch should linger");
            send(BATCH_MAX);
            assert_eq!(next.await.len(), BATCH_MAX);
        }
        let elapsed = SystemClock.monotonic().saturating_sub(started);
        assert!(elapsed < LINGER * BATCHES, "{elapsed:?}");
    }
}
