//! Caches compiled modules by the digest of their source. Each is compiled once, however many pods
//! wait for it.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use boss_base::files;
use boss_node_host::disk::Ledger;
use boss_node_images::snapshot_digest;
use boss_proto::intent::Reason;
use boss_sandbox::container::Module;
use tokio::sync::Semaphore;

use super::{
    create_failed,
    source::{Download, Source},
    tool::{Failure, MODULE_BYTES_MAX, Tool},
};
use crate::{Error, WaitReason};

/// The cache size limit. Beyond it, the least recently used modules are evicted.
const CACHE_BYTES_MAX: u64 = 2 << 30;
const COMPILERS_MAX: usize = 2;
/// The limit on concurrent downloads. They are network-bound, but each holds its module in memory.
const DOWNLOADS_MAX: usize = 8;
/// The maximum number of cached file digests.
const DIGESTS_MAX: usize = 4_096;

/// Device, inode, length and ctime. Unlike the mtime, the ctime cannot be forged.
type FileVersion = (u64, u64, u64, i64, i64);
type EntryLock = tokio::sync::Mutex<()>;

pub(super) struct Cache {
    dir: PathBuf,
    ledger: Ledger,
    /// The digests of source files, so that a cached module is not read at each start.
    digests: Mutex<HashMap<FileVersion, String>>,
    /// The locks of the entries that are being built.
    entry_locks: Mutex<HashMap<PathBuf, Weak<EntryLock>>>,
    compilers: Semaphore,
    downloads: Semaphore,
}

impl Cache {
    pub(super) fn new(dir: PathBuf, ledger: Ledger) -> Self {
        Self {
            dir,
            ledger,
            digests: Mutex::default(),
            entry_locks: Mutex::default(),
            compilers: Semaphore::new(COMPILERS_MAX),
            downloads: Semaphore::new(DOWNLOADS_MAX),
        }
    }

    /// Makes `link` a hard link to the compiled module. `dir` is the sandbox's directory.
    pub(super) async fn link(
        &self,
        tool: &Tool,
        source: Source<'_>,
        dir: &Path,
        link: &Path,
    ) -> Result<Module, Error> {
        // Remove the link of an earlier attempt that failed at a later step.
        let _ = fs::remove_file(link);
        match source {
            Source::File(file) => self.link_file(tool, file, link).await,
            Source::Url(download) => self.link_download(tool, &download, dir, link).await,
        }
    }

    async fn link_file(&self, tool: &Tool, file: File, link: &Path) -> Result<Module, Error> {
        let metadata = file.metadata().map_err(create_failed)?;
        if metadata.len() > MODULE_BYTES_MAX {
            return Ok(Module::Invalid(Failure::TooLarge(MODULE_BYTES_MAX).to_string()));
        }
        let version = (
            metadata.dev(),
            metadata.ino(),
            metadata.len(),
            metadata.ctime(),
            metadata.ctime_nsec(),
        );
        let cached_digest = lock(&self.digests).get(&version).cloned();
        if cached_digest
            .is_some_and(|digest| link_or_copy(&self.entry(tool, &digest), link).is_ok())
        {
            return Ok(Module::Compiled(link.to_owned()));
        }
        let _compiler = self.compilers.acquire().await;
        // Hash and compile the same bytes, even if the file changes meanwhile.
        let (module, digest) = blocking(move || {
            let mut module = Vec::new();
            file.take(MODULE_BYTES_MAX).read_to_end(&mut module)?;
            let digest = snapshot_digest(&module).to_string();
            Ok((module, digest))
        })
        .await?;
        let entry = self.entry(tool, &digest);
        {
            let mut digests = lock(&self.digests);
            if digests.len() >= DIGESTS_MAX {
                digests.clear();
            }
            digests.insert(version, digest);
        }
        let _guard = self.entry_lock(&entry).lock_owned().await;
        match link_or_copy(&entry, link) {
            Ok(()) => Ok(Module::Compiled(link.to_owned())),
            Err(_) => self.compile(tool, &module, entry, link).await,
        }
    }

