//! Kills orphaned sandboxes, whose directory was lost while they ran. They can no longer be adopted
//! or stopped, and an agent that finds its directory empty starts their pods again, so two copies
//! would run.

use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use boss_sandbox::{SandboxId, files, proc_stat};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::{status_unknown, sweep};
use crate::Error;

/// Kills the orphaned sandboxes below `root`. Must be called once, before any sandbox is adopted or
/// started.
pub async fn kill_orphans(root: &Path) -> Result<(), Error> {
    let is_lost = |dir: &PathBuf| dir.starts_with(root) && !dir.join(files::PLAN).exists();
    for pid in proc_stat::all_pids().map_err(status_unknown)? {
        let Some(dir) = monitored_dir(pid).filter(is_lost) else { continue };
        let Some(id) = sandbox_id_from_dir(&dir) else { continue };
        tracing::warn!(sandbox = %id, "killing a sandbox whose directory is missing; its pod is restarted");
        // The sandbox's processes exit with the monitor. The sweep finds any survivors by their
        // sandbox marker.
        kill_monitor(pid, &dir);
        sweep::kill_until_absent(&id, None, &[]).await?;
    }
    Ok(())
}

/// Kills the pod's sandboxes that run from another state directory on this machine. That happens
/// when the node rejoined with an empty directory, and nothing else would stop them. Must only be
/// called for a pod that has run before but has no files in this directory.
pub(super) async fn kill_in_other_roots(root: &Path, uid: &str) -> Result<(), Error> {
    for pid in proc_stat::all_pids().map_err(status_unknown)? {
        let Some(dir) = monitored_dir(pid).filter(|dir| !dir.starts_with(root)) else {
            continue;
        };
        let Some(id) = sandbox_id_from_dir(&dir).filter(|id| id.uid == uid) else { continue };
        tracing::warn!(sandbox = %id, dir = %dir.display(), "killing a sandbox that runs in a former directory of this node; its pod is restarted");
        kill_monitor(pid, &dir);
        sweep::kill_until_absent(&id, None, &[]).await?;
    }
    Ok(())
}

/// Returns the sandbox of the nearest monitor among the ancestors of a process.
pub(super) fn supervising_sandbox(pid: u32) -> Option<SandboxId> {
    let parent =
        |pid: &u32| Some(proc_stat::ProcStat::read(*pid).ok()??.parent).filter(|pid| *pid > 0);
    sandbox_id_from_dir(&std::iter::successors(parent(&pid), parent).find_map(monitored_dir)?)
}

/// Returns the directory of the sandbox that this process monitors, or `None` if it is not a
/// monitor or is in another mount namespace.
fn monitored_dir(pid: u32) -> Option<PathBuf> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0).skip(1);
    let is_monitor = words.next()? == b"monitor" && words.next()? == b"--dir";
    let dir = PathBuf::from(OsStr::from_bytes(words.next()?));
    let mounts = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    (is_monitor && mounts(&pid.to_string())? == mounts("self")?).then_some(dir)
}

fn sandbox_id_from_dir(dir: &Path) -> Option<SandboxId> {
    let attempt = dir.file_name()?.to_str()?.parse().ok()?;
    let uid = dir.parent()?.file_name()?.to_str()?.to_owned();
    Some(SandboxId { uid, attempt })
}

/// Kills a monitor. Opens the pidfd first and then rereads the command line, because the PID may
/// have been reused.
fn kill_monitor(pid: u32, dir: &Path) {
    let Some(target) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
    let Ok(pidfd) = pidfd_open(target, PidfdFlags::empty()) else { return };
    if monitored_dir(pid).as_deref() == Some(dir) {
        // The monitor may have exited already.
        let _ = pidfd_send_signal(&pidfd, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandbox_id_is_parsed_from_the_directory_path() {
        let id = SandboxId { uid: "u-1".to_owned(), attempt: 3 };
        assert_eq!(
            sandbox_id_from_dir(&Path::new("/state/sandboxes").join(id.relative_dir())),
            Some(id)
        );
        assert_eq!(sandbox_id_from_dir(Path::new("/state/sandboxes/u-1/x")), None);
    }

    #[test]
    fn other_processes_have_no_monitored_directory() {
        assert_eq!(monitored_dir(std::process::id()), None);
    }
}
