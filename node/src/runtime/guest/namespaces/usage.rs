//! Reads a sandbox's resource usage from its cgroups, or from its processes if its cgroups do not
//! account for both CPU and memory.

use std::{fs, io, time::Duration};

use boss_base::{proc_stat::ProcStat, process_tree};
use boss_sandbox::{
    cgroup,
    files::{self, Plan, Running},
};

use super::monitor::Monitor;
use crate::runtime::guest::{Error, Usage};

/// The unit of the times in /proc.
const TICK_MILLIS: u64 = 10;

pub(super) async fn read(monitor: &Monitor) -> Result<Usage, Error> {
    let main = monitor.main_process().await?;
    let dir = monitor.dir.clone();
    let read = move || {
        let plan: Plan = files::read(&dir, files::PLAN)?.ok_or(Error::NotRunning)?;
        cgroup::usage(&plan.cgroups).or_else(|| process_tree_usage(&main)).ok_or(Error::NotRunning)
    };
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

/// Sums the usage of all descendants of the main process's parent, which is the init or the monitor.
/// Shared memory is counted once per process.
fn process_tree_usage(main: &Running) -> Option<Usage> {
    let stat =
        ProcStat::read(main.pid).ok()?.filter(|stat| stat.start_ticks == main.start_ticks)?;
    let mut ticks = Process::read(stat.parent)?.reaped_ticks;
    let mut memory_bytes = 0;
    let mut pending = process_tree::children(stat.parent);
    while let Some(pid) = pending.pop() {
        // A process that has exited meanwhile is accounted to its parent.
        let Some(process) = Process::read(pid) else { continue };
        ticks += process.ticks + process.reaped_ticks;
        memory_bytes += process.memory_bytes;
        pending.extend(process_tree::children(pid));
    }
    Some(Usage { cpu_time: Duration::from_millis(ticks * TICK_MILLIS), memory_bytes })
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
