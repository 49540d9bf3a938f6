//! Finds and kills the remaining processes of a sandbox whose monitor died. Without the monitor the
//! process tree falls apart, so its members are identified by cgroup, by session, and by a marker
//! that every process inherits.

use std::{collections::BTreeSet, fs, io, time::Duration};

use boss_proto::intent::Reason;
use boss_sandbox::{
    SandboxId, cgroup,
    files::State,
    mark::ProcessMark,
    proc_stat::{self, ProcStat},
    spec::SANDBOX_ID_VARIABLE,
};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::Error;

/// The delay between two scans.
const SCAN_INTERVAL: Duration = Duration::from_millis(20);
/// The number of scans after which the kill fails, to be retried later.
const SCANS_MAX: usize = 500;

/// Sends SIGKILL until no process of the sandbox is left.
pub(crate) async fn kill_until_absent(
    id: &SandboxId,
    state: Option<&State>,
    groups: &[cgroup::Cgroup],
) -> Result<(), Error> {
    for _ in 0..SCANS_MAX {
        let members = members(id, state, groups);
        if members.is_empty() {
            return Ok(());
        }
        for pid in members {
            kill_member(pid, id, state, groups);
        }
        tokio::time::sleep(SCAN_INTERVAL).await;
    }
    Err(Error::sandbox(Reason::StopFailed, "processes of the sandbox survive SIGKILL"))
}

fn members(id: &SandboxId, state: Option<&State>, groups: &[cgroup::Cgroup]) -> BTreeSet<u32> {
    let grouped = groups.iter().flat_map(|group| cgroup::members(&group.dir));
    let marked = proc_stat::all_pids()
        .unwrap_or_default()
        .into_iter()
        .filter(|pid| is_marked(*pid, id, state));
    grouped.chain(marked).filter(|pid| !proc_stat::has_exited(*pid) || has_threads(*pid)).collect()
}

/// Whether other threads still run. A process is shown as a zombie as soon as its main thread has
/// exited.
fn has_threads(pid: u32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

/// Removes the cgroup of an exited sandbox. Retries, because the cgroup stays busy for a while
/// after a large process has disappeared from its process list.
pub(super) async fn remove_group(group: &cgroup::Cgroup) -> io::Result<()> {
    for _ in 0..SCANS_MAX / 5 {
        match cgroup::remove(group) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                tokio::time::sleep(SCAN_INTERVAL).await
            }
            removed => return removed,
        }
    }
    cgroup::remove(group)
}

/// Kills one process. Opens the pidfd first and then checks membership again, because the PID may
/// have been reused.
fn kill_member(pid: u32, id: &SandboxId, state: Option<&State>, groups: &[cgroup::Cgroup]) {
    let Some(target) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
    let Ok(pidfd) = pidfd_open(target, PidfdFlags::empty()) else { return };
    let is_grouped = groups.iter().any(|group| cgroup::members(&group.dir).contains(&pid));
    if is_grouped || is_marked(pid, id, state) {
        // The process may have exited already.
        let _ = pidfd_send_signal(&pidfd, Signal::KILL);
    }
}

fn is_marked(pid: u32, id: &SandboxId, state: Option<&State>) -> bool {
    let has_marker = in_session(pid, state)
        || ProcessMark::read(pid)
            .is_some_and(|mark| mark.sandbox() == ProcessMark::for_sandbox(id))
        || has_variable(pid, id);
    // A process that another sandbox has restored from a checkpoint still has the markers of this one.
    has_marker && super::orphans::supervising_sandbox(pid).is_none_or(|owner| owner == *id)
}

/// Whether the process is in the session that the main process led. The leader's PID may have been
/// reused, but the kernel does not reuse it while the session has members. After a reboot the
/// recorded PID is meaningless.
fn in_session(pid: u32, state: Option<&State>) -> bool {
    let Some(state) = state.filter(|state| state.boot_id == proc_stat::boot_id()) else {
        return false;
    };
    let Ok(Some(stat)) = ProcStat::read(pid) else { return false };
    let leader = ProcStat::read(state.running.pid).ok().flatten();
    let is_same_session =
        leader.is_none_or(|leader| leader.start_ticks == state.running.start_ticks);
    stat.session == state.running.pid
        && is_same_session
        && stat.start_ticks >= state.running.start_ticks
}

/// Whether the process has the sandbox ID variable, the only marker of sandboxes that an older
/// build started.
fn has_variable(pid: u32, id: &SandboxId) -> bool {
    let expected = format!("{SANDBOX_ID_VARIABLE}={id}");
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|variable| variable == expected.as_bytes())
}
