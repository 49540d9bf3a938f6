//! Manages pod volumes as directories on this node: creates and populates them, and removes them
//! with their pods. Callers supply the content; this module makes no API requests.

mod claimed;
mod empty;
mod files;
mod host_path;
mod image;
mod memory;
mod pod_records;
mod removal;
pub mod snapshots;
mod store;
mod usage;

use std::{
    collections::BTreeSet,
    io,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_base::files::create_private_directory;
use boss_guest::root_dir::open_in_root;
use boss_proto::ids::Uid;
use boss_sandbox::container::Mount;
use rustix::fs::{Mode, OFlags};

pub use empty::create_shared_path;
pub use files::{File, Files};
pub use host_path::{Kind, UnknownType};
pub use store::{ClaimStore, Entry, Record, uid_of as claim_uid};
pub use usage::SizeLimitExceeded;

pub use image::ImageVolume;
pub use removal::{make_accessible, remove_contents};

use crate::disk::Ledger;
use memory::Memory;
use pod_records::PodRecords;
use snapshots::SnapshotStore;

/// The data of pod volumes, in the state directory.
pub const VOLUMES_DIR: &str = "volumes";
/// The directory of claims, next to the directory of volumes.
const CLAIMS: &str = "claims";
/// The directory of StorageSnapshots, next to the directory of volumes.
const SNAPSHOTS: &str = "storage-snapshots";
/// The directory of pod records, next to the directory of volumes.
const POD_RECORDS: &str = "pod-records";
/// The directory of the claims that are moving here. It is among the claims, which may have a file
/// system of their own.
const CLAIM_STAGING: &str = "staging.d";

/// Precedes the name of a volume in memory whose files came with a stopped pod. They wait among the
/// pod's volumes on disk until it starts. No volume or container has an underscore in its name.
pub const MOVED_MEMORY_PREFIX: &str = "memory_";

/// The content of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// An emptyDir volume.
    Empty {
        /// The storage medium.
        medium: Medium,
        /// The size limit.
        bytes_max: Option<u64>,
        /// The mount options of a tmpfs, which admission has validated.
        options: Vec<String>,
    },
    /// A set of files that is replaced atomically when it changes.
    Files {
        /// The storage medium.
        medium: Medium,
        /// The files, by path.
        files: Files,
    },
    /// A persistent volume, whose files outlive the pod.
    Claimed {
        /// The claim that owns the files.
        claim: Uid,
        /// The pod's name. Two pods of the same name never hold the files at the same time.
        holder: String,
        /// Whether the pod mounts the volume read-only.
        read_only: bool,
    },
    /// An image volume. It is empty until its image is mounted.
    Image,
    /// A hostPath volume.
    Host {
        /// The path on the host.
        path: PathBuf,
        /// The required file type.
        kind: Kind,
    },
}

/// The storage medium of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// On disk, in the agent's state directory.
    Disk,
    /// In memory, never on disk.
    Memory,
}

/// The reason why a volume cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host path is missing or has the wrong type.
    #[error("{0}")]
    Host(#[from] host_path::Mismatch),
    /// A previous pod of the same name still holds the claim. A node that was deleted and has
    /// rejoined may still run pods that the cluster no longer knows.
    #[error(
        "a previous pod of the same name still runs on this node and uses the volume: this pod starts after it has terminated"
    )]
    ClaimInUse,
    /// The claim's directory was removed after it was checked.
    #[error("the directory of its claim is missing")]
    ClaimDirectoryMissing,
    /// The files cannot be assigned to the group.
    #[error(
        "securityContext.fsGroup requires an agent that runs as root: run it as root, or remove fsGroup"
    )]
    FsGroupRequiresRoot,
    /// An I/O error on disk or in memory.
    #[error("cannot write the volume on the node: {0}")]
    Io(#[from] io::Error),
}

/// The volumes of this node's pods. Clones share their state.
#[derive(Debug, Clone)]
pub struct Volumes(Arc<VolumeRoots>);

#[derive(Debug)]
struct VolumeRoots {
    disk: PathBuf,
    claims: ClaimStore,
    snapshots: SnapshotStore,
    pod_records: PodRecords,
    memory: Memory,
    id: String,
}

impl Volumes {
    /// Keeps volumes below `disk`, and in-memory volumes in directories named after the agent's
    /// unique `id`. Claims are stored in a directory next to `disk`.
    #[must_use]
    pub fn new(disk: PathBuf, id: &str, ledger: Ledger) -> Self {
        let claims = ClaimStore::new(disk.with_file_name(CLAIMS));
        let snapshots = SnapshotStore::new(
            disk.with_file_name(SNAPSHOTS),
            claims.root().join(CLAIM_STAGING),
            ledger,
        );
        Self(Arc::new(VolumeRoots {
            pod_records: PodRecords::new(disk.with_file_name(POD_RECORDS)),
            disk,
            claims,
            snapshots,
            memory: Memory::new(id),
            id: id.to_owned(),
        }))
    }

