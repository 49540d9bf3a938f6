//! The files that builds keep on a node besides layers, and their garbage collection. They are in
//! `builds/BOOT_ID/AREA/NAMESPACE`. Nothing is synced, so the files of an earlier boot are removed.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{LazyLock, MutexGuard, PoisonError},
};

use boss_node_host::disk::{Item, Owner};
use boss_proto::disk::DataKind;
use boss_sandbox::{disk_usage::DiskUsage, proc_stat::boot_id};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};

use crate::{Error, Images, unpack::remove_tree};

const MINUTE_S: u64 = 60;
const DAY_S: u64 = 24 * 60 * MINUTE_S;
/// The limit for the context files of one namespace on one node.
const CONTEXT_BYTES_MAX: u64 = 20 << 30;
/// How long a running build may leave its node alone, for example to schedule its next step.
const BUILD_PAUSE_S_MAX: u64 = 15;

static BOOT_ID: LazyLock<String> = LazyLock::new(boot_id);

/// A category of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    /// The files of uploaded build contexts.
    Contexts,
    /// The directories of `RUN --mount=type=cache`.
    CacheMounts,
    /// The output of finished steps.
    Output,
}

/// How long unused items are kept.
struct Retention {
    idle_s_max: u64,
    /// Above this size of a namespace, or on a full disk, `idle_s_min` applies instead.
    bytes: u64,
    idle_s_min: u64,
}

impl Area {
    const ALL: [Self; 3] = [Self::Contexts, Self::CacheMounts, Self::Output];

    fn name(self) -> &'static str {
        match self {
            Self::Contexts => "contexts",
            Self::CacheMounts => "cache-mounts",
            Self::Output => "output",
        }
    }

    fn retention(self) -> Retention {
        let (idle_s_max, bytes, idle_s_min) = match self {
            Self::Contexts => (2 * DAY_S, CONTEXT_BYTES_MAX / 2, 60 * MINUTE_S),
            Self::CacheMounts => (7 * DAY_S, 10 << 30, 0),
            Self::Output => (DAY_S, 256 << 20, MINUTE_S),
        };
        Retention { idle_s_max, bytes, idle_s_min }
    }
}

impl Images {
    /// The namespace's directory in an area. It may not exist yet.
    pub fn build_dir(&self, area: Area, namespace: &str) -> PathBuf {
        self.settings().dir.join("builds").join(&*BOOT_ID).join(area.name()).join(namespace)
    }

    /// Removes one item of an area.
    pub async fn remove_build_files(&self, item: PathBuf) -> Result<(), Error> {
        self.run_build_task(move |_| remove_tree(&item)).await
    }

    /// The namespaces that have cache mounts.
    pub fn cache_mount_namespaces(&self) -> Vec<String> {
        children(&self.build_dir(Area::CacheMounts, "")).map(|dir| file_name(&dir)).collect()
    }

    /// The size of each namespace's cache mounts when they were last trimmed.
    pub fn cache_mount_sizes(&self) -> BTreeMap<String, u64> {
        let mut sizes = self.cache_mounts();
        sizes.retain(|_, bytes| *bytes > 0);
        sizes.clone()
    }

    /// Removes a namespace's expired cache mounts, and the least recently used ones above its quota.
    pub async fn trim_cache_mounts(
        &self,
        namespace: String,
        quota: Option<u64>,
        is_in_use: impl Fn(&Path) -> bool + Send + 'static,
    ) -> Result<(), Error> {
        self.run_build_task(move |store| {
            let dir = store.build_dir(Area::CacheMounts, &namespace);
            let bytes = trim(&dir, Area::CacheMounts, quota, store.now_s(), &is_in_use);
            if store.cache_mounts().insert(namespace, bytes).unwrap_or(0) != bytes {
                store.0.changed.send_replace(());
            }
            Ok(())
        })
        .await
    }

    /// Removes expired contexts and output, and the files of earlier boots.
    pub async fn collect_build_files(&self) -> Result<(), Error> {
        self.run_build_task(move |store| {
            for area in [Area::Contexts, Area::Output] {
                for namespace in children(&store.build_dir(area, "")) {
                    trim(&namespace, area, None, store.now_s(), &|_| false);
                }
            }
            let boots = children(&store.settings().dir.join("builds"));
            boots.filter(|dir| !dir.ends_with(&*BOOT_ID)).try_for_each(|dir| remove_tree(&dir))
        })
        .await
    }

