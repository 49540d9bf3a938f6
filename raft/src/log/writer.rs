//! The log's writer thread: drains the queue, writes one batch, syncs once, and then notifies the
//! callers.
//!
//! A failed write or sync is never retried, because the state of the page cache is unknown
//! afterwards. The process exits instead.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::{
    bugs::{self, Bug},
    cached,
    clock::Clock,
};
use futures_util::future::BoxFuture;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    index::{Index, Location, can_contain},
    record::{self, Record, Summary},
    segment::{self, Format, NewSegment, Owner, Segment},
};
use crate::{
    disk::{self, DiskSpace},
    failpoints::failpoint,
    metric_definitions::{LOG_BATCH_RECORDS, LOG_BYTES_WRITTEN, LOG_SYNC_SECONDS},
    types::{Entry, LogId, TypeConfig, Vote},
};

/// The maximum size of a batch. A larger one would only delay its first write.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The segment size while the disk is full. One holds thousands of votes, and the reserve holds
/// hundreds of such segments.
const FULL_DISK_SEGMENT_BYTES: u64 = 256 << 10;

/// The number of records by which acknowledgements may run ahead of the disk when
/// [`Bug::AckBeforeFsync`] is enabled.
const ACK_AHEAD_RECORDS: u64 = 64;

/// The disk operations of the log, as a trait so that tests can inject faults.
pub trait Disk: Send + 'static {
    /// Writes all bytes at the offset.
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes what was written durable.
    fn sync(&mut self, file: &File) -> io::Result<()>;
    /// An optional delay before a batch is written. Only tests and simulations use one.
    fn before_batch(&mut self, _batch: PendingBatch<'_>) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// A batch that is about to be written.
#[derive(Debug, Clone, Copy)]
pub struct PendingBatch<'a> {
    /// The segment file.
    pub file: &'a File,
    /// The offset in the file.
    pub offset: u64,
    /// The encoded records.
    pub bytes: &'a [u8],
}

impl Disk for Box<dyn Disk> {
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.as_mut().write_at(file, bytes, offset)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        self.as_mut().sync(file)
    }

    fn before_batch(&mut self, batch: PendingBatch<'_>) -> Option<BoxFuture<'static, ()>> {
        self.as_mut().before_batch(batch)
    }
}

/// The real disk.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemDisk;

impl Disk for SystemDisk {
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        file.sync_data()
    }
}

