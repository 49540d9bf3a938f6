//! Estimates the size of a sandbox's checkpoint from its cgroups.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::Path};

use boss_node_host::disk::is_tmpfs;
use boss_sandbox::cgroup::{self, Cgroup, UnbackedMemory};
use rustix::fs::statvfs;

/// `disk` is a directory on the disk that holds the sandbox's files.
pub(super) fn estimate(groups: &[Cgroup], disk: &Path) -> u64 {
    let UnbackedMemory { private_bytes, mut shared_bytes, mapped_bytes } =
        cgroup::unbacked_memory(groups).unwrap_or_default();
    // On a disk that is itself a tmpfs, the cgroup counts the sandbox's files as shared memory.
    if is_tmpfs(disk) {
        let pid = groups.first().and_then(|group| cgroup::members(&group.dir).first().copied());
        let in_volumes = pid.and_then(|pid| bytes_in_memory_volumes(pid, disk));
        shared_bytes = shared_bytes.min(mapped_bytes + in_volumes.unwrap_or(0));
    }
    private_bytes + shared_bytes
}

/// Sums the files in the writable tmpfs mounts of a process, except for `disk`.
fn bytes_in_memory_volumes(pid: u32, disk: &Path) -> Option<u64> {
    let used = |line: &str| {
        let ["tmpfs", target, options] = [2, 1, 3].map(|at| line.split(' ').nth(at).unwrap_or(""))
        else {
            return None;
        };
        let path = options.starts_with("rw").then(|| format!("/proc/{pid}/root{target}"))?;
        let stats = statvfs(&path).ok()?;
        Some((fs::metadata(&path).ok()?.dev(), (stats.f_blocks - stats.f_bfree) * stats.f_frsize))
    };
    let mounts = fs::read_to_string(format!("/proc/{pid}/mounts")).ok()?;
    let mut by_device: BTreeMap<u64, u64> = mounts.lines().filter_map(used).collect();
    by_device.remove(&disk.metadata().ok()?.dev());
    Some(by_device.values().sum())
}
