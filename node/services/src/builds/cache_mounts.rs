//! The directories of `RUN --mount=type=cache`. Each cache has its files in `data`, and beside that
//! an empty file named after each pod that uses it, so locks survive a restart of the agent.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_dockerfile::{Access, Mount, Run};
use boss_node_images::{
    build::{Area, children},
    snapshot_digest as sha256,
};
use boss_proto::ids::Uid;
use boss_sandbox::container::Container;

use super::{
    Builds, Error,
    mounts::{set_access, volume_at},
};
use crate::sandbox_index::SandboxIndex;

const DATA: &str = "data";
/// The extension of a pod's file if it needs the cache for itself.
const LOCKED: &str = "locked";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A step acquires all its caches at once, so that two steps cannot deadlock.
static ACQUIRING: Mutex<()> = Mutex::new(());

/// A directory of the node that a step mounts.
pub(super) struct Cache {
    pub(super) dir: PathBuf,
    pub(super) is_locked: bool,
    pub(super) access: Access,
}

impl Cache {
    pub(super) fn data(&self) -> PathBuf {
        self.dir.join(DATA)
    }
}

impl Builds {
    /// Points the step's cache mounts at their directories, which must then be acquired.
    pub(super) fn add_caches(
        &self,
        namespace: &str,
        run: &Run,
        container: &mut Container,
    ) -> Result<Vec<Cache>, Error> {
        let root = self.images.build_dir(Area::CacheMounts, namespace);
        let mut caches = Vec::new();
        for mount in &run.mounts {
            let Mount::Cache { target, id, locked, access, .. } = mount else { continue };
            let Access { uid, gid, mode } = access;
            let dir = root.join(sha256(format!("{uid} {gid} {mode} {id}").as_bytes()).hex());
            volume_at(container, target)?.source = dir.join(DATA);
            caches.push(Cache { dir, is_locked: *locked, access: *access });
        }
        Ok(caches)
    }

    /// Waits until the pod may use the caches, and creates the missing ones.
    pub(super) async fn acquire_caches(
        &self,
        namespace: &str,
        pod: &Uid,
        caches: &[Cache],
    ) -> Result<(), Error> {
        let Some(first) = caches.first() else { return Ok(()) };
        while !try_acquire(caches, pod, &self.index)? {
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
        let watch = self.clone().watch_step(namespace.to_owned(), pod.clone(), first.dir.clone());
        let token = self.tasks.token();
        self.tasks.spawn("cache-mount", OnExit::Log, async move {
            token.run_until_cancelled(Box::pin(watch)).await;
        });
        Ok(())
    }

    /// Stops the step if it fills the disk: caches are outside the pod's disk usage, so eviction
    /// would choose other pods. Afterwards, applies the namespace's quota.
    async fn watch_step(self, namespace: String, pod: Uid, dir: PathBuf) {
        while is_running(&pod, &self.index) {
            tokio::time::sleep(DISK_POLL_INTERVAL).await;
            let is_full = self.images.ledger().ensure(&dir, 0).await.is_err();
            if let Some(sandbox) = self.sandbox(pod.as_str()).filter(|_| is_full) {
                tracing::warn!(%pod, "stopping a build step with a cache mount: the disk is full");
                // A failure is retried in the next iteration.
                let _ = sandbox.runtime.stop(&sandbox.id, Duration::ZERO).await;
            }
        }
        self.trim_caches(namespace).await;
    }

    /// Trims the cache mounts that exceed their quota, and measures no others.
    pub(super) async fn enforce_cache_quotas(&self) {
        for (namespace, bytes) in self.images.cache_mount_sizes() {
            if self.fetcher.cache_mount_quota(&namespace).await.is_some_and(|quota| bytes > quota) {
                self.trim_caches(namespace).await;
            }
        }
    }

    pub(super) async fn trim_caches(&self, namespace: String) {
        let quota = self.fetcher.cache_mount_quota(&namespace).await;
        let index = self.index.clone();
        let is_in_use = move |dir: &Path| is_in_use(dir, &index);
        if let Err(error) = self.images.trim_cache_mounts(namespace, quota, is_in_use).await {
            tracing::warn!(%error, "cannot remove unused cache mounts");
        }
    }
}

/// Whether a running pod uses the cache in `dir`.
pub(super) fn is_in_use(dir: &Path, index: &SandboxIndex) -> bool {
    users(dir).any(|(pod, _)| is_running(&pod, index))
}

fn try_acquire(caches: &[Cache], pod: &Uid, index: &SandboxIndex) -> io::Result<bool> {
    let _acquiring = ACQUIRING.lock().unwrap_or_else(PoisonError::into_inner);
    for cache in caches {
        for (user, file) in users(&cache.dir) {
            if user == *pod || !is_running(&user, index) {
                fs::remove_file(file)?;
            } else if cache.is_locked || file.extension().is_some() {
                return Ok(false);
            }
        }
    }
    for Cache { dir, is_locked, access } in caches {
        let data = dir.join(DATA);
        if !data.exists() {
            fs::create_dir_all(&data)?;
            set_access(&data, *access)?;
        }
        fs::write(dir.join(pod.as_str()).with_extension(if *is_locked { LOCKED } else { "" }), "")?;
    }
    Ok(true)
}

fn users(dir: &Path) -> impl Iterator<Item = (Uid, PathBuf)> {
    let files = children(dir).filter(|path| !path.ends_with(DATA));
    files.filter_map(|file| Some((Uid::from(file.file_stem()?.to_str()?), file)))
}

fn is_running(pod: &Uid, index: &SandboxIndex) -> bool {
    index.follow(pod).is_some_and(|entry| !entry.borrow().is_finished)
}
