//! Reads and follows the records in this server's audit files. Callers must authorize the reader.

use std::{collections::VecDeque, fmt, io, path::PathBuf, sync::Arc, time::Duration};

use boss_base::{journal::Reader, tasks::Tasks};
use boss_proto::{audit::fits, v1::AuditFilter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of concurrent readers on one server. Each holds one chunk in memory.
pub const READERS_MAX: usize = 16;
/// The maximum number of records that can be requested from the end of the log.
pub(crate) const LAST_MAX: usize = 10_000;
/// The number of bytes read at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// How often a following reader polls for new records.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// A selection of records.
#[derive(Debug, Clone, Default)]
pub struct Query {
    /// Only records after this sequence number.
    pub after: u64,
    /// Only this many of the last matching records; 0 for all.
    pub last: usize,
    /// Whether to keep waiting for new records.
    pub follow: bool,
    /// The filter that records must match.
    pub filter: AuditFilter,
}

/// The directory of the audit files, with the limit on concurrent readers.
pub(super) struct Archive {
    directory: PathBuf,
    reader_slots: Arc<Semaphore>,
    tasks: Tasks,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Archive {
    pub(super) fn new(directory: PathBuf, tasks: Tasks) -> Self {
        Self { directory, reader_slots: Arc::new(Semaphore::new(READERS_MAX)), tasks }
    }

    /// Returns `None` if there are too many readers.
    pub(super) fn open(&self, query: Query) -> Option<Records> {
        let permit = Arc::clone(&self.reader_slots).try_acquire_owned().ok()?;
        let reader = Some(Reader::after(self.directory.clone(), query.after));
        Some(Records {
            reader,
            query,
            tasks: self.tasks.clone(),
            is_at_end: false,
            _permit: permit,
        })
    }
}

/// One reader's cursor over the audit files.
pub struct Records {
    /// `None` while a chunk is being read.
    reader: Option<Reader>,
    query: Query,
    tasks: Tasks,
    /// Whether the reader has reached the end of the existing records.
    is_at_end: bool,
    _permit: OwnedSemaphorePermit,
}

impl Records {
    /// Returns the next records: an empty list if there are none yet, and `None` if there will be
    /// no more.
    pub async fn next(&mut self) -> io::Result<Option<Vec<String>>> {
        if self.is_at_end {
            // Report corruption after the readable records, so that the reader knows that the
            // result is incomplete.
            if let Some(corruption) = self.reader.as_mut().and_then(Reader::take_corruption) {
                return Err(corruption);
            }
            if !self.query.follow {
                return Ok(None);
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        } else if self.query.last > 0 {
            return self.read_last().await.map(Some);
        }
        let Some(lines) = self.read_chunk().await? else {
            self.is_at_end = true;
            return Ok(Some(Vec::new()));
        };
        Ok(Some(lines))
    }

    async fn read_last(&mut self) -> io::Result<Vec<String>> {
        let count = self.query.last.min(LAST_MAX);
        let mut tail = VecDeque::with_capacity(count);
        while let Some(lines) = self.read_chunk().await? {
            for line in lines {
                if tail.len() == count {
                    tail.pop_front();
                }
                tail.push_back(line);
            }
        }
        self.is_at_end = true;
        Ok(tail.into())
    }

    /// Returns the matching records of the next chunk; `None` at the end of the files.
    async fn read_chunk(&mut self) -> io::Result<Option<Vec<String>>> {
        let Some(mut reader) = self.reader.take() else {
            return Err(io::Error::other("the previous read did not complete"));
        };
        let filter = self.query.filter.clone();
        let read = move || {
            let lines = reader.read(CHUNK_BYTES);
            let matching = lines.map(|lines| {
                let is_end = lines.is_empty();
                let matching: Vec<_> =
                    lines.into_iter().filter(|line| line_matches(&filter, line)).collect();
                (!is_end).then_some(matching)
            });
            (reader, matching)
        };
        let (reader, lines) =
            self.tasks.run_blocking("read-audit", read).await.map_err(io::Error::other)?;
        self.reader = Some(reader);
        lines
    }
}

/// An unparsable line matches only the empty filter, so that verification still sees it.
fn line_matches(filter: &AuditFilter, line: &str) -> bool {
    *filter == AuditFilter::default()
        || serde_json::from_str(line).is_ok_and(|record| fits(filter, &record))
}
