//! Reads all usage counters of a running sandbox, repeatedly and with few file reads.

use std::path::PathBuf;

use super::{
    Cgroup, Usage, is_physical_disk, members, processes,
    usage::{cpu_time, field, memory_stats, memory_total, read_text},
};
use crate::{
    files::{Plan, Running},
    proc_stat::ProcStat,
};

/// The locations of one sandbox's counters.
#[derive(Debug)]
pub struct UsageReader {
    main: Running,
    /// The cgroups that account for CPU time and for memory. Without both, /proc is read.
    accounting: Option<(Cgroup, Cgroup)>,
    /// The `cpu.stat` file, if the sandbox has a CPU limit.
    cpu_stat: Option<PathBuf>,
    /// The `io.stat` file of cgroup v2. v1's blkio controller is not used: it misses buffered writes,
    /// and joining it would slow down every start.
    io_stat: Option<PathBuf>,
    /// The ancestors of the main process that inherit the counters of exited processes.
    reapers: Vec<u32>,
}

impl UsageReader {
    /// Locates the counters of a sandbox that has started.
    #[must_use]
    pub fn new(plan: &Plan, main: Running) -> Self {
        Self::locate(&plan.cgroups, plan.spec.limits.cpu_millis_max.is_some(), main)
    }

    fn locate(groups: &[Cgroup], has_cpu_limit: bool, main: Running) -> Self {
        let find = |v1: &str, v2: &str| {
            let file = |group: &Cgroup| group.dir.join(if group.is_unified() { v2 } else { v1 });
            let group = groups.iter().find(|group| file(group).exists())?;
            Some(Cgroup { dir: group.dir.clone(), join: group.join.clone(), ..Cgroup::default() })
        };
        let cpu = find("cpuacct.usage", "cpu.stat");
        let limited = has_cpu_limit.then(|| find("cpu.cfs_quota_us", "cpu.max")).flatten();
        Self {
            accounting: cpu.zip(find("memory.usage_in_bytes", "memory.current")),
            cpu_stat: limited.map(|group| group.dir.join("cpu.stat")),
            io_stat: groups
                .iter()
                .map(|group| group.dir.join("io.stat"))
                .find(|file| file.exists()),
            reapers: processes::reapers(main.pid),
            main,
        }
    }

    /// Reads the usage, or returns `None` if the sandbox is gone. If it has not run since the
    /// `previous` reading, the counters that only running changes are copied from there.
    #[must_use]
    pub fn read(&self, previous: Option<&Usage>) -> Option<Usage> {
        let mut usage = previous.copied().unwrap_or_default();
        let Some((cpu, memory)) = &self.accounting else { return self.read_processes(&usage) };
        usage.cpu_time = cpu_time(cpu)?;
        let has_run = previous.is_none_or(|previous| previous.cpu_time != usage.cpu_time);
        let total = memory_total(memory)?;
        if has_run || total != usage.memory.total_bytes {
            (usage.memory_bytes, usage.memory) = memory_stats(memory, total)?;
        }
        if has_run && let Some(file) = &self.cpu_stat {
            parse_throttling(&read_text(file)?, &mut usage);
        }
        match &self.io_stat {
            // Writeback continues while the sandbox is idle.
            Some(file) => parse_io_stat(&read_text(file)?, is_physical_disk, &mut usage),
            None if has_run => self.read_process_io(&members(&cpu.dir), &mut usage),
            None => {}
        }
        Some(usage)
    }

    fn read_processes(&self, previous: &Usage) -> Option<Usage> {
        let stat = ProcStat::read(self.main.pid).ok()?;
        let parent = stat.filter(|stat| stat.start_ticks == self.main.start_ticks)?.parent;
        let pids = processes::descendants(parent);
        let mut usage = Usage { totals: previous.totals, ..processes::usage_of(parent, &pids)? };
        usage.cpu_time = usage.cpu_time.max(previous.cpu_time);
        self.read_process_io(&pids, &mut usage);
        Some(usage)
    }

    /// A process that exits during the scan may be missed once, and counters must not decrease.
    fn read_process_io(&self, pids: &[u32], usage: &mut Usage) {
        let (read, written) = processes::disk_bytes(&self.reapers, pids);
        usage.totals.disk_read_bytes = usage.totals.disk_read_bytes.max(read);
        usage.totals.disk_write_bytes = usage.totals.disk_write_bytes.max(written);
    }
}

