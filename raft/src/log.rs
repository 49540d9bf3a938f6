//! The write-ahead log. It stores entries, the vote, and the commit and purge markers in fixed-size
//! segments, and makes them durable before acknowledging them.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod index;
mod memory;
mod open;
mod openraft_storage;
mod probe;
mod read;
mod record;
mod recovery;
mod segment;
mod writer;

use std::{io, sync::Arc};

use boss_base::{
    clock::Clock,
    stage_cpu::StageCpu,
    tasks::{OnExit, Tasks},
};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use index::can_contain;
pub use memory::MemoryLog;
pub use open::{OpenError, Options};
pub use probe::{Probe, probe};
pub use segment::{Owner, owner};
pub use writer::{Disk, PendingBatch, SystemDisk};

use crate::types::{LogId, Vote};
use index::Index;
use writer::{Batch, Job, SharedLogState, Writer};

/// The capacity of the writer's queue. A full queue applies backpressure to the core when the disk
/// is slow.
const JOBS_MAX: usize = 1_024;
/// The maximum bytes of entries in one read, and thus in one message to a peer. A slow link must
/// transfer this within a few election timeouts, which takes about 3 Mbit/s.
const READ_BYTES_MAX: usize = 512 << 10;

/// The log of one server. Clones share it.
#[derive(Clone)]
pub struct Log {
    shared: Arc<SharedLogState>,
    jobs: mpsc::Sender<Job>,
    durable: watch::Receiver<Option<LogId>>,
    failure: watch::Receiver<Option<String>>,
    tasks: Tasks,
}

impl Log {
    /// Opens the log and starts its writer.
    pub fn open(options: Options, clock: Arc<dyn Clock>, tasks: Tasks) -> Result<Self, OpenError> {
        Self::open_on(SystemDisk, options, clock, tasks)
    }

    /// Like [`Log::open`], but writes through the given disk.
    pub fn open_on(
        disk: impl Disk,
        options: Options,
        clock: Arc<dyn Clock>,
        tasks: Tasks,
    ) -> Result<Self, OpenError> {
        let dir = &options.dir;
        open::create_directory(dir)?;
        let lock = open::lock(dir)?;
        let recovered = recovery::recover(dir, &options.owner, Index::new(options.cache_bytes))?;
        if recovered.truncated_bytes > 0 {
            tracing::warn!(dir = %dir.display(), bytes = recovered.truncated_bytes, "truncated a torn write at the end of the log");
        }
        let (durable, durable_receiver) = watch::channel(recovered.index.last());
        let (failure, failure_receiver) = watch::channel(None);
        let (jobs, job_queue) = mpsc::channel(JOBS_MAX);
        let written = recovered.index.summary();
        let segment = recovered.segments.values().next_back().cloned();
        let shared = Arc::new(SharedLogState::new(recovered.index, recovered.segments));
        let writer = Writer {
            dir: dir.clone(),
            disk_space: options.disk_space,
            owner: options.owner,
            segment_bytes: options.segment_bytes.min(segment::BYTES_MAX),
            disk,
            jobs: job_queue,
            shared: Arc::clone(&shared),
            durable,
            failure,
            segment,
            offset: recovered.offset,
            sequence: recovered.sequence,
            written,
            clock,
            batch: Batch::default(),
            _lock: lock,
        };
        tasks
            .spawn_on_thread(
                "log-writer",
                OnExit::StopProcess,
                StageCpu::new("log").measure_future(Box::pin(writer.run())),
            )
            .map_err(OpenError::io(dir))?;
        Ok(Self { shared, jobs, durable: durable_receiver, failure: failure_receiver, tasks })
    }

    /// Subscribes to the last durable entry. A truncation moves it back before any later entry is
    /// written.
    #[must_use]
    pub fn durable(&self) -> watch::Receiver<Option<LogId>> {
        self.durable.clone()
    }

    /// Subscribes to the reason the log has failed, if it has.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.clone()
    }

    /// Bytes on disk of the entries after `index`.
    #[must_use]
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.shared.index().bytes_after(index)
    }

    /// The last entry that was purged because a snapshot covers it.
    #[must_use]
    pub fn purged(&self) -> Option<LogId> {
        self.shared.index().purged()
    }

    /// The last entry, durable or not.
    #[must_use]
    pub fn last(&self) -> Option<LogId> {
        self.shared.index().last()
    }

    /// Whether the log contains exactly this entry, or has purged its index.
    #[must_use]
    pub fn contains(&self, id: LogId) -> bool {
        self.shared.index().contains(id)
    }

    /// The durable vote.
    #[must_use]
    pub fn vote(&self) -> Option<Vote> {
        self.shared.index().vote
    }

    /// Index after the last entry.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.shared.index().end()
    }

    /// Returns the last index to purge so that at most `keep_entries` entries and `keep_bytes`
    /// bytes remain at or before `up_to`.
    #[must_use]
    pub fn purge_bound(&self, up_to: u64, keep_entries: u64, keep_bytes: u64) -> Option<u64> {
        self.shared.index().purge_bound(up_to, keep_entries, keep_bytes)
    }

    /// The total size of all segment files.
    #[must_use]
    pub fn store_bytes(&self) -> u64 {
        self.shared.segments().values().map(|segment| segment.bytes).sum()
    }

    /// Whether the log is completely empty: no vote, no entry and no purge marker.
    #[must_use]
    pub fn is_pristine(&self) -> bool {
        let index = self.shared.index();
        index.vote.is_none() && index.last().is_none() && index.purged().is_none()
    }

    /// Writes everything that is pending, including the latest commit marker.
    pub async fn flush(&self) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        self.send(Job::Flush(reply)).await?;
        result.await.map_err(|_| self.stopped_error())?
    }

    /// Writes everything that is pending and stops the writer. Nothing can be written afterwards.
    pub async fn close(&self) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        self.send(Job::Close(reply)).await?;
        result.await.map_err(|_| self.stopped_error())?
    }

    async fn send(&self, job: Job) -> io::Result<()> {
        self.jobs.send(job).await.map_err(|_| self.stopped_error())
    }

    fn stopped_error(&self) -> io::Error {
        io::Error::other(
            self.failure.borrow().clone().unwrap_or_else(|| "the log is closed".to_owned()),
        )
    }
}

#[cfg(test)]
pub(crate) mod tests;
