//! A checkpoint: the directory with the saved processes of a sandbox.
//!
//! The checkpoint of a hibernated pod is next to the pod's sandboxes, because any later one may
//! restore it. The file `complete` is written last and holds the boot ID, and `synced` is added
//! once the checkpoint and the pod's files are on disk. `complete` is renamed before the processes
//! run again, so that they are never restored twice.

pub mod pod;

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use boss_base::files::{create_private_directory, sync_directory};
use rustix::fs::{Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

use self::pod::PodSave;
pub use crate::monitor::vfork::wait_for_children as wait_for_vfork;
use crate::{cgroup::Freezer, proc_stat};

/// The name of a pod's checkpoint in the pod's directory.
pub const DIRECTORY: &str = "checkpoint";
/// The name, in a sandbox's directory, of a checkpoint that is about to be removed.
pub const TEMPORARY: &str = "temporary-checkpoint";
/// The name, in a sandbox's directory, of a checkpoint that is being taken for a snapshot.
pub const SNAPSHOT: &str = "snapshot-checkpoint";
/// The marker, in a sandbox's directory, with which its execs wait for their callers after a
/// hibernation. Without it, they get a hangup.
pub const KEEPS_EXECS: &str = "keeps-execs";
/// The file of a VM's checkpoint with the recent output of its main process.
pub const MAIN_OUTPUT: &str = "main-output.json";
const COMPLETE: &str = "complete";
const CLAIMED: &str = "claimed";
const SYNCED: &str = "synced";

/// The directory of a checkpoint, whether it exists or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint(PathBuf);

/// Asks a monitor to save its container, which must be frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveRequest {
    /// The CRIU program.
    pub criu: PathBuf,
    /// The directory to create.
    pub checkpoint: Checkpoint,
    /// The cgroup in which the container is frozen.
    pub freezer: Freezer,
    /// Why the container is saved.
    pub purpose: Purpose,
    /// The checkpoint is refused if it leaves less free space on its disk.
    #[serde(default)]
    pub free_bytes_min: u64,
    /// Set if the container is saved together with others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodSave>,
}

impl SaveRequest {
    /// Whether another container saves the volume at this mount point.
    pub(crate) fn skips_volume(&self, path: &Path) -> bool {
        self.pod.iter().flat_map(|pod| &pod.skipped_volumes).any(|skipped| skipped == path)
    }
}

/// The reason for saving a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// The container is killed once it is saved.
    Hibernation,
    /// The container continues. Its copies have volumes of their own, so all emptyDir volumes are
    /// saved too.
    Snapshot {
        /// Whether the monitor thaws the container if the agent has gone.
        thaws: bool,
    },
}

/// Makes a monitor restore a checkpoint instead of starting the program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The checkpoint. The monitor renames it to [`TEMPORARY`] once CRIU has restored it.
    pub checkpoint: Checkpoint,
    /// Whether the checkpoint is a copy from a snapshot, rather than the pod's own.
    pub is_copy: bool,
    /// The CRIU program. Empty if a shim restores the sandbox.
    pub criu: PathBuf,
    /// The addresses of the pod, if it has its own network. They replace the saved ones.
    pub addresses: Option<(Ipv4Addr, Ipv6Addr)>,
}

impl Checkpoint {
    /// Returns the checkpoint in the given directory.
    #[must_use]
    pub fn at(dir: PathBuf) -> Self {
        Self(dir)
    }

    /// Returns the checkpoint of the pod to which the sandbox in `dir` belongs.
    #[must_use]
    pub fn of_pod(dir: &Path) -> Self {
        Self(dir.with_file_name(DIRECTORY))
    }

    /// Returns the directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// Whether the checkpoint can be restored. One that was not synced does not survive a reboot.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        fs::read_to_string(self.0.join(COMPLETE))
            .is_ok_and(|boot_id| self.is_synced() || boot_id == proc_stat::boot_id())
    }

    /// Returns the disk space that the checkpoint takes, without a guest's shared root file system.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        let mut usage = crate::disk_usage::DiskUsage::default();
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(file) if file.is_dir() => usage.add_dir(&entry.path()),
                Ok(file) if entry.path().extension().is_none_or(|end| end != "erofs") => {
                    usage.add(&file);
                }
                Ok(_) | Err(_) => {}
            }
        }
        usage.bytes()
    }

    /// Whether the checkpoint and the pod's files are on disk.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.0.join(SYNCED).exists()
    }

    /// Runs `sync`, and then records that it has succeeded. A checkpoint that has replaced this one
    /// meanwhile is not marked.
    pub fn sync_with(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let dir = File::open(&self.0)?;
        sync()?;
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
        openat(&dir, SYNCED, flags, Mode::RUSR | Mode::WUSR)?;
        dir.sync_all()
    }

    /// Creates the empty directory, in place of an earlier one.
    pub fn create(&self) -> io::Result<()> {
        self.discard()?;
        create_private_directory(&self.0)
    }

    /// Records that all files are written.
    pub fn complete(&self) -> io::Result<()> {
        fs::write(self.0.join(COMPLETE), proc_stat::boot_id())
    }

    /// Makes the checkpoint unusable, durably. Call it before the saved processes run.
    pub fn claim(&self) -> io::Result<()> {
        fs::rename(self.0.join(COMPLETE), self.0.join(CLAIMED))?;
        if self.is_synced() { sync_directory(&self.0) } else { Ok(()) }
    }

    /// Undoes [`Self::claim`], after a restore in which no saved process has run.
    pub(crate) fn release(&self) -> io::Result<()> {
        fs::rename(self.0.join(CLAIMED), self.0.join(COMPLETE))?;
        sync_directory(&self.0)
    }

    /// Removes the checkpoint, if it exists. An interrupted removal leaves it unusable.
    pub fn discard(&self) -> io::Result<()> {
        let unless_missing = |result: io::Result<()>| match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        };
        unless_missing(self.claim())?;
        unless_missing(fs::remove_dir_all(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_usable_once_and_after_a_reboot_only_if_it_was_synced() {
        let pod = tempfile::tempdir().unwrap();
        let checkpoint = Checkpoint::of_pod(&pod.path().join("1"));
        checkpoint.create().unwrap();
        assert!(!checkpoint.is_usable());
        checkpoint.complete().unwrap();
        assert!(checkpoint.is_usable());

        fs::write(checkpoint.dir().join(COMPLETE), "an earlier boot").unwrap();
        assert!(!checkpoint.is_usable());
        checkpoint.sync_with(|| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
        assert!(!checkpoint.is_usable());
        checkpoint.sync_with(|| Ok(())).unwrap();
        assert!(checkpoint.is_usable());

        checkpoint.claim().unwrap();
        assert!(!checkpoint.is_usable());
        checkpoint.claim().unwrap_err();
        checkpoint.release().unwrap();
        assert!(checkpoint.is_usable());
    }

    #[test]
    fn a_slow_sync_does_not_mark_the_next_checkpoint() {
        let pod = tempfile::tempdir().unwrap();
        let checkpoint = Checkpoint::of_pod(&pod.path().join("1"));
        checkpoint.create().unwrap();
        checkpoint.sync_with(|| checkpoint.create()).unwrap_err();
        assert!(!checkpoint.is_synced());
    }
}
