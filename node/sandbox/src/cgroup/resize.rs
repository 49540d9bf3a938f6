//! Changes the CPU and memory limits of cgroups that have processes.

use std::{fs, io, path::PathBuf};

use super::{CPU_PERIOD_US, Cgroup, Controller, Layout, SWAP_LIMITS, v1_settings, v2_settings};
use crate::spec::Limits;

/// The room that a lower limit must leave, for program code and because the counters lag.
const HEADROOM_BYTES: u64 = 2 << 20;

/// Replaces the limits `from` with `to`. Nothing changes if the processes use more memory than the
/// new limit: cgroup v2 would kill them.
pub fn resize(groups: &[Cgroup], from: &Limits, to: &Limits) -> io::Result<()> {
    if from.memory_bytes_max != to.memory_bytes_max {
        set_memory(groups, from.memory_bytes_max, to.memory_bytes_max)?;
    }
    let mut settings = v1_settings(Controller::Cpu, to, None);
    settings.extend(v2_settings(Controller::Cpu, to, None));
    if to.cpu_millis_max.is_none() {
        settings.push(("cpu.cfs_quota_us".into(), "-1".into()));
        settings.push(("cpu.max".into(), format!("max {CPU_PERIOD_US}")));
    }
    let written = settings.iter().try_for_each(|(name, value)| write(groups, name, value));
    if written.is_err() && from.memory_bytes_max != to.memory_bytes_max {
        set_memory(groups, to.memory_bytes_max, from.memory_bytes_max)?;
    }
    written
}

impl Layout {
    /// Makes a container mount its v1 memory cgroup even without a limit. A checkpoint has that
    /// mount if the container had a limit at its start.
    pub fn mount_memory_cgroup(&self, groups: &mut [Cgroup]) {
        let parent = self.parent_of(Controller::Memory);
        for group in groups.iter_mut().filter(|group| group.dir.parent() == parent.as_deref()) {
            if !group.is_unified() && group.settings.is_empty() {
                group.settings.push(("memory.limit_in_bytes".into(), "-1".into()));
            }
        }
    }
}

fn set_memory(groups: &[Cgroup], from: Option<u64>, to: Option<u64>) -> io::Result<()> {
    let lowered = to.filter(|limit| from.is_none_or(|previous| *limit < previous));
    if let Some(limit) = lowered {
        check_usage(groups, limit)?;
    }
    let text = |unlimited: &str| to.map_or_else(|| unlimited.to_owned(), |bytes| bytes.to_string());
    // On cgroup v1, the limit of memory and swap must never be below that of memory.
    let mut names = [SWAP_LIMITS[0], "memory.limit_in_bytes"];
    if lowered.is_some() {
        names.reverse();
    }
    names.iter().try_for_each(|name| write(groups, name, &text("-1")))?;
    write(groups, "memory.max", &text("max"))
}

/// Fails unless the memory that the kernel cannot drop is below the limit.
fn check_usage(groups: &[Cgroup], limit: u64) -> io::Result<()> {
    let usage = groups.iter().find_map(Cgroup::memory_usage).unwrap_or_default();
    let used = usage.resident_bytes + usage.swapped_bytes;
    if used.saturating_add(HEADROOM_BYTES) <= limit {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it uses {} MiB of memory, too much for a limit of {} MiB",
        used.div_ceil(1 << 20),
        limit >> 20
    )))
}

fn find(groups: &[Cgroup], name: &str) -> Option<PathBuf> {
    groups.iter().map(|group| group.dir.join(name)).find(|path| path.exists())
}

/// Writes a setting, unless it belongs to the other cgroup version or to a missing controller.
fn write(groups: &[Cgroup], name: &str, value: &str) -> io::Result<()> {
    let Some(path) = find(groups, name) else { return Ok(()) };
    fs::write(path, value)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot set {name}: {error}")))
}