    /// Returns the unique ID of this agent's volume storage.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Creates the volume or updates its files, and returns its path. Volumes that containers write
    /// to keep their content. Blocks.
    pub fn put(
        &self,
        pod: &Uid,
        name: &str,
        content: &Content,
        group: Option<u32>,
    ) -> Result<PathBuf, Error> {
        match content {
            Content::Claimed { claim, holder, .. } => {
                let dir = self.0.claims.directory(claim);
                if !dir.is_dir() {
                    return Err(Error::ClaimDirectoryMissing);
                }
                if !claimed::try_acquire(&dir, pod, holder)? {
                    return Err(Error::ClaimInUse);
                }
                if let Some(group) = group {
                    claimed::apply_fs_group(&dir, group).map_err(fs_group_error)?;
                }
                Ok(dir)
            }
            Content::Image => {
                let dir = self.image(pod, name).placeholder();
                create_private_directory(&dir)?;
                Ok(dir)
            }
            Content::Host { path, kind } => {
                host_path::check(path, *kind)?;
                Ok(path.clone())
            }
            Content::Empty { medium, bytes_max, options } => {
                let dir = self.prepare_path(pod, name, *medium)?;
                empty::create(&dir, *medium, *bytes_max, options)?;
                let moved = self.pod_directory(pod).join(format!("{MOVED_MEMORY_PREFIX}{name}"));
                if *medium == Medium::Memory && moved.is_dir() {
                    removal::remove_contents(&dir)?;
                    boss_sandbox::container::copy_contents(&moved, &dir)?;
                    let copied = moved.with_extension("copied");
                    std::fs::rename(moved, &copied)?;
                    removal::remove(&copied)?;
                }
                if let Some(group) = group {
                    empty::apply_fs_group(&dir, group).map_err(fs_group_error)?;
                }
                Ok(dir)
            }
            Content::Files { medium, files } => {
                let dir = self.prepare_path(pod, name, *medium)?;
                create_private_directory(&dir)?;
                files::put(&dir, files, group).map_err(match group {
                    Some(_) => fs_group_error,
                    None => Error::Io,
                })?;
                Ok(dir)
            }
        }
    }

    /// Waits until one of these volumes exceeds its size limit.
    pub async fn wait_until_limit_exceeded(
        &self,
        pod: &Uid,
        volumes: &[(String, Content)],
    ) -> SizeLimitExceeded {
        let limited = volumes.iter().filter_map(|(name, content)| {
            let Content::Empty { medium, bytes_max: Some(bytes_max), .. } = content else {
                return None;
            };
            let dir = self.path(pod, name, *medium)?;
            Some(usage::LimitedVolume { name: name.clone(), dir, bytes_max: *bytes_max })
        });
        usage::wait_until_limit_exceeded(limited.collect()).await
    }

    /// Removes all volumes of a pod that no longer runs. Blocks.
    pub fn remove(&self, pod: &Uid) -> io::Result<()> {
        removal::remove(&self.0.disk.join(pod.as_str()))?;
        self.release(pod)
    }

    /// Removes the pod's volumes in memory, secrets among them, and releases its claims. Blocks.
    pub fn release(&self, pod: &Uid) -> io::Result<()> {
        let mut dirs = self.0.memory.existing_dirs().map(|root| root.join(pod.as_str()));
        dirs.try_for_each(|dir| removal::remove(&dir))?;
        self.release_claims(pod)
    }

    /// Releases the claims of a pod that no longer runs. Blocks.
    pub fn release_claims(&self, pod: &Uid) -> io::Result<()> {
        claimed::release(self.0.claims.root(), |other| other != pod)
    }

    /// The directory that holds the volumes, the claims and the snapshots.
    pub fn state_dir(&self) -> &Path {
        self.0.disk.parent().unwrap_or(&self.0.disk)
    }

    /// The directory of a pod's volumes on disk.
    pub fn pod_directory(&self, pod: &Uid) -> PathBuf {
        self.0.disk.join(pod.as_str())
    }

