//! Reads from /proc the usage that a sandbox's cgroups do not account for.

use std::{fs, time::Duration};

use boss_base::{proc_stat::ProcStat, process_tree};

use super::{
    Usage,
    usage::{field, read_text},
};
use crate::monitor::PROCESS_NAME;

/// The unit of the times in /proc.
const TICK_MILLIS: u64 = 10;
/// A main process descends from at most an init and its monitor.
const REAPERS_MAX: usize = 2;

/// Sums the CPU time and memory of all descendants of an init or a monitor. Shared memory is counted
/// once per process.
#[must_use]
pub fn descendants_usage(parent: u32) -> Option<Usage> {
    usage_of(parent, &descendants(parent))
}

pub(super) fn descendants(parent: u32) -> Vec<u32> {
    let mut found = Vec::new();
    let mut pending = process_tree::children(parent);
    while let Some(pid) = pending.pop() {
        found.push(pid);
        pending.extend(process_tree::children(pid));
    }
    found
}

pub(super) fn usage_of(parent: u32, descendants: &[u32]) -> Option<Usage> {
    let mut ticks = Process::read(parent)?.reaped_ticks;
    let mut memory_bytes = 0;
    // A process that has exited meanwhile is accounted to its parent.
    for process in descendants.iter().copied().filter_map(Process::read) {
        ticks += process.ticks + process.reaped_ticks;
        memory_bytes += process.memory_bytes;
    }
    Some(Usage::new(Duration::from_millis(ticks * TICK_MILLIS), memory_bytes))
}

/// Returns the ancestors of a main process up to its monitor, or nothing if the monitor is gone.
pub(super) fn reapers(main: u32) -> Vec<u32> {
    let parent = |pid: &u32| Some(ProcStat::read(*pid).ok()??.parent);
    let is_monitor = |pid: &u32| {
        read_text(format!("/proc/{pid}/comm"))
            .is_some_and(|name| name.trim_end().as_bytes() == PROCESS_NAME.to_bytes())
    };
    let mut ancestors: Vec<u32> =
        std::iter::successors(parent(&main), parent).take(REAPERS_MAX).collect();
    let count = ancestors.iter().position(is_monitor).map_or(0, |index| index + 1);
    ancestors.truncate(count);
    ancestors
}

/// Returns the bytes read from and written to disks by `pids`, and by the exited children of these
/// and of `reapers`.
pub(super) fn disk_bytes(reapers: &[u32], pids: &[u32]) -> (u64, u64) {
    let read = |path: String| {
        let text = read_text(path)?;
        field(&text, "read_bytes:").zip(field(&text, "write_bytes:"))
    };
    // A thread's file excludes children. This leaves out the log that the monitor writes.
    let reaped = reapers.iter().filter(|pid| !pids.contains(pid)).filter_map(|pid| {
        let all = read(format!("/proc/{pid}/io"))?;
        let own = read(format!("/proc/{pid}/task/{pid}/io"))?;
        Some((all.0.saturating_sub(own.0), all.1.saturating_sub(own.1)))
    });
    let running = pids.iter().filter_map(|pid| read(format!("/proc/{pid}/io")));
    reaped.chain(running).fold((0, 0), |sum, bytes| (sum.0 + bytes.0, sum.1 + bytes.1))
}

#[derive(Debug, PartialEq, Eq)]
struct Process {
    ticks: u64,
    /// The CPU time of the children that the process has reaped.
    reaped_ticks: u64,
    memory_bytes: u64,
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        Self::parse(&stat, &status)
    }

    fn parse(stat: &[u8], status: &str) -> Option<Self> {
        // The name is in parentheses and may contain any bytes, so fields are counted from the last
        // parenthesis.
        let name_end = stat.iter().rposition(|byte| *byte == b')')?;
        let fields: Vec<&str> =
            str::from_utf8(stat.get(name_end + 2..)?).ok()?.split_ascii_whitespace().collect();
        let field = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kibibytes =
            resident.and_then(|value| value.split_ascii_whitespace().next()?.parse().ok());
        // The init of release 0.2.0 is a fork of its monitor, whose memory it shares.
        let kibibytes: u64 =
            kibibytes.filter(|_| !status.starts_with("Name:\tboss-init\n")).unwrap_or(0);
        Some(Self {
            ticks: field(11)? + field(12)?,
            reaped_ticks: field(13)? + field(14)?,
            memory_bytes: kibibytes * 1024,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_stat_and_status() {
        let stat = b"42 (a) b) S 7 42 42 0 -1 4194304 1 0 0 0 10 20 3 4 20 0 1 0 555 1000 1";
        let parsed = Process::parse(stat, "Name:\ta\nVmRSS:\t   12 kB\n");
        assert_eq!(parsed, Some(Process { ticks: 30, reaped_ticks: 7, memory_bytes: 12 * 1024 }));
        assert_eq!(Process::parse(b"42 (a) S", ""), None);
    }
}
