//! Reads the usage of the whole machine from /proc.

use std::{fs, io, time::Duration};

use boss_node_runtime::guest::Usage;
use boss_sandbox::cgroup::{MemoryStats, is_physical_disk};

use super::interfaces::Interfaces;

/// The unit of the times in /proc.
const TICK_MILLIS: u64 = 10;
/// The unit of /proc/diskstats, whatever the disk's own sector size.
const SECTOR_BYTES: u64 = 512;

/// Returns the usage, and the name of the interface that its network counters belong to.
pub(crate) fn read(interfaces: &Interfaces) -> io::Result<(Usage, Option<String>)> {
    let mut usage =
        parse(&fs::read_to_string("/proc/stat")?, &fs::read_to_string("/proc/meminfo")?);
    let disks = fs::read_to_string("/proc/diskstats").unwrap_or_default();
    add_disks(&disks, is_physical_disk, &mut usage);
    let interface = interfaces.fill_node(&mut usage);
    Ok((usage, interface))
}

fn parse(stat: &str, meminfo: &str) -> Usage {
    // User, nice, system, idle, iowait, irq, softirq, steal; the time of VMs is part of the first two.
    let ticks = stat.lines().next().unwrap_or_default().split_ascii_whitespace().skip(1).take(8);
    let busy = ticks.enumerate().filter(|(index, _)| !matches!(index, 3 | 4));
    let busy: u64 = busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum();
    let bytes = |name: &str| -> u64 {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name));
        let kibibytes =
            line.and_then(|line| line.split_ascii_whitespace().next()?.parse::<u64>().ok());
        kibibytes.unwrap_or(0) * 1024
    };
    Usage {
        cpu_time: Duration::from_millis(busy * TICK_MILLIS),
        memory_bytes: bytes("MemTotal:").saturating_sub(bytes("MemAvailable:")),
        memory: MemoryStats {
            total_bytes: bytes("MemTotal:").saturating_sub(bytes("MemFree:")),
            rss_bytes: bytes("AnonPages:"),
            cache_bytes: bytes("Cached:"),
        },
        ..Usage::default()
    }
}

fn add_disks(diskstats: &str, is_counted: impl Fn(&str) -> bool, usage: &mut Usage) {
    for line in diskstats.lines() {
        let columns: Vec<u64> =
            line.split_ascii_whitespace().map(|word| word.parse().unwrap_or(0)).collect();
        if let [major, minor, _, reads, _, sectors_read, _, writes, _, sectors_written, ..] =
            columns[..]
            && is_counted(&format!("{major}:{minor}"))
        {
            usage.totals.disk_read_bytes += sectors_read * SECTOR_BYTES;
            usage.totals.disk_write_bytes += sectors_written * SECTOR_BYTES;
            *usage.disk_reads.get_or_insert(0) += reads;
            *usage.disk_writes.get_or_insert(0) += writes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_usage_excludes_idle_time_available_memory_and_partitions() {
        let mut usage =
            parse("cpu 50 1 2 150 9 3 4 5 7 7\ncpu0 1\n", "MemTotal: 10 kB\nMemAvailable: 4 kB\n");
        assert_eq!((usage.cpu_time, usage.memory_bytes), (Duration::from_millis(650), 6 * 1024));
        let disks = "8 0 sda 1 0 2 0 3 0 4 0\n8 1 sda1 1 0 2 0 3 0 4 0\n";
        add_disks(disks, |device| device == "8:0", &mut usage);
        assert_eq!((usage.totals.disk_read_bytes, usage.totals.disk_write_bytes), (1_024, 2_048));
        assert_eq!((usage.disk_reads, usage.disk_writes), (Some(1), Some(3)));
    }
}