    /// The pod's emptyDir volumes in memory, each with its name in a move. Blocks.
    pub fn memory_roots(&self, pod: &Uid) -> Vec<(String, PathBuf)> {
        let of_pod = |root: PathBuf| {
            let dir = root.join(pod.as_str());
            let names = removal::entries(&dir).unwrap_or_default().into_iter();
            names.map(move |name| (format!("{MOVED_MEMORY_PREFIX}{name}"), dir.join(name)))
        };
        let volumes = self.0.memory.existing_dirs().flat_map(of_pod);
        // Secrets and tokens are plain directories.
        volumes.filter(|(_, dir)| empty::is_mounted(dir).unwrap_or(false)).collect()
    }

    /// The records of pods that a backup may not know.
    pub fn pod_records(&self) -> &PodRecords {
        &self.0.pod_records
    }

    /// The directories of claims.
    #[must_use]
    pub fn claims(&self) -> &ClaimStore {
        &self.0.claims
    }

    /// The StorageSnapshots on this node.
    pub fn snapshots(&self) -> &SnapshotStore {
        &self.0.snapshots
    }

    /// Returns the disk usage of a claim's files. Blocks.
    #[must_use]
    pub fn claim_usage_bytes(&self, claim: &Uid) -> u64 {
        usage::bytes_below(&self.0.claims.directory(claim)).unwrap_or(0)
    }

    /// Returns the disk usage of the pod's ephemeral volumes. Blocks.
    #[must_use]
    pub fn pod_usage_bytes(&self, pod: &Uid) -> u64 {
        usage::bytes_below(&self.0.disk.join(pod.as_str())).unwrap_or(0)
    }

    /// Removes the volumes of all pods except the given ones; the others were deleted while no
    /// agent ran. Blocks.
    pub fn sweep(&self, existing: &BTreeSet<Uid>) -> io::Result<()> {
        claimed::release(self.0.claims.root(), |pod| existing.contains(pod))?;
        self.roots().try_for_each(|root| {
            for uid in removal::entries(&root)? {
                if !existing.contains(&Uid::from(&*uid)) {
                    removal::remove(&root.join(uid))?;
                }
            }
            // Succeeds only if the directory is empty.
            let _ = std::fs::remove_dir(root);
            Ok(())
        })
    }

    /// Removes all in-memory volumes. Called when no pod runs and the agent may not be started
    /// again. Blocks.
    pub fn remove_memory_volumes(&self) {
        for root in self.0.memory.existing_dirs() {
            for uid in removal::entries(&root).unwrap_or_default() {
                if let Err(error) = removal::remove(&root.join(uid)) {
                    tracing::warn!(%error, "cannot remove an in-memory volume");
                }
            }
            let _ = std::fs::remove_dir(root);
        }
    }

    fn roots(&self) -> impl Iterator<Item = PathBuf> {
        std::iter::once(self.0.disk.clone()).chain(self.0.memory.existing_dirs())
    }

    fn path(&self, pod: &Uid, name: &str, medium: Medium) -> Option<PathBuf> {
        let root = match medium {
            Medium::Disk => Some(self.0.disk.clone()),
            Medium::Memory => self.0.memory.chosen_dir(),
        };
        Some(root?.join(pod.as_str()).join(name))
    }

    /// Returns the volume's path, after creating its parent directories.
    fn prepare_path(&self, pod: &Uid, name: &str, medium: Medium) -> io::Result<PathBuf> {
        if medium == Medium::Memory {
            self.0.memory.open()?;
        }
        let dir = self.path(pod, name, medium).ok_or(io::ErrorKind::NotFound)?;
        dir.parent().map_or(Ok(()), create_private_directory)?;
        Ok(dir)
    }
}

/// Creates a mount point for `inner` at `path` in the [`Content::Files`] volume at `dir`. Blocks.
pub fn create_mount_point(dir: &Path, path: &Path, inner: &Mount) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut source = rustix::fs::open(&inner.source, flags, Mode::empty());
    if !inner.sub_path.as_os_str().is_empty() {
        // Resolve the subPath as the monitor will.
        source = source.and_then(|root| open_in_root(root, &inner.sub_path, flags));
    }
    // A missing subPath will be created as a directory.
    let is_file = source.is_ok_and(|descriptor| {
        std::fs::File::from(descriptor).metadata().is_ok_and(|metadata| !metadata.is_dir())
    });
    files::create_mount_point(dir, path, !is_file)
}

fn fs_group_error(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::PermissionDenied => Error::FsGroupRequiresRoot,
        _ => Error::Io(error),
    }
}

/// Changes a file's group. An agent that is not root can only assign its own groups.
fn set_group(path: &Path, group: u32) -> io::Result<()> {
    chown(path, None, Some(group))
}

#[cfg(test)]
mod tests;
