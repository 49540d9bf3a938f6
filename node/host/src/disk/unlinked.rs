//! Measures deleted files that are still open. No directory lists them, but they take disk space,
//! and a checkpoint copies them.

use std::{
    collections::HashMap,
    fs::{self, Metadata},
    os::unix::fs::MetadataExt,
    path::Path,
};

use boss_sandbox::disk_usage::DiskUsage;
use rustix::fs::statfs;

/// The `statfs` magic number of overlayfs.
const OVERLAYFS: i64 = 0x794c_7630;

/// Returns those that the processes have in a writable layer or on the disk of `dir`, each once.
/// Blocks.
pub fn files(processes: impl IntoIterator<Item = u32>, dir: &Path) -> Vec<Metadata> {
    let disk = dir.metadata().map(|dir| dir.dev()).ok();
    let descriptors = |pid| fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let mut files = HashMap::new();
    for descriptor in processes.into_iter().flat_map(descriptors).map(|entry| entry.path()) {
        let is_on_overlay = || statfs(&descriptor).is_ok_and(|stats| stats.f_type == OVERLAYFS);
        if let Ok(file) = descriptor.metadata()
            && file.is_file()
            && file.nlink() == 0
            && (Some(file.dev()) == disk || is_on_overlay())
        {
            files.insert((file.dev(), file.ino()), file);
        }
    }
    files.into_values().collect()
}

/// Returns the size of [`files`]. Blocks.
pub fn bytes(processes: impl IntoIterator<Item = u32>, dir: &Path) -> u64 {
    let mut usage = DiskUsage::default();
    files(processes, dir).iter().for_each(|file| usage.add(file));
    usage.bytes()
}
