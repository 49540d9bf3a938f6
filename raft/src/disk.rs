//! How much room the file systems of a server have, and a reserve on each that is given up when it has none, so that
//! votes stay durable. Knows no log and no peers.
//!
//! Half of the configured reserve is a file of that size, the other half a mark for the free space beside it. Below
//! either the disk counts as full, and it has room again once the file is back and twice the mark is free. Of several
//! file systems the one with the least room speaks for all.

mod level;
mod reserve;

use std::{
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::tasks::Tasks;
use tokio::sync::watch;

pub use level::{INODES_MIN, Level};

use crate::metric_definitions::{DISK_FREE_BYTES, DISK_FULL};
use level::{Seen, next};
use reserve::Reserve;

/// How often the free space is looked at. Within it a disk can lose some 500 MB, and what the log needs is
/// preallocated.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// What is said while [`Room::is_gone`].
pub(crate) const GONE: &str = "the data directory is gone, and what this server writes is lost when it stops: put the \
                               directory back, or replace the server";

/// The room of a server. Clones share it.
#[derive(Debug, Clone)]
pub struct Room(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// One on each file system, the data folder first; none when there is room without end.
    folders: Vec<Folder>,
    level: watch::Sender<Level>,
    free: watch::Sender<u64>,
    total: AtomicU64,
    /// Free ones; the greatest number where the file system does not count them.
    inodes: AtomicU64,
    /// A folder was not there when last looked for.
    is_gone: AtomicBool,
}

#[derive(Debug)]
struct Folder {
    path: PathBuf,
    reserve_bytes: u64,
    /// When last looked at. Beside the lock, which a disk that hangs keeps.
    free: AtomicU64,
    kept: Mutex<Kept>,
}

#[derive(Debug)]
struct Kept {
    reserve: Reserve,
    level: Level,
}

/// What a look at one file system found.
struct Look {
    level: Level,
    space: Space,
}

impl Folder {
    fn new(path: &Path, reserve_bytes: u64) -> Self {
        let reserve = Reserve::at(&path.join("reserve"), reserve_bytes / 2);
        let kept = Mutex::new(Kept { reserve, level: Level::Enough });
        Self { path: path.to_owned(), reserve_bytes, free: AtomicU64::new(u64::MAX), kept }
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        // It is two flags and a path: no half change can be seen.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look(&self) -> io::Result<Look> {
        let mut kept = self.kept();
        let mut found = space(&self.path)?;
        if !kept.reserve.is_held() && found.free >= self.reserve_bytes && kept.reserve.take()? {
            found.free = space(&self.path)?.free;
        }
        let reserve_held = kept.reserve.is_held();
        let seen = Seen { free: found.free, inodes: found.inodes, reserve_held };
        kept.level = next(kept.level, seen, self.reserve_bytes);
        self.free.store(found.free, Ordering::Relaxed);
        Ok(Look { level: kept.level, space: found })
    }

    fn give_up_reserve(&self) -> bool {
        let mut kept = self.kept();
        kept.level = Level::Full;
        kept.reserve.give_up()
    }
}

impl Room {
    /// The room around `folder`, of which `reserve_bytes` are kept back. Touches nothing before the first
    /// [`Room::look`].
    #[must_use]
    pub fn new(folder: &Path, reserve_bytes: u64) -> Self {
        Self::around(&[folder], reserve_bytes)
    }

    /// The room of the file systems that these folders lie on; of each `reserve_bytes` are kept back. The first one is the
    /// data folder, and what is not there yet will be made inside of it.
    #[must_use]
    pub fn around(folders: &[&Path], reserve_bytes: u64) -> Self {
        let mut devices = Vec::new();
        let mut watched = Vec::new();
        for folder in folders {
            let device = std::fs::metadata(folder).map(|found| found.dev()).ok();
            if watched.is_empty() || (device.is_some() && !devices.contains(&device)) {
                watched.push(Folder::new(folder, reserve_bytes));
            }
            devices.push(device);
        }
        Self::with(watched)
    }

    /// Room without end, for logs that nobody watches.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::with(Vec::new())
    }

    fn with(folders: Vec<Folder>) -> Self {
        let level = watch::Sender::new(Level::Enough);
        let free = watch::Sender::new(u64::MAX);
        let total = AtomicU64::new(u64::MAX);
        let inodes = AtomicU64::new(u64::MAX);
        Self(Arc::new(Inner {
            folders,
            level,
            free,
            total,
            inodes,
            is_gone: AtomicBool::new(false),
        }))
    }

    /// Whether there is room, and every change of it.
    #[must_use]
    pub fn level(&self) -> watch::Receiver<Level> {
        self.0.level.subscribe()
    }

    /// Whether nothing that can be put off may be written now.
    #[must_use]
    pub fn is_full(&self) -> bool {
        *self.0.level.borrow() == Level::Full
    }

    /// Whether a folder was deleted or moved. Files that are open still take writes then, which no later start finds.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.0.is_gone.load(Ordering::Relaxed)
    }

    /// Bytes that were free when last looked at, without the reserve.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        *self.0.free.borrow()
    }

    /// The same of the data folder alone, which is where snapshots go.
    #[must_use]
    pub fn free_for_snapshots(&self) -> u64 {
        self.0.folders.first().map_or(u64::MAX, |folder| folder.free.load(Ordering::Relaxed))
    }

    /// Bytes of the whole file system when last looked at.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.0.total.load(Ordering::Relaxed)
    }

    /// Files that could still be made there when last looked at; none where the file system does not say.
    #[must_use]
    pub fn free_inodes(&self) -> Option<u64> {
        Some(self.0.inodes.load(Ordering::Relaxed)).filter(|inodes| *inodes < u64::MAX)
    }

    /// Gives the reserve back to the file system. `false` when it was given up before: then there is nothing left.
    pub fn give_up_reserve(&self) -> bool {
        // All of them: who asks does not say which disk it needs, and one with room has its own back with the next look.
        let mut given_up = false;
        for folder in &self.0.folders {
            given_up |= folder.give_up_reserve();
        }
        if let Some(fullest) = self.0.folders.iter().min_by_key(|folder| free_bytes(&folder.path)) {
            self.set(Level::Full, fullest);
        }
        given_up
    }

    /// Looks at the free space, takes the reserve back when it fits, and says whether there is room. Blocks.
    pub fn look(&self) -> io::Result<Level> {
        let mut looks = Vec::with_capacity(self.0.folders.len());
        for folder in &self.0.folders {
            looks.push((folder, folder.look()?));
        }
        let least = looks
            .into_iter()
            .min_by_key(|(_, look)| (look.level == Level::Enough, look.space.free));
        let Some((folder, Look { level, space })) = least else { return Ok(Level::Enough) };
        self.0.total.store(space.total, Ordering::Relaxed);
        self.0.inodes.store(space.inodes, Ordering::Relaxed);
        self.0.free.send_replace(space.free);
        self.set(level, folder);
        self.report(space.free);
        Ok(level)
    }

    /// Looks again and again until the tasks end.
    pub(crate) async fn keep_looking(self, tasks: Tasks) {
        let mut looks = tokio::time::interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            looks.tick().await;
            let room = self.clone();
            // On a thread for blocking work: a disk that hangs must not take a worker with it.
            let Ok(seen) = tasks.run_blocking("disk-look", move || room.look()).await else {
                return;
            };
            let is_gone = seen.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            let was_gone = self.0.is_gone.swap(is_gone, Ordering::Relaxed);
            match seen {
                Err(_) if is_gone && !was_gone => tracing::error!("{GONE}"),
                Err(error) if !is_gone => {
                    tracing::warn!(%error, "the free space of the disk cannot be read");
                }
                _ => {}
            }
        }
    }

    fn set(&self, level: Level, folder: &Folder) {
        let changed =
            self.0.level.send_if_modified(|before| std::mem::replace(before, level) != level);
        if !changed {
            return;
        }
        // Of now: at the start nobody has looked before.
        let found = space(&folder.path).ok();
        let free = found.as_ref().map(|found| found.free);
        let inodes = found.map(|found| found.inodes).filter(|inodes| *inodes < u64::MAX);
        let folder = folder.path.display();
        match level {
            Level::Full => {
                tracing::warn!(%folder, free, inodes, "the disk is full: this server takes no writes until it has free space")
            }
            Level::Enough => tracing::info!(%folder, free, "the disk has free space again"),
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    fn report(&self, free: u64) {
        metrics::gauge!(DISK_FREE_BYTES).set(free as f64);
        metrics::gauge!(DISK_FULL).set(if self.is_full() { 1.0 } else { 0.0 });
    }
}

/// Whether an error says that a disk or a quota is full.
#[must_use]
pub fn says_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Bytes that are free around a folder; as many as one likes where the file system does not say.
pub(crate) fn free_bytes(folder: &Path) -> u64 {
    space(folder).map_or(u64::MAX, |space| space.free)
}

/// Bytes of a file system.
struct Space {
    /// What processes without privileges may still take.
    free: u64,
    total: u64,
    /// Free ones; the greatest number where there is no bound.
    inodes: u64,
}

fn space(folder: &Path) -> io::Result<Space> {
    let figures = rustix::fs::statvfs(folder)?;
    let bytes = |blocks: u64| blocks.saturating_mul(figures.f_frsize);
    let inodes = if figures.f_files == 0 { u64::MAX } else { figures.f_favail };
    Ok(Space { free: bytes(figures.f_bavail), total: bytes(figures.f_blocks), inodes })
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_reserve_is_taken_given_up_and_taken_back() {
        const RESERVE: u64 = 64 * 1024;
        let folder = TempDir::new().unwrap();
        let room = Room::new(folder.path(), RESERVE);
        let size = || std::fs::metadata(folder.path().join("reserve")).map(|file| file.len()).ok();
        assert_eq!((room.look().unwrap(), size()), (Level::Enough, Some(RESERVE / 2)));
        assert!(room.give_up_reserve());
        assert_eq!((room.is_full(), size()), (true, None));
        assert!(!room.give_up_reserve());
        assert_eq!((room.look().unwrap(), size()), (Level::Enough, Some(RESERVE / 2)));
    }

    #[test]
    fn a_reserve_that_does_not_fit_is_not_begun() {
        let folder = TempDir::new().unwrap();
        let room = Room::new(folder.path(), 1 << 60);
        assert_eq!(room.look().unwrap(), Level::Full);
        assert!(!folder.path().join("reserve").exists());
    }

    #[test]
    fn a_log_on_a_file_system_of_its_own_is_watched_too() {
        let folder = TempDir::new().unwrap();
        let watched = |log: &Path| Room::around(&[folder.path(), log], 1 << 16).0.folders.len();
        assert_eq!(watched(&folder.path().join("log")), 1, "it will be made there");
        assert_eq!(watched(folder.path()), 1);
        assert_eq!(watched(Path::new("/proc")), 2);
    }

    #[test]
    fn the_file_system_with_less_room_speaks_for_both() {
        let data = TempDir::new().unwrap();
        let log = TempDir::new().unwrap();
        // No disk has the room that the second one must keep.
        let room =
            Room::with(vec![Folder::new(data.path(), 1 << 16), Folder::new(log.path(), 1 << 60)]);
        assert_eq!(room.look().unwrap(), Level::Full);
        assert!(room.is_full() && data.path().join("reserve").exists());
        assert!(room.give_up_reserve(), "the first one had its own");
        assert_eq!(
            (room.look().unwrap(), data.path().join("reserve").exists()),
            (Level::Full, true)
        );
        assert!(room.free_for_snapshots() < u64::MAX);
    }

    #[test]
    fn a_reserve_of_another_size_is_replaced() {
        let folder = TempDir::new().unwrap();
        std::fs::write(folder.path().join("reserve"), b"short").unwrap();
        let room = Room::new(folder.path(), 1 << 16);
        assert_eq!(room.look().unwrap(), Level::Enough);
        assert_eq!(std::fs::metadata(folder.path().join("reserve")).unwrap().len(), 1 << 15);
    }
}
