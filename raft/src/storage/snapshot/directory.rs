//! Manages the directory of snapshot files: their names, their order and their retention.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use boss_base::{
    bugs::{self, Bug},
    files,
    tasks::Blocking,
};

use super::SnapshotFile;
use crate::{disk, failpoints::failpoint, types::LogId};

/// The number of retained snapshots: the newest, and one more in case it is being transferred or
/// the newest is unreadable. The older one is deleted once the log is purged beyond it; open files
/// stay readable.
const RETAINED_SNAPSHOTS: usize = 2;
const EXTENSION: &str = ".snapshot";
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The snapshot directory.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotDir {
    path: Arc<PathBuf>,
    next_temporary: Arc<AtomicU64>,
    /// The bytes written before the last snapshot ran out of disk space. Reset to 0 when a snapshot
    /// succeeds.
    incomplete_bytes: Arc<AtomicU64>,
    blocking: Blocking,
}

impl SnapshotDir {
    /// Creates the directory if it is missing, and removes files that a crash left half written.
    pub(crate) fn open(path: &Path, blocking: Blocking) -> io::Result<Self> {
        files::create_private_directory(path)?;
        for name in file_names(path)? {
            if name.ends_with(TEMPORARY_SUFFIX) {
                fs::remove_file(path.join(name))?;
            }
        }
        // Snapshots must be durable before the log is purged. Sync both directories: the process
        // may have been killed right after a rename, and the snapshot directory may be new.
        files::sync_directory(path)?;
        files::sync_directory(path.parent().unwrap_or(Path::new(".")))?;
        Ok(Self {
            path: Arc::new(path.to_owned()),
            next_temporary: Arc::default(),
            incomplete_bytes: Arc::default(),
            blocking,
        })
    }

    /// The way in which blocking file operations are run.
    pub(crate) fn blocking(&self) -> Blocking {
        self.blocking
    }

    /// The complete snapshots, newest first.
    pub(crate) fn list(&self) -> io::Result<Vec<PathBuf>> {
        let mut names: Vec<_> =
            file_names(&self.path)?.into_iter().filter(|name| name.ends_with(EXTENSION)).collect();
        names.sort_unstable_by(|a, b| b.cmp(a));
        Ok(names.into_iter().map(|name| self.path.join(name)).collect())
    }

    /// A unique path for a file that is being written.
    pub(crate) fn temporary_path(&self) -> PathBuf {
        self.path.join(format!(
            "{}{TEMPORARY_SUFFIX}",
            self.next_temporary.fetch_add(1, Ordering::Relaxed)
        ))
    }

    /// Fails if a file of about this size would not fit, because the attempt would use up the space
    /// that other writers need.
    pub(crate) fn check_space(&self, expected: u64) -> io::Result<()> {
        let incomplete_bytes = self.incomplete_bytes.load(Ordering::Relaxed);
        // The snapshot that did not fit would have been larger than its written part.
        let needed = expected.max(incomplete_bytes.saturating_add(incomplete_bytes / 4));
        let free = disk::free_bytes(&self.path);
        if needed <= free {
            return Ok(());
        }
        let problem = format!("the snapshot needs about {needed} bytes, but only {free} are free");
        Err(io::Error::new(io::ErrorKind::StorageFull, problem))
    }

    /// Records that the disk filled up after this many bytes of a snapshot.
    pub(crate) fn record_disk_full(&self, bytes: u64) {
        self.incomplete_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Syncs a written file, durably renames it to its final name, and removes older snapshots. A
    /// file from another directory is copied.
    pub(crate) fn adopt(&self, source: &Path, log_id: Option<LogId>) -> io::Result<SnapshotFile> {
        if source.parent() != Some(&self.path) {
            let temporary = self.temporary_path();
            fs::copy(source, &temporary)?;
            return self.adopt(&temporary, log_id);
        }
        if bugs::on(Bug::PurgeBeforeSnapshot) {
            return SnapshotFile::from_path(source.to_owned(), self.blocking);
        }
        File::open(source)?.sync_all()?;
        failpoint!("snapshot.synced");
        let (index, term) = log_id.map_or((0, 0), |log_id| (log_id.index, log_id.leader_id.term));
        // Use a fixed width, so that names sort in entry order.
        let path = self.path.join(format!("{index:020}-{term:020}{EXTENSION}"));
        fs::rename(source, &path)?;
        failpoint!("snapshot.renamed");
        files::sync_directory(&self.path)?;
        failpoint!("snapshot.listed");
        self.incomplete_bytes.store(0, Ordering::Relaxed);
        self.remove_old(&path);
        SnapshotFile::from_path(path, self.blocking)
    }

    /// Removes a temporary file that did not become a snapshot. The next start removes it if this
    /// fails.
    pub(crate) fn discard(&self, source: &Path) {
        if source.parent() == Some(&self.path)
            && source.extension().is_some_and(|extension| extension == "tmp")
        {
            let _ = fs::remove_file(source);
        }
    }

    /// Removes the snapshots that end before the retained log starts, because they cannot be used
    /// for recovery. The newest is always kept.
    pub(crate) fn remove_unusable(&self, purged: u64) {
        for path in self.list().unwrap_or_default().into_iter().skip(1) {
            if index_of(&path).is_some_and(|index| index < purged) {
                remove(&path);
            }
        }
    }

    /// Removes snapshots beyond the retention count; a failure is retried at the next adoption. The
    /// one just adopted is kept, even if an installed snapshot is newer.
    fn remove_old(&self, adopted: &Path) {
        let old = self.list().unwrap_or_default().into_iter().skip(RETAINED_SNAPSHOTS);
        for path in old.filter(|path| path != adopted) {
            remove(&path);
        }
    }
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove an old snapshot");
    }
    failpoint!("snapshot.old-removed");
}

/// The index of a snapshot's last entry, from its file name.
fn index_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.split_once('-')?.0.parse().ok()
}

fn file_names(path: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_snapshot_is_kept_while_the_log_continues_from_it() {
        let dir = tempfile::tempdir().unwrap();
        let directory = SnapshotDir::open(dir.path(), Blocking::Inline).unwrap();
        let remaining = || -> Vec<Option<u64>> {
            directory.list().unwrap().iter().map(|path| index_of(path)).collect()
        };
        for index in [7, 20] {
            fs::write(dir.path().join(format!("{index:020}-{:020}{EXTENSION}", 1)), b"s").unwrap();
        }
        directory.remove_unusable(7);
        assert_eq!(remaining(), [Some(20), Some(7)], "the log still has entry 8");
        directory.remove_unusable(8);
        assert_eq!(remaining(), [Some(20)]);
        directory.remove_unusable(30);
        assert_eq!(remaining(), [Some(20)], "the newest is always kept");
    }
}