    /// Lists the files of builds for the ledger. Blocks.
    pub fn build_items(
        &self,
        has_running_step: bool,
        is_in_use: &(impl Fn(&Path) -> bool + Clone + Send + Sync + 'static),
    ) -> Vec<Item> {
        let is_building = has_running_step || self.has_recent_build_call();
        let mut items = Vec::new();
        for area in Area::ALL {
            let is_unneeded = area == Area::Contexts && !is_building;
            for dir in children(&self.build_dir(area, "")) {
                let (owner, kind) = match (area, file_name(&dir)) {
                    (Area::Contexts, uid) => {
                        (Owner { uid, ..Owner::default() }, DataKind::BuildCache)
                    }
                    (Area::CacheMounts, name) => (Owner::named(name), DataKind::CacheMounts),
                    (Area::Output, name) => (Owner::named(name), DataKind::BuildCache),
                };
                for path in children(&dir) {
                    let item = Item::new(owner.clone(), kind, [path.clone()]);
                    let used_s = path.symlink_metadata().map_or(0, |file| last_used_s(&file));
                    let is_idle =
                        self.now_s().saturating_sub(used_s) >= area.retention().idle_s_min;
                    if !(is_idle || is_unneeded) || (area == Area::CacheMounts && is_in_use(&path))
                    {
                        items.push(item);
                        continue;
                    }
                    let (store, is_in_use) = (self.clone(), is_in_use.clone());
                    items.push(item.removable(used_s, async move {
                        let _ = store.run_build_task(move |_| Ok(remove(&path, &is_in_use))).await;
                    }));
                }
            }
        }
        items
    }

    /// Marks the node as building until shortly after the result is dropped.
    pub fn begin_build_call(&self) -> impl Drop + Send + use<> {
        struct Call(Images);
        impl Drop for Call {
            fn drop(&mut self) {
                let mut calls = self.0.build_calls();
                *calls = (calls.0 - 1, self.0.now_s());
            }
        }
        self.build_calls().0 += 1;
        Call(self.clone())
    }

    fn has_recent_build_call(&self) -> bool {
        let (running, last_ended_s) = *self.build_calls();
        running > 0 || self.now_s().saturating_sub(last_ended_s) < BUILD_PAUSE_S_MAX
    }

    fn build_calls(&self) -> MutexGuard<'_, (usize, u64)> {
        self.0.build_calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cache_mounts(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.cache_mounts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Applies the area's retention to a namespace's directory, and returns the size of what remains.
pub(super) fn trim(
    dir: &Path,
    area: Area,
    quota: Option<u64>,
    now_s: u64,
    is_in_use: &dyn Fn(&Path) -> bool,
) -> u64 {
    let mut items: Vec<_> = children(dir).filter_map(measure).collect();
    items.sort_unstable();
    let mut total: u64 = items.iter().map(|(_, bytes, _)| bytes).sum();
    let retention = area.retention();
    for (used_s, bytes, path) in items {
        let is_short = total > retention.bytes.min(quota.unwrap_or(u64::MAX));
        let idle_s = if is_short { retention.idle_s_min } else { retention.idle_s_max };
        if now_s.saturating_sub(used_s) < idle_s {
            break;
        }
        if remove(&path, is_in_use) {
            total -= bytes;
        }
    }
    total
}

/// Removes an item unless it is in use, and returns whether it did.
fn remove(path: &Path, is_in_use: &dyn Fn(&Path) -> bool) -> bool {
    // Renamed first, so that a step never mounts a partly removed cache.
    let removed = path.with_extension("removed");
    !is_in_use(path) && fs::rename(path, &removed).and_then(|()| remove_tree(&removed)).is_ok()
}

fn last_used_s(item: &fs::Metadata) -> u64 {
    u64::try_from(item.mtime()).unwrap_or(0)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns an item's time of last use, size and path.
fn measure(path: PathBuf) -> Option<(u64, u64, PathBuf)> {
    let metadata = path.symlink_metadata().ok()?;
    let mut usage = DiskUsage::default();
    usage.add(&metadata);
    if metadata.is_dir() {
        usage.add_dir(&path);
    }
    Some((last_used_s(&metadata), usage.bytes(), path))
}

/// Fails if a namespace may not have this much in context files.
pub(super) fn check_context_size(context_bytes: u64) -> io::Result<()> {
    if context_bytes > CONTEXT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the namespace's build contexts exceed {} GiB on this node: exclude files with .dockerignore, \
             or wait an hour for unused ones to expire",
            CONTEXT_BYTES_MAX >> 30
        )));
    }
    Ok(())
}

/// Marks an item as used now.
pub(super) fn touch(path: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    Ok(utimensat(CWD, path, &times, AtFlags::empty())?)
}

/// Lists a directory, which counts as empty if it is missing.
pub fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
