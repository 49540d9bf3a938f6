//! Keeps the files that synchronization deletes or overwrites on this machine. It infers the
//! container's changes from listings, and a wrong inference must not cost a file.

use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::{Duration, UNIX_EPOCH},
};

use boss_base::files::{PRIVATE, create_private_directory};
use rustix::fs::{CWD, Mode, OFlags, openat, renameat};

use super::{Bind, plan::Entry};
use crate::{container::Container, engine::Engine};

/// The directory in the state directory.
const TRASH: &str = "trash";
const RETENTION: Duration = Duration::from_hours(7 * 24);
/// As much as one mount can have.
const BYTES_MAX: u64 = super::BYTES_MAX;
const PRUNE_INTERVAL_MS: u64 = 5 * 60 * 1000;

/// The directory for the files of one round. It is created for the first of them, and has each at
/// its path in the container. A round has no path twice, so none leads through a stored link.
#[derive(Clone)]
pub(super) struct Trash {
    root: PathBuf,
    /// The path of the mount below the root.
    mount: PathBuf,
    is_file: bool,
}

impl Trash {
    pub(super) fn new(engine: &Engine, container: &Container, bind: &Bind) -> Self {
        let (time, unique) = (timestamp(now(engine)), engine.clock.random_u64() >> 32);
        let name = container.pod.metadata.as_ref().map_or("", |metadata| &metadata.name);
        let mount = format!("{time}-{name}-{unique:08x}{}", bind.target).into();
        Self { root: engine.state_dir.join(TRASH), mount, is_file: bind.is_file }
    }

    /// Returns where the copy of a path in the mount is kept.
    pub(super) fn location(&self, path: &str) -> PathBuf {
        let mount = self.root.join(&self.mount);
        if self.is_file { mount } else { mount.join(path) }
    }

    /// Creates the file for a copy. Blocks.
    pub(super) fn create(&self, path: &str) -> io::Result<File> {
        let file = File::create_new(self.prepare(path)?)?;
        file.set_permissions(fs::Permissions::from_mode(PRIVATE))?;
        Ok(file)
    }

    /// Moves an entry here, or copies it from another file system. `dir` is its directory. Blocks.
    pub(super) fn take(&self, dir: &OwnedFd, path: &str, entry: &Entry) -> io::Result<()> {
        let destination = self.prepare(path).map_err(|error| self.explain(&error))?;
        renameat(dir, name(path), CWD, destination).or_else(|_| self.copy(dir, path, entry))
    }

    /// Like [`Self::take`], but always leaves the entry where it is.
    pub(super) fn copy(&self, dir: &OwnedFd, path: &str, entry: &Entry) -> io::Result<()> {
        let copy = || match entry {
            Entry::Directory => Ok(()),
            Entry::Symlink(target) => std::os::unix::fs::symlink(target, self.prepare(path)?),
            Entry::File(version) => {
                let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let mut file = File::from(openat(dir, name(path), flags, Mode::empty())?);
                let mut copy = self.create(path)?;
                io::copy(&mut file, &mut copy)
                    .and_then(|_| copy.set_permissions(fs::Permissions::from_mode(version.mode)))
                    .inspect_err(|_| drop(fs::remove_file(self.location(path))))
            }
        };
        copy().map_err(|error| self.explain(&error))
    }

    fn prepare(&self, path: &str) -> io::Result<PathBuf> {
        let location = self.location(path);
        create_private_directory(location.parent().unwrap_or(&self.root))?;
        Ok(location)
    }

    fn explain(&self, error: &io::Error) -> io::Error {
        let root = self.root.display();
        io::Error::new(error.kind(), format!("cannot keep a copy in {root}: {error}"))
    }
}

/// Deletes the oldest copies in the background, unless that was done recently.
pub(super) fn prune_if_due(engine: &Engine) {
    let now_ms = engine.clock.unix_millis();
    let postpone = |due| (due <= now_ms).then_some(now_ms + PRUNE_INTERVAL_MS);
    if engine.binds.prune_at.try_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok() {
        let (root, now) = (engine.state_dir.join(TRASH), now(engine));
        drop(boss_base::tasks::spawn_blocking(move || prune(&root, now, BYTES_MAX)));
    }
}

fn prune(root: &Path, now: Duration, bytes_max: u64) {
    let oldest = root.join(timestamp(now.saturating_sub(RETENTION)));
    let mut rounds: Vec<PathBuf> = children(root).map(|round| round.path()).collect();
    rounds.sort_unstable();
    let mut newer_bytes = 0;
    for round in rounds.iter().rev() {
        if *round < oldest || newer_bytes > bytes_max {
            let _ = fs::remove_dir_all(round);
        } else {
            newer_bytes += bytes_below(round);
        }
    }
}

fn bytes_below(dir: &Path) -> u64 {
    let bytes = |child: fs::DirEntry| match child.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&child.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    children(dir).map(bytes).sum()
}

fn children(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn now(engine: &Engine) -> Duration {
    Duration::from_millis(engine.clock.unix_millis())
}

/// Formats a Unix time so that names sort by it.
fn timestamp(time: Duration) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + time).to_string().replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_deletes_what_has_expired_and_the_oldest_beyond_the_size_limit() {
        let root = tempfile::tempdir().unwrap();
        let day = |number: u64| Duration::from_hours(24 * number);
        let file = |number| root.path().join(timestamp(day(number)) + "-web").join("app/file");
        let days = [1, 5, 6, 9];
        for number in days {
            fs::create_dir_all(file(number).parent().unwrap()).unwrap();
            fs::write(file(number), "four").unwrap();
        }
        prune(root.path(), day(10), 100);
        assert_eq!(days.map(|number| file(number).exists()), [false, true, true, true]);
        prune(root.path(), day(10), 6);
        assert_eq!(days.map(|number| file(number).exists()), [false, false, true, true]);
    }
}