/// A request to the writer thread. Requests are processed in order.
pub(super) enum Job {
    Append(Vec<Entry>, IOFlushed<TypeConfig>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
    Truncate(Option<LogId>, oneshot::Sender<io::Result<()>>),
    Purge(LogId),
    /// Writes everything that is pending, including the latest commit marker.
    Flush(oneshot::Sender<io::Result<()>>),
    /// Flushes and then stops the writer.
    Close(oneshot::Sender<io::Result<()>>),
}

impl Job {
    fn into_completion(self) -> Option<Completion> {
        match self {
            Self::Append(_, callback) => Some(Completion::Flushed(callback)),
            Self::Vote(_, done)
            | Self::Truncate(_, done)
            | Self::Flush(done)
            | Self::Close(done) => Some(Completion::Done(done)),
            Self::Purge(_) => None,
        }
    }
}

/// The state that the writer thread shares with readers.
pub(super) struct SharedLogState {
    index: Mutex<Index>,
    segments: Mutex<BTreeMap<u64, Arc<Segment>>>,
}

impl SharedLogState {
    pub(super) fn new(index: Index, segments: BTreeMap<u64, Arc<Segment>>) -> Self {
        Self { index: Mutex::new(index), segments: Mutex::new(segments) }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        // No panic while the lock is held can leave the index inconsistent.
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn segments(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Segment>>> {
        self.segments.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state of the writer thread.
pub(super) struct Writer<D> {
    pub(super) dir: PathBuf,
    pub(super) owner: Owner,
    pub(super) segment_bytes: u64,
    pub(super) disk_space: DiskSpace,
    pub(super) disk: D,
    pub(super) jobs: mpsc::Receiver<Job>,
    pub(super) shared: Arc<SharedLogState>,
    pub(super) durable: watch::Sender<Option<LogId>>,
    pub(super) failure: watch::Sender<Option<String>>,
    pub(super) segment: Option<Arc<Segment>>,
    pub(super) offset: u64,
    pub(super) sequence: u64,
    /// The vote and the markers according to the records written so far. The index may be ahead of
    /// them.
    pub(super) written: Summary,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) batch: Batch,
    /// Held until the last byte is written, so that no other process opens the log earlier.
    pub(super) _lock: File,
}

/// The records and completions that wait for the next sync.
#[derive(Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    records: u64,
    locations: Vec<(LogId, Location)>,
    purged: bool,
    completions: Vec<Completion>,
}

enum Completion {
    Flushed(IOFlushed<TypeConfig>),
    Done(oneshot::Sender<io::Result<()>>),
}

impl Completion {
    fn send(self, result: io::Result<()>) {
        match self {
            Self::Flushed(callback) => callback.io_completed(result),
            // The caller may have gone away.
            Self::Done(sender) => drop(sender.send(result)),
        }
    }
}

impl<D: Disk> Writer<D> {
    /// Runs until every sender is dropped or the disk fails.
    pub(super) async fn run(mut self) {
        while let Some(job) = self.jobs.recv().await {
            let result = self.fill_batch(job);
            if let Some(before_batch) = self.before_batch() {
                before_batch.await;
            }
            if let Err(error) = result.and_then(|()| self.commit()) {
                self.fail(&error);
                return;
            }
        }
    }

    fn before_batch(&mut self) -> Option<BoxFuture<'static, ()>> {
        let file = &self.segment.as_ref()?.file;
        self.disk.before_batch(PendingBatch { file, offset: self.offset, bytes: &self.batch.bytes })
    }

    /// Adds the job, and those queued behind it, to the batch.
    fn fill_batch(&mut self, job: Job) -> io::Result<()> {
        self.add(job)?;
        while self.batch.bytes.len() < BATCH_BYTES_MAX {
            let Ok(job) = self.jobs.try_recv() else { break };
            self.add(job)?;
        }
        Ok(())
    }

    fn add(&mut self, job: Job) -> io::Result<()> {
        match job {
            Job::Append(entries, callback) => {
                for entry in entries {
                    self.add_record(&Record::Entry(entry))?;
                }
                self.batch.completions.push(Completion::Flushed(callback));
            }
            Job::Vote(vote, reply) => {
                if !bugs::on(Bug::VoteNotPersisted) {
                    self.add_record(&Record::Vote(vote))?;
                }
                self.batch.completions.push(Completion::Done(reply));
            }
            Job::Truncate(last_kept, reply) => {
                self.add_record(&Record::Truncated(last_kept))?;
                self.batch.completions.push(Completion::Done(reply));
            }
            Job::Purge(up_to) => self.add_record(&Record::Purged(up_to))?,
            Job::Flush(reply) => self.batch.completions.push(Completion::Done(reply)),
            Job::Close(reply) => {
                // Jobs that are already queued are still written.
                self.jobs.close();
                self.batch.completions.push(Completion::Done(reply));
            }
        }
        Ok(())
    }

    /// Adds a record, and starts a new segment if it does not fit in the current one.
    fn add_record(&mut self, record: &Record) -> io::Result<()> {
        let frame_bytes = record::frame_bytes_max(record);
        if frame_bytes > record::FRAME_BYTES_MAX {
            // A leader with a newer build may have higher limits. The next start would mistake the
            // record for a torn write and truncate it.
            return Err(io::Error::other(format!(
                "this build cannot read a record of {frame_bytes} bytes, so it is not written"
            )));
        }
        let required_bytes =
            (self.batch.bytes.len() + frame_bytes + record::SUMMARY_FRAME_BYTES_MAX) as u64;
        let format = self.format_for(frame_bytes);
        let fits = self.segment.as_ref().is_some_and(|segment| {
            segment.format == format && self.offset + required_bytes <= segment.bytes
        });
        if !fits {
            self.roll(frame_bytes as u64, format)?;
        } else if self.is_segment_empty() {
            // A crash happened between the segment's creation and its first sync. Without its own
            // summary the segment would lose the vote once older segments are deleted.
            self.push(&Record::Summary(self.written.clone()));
        }
        self.push(record);
        Ok(())
    }

    /// The format for the next record. It never reverts to the older one, or each segment would end
    /// early at its first large record.
    fn format_for(&self, frame_bytes: usize) -> Format {
        if frame_bytes > record::SMALL_FRAME_BYTES_MAX {
            return Format::LargeRecords;
        }
        self.segment.as_ref().map_or(Format::SmallRecords, |segment| segment.format)
    }

    /// Whether the current segment has no records yet.
    fn is_segment_empty(&self) -> bool {
        self.batch.bytes.is_empty()
            && self.segment.as_ref().is_some_and(|segment| self.offset == segment.records_offset)
    }

    fn push(&mut self, record: &Record) {
        let Some(segment) = &self.segment else { return };
        let start = self.batch.bytes.len();
        record::encode(record, self.sequence, segment.salt, 0, &mut self.batch.bytes);
        self.sequence += 1;
        self.batch.records += 1;
        let frame_bytes =
            u32::try_from(self.batch.bytes.len() - start).expect("a record is far below 4 GiB");
        let location = Location {
            segment: segment.first_sequence,
            offset: self.offset + start as u64,
            frame_bytes,
        };
        self.track_record(record, location);
    }

    fn track_record(&mut self, record: &Record, location: Location) {
        let written = &mut self.written;
        match record {
            Record::Entry(entry) => {
                self.batch.locations.push((entry.log_id, location));
                written.last = Some(entry.log_id);
            }
            Record::Truncated(last_kept) => written.last = *last_kept,
            Record::Purged(up_to) => {
                self.batch.purged = true;
                written.purged = Some(*up_to);
                // Compare by index, as everywhere: uncommitted entries of a later term may end
                // before the snapshot.
                if written.last.is_none_or(|last| last.index < up_to.index) {
                    written.last = Some(*up_to);
                }
            }
            Record::Committed(id) => written.committed = *id,
            Record::Vote(vote) => written.vote = Some(*vote),
            Record::Summary(_) => {}
        }
    }

    /// Finishes this segment and starts the next one with a summary record.
    fn roll(&mut self, record_bytes: u64, format: Format) -> io::Result<()> {
        // Completions stay pending, because they must wait until all their records are durable.
        self.write_batch()?;
        // Leave space for the header and the summary, however small the configured size is.
        let segment = self.create_segment(record_bytes + 4_096, format)?;
        self.shared.segments().insert(segment.first_sequence, Arc::clone(&segment));
        self.offset = segment.records_offset;
        self.segment = Some(segment);
        self.push(&Record::Summary(self.written.clone()));
        Ok(())
    }

    /// Creates a segment of at least `bytes_min`, releasing the disk reserve if necessary. A failed
    /// creation can be retried, because no record was written to the file.
    fn create_segment(&self, bytes_min: u64, format: Format) -> io::Result<Arc<Segment>> {
        let create = |bytes: u64| {
            let new =
                NewSegment { first_sequence: self.sequence, format, bytes: bytes.max(bytes_min) };
            Segment::create(&self.dir, &self.owner, new)
        };
        if self.disk_space.is_full() {
            return match create(FULL_DISK_SEGMENT_BYTES) {
                Err(error)
                    if disk::is_disk_full_error(&error) && self.disk_space.release_reserve() =>
                {
                    create(FULL_DISK_SEGMENT_BYTES)
                }
                created => created,
            };
        }
        match create(self.segment_bytes) {
            Err(error) if disk::is_disk_full_error(&error) && self.disk_space.release_reserve() => {
                create(FULL_DISK_SEGMENT_BYTES)
            }
            created => created,
        }
    }

    /// Makes the batch durable and notifies the callers.
    fn commit(&mut self) -> io::Result<()> {
        let committed = self.shared.index().committed;
        // The core marks an entry committed as soon as it is queued, which may be after this batch.
        // A marker beyond the last entry would make a restart apply entries that do not exist.
        let is_written = can_contain(self.written.last, committed);
        if is_written && committed != self.written.committed && self.segment.is_some() {
            self.add_record(&Record::Committed(committed))?;
        }
        if bugs::on(Bug::AckBeforeFsync) {
            self.batch.completions.drain(..).for_each(|completion| completion.send(Ok(())));
            // Written data survives a process kill in the page cache, so the injected bug must
            // delay the write as well as the sync.
            if self.batch.records < ACK_AHEAD_RECORDS {
                return Ok(());
            }
        }
        self.write_batch()?;
        if std::mem::take(&mut self.batch.purged) {
            self.reclaim()?;
        }
        for completion in self.batch.completions.drain(..) {
            completion.send(Ok(()));
        }
        Ok(())
    }

    fn write_batch(&mut self) -> io::Result<()> {
        let Some(segment) = self.segment.as_ref().filter(|_| !self.batch.bytes.is_empty()) else {
            return Ok(());
        };
        failpoint!("log.batch.encoded");
        self.disk.write_at(&segment.file, &self.batch.bytes, self.offset)?;
        failpoint!("log.batch.written");
        let started_at = self.clock.monotonic();
        self.disk.sync(&segment.file)?;
        failpoint!("log.batch.synced");
        let elapsed = self.clock.monotonic().saturating_sub(started_at);
        cached!(histogram LOG_SYNC_SECONDS).record(elapsed.as_secs_f64());
        cached!(histogram LOG_BATCH_RECORDS).record(self.batch.records as f64);
        cached!(counter LOG_BYTES_WRITTEN).increment(self.batch.bytes.len() as u64);
        self.offset += self.batch.bytes.len() as u64;
        self.batch.bytes.clear();
        self.batch.records = 0;
        self.publish();
        Ok(())
    }

    fn publish(&mut self) {
        let mut index = self.shared.index();
        for (id, location) in self.batch.locations.drain(..) {
            index.set_location(id, location);
        }
        index.evict();
        drop(index);
        self.durable.send_if_modified(|durable| {
            std::mem::replace(durable, self.written.last) != self.written.last
        });
    }

    /// Removes the segments before the oldest one that still holds a live entry. The purge marker
    /// is durable by now.
    fn reclaim(&mut self) -> io::Result<()> {
        let Some(current) = self.segment.as_ref().map(|segment| segment.first_sequence) else {
            return Ok(());
        };
        let Some(oldest_live) = self.oldest_live(current) else { return Ok(()) };
        let obsolete: Vec<_> = {
            let mut segments = self.shared.segments();
            let live = segments.split_off(&oldest_live);
            std::mem::replace(&mut *segments, live).into_values().collect()
        };
        // Remove the oldest first. File systems preserve the order, so a crash leaves no gap.
        for segment in &obsolete {
            failpoint!("log.reclaim.before");
            std::fs::remove_file(&segment.path)?;
            failpoint!("log.reclaim.removed");
        }
        if obsolete.is_empty() { Ok(()) } else { segment::sync_dir(&self.dir) }
    }

    /// The oldest segment that must be kept. Returns `None` while the index has dropped entries
    /// whose purge or truncation record is not written yet, because missing entries without such a
    /// record look like corruption. The next purge removes the remaining segments.
    fn oldest_live(&self, current: u64) -> Option<u64> {
        let index = self.shared.index();
        let is_ahead = index.purged() > self.written.purged || index.last() < self.written.last;
        (!is_ahead).then(|| index.oldest_segment().unwrap_or(current).min(current))
    }

    fn fail(&mut self, error: &io::Error) {
        let reason = format!("the log cannot be written: {error}");
        tracing::error!(%error, dir = %self.dir.display(), "the log cannot be written; stopping this server");
        self.failure.send_replace(Some(reason.clone()));
        self.jobs.close();
        let queued =
            std::iter::from_fn(|| self.jobs.try_recv().ok()).filter_map(Job::into_completion);
        for completion in self.batch.completions.drain(..).chain(queued) {
            completion.send(Err(io::Error::other(reason.clone())));
        }
    }
}
