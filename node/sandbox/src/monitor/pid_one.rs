//! Tracks which process adopts a sandbox's orphans, and cleans up accordingly when the sandbox
//! exits.

use std::{fs, fs::File, os::unix::fs::MetadataExt, rc::Rc};

use boss_base::{
    proc_stat,
    process_tree::{self, Process},
};
use rustix::{
    event::PollFd,
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

use crate::container::{Pause, init::Init};

/// PID 1 of a sandbox.
pub(super) enum PidOne {
    /// The host's init or the program itself. No cleanup is needed.
    Unmanaged,
    /// The Boss init, which is a child of the monitor and the parent of all programs.
    Init(Rc<Init>),
    /// The pod's pause process, or PID 1 of another container. The monitor cannot wait for the
    /// orphans that it adopts.
    Shared {
        _pause: Option<Pause>,
        /// The container's mount namespace.
        mounts: File,
    },
}

impl PidOne {
    /// Returns the descriptor on which the init reports exits.
    pub(super) fn poll_fd(&self) -> Option<PollFd<'_>> {
        let Self::Init(init) = self else { return None };
        init.poll_fd()
    }

    /// Returns a handle to signal the main process, unless the init has already reaped it.
    pub(super) fn find_main(&self, main: Pid) -> Option<Process> {
        let child = Process::child(main);
        let Self::Init(_) = self else { return Some(child) };
        process_tree::descendants().into_iter().find(|process| process.pid == child.pid)
    }

    /// Kills this container's processes that a shared PID 1 has adopted. Returns false once none
    /// is left.
    pub(super) fn kill_orphans(&self) -> bool {
        let Self::Shared { mounts, .. } = self else { return false };
        let Ok(mounts) = mounts.metadata() else { return false };
        let is_inside = |pid: u32| {
            let metadata = fs::metadata(format!("/proc/{pid}/ns/mnt"));
            metadata.is_ok_and(|metadata| {
                (metadata.dev(), metadata.ino()) == (mounts.dev(), mounts.ino())
            })
        };
        let mut orphans = proc_stat::all_pids().unwrap_or_default();
        orphans.retain(|pid| is_inside(*pid));
        for &pid in &orphans {
            let pidfd = Pid::from_raw(pid.cast_signed())
                .and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
            // The PID may have been reused before the pidfd was opened.
            if let Some(pidfd) = pidfd.filter(|_| is_inside(pid)) {
                let _ = pidfd_send_signal(pidfd, Signal::KILL);
            }
        }
        !orphans.is_empty()
    }
}
