//! A cache of reproducible files that VMs share: unpacked kernels, trial boot results, warm guests
//! and root file systems. Several processes may use one cache.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use boss_base::clock::{Clock, SystemClock};
use rustix::fs::{FlockOperation, Timespec, Timestamps, UTIME_NOW, flock, futimens};
use sha2::{Digest, Sha256};

use crate::Context;

/// The maximum number of entries. The least recently used ones beyond it are removed. A warm guest
/// takes about 100 MiB.
const ENTRIES_MAX: usize = 12;
/// The minimum idle time before an entry is removed. It covers the time between a sandbox's
/// preparation and its start.
const UNUSED_SECONDS_MIN: i64 = 600;

/// A directory of entries, each of which is an immutable directory.
pub struct Cache(PathBuf);

impl Cache {
    /// Opens the cache, creating its directory with access for the owner only.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.context(format_args!("create {}", dir.display()))?;
        Ok(Self(dir.to_owned()))
    }

    /// Returns the entry of this kind for `key`. If it does not exist, the callback fills a new
    /// directory while other callers wait.
    pub async fn entry(
        &self,
        kind: &str,
        key: &str,
        create: impl AsyncFnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<PathBuf> {
        let entry = self.path(kind, key);
        if touch(&entry).is_ok() {
            return Ok(entry);
        }
        // Create one entry of each kind at a time. This also limits concurrent boots when pods have
        // many sizes.
        let lock = File::create(self.0.join(format!(".{kind}.lock")))?;
        flock(&lock, FlockOperation::LockExclusive)?;
        if entry.exists() {
            return Ok(entry);
        }
        let staged = self.0.join(format!(".{kind}.new"));
        let _ = fs::remove_dir_all(&staged);
        fs::create_dir(&staged)?;
        let created = create(&staged).await.and_then(|()| fs::rename(&staged, &entry));
        let _ = fs::remove_dir_all(&staged);
        created.map(|()| entry)
    }

    /// Whether [`Self::entry`] would find the entry.
    #[must_use]
    pub fn contains(&self, kind: &str, key: &str) -> bool {
        self.path(kind, key).exists()
    }

    fn path(&self, kind: &str, key: &str) -> PathBuf {
        self.0.join(format!("{kind}-{}", hash(key)))
    }

    /// Removes the least recently used entries if there are too many.
    pub(crate) fn prune(&self) {
        let with_time = |path: PathBuf| Some((fs::metadata(&path).ok()?.mtime(), path));
        let mut entries: Vec<(i64, PathBuf)> = self.entries().filter_map(with_time).collect();
        entries.sort();
        entries.truncate(entries.len().saturating_sub(ENTRIES_MAX));
        let now = SystemClock.unix_seconds().cast_signed();
        for (_, path) in
            entries.iter().filter(|(last_used, _)| now - last_used > UNUSED_SECONDS_MIN)
        {
            self.remove(path);
        }
    }

    /// Returns the paths of all entries.
    pub fn entries(&self) -> impl Iterator<Item = PathBuf> {
        let dir_entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        dir_entries
            .filter(|entry| is_entry(&entry.file_name().to_string_lossy()))
            .map(|entry| entry.path())
    }

    /// Removes an entry, unless a running VM holds it.
    pub fn remove(&self, entry: &Path) {
        let Ok(opened) = File::open(entry) else { return };
        let removed = self.0.join(".removed");
        let _ = fs::remove_dir_all(&removed);
        if flock(&opened, FlockOperation::NonBlockingLockExclusive).is_ok() {
            let _ = fs::rename(entry, &removed).and_then(|()| fs::remove_dir_all(&removed));
        }
    }
}

/// Protects an entry from removal while the returned file is open.
pub(crate) fn lock_shared(entry: &Path) -> io::Result<File> {
    let locked = File::open(entry).context(format_args!("use {}", entry.display()))?;
    flock(&locked, FlockOperation::LockShared)?;
    Ok(locked)
}

/// Returns a string that changes whenever the file does.
pub(crate) fn fingerprint(file: &Path) -> io::Result<String> {
    let metadata = fs::metadata(file).context(format_args!("read {}", file.display()))?;
    Ok(format!(
        "{} {} {}.{}",
        metadata.ino(),
        metadata.len(),
        metadata.mtime(),
        metadata.mtime_nsec()
    ))
}

/// Hashes a key into a file name.
fn hash(key: &str) -> String {
    Sha256::digest(key)[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns whether the name is that of an entry. The directory may also contain unrelated files.
fn is_entry(name: &str) -> bool {
    let hash = name.split_once('-').map_or("", |(_, hash)| hash);
    hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn touch(entry: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    Ok(futimens(File::open(entry)?, &Timestamps { last_access: now, last_modification: now })?)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[tokio::test]
    async fn an_entry_is_created_once_and_a_failure_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path()).unwrap();
        let fail =
            async |dir: &Path| fs::write(dir.join("part"), "").and(Err(io::Error::other("no")));
        assert!(cache.entry("warm", "key", fail).await.is_err());
        let entry = cache.entry("warm", "key", async |_| Ok(())).await.unwrap();
        assert_eq!(fs::read_dir(&entry).unwrap().count(), 0);
        assert_eq!(cache.entry("warm", "key", fail).await.unwrap(), entry);
    }

    #[tokio::test]
    async fn old_entries_are_removed_unless_they_are_held() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path()).unwrap();
        let entry = async |key: &str| cache.entry("warm", key, async |_| Ok(())).await.unwrap();
        let old = entry("old").await;
        let locked = entry("held").await;
        let foreign = dir.path().join("a-b");
        fs::create_dir(&foreign).unwrap();
        let _lock = lock_shared(&locked).unwrap();
        for path in [&old, &locked, &foreign] {
            File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        for key in 0..ENTRIES_MAX {
            entry(&key.to_string()).await;
        }
        cache.prune();
        assert_eq!([old.exists(), locked.exists(), foreign.exists()], [false, true, true]);
    }
}
