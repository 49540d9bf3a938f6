//! Reports changes to the mounted files on this machine, with inotify.

use std::{
    collections::{BTreeMap, HashMap},
    future::pending,
    mem::MaybeUninit,
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::io::unix::AsyncFd;

use super::local::TEMPORARY_PREFIX;

const EVENTS: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE);

/// Watches the directories of one container's mounts.
pub(super) struct Watcher {
    inotify: Option<AsyncFd<OwnedFd>>,
    /// For each watch, the path of its directory in each mount that has it.
    directories: Mutex<HashMap<i32, BTreeMap<usize, String>>>,
    is_complete: AtomicBool,
}

impl Watcher {
    pub(super) fn new() -> Self {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        #[expect(
            deprecated,
            reason = "the replacement is unsafe; an OwnedFd meets its requirement that the descriptor stays open and unchanged"
        )]
        let inotify = inotify.and_then(|inotify| AsyncFd::new(inotify).ok());
        Self { is_complete: inotify.is_some().into(), inotify, directories: Mutex::default() }
    }

    /// Whether every directory is watched. Each user has a limited number of watches.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Relaxed)
    }

    /// Watches the directory with this path in a mount.
    pub(super) fn add(&self, mount: usize, dir: BorrowedFd<'_>, path: &str) {
        let Some(inotify) = &self.inotify else { return };
        match inotify::add_watch(inotify, format!("/proc/self/fd/{}", dir.as_raw_fd()), EVENTS) {
            Ok(watch) => {
                let mut directories =
                    self.directories.lock().unwrap_or_else(PoisonError::into_inner);
                directories.entry(watch).or_default().insert(mount, path.to_owned());
            }
            // Nor can it be read.
            Err(rustix::io::Errno::ACCESS) => {}
            Err(_) => self.is_complete.store(false, Ordering::Relaxed),
        }
    }

    /// Waits until [`Self::take_changes`] may have something.
    pub(super) async fn changed(&self) {
        let Some(inotify) = &self.inotify else { return pending().await };
        match inotify.readable().await {
            Ok(mut ready) => ready.clear_ready(),
            Err(_) => pending().await,
        }
    }

    /// Returns the mount and the path of each change since the last call, or `None` if some were lost.
    pub(super) fn take_changes(&self) -> Option<Vec<(usize, String)>> {
        let Some(inotify) = &self.inotify else { return Some(Vec::new()) };
        let mut directories = self.directories.lock().unwrap_or_else(PoisonError::into_inner);
        let mut buffer = vec![MaybeUninit::uninit(); 16 << 10];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        let (mut changes, mut has_overflowed) = (Vec::new(), false);
        while let Ok(event) = events.next() {
            has_overflowed |= event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            if event.events().contains(ReadFlags::IGNORED) {
                directories.remove(&event.wd());
            }
            // Other directories are also reported by name, in their parent.
            if event.file_name().is_none() && event.events().contains(ReadFlags::ATTRIB) {
                let watches = directories.get(&event.wd()).into_iter().flatten();
                let roots = watches.filter(|(_, dir)| dir.is_empty());
                changes.extend(roots.map(|(mount, _)| (*mount, String::new())));
            }
            let name = event.file_name().and_then(|name| name.to_str().ok());
            let Some(name) = name.filter(|name| !name.starts_with(TEMPORARY_PREFIX)) else {
                continue;
            };
            for (mount, dir) in directories.get(&event.wd()).into_iter().flatten() {
                let path = if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") };
                changes.push((*mount, path));
            }
        }
        (!has_overflowed).then_some(changes)
    }
}
