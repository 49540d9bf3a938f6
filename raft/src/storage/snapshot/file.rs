//! A handle to a snapshot file. A received file that was never adopted is deleted with its last
//! handle.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use boss_base::{files::AsyncFile, tasks::Blocking};
use boss_proto::ids::ClusterId;
use boss_raft_state::{Limits, State};

use super::{BadSnapshot, format};
use crate::storage::meta::AppliedPosition;

/// A complete snapshot on disk.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    path: Arc<PathBuf>,
    bytes: u64,
    blocking: Blocking,
    _temporary: Option<Arc<TemporaryFile>>,
    verified: VerifiedState,
    /// Whether the file was found to be corrupt. Clones share the flag.
    corrupt: Arc<AtomicBool>,
}

/// The state that was read during verification, cached for the installation because a large state
/// takes seconds to read. Clones share it.
#[derive(Clone, Default)]
struct VerifiedState(Arc<Mutex<Option<(State, AppliedPosition)>>>);

impl fmt::Debug for VerifiedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerifiedState").finish_non_exhaustive()
    }
}

/// Removes the file on drop, unless it has been renamed by then.
#[derive(Debug)]
pub(super) struct TemporaryFile {
    path: PathBuf,
    blocking: Blocking,
}

impl TemporaryFile {
    pub(super) fn from_path(path: &Path, blocking: Blocking) -> Self {
        Self { path: path.to_owned(), blocking }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The next start removes the file if this fails.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl SnapshotFile {
    pub(in crate::storage) fn from_path(path: PathBuf, blocking: Blocking) -> io::Result<Self> {
        let bytes = std::fs::metadata(&path)?.len();
        Ok(Self { path: Arc::new(path), bytes, blocking, ..Self::placeholder() })
    }

    /// A received snapshot without a final name. It may never get one, because a snapshot older
    /// than the state is not installed.
    pub(super) fn received(temporary: TemporaryFile, bytes: u64) -> Self {
        let path = Arc::new(temporary.path.clone());
        let blocking = temporary.blocking;
        Self { path, bytes, blocking, _temporary: Some(Arc::new(temporary)), ..Self::placeholder() }
    }

    /// A placeholder for APIs that require a snapshot when there is none. It cannot be opened.
    pub(in crate::storage) fn placeholder() -> Self {
        Self {
            path: Arc::default(),
            bytes: 0,
            blocking: Blocking::Threads,
            _temporary: None,
            verified: VerifiedState::default(),
            corrupt: Arc::default(),
        }
    }

    /// Marks the snapshot as unreadable or corrupt. It is no longer served, and a new one is due.
    pub(crate) fn mark_corrupt(&self, reason: &str) {
        if !self.corrupt.swap(true, Ordering::Relaxed) {
            let path = self.path.display();
            tracing::error!(%path, reason, "a snapshot is corrupt and will be rewritten; check this server's disk");
        }
    }

    /// Whether the snapshot was marked as corrupt.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// Verifies the checksums and the state hash. The hash matters because a sender with corrupt
    /// memory produces valid checksums, and installing its snapshot would stop this server. Version
    /// compatibility is checked at installation.
    pub(crate) fn check(&self, cluster_id: &ClusterId) -> Result<(), BadSnapshot> {
        match format::read(&self.path, cluster_id, Limits::default()) {
            Err(BadSnapshot::NewerFormat { .. } | BadSnapshot::NewerApplyVersion { .. }) => Ok(()),
            read => {
                *self.verified.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(read?);
                Ok(())
            }
        }
    }

    /// Reads the state and its position, with the caller's limits. Reuses the state that `check`
    /// has read.
    pub(in crate::storage) fn read(
        &self,
        cluster_id: &ClusterId,
        limits: Limits,
    ) -> Result<(State, AppliedPosition), BadSnapshot> {
        let verified = self.verified.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        match verified.filter(|(state, _)| *state.limits() == limits) {
            Some(read) => Ok(read),
            None => format::read(&self.path, cluster_id, limits),
        }
    }

    /// Opens the file for reading. It stays readable after the snapshot is replaced.
    pub async fn open(&self) -> io::Result<AsyncFile> {
        AsyncFile::open(&self.path, self.blocking).await
    }

    /// The file size in bytes, which is never 0.
    #[expect(clippy::len_without_is_empty, reason = "a snapshot has at least its header")]
    #[must_use]
    pub fn len(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn path(&self) -> &PathBuf {
        &self.path
    }
}
