//! The files that builds keep on a node besides layers, and their garbage collection. They are in
//! `builds/BOOT_ID/AREA/NAMESPACE`. Nothing is synced, so the files of an earlier boot are removed.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use boss_sandbox::{disk_usage::DiskUsage, proc_stat::boot_id};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};

use crate::{
    artifacts::{Error, Images, unpack::remove_tree},
    pressure::would_be_short_of_disk,
};

const MINUTE_S: u64 = 60;
const DAY_S: u64 = 24 * 60 * MINUTE_S;
/// The limit for the context files of one namespace on one node.
const CONTEXT_BYTES_MAX: u64 = 20 << 30;
/// How close to disk pressure builds may fill the disk.
const MARGIN_BYTES: u64 = 16 << 20;
const MARGIN_INODES: u64 = 2_048;

static BOOT_ID: LazyLock<String> = LazyLock::new(boot_id);

/// A category of files.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Area {
    Contexts,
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
    pub(crate) fn build_dir(&self, area: Area, namespace: &str) -> PathBuf {
        self.settings().dir.join("builds").join(&*BOOT_ID).join(area.name()).join(namespace)
    }

    /// Removes one item of an area.
    pub(crate) async fn remove_build_files(&self, item: PathBuf) -> Result<(), Error> {
        self.run_build_task(move |_| remove_tree(&item)).await
    }

    /// Removes expired items, and the least recently used ones where space is short.
    pub(crate) async fn collect_build_files(
        &self,
        is_in_use: impl Fn(&Path) -> bool + Send + 'static,
    ) -> Result<(), Error> {
        self.run_build_task(move |store| {
            for area in [Area::Contexts, Area::CacheMounts, Area::Output] {
                for namespace in children(&store.build_dir(area, "")) {
                    trim(&namespace, area, store.now_s(), &is_in_use);
                }
            }
            let boots = children(&store.settings().dir.join("builds"));
            boots.filter(|dir| !dir.ends_with(&*BOOT_ID)).try_for_each(|dir| remove_tree(&dir))
        })
        .await
    }
}

/// Applies the area's retention to a namespace's directory, and returns the size of what remains.
pub(super) fn trim(dir: &Path, area: Area, now_s: u64, is_in_use: &dyn Fn(&Path) -> bool) -> u64 {
    let mut items: Vec<_> = children(dir).filter_map(measure).collect();
    items.sort_unstable();
    let mut total: u64 = items.iter().map(|(_, bytes, _)| bytes).sum();
    let retention = area.retention();
    for (used_s, bytes, path) in items {
        let is_short = total > retention.bytes || is_disk_full(dir);
        let idle_s = if is_short { retention.idle_s_min } else { retention.idle_s_max };
        if now_s.saturating_sub(used_s) < idle_s {
            break;
        }
        // Renamed first, so that a step never mounts a partly removed cache.
        let removed = path.with_extension("removed");
        if !is_in_use(&path)
            && fs::rename(&path, &removed).and_then(|()| remove_tree(&removed)).is_ok()
        {
            total -= bytes;
        }
    }
    total
}

/// Returns an item's time of last use, size and path.
fn measure(path: PathBuf) -> Option<(u64, u64, PathBuf)> {
    let metadata = path.symlink_metadata().ok()?;
    let mut usage = DiskUsage::default();
    usage.add(&metadata);
    if metadata.is_dir() {
        usage.add_dir(&path);
    }
    Some((u64::try_from(metadata.mtime()).unwrap_or(0), usage.bytes(), path))
}

/// Fails if a namespace may not have this much in context files.
pub(super) fn check_space(dir: &Path, context_bytes: u64) -> io::Result<()> {
    if context_bytes > CONTEXT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the namespace's build contexts exceed {} GiB on this node: exclude files with .dockerignore, \
             or wait an hour for unused ones to expire",
            CONTEXT_BYTES_MAX >> 30
        )));
    }
    if is_disk_full(dir) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
}

/// Whether more files would put the node under disk pressure.
pub(crate) fn is_disk_full(dir: &Path) -> bool {
    would_be_short_of_disk(dir, MARGIN_BYTES, MARGIN_INODES)
}

/// Marks an item as used now.
pub(super) fn touch(path: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    Ok(utimensat(CWD, path, &times, AtFlags::empty())?)
}

/// Lists a directory, which counts as empty if it is missing.
pub(crate) fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
