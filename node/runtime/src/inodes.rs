//! Records the open files whose inode numbers a container relies on when it is saved, and finds
//! those that have new numbers after its restore.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use boss_sandbox::{
    checkpoint::{self, Checkpoint},
    container::RootDevice,
    files,
    inodes::{self, CHANGED, IN_USE, OpenFile},
};

/// Removes the reservation of a container's root device when dropped, unless the pod was saved.
pub(super) struct Reservation(Option<RootDevice>);

impl Reservation {
    pub(super) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let _ = self.0.as_ref().map(RootDevice::remove);
    }
}

/// Returns such files of these processes.
pub async fn find(pids: Vec<u32>) -> Vec<OpenFile> {
    boss_base::tasks::spawn_blocking(move || inodes::find(&pids)).await.unwrap_or_default()
}

/// Records the files of the frozen container in `dir`, before it is hibernated. A VM has no `pids`.
pub(super) async fn record(dir: &Path, pids: Vec<u32>) -> io::Result<Reservation> {
    let dir = dir.to_owned();
    let record = move || {
        let Some(&pid) = pids.first() else { return Ok(Reservation(None)) };
        let found = inodes::find(&pids);
        files::write_without_sync(&dir, IN_USE, &found)?;
        let root = fs::metadata(format!("/proc/{pid}/root")).map(|root| root.dev()).ok();
        let device = RootDevice::of_sandbox(&dir)?;
        if !found.iter().any(|file| Some(file.device) == root) {
            device.remove()?;
        } else if let Err(error) = device.reserve(pid) {
            tracing::warn!(dir = %dir.display(), %error, "cannot reserve the device number of the root file system");
        }
        Ok(Reservation(Some(device)))
    };
    boss_base::tasks::spawn_blocking(record).await?
}

/// Adds the record of the sandbox in `dir`, if it has one, to its checkpoint.
pub(super) fn link(dir: &Path, checkpoint: &Checkpoint) -> io::Result<()> {
    use io::ErrorKind::{AlreadyExists, NotFound};
    match fs::hard_link(dir.join(IN_USE), checkpoint.dir().join(IN_USE)) {
        Err(error) if matches!(error.kind(), NotFound | AlreadyExists) => Ok(()),
        result => result,
    }
}

/// Records the files with new numbers, if the sandbox in `dir` has just restored a checkpoint.
pub(super) async fn compare(dir: &Path, pids: impl FnOnce() -> Vec<u32>) {
    if !dir.join(files::RESUMED).exists() {
        return;
    }
    let Ok(container) = files::container_name(dir) else { return };
    let saved = inodes::read(&dir.join(checkpoint::TEMPORARY), IN_USE)
        .or_else(|| inodes::read(Checkpoint::of_pod(dir).container(&container).dir(), IN_USE));
    if saved.as_ref().is_some_and(Vec::is_empty) {
        return;
    }
    let dir = dir.to_owned();
    let pids = pids();
    let compare = move || {
        let changed = match (saved, pids.first()) {
            (Some(mut saved), Some(&pid)) => {
                inodes::retain_changed(&mut saved, pid);
                saved
            }
            // Snapshots, and the checkpoints of release 0.4.0, have no record.
            _ => inodes::find(&pids),
        };
        files::write_without_sync(&dir, CHANGED, &changed)?;
        RootDevice::of_sandbox(&dir)?.remove()
    };
    let compared =
        boss_base::tasks::spawn_blocking(compare).await.map_err(io::Error::other).flatten();
    if let Err(error) = compared {
        tracing::warn!(%error, "cannot compare the inode numbers of a restored container");
    }
}