fn parse_throttling(stat: &str, usage: &mut Usage) {
    let v1_micros = || Some(field(stat, "throttled_time")? / 1_000);
    usage.totals.cpu_periods = field(stat, "nr_periods").unwrap_or(0);
    usage.totals.cpu_throttled_periods = field(stat, "nr_throttled").unwrap_or(0);
    usage.totals.cpu_throttled_micros =
        field(stat, "throttled_usec").or_else(v1_micros).unwrap_or(0);
}

/// Sums lines such as `8:0 rbytes=1 wbytes=2 rios=3 wios=4`.
fn parse_io_stat(stat: &str, is_counted: impl Fn(&str) -> bool, usage: &mut Usage) {
    let lines = stat.lines().filter_map(|line| line.split_once(' '));
    let counted = lines.filter(|(device, _)| is_counted(device));
    let pairs: Vec<&str> = counted.flat_map(|(_, pairs)| pairs.split(' ')).collect();
    let sum = |key: &str| -> u64 {
        pairs.iter().filter_map(|pair| pair.strip_prefix(key)?.parse::<u64>().ok()).sum()
    };
    usage.totals.disk_read_bytes = sum("rbytes=");
    usage.totals.disk_write_bytes = sum("wbytes=");
    usage.disk_reads = Some(sum("rios="));
    usage.disk_writes = Some(sum("wios="));
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;
    use crate::cgroup::{JOIN_V1, JOIN_V2, MemoryStats};

    const V1: &[(&str, &str)] = &[
        ("cpuacct.usage", "3000000\n"),
        ("cpu.cfs_quota_us", "5000\n"),
        ("cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000\n"),
        ("memory.usage_in_bytes", "100\n"),
        ("memory.stat", "total_cache 70\ntotal_rss 20\ntotal_inactive_file 40\n"),
    ];
    const V2: &[(&str, &str)] = &[
        ("cpu.max", "5000 100000\n"),
        ("cpu.stat", "usage_usec 3000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 7\n"),
        ("memory.current", "100\n"),
        ("memory.stat", "anon 20\nfile_mapped 1\nfile 70\ninactive_file 40\n"),
        ("io.stat", ""),
    ];

    fn reader(dir: &Path, join: &str, files: &[(&str, &str)]) -> UsageReader {
        files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).unwrap());
        let group = Cgroup { dir: dir.to_owned(), join: join.into(), ..Cgroup::default() };
        UsageReader::locate(&[group], true, Running { pid: 0, start_ticks: 0, started_at_us: 0 })
    }

    #[test]
    fn both_cgroup_versions_report_the_same_throttling_and_memory() {
        for (join, files) in [(JOIN_V1, V1), (JOIN_V2, V2)] {
            let dir = tempfile::tempdir().unwrap();
            let Usage { totals, memory, memory_bytes, .. } =
                reader(dir.path(), join, files).read(None).unwrap();
            assert_eq!(
                (totals.cpu_periods, totals.cpu_throttled_periods, totals.cpu_throttled_micros),
                (9, 4, 7)
            );
            assert_eq!(memory, MemoryStats { total_bytes: 100, rss_bytes: 20, cache_bytes: 70 });
            assert_eq!(memory_bytes, 60);
        }
    }

    #[test]
    fn an_idle_sandbox_costs_two_reads_until_its_memory_is_reclaimed() {
        let dir = tempfile::tempdir().unwrap();
        let reader = reader(dir.path(), JOIN_V1, V1);
        let first = reader.read(None).unwrap();
        fs::remove_file(dir.path().join("cpu.stat")).unwrap();
        fs::write(dir.path().join("memory.stat"), "total_inactive_file 0\n").unwrap();
        assert_eq!(reader.read(Some(&first)), Some(first));
        fs::write(dir.path().join("memory.usage_in_bytes"), "30\n").unwrap();
        assert_eq!(reader.read(Some(&first)).unwrap().memory_bytes, 30);
    }

    #[test]
    fn io_through_a_stacked_device_is_counted_once() {
        let stat = "253:0 rbytes=1 wbytes=2 rios=3 wios=4\n8:0 rbytes=1 wbytes=2 rios=3 wios=4\n\
                    8:16 rbytes=10 wbytes=20 rios=30 wios=40 dbytes=5\n";
        let mut usage = Usage::default();
        parse_io_stat(stat, |device| device != "253:0", &mut usage);
        assert_eq!((usage.totals.disk_read_bytes, usage.totals.disk_write_bytes), (11, 22));
        assert_eq!((usage.disk_reads, usage.disk_writes), (Some(33), Some(44)));
    }
}
