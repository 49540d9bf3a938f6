//! Reads a sandbox's CPU time and memory from its cgroups, of either version.

use std::{fs::File, io::Read, path::Path, time::Duration};

use boss_proto::v1;

use super::Cgroup;

/// The resource usage of a sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// The CPU time since the start, including processes that have exited.
    pub cpu_time: Duration,
    /// The working set, as in Kubernetes: its memory without the inactive file cache.
    pub memory_bytes: u64,
    /// Other measures of its memory.
    pub memory: MemoryStats,
    /// Its I/O and CPU throttling since the start.
    pub totals: v1::UsageTotals,
    /// The number of disk reads, which only cgroup v2 counts.
    pub disk_reads: Option<u64>,
    /// The number of disk writes, which only cgroup v2 counts.
    pub disk_writes: Option<u64>,
}

/// The memory of a sandbox, by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryStats {
    /// All memory, including the inactive file cache.
    pub total_bytes: u64,
    /// Anonymous memory.
    pub rss_bytes: u64,
    /// The file cache.
    pub cache_bytes: u64,
}

impl Usage {
    /// The usage of a sandbox whose file cache and I/O are unknown.
    #[must_use]
    pub fn new(cpu_time: Duration, memory_bytes: u64) -> Self {
        let memory =
            MemoryStats { total_bytes: memory_bytes, rss_bytes: memory_bytes, cache_bytes: 0 };
        Self { cpu_time, memory_bytes, memory, ..Self::default() }
    }
}

/// Reads only the CPU time and the working set. Returns `None` unless the cgroups exist and account
/// for both.
#[must_use]
pub fn usage(groups: &[Cgroup]) -> Option<Usage> {
    Some(Usage::new(groups.iter().find_map(cpu_time)?, groups.iter().find_map(working_set)?))
}

/// Reads the highest memory usage, with the page cache. Cgroup v2 has it since Linux 5.19.
#[must_use]
pub fn peak_memory_bytes(groups: &[Cgroup]) -> Option<u64> {
    groups.iter().find_map(|group| {
        let file = if group.is_unified() { "memory.peak" } else { "memory.max_usage_in_bytes" };
        read_number(group, file)
    })
}

/// Reads the anonymous memory. Returns `None` unless a cgroup accounts for it.
#[must_use]
pub fn anonymous_bytes(groups: &[Cgroup]) -> Option<u64> {
    groups.iter().find_map(|group| Some(memory_stats(group, 0)?.1.rss_bytes))
}

/// The memory of a sandbox that no disk backs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnbackedMemory {
    /// Anonymous memory and swap.
    pub private_bytes: u64,
    /// Shared memory, and the files that the sandbox has written to any tmpfs.
    pub shared_bytes: u64,
    /// The part of the file cache and of the shared memory that is mapped.
    pub mapped_bytes: u64,
}

/// Returns `None` unless a cgroup accounts for memory.
#[must_use]
pub fn unbacked_memory(groups: &[Cgroup]) -> Option<UnbackedMemory> {
    groups.iter().find_map(|group| {
        let stat = read_text(group.dir.join("memory.stat"))?;
        let names = if group.is_unified() {
            ["anon", "shmem", "file_mapped"]
        } else {
            ["total_rss", "total_shmem", "total_mapped_file"]
        };
        let [anonymous, shared, mapped] = names.map(|name| field(&stat, name));
        let swap = field(&stat, "total_swap").or_else(|| read_number(group, "memory.swap.current"));
        Some(UnbackedMemory {
            private_bytes: anonymous? + swap.unwrap_or(0),
            shared_bytes: shared.unwrap_or(0),
            mapped_bytes: mapped.unwrap_or(0),
        })
    })
}

/// Reads the CPU time. Returns `None` unless the cgroup accounts for it.
#[must_use]
pub fn cpu_time(group: &Cgroup) -> Option<Duration> {
    if group.is_unified() {
        field(&read_text(group.dir.join("cpu.stat"))?, "usage_usec").map(Duration::from_micros)
    } else {
        read_number(group, "cpuacct.usage").map(Duration::from_nanos)
    }
}

pub(super) fn working_set(group: &Cgroup) -> Option<u64> {
    Some(memory_stats(group, memory_total(group)?)?.0)
}

pub(super) fn memory_total(group: &Cgroup) -> Option<u64> {
    read_number(group, if group.is_unified() { "memory.current" } else { "memory.usage_in_bytes" })
}

/// Returns the working set and the other measures of a cgroup that uses `total_bytes`.
pub(super) fn memory_stats(group: &Cgroup, total_bytes: u64) -> Option<(u64, MemoryStats)> {
    let names = if group.is_unified() {
        ["inactive_file", "anon", "file"]
    } else {
        ["total_inactive_file", "total_rss", "total_cache"]
    };
    let stat = read_text(group.dir.join("memory.stat"))?;
    let [inactive, rss, cache] = names.map(|name| field(&stat, name));
    let stats =
        MemoryStats { total_bytes, rss_bytes: rss.unwrap_or(0), cache_bytes: cache.unwrap_or(0) };
    Some((total_bytes.saturating_sub(inactive?), stats))
}

pub(super) fn read_number(group: &Cgroup, file: &str) -> Option<u64> {
    read_text(group.dir.join(file))?.trim().parse().ok()
}

/// Reads a kernel file. Those report a size of 0, so `fs::read_to_string` would begin with a `stat`
/// and several tiny reads.
pub(super) fn read_text(path: impl AsRef<Path>) -> Option<String> {
    let mut text = String::with_capacity(4096);
    File::open(path).ok()?.take(u64::MAX).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Finds a value in lines of the form `name value`.
pub(super) fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cgroup::{JOIN_V1, JOIN_V2};

    #[test]
    fn usage_is_read_from_version_1_version_2_and_both_together() {
        let top = tempfile::tempdir().unwrap();
        let group = |name: &str, join: &str, files: &[(&str, &str)]| {
            let dir = top.path().join(name);
            fs::create_dir(&dir).unwrap();
            files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).unwrap());
            Cgroup { dir, join: join.into(), ..Cgroup::default() }
        };
        let cpuacct = group("cpuacct", JOIN_V1, &[("cpuacct.usage", "3000000\n")]);
        let stat = ("memory.stat", "inactive_file 1\ntotal_inactive_file 40\n");
        let memory = group("memory", JOIN_V1, &[("memory.usage_in_bytes", "100\n"), stat]);
        let cpu = ("cpu.stat", "usage_usec 3000\nuser_usec 1\n");
        let stat = ("memory.stat", "active_file 1\ninactive_file 40\n");
        let unified = group("unified", JOIN_V2, &[cpu, ("memory.current", "100\n"), stat]);
        let pids = group("pids", JOIN_V2, &[cpu]);
        let expected = Some(Usage::new(Duration::from_millis(3), 60));
        assert_eq!(usage(&[memory.clone(), cpuacct.clone()]), expected);
        assert_eq!(usage(&[unified]), expected);
        assert_eq!(usage(&[memory.clone(), pids.clone()]), expected);
        for partial in [memory, cpuacct, pids] {
            assert_eq!(usage(&[partial]), None);
        }
    }
}