    async fn link_download(
        &self,
        tool: &Tool,
        download: &Download<'_>,
        dir: &Path,
        link: &Path,
    ) -> Result<Module, Error> {
        let entry = self.entry(tool, &format!("{} in {}", download.digest, download.namespace));
        let _guard = self.entry_lock(&entry).lock_owned().await;
        if link_or_copy(&entry, link).is_ok() {
            return Ok(Module::Compiled(link.to_owned()));
        }
        let waiting_error = |cause: String| {
            let reason = Reason::ArtifactFetchFailed;
            let message = format!("cannot download the module: {cause}");
            Error::Waiting(WaitReason::new(reason, reason.as_str(), message))
        };
        let _download = self.downloads.acquire().await;
        let module =
            tool.download(download, dir).await.map_err(|error| waiting_error(error.to_string()))?;
        let (actual_digest, module) =
            blocking(move || Ok((snapshot_digest(&module).to_string(), module))).await?;
        if !actual_digest.eq_ignore_ascii_case(download.digest) {
            return Err(waiting_error(format!(
                "its digest is {actual_digest}, not {}",
                download.digest
            )));
        }
        let _compiler = self.compilers.acquire().await;
        self.compile(tool, &module, entry, link).await
    }

    async fn compile(
        &self,
        tool: &Tool,
        module: &[u8],
        entry: PathBuf,
        link: &Path,
    ) -> Result<Module, Error> {
        let compiled = match tool.compile(module).await {
            Ok(compiled) => compiled,
            Err(error) => return Ok(Module::Invalid(error.to_string())),
        };
        let reserved = self.ledger.reserve(&self.dir, compiled.len() as u64).await;
        let _reserved = reserved.map_err(create_failed)?;
        let dir = self.dir.clone();
        let link = link.to_owned();
        let store = move || {
            files::create_private_directory(&dir)?;
            evict(&dir, CACHE_BYTES_MAX.saturating_sub(compiled.len() as u64))?;
            // Synced, because machine code that a power failure has corrupted would be executed.
            files::write_atomic(&entry, &compiled, files::PRIVATE)?;
            link_or_copy(&entry, &link).map(|()| Module::Compiled(link))
        };
        blocking(store).await
    }

    fn entry(&self, tool: &Tool, source: &str) -> PathBuf {
        let key = snapshot_digest(format!("{source} by {}", tool.identity).as_bytes());
        self.dir.join(key.as_str().replace(':', "-"))
    }

    fn entry_lock(&self, entry: &Path) -> Arc<EntryLock> {
        let mut locks = lock(&self.entry_locks);
        locks.retain(|_, entry_lock| entry_lock.strong_count() > 0);
        let entry_lock = locks.get(entry).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(entry.to_owned(), Arc::downgrade(&entry_lock));
        entry_lock
    }
}

/// Hard-links a cache entry, or copies it if that fails. A new link also updates the entry's ctime,
/// which determines the eviction order.
fn link_or_copy(entry: &Path, link: &Path) -> io::Result<()> {
    match fs::hard_link(entry, link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => fs::copy(entry, link).map(drop),
        linked => linked,
    }
}

fn evict(dir: &Path, bytes_max: u64) -> io::Result<()> {
    let with_metadata = fs::read_dir(dir)?
        .flatten()
        .filter_map(|entry| Some((entry.metadata().ok()?, entry.path())));
    let mut entries: Vec<_> = with_metadata.collect();
    entries
        .sort_by_key(|(metadata, _)| std::cmp::Reverse((metadata.ctime(), metadata.ctime_nsec())));
    let mut bytes = 0;
    for (metadata, path) in entries {
        bytes += metadata.len();
        if bytes > bytes_max {
            let _ = fs::remove_file(path);
        }
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let joined = boss_base::tasks::spawn_blocking(work).await;
    joined.map_err(io::Error::other).and_then(|result| result).map_err(create_failed)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_enforces_the_limit_and_keeps_the_links_of_sandboxes() {
        let cache = tempfile::tempdir().unwrap();
        let sandbox = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            fs::write(cache.path().join(name), [0; 10]).unwrap();
            link_or_copy(&cache.path().join(name), &sandbox.path().join(name)).unwrap();
        }
        evict(cache.path(), 25).unwrap();
        let count = |dir: &Path| fs::read_dir(dir).unwrap().count();
        assert_eq!((count(cache.path()), count(sandbox.path())), (2, 3));
    }
}
