//! Kills and reaps the sandbox's process tree, and detects when it is empty.
//!
//! The monitor is a child subreaper, so every orphan becomes its child. When wait(2) reports that
//! there are no children, no process of the sandbox is left. This holds with or without cgroups.

use std::{
    fs, io,
    os::{fd::AsRawFd, unix::process::ExitStatusExt},
    process::ExitStatus,
};

use boss_base::{
    proc_stat::{self, ProcStat},
    process_tree::{self, Process},
};
use nix::libc;
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, kill_process_group, pidfd_open, wait};

use crate::{cgroup, files::ExitKind, mark::ProcessMark, monitor::pid_one::PidOne};

/// The flag of `pidfd_send_signal` that selects the process group (Linux 6.9).
const PIDFD_SIGNAL_PROCESS_GROUP: u32 = 4;

/// The result of one round of reaping.
pub(super) struct Reaped {
    /// The status of the main process, if it exited in this round.
    pub(super) main: Option<ExitStatus>,
    /// All other processes that exited in this round.
    pub(super) others: Vec<(Pid, ExitStatus)>,
    /// Whether no process of the sandbox is left.
    pub(super) is_tree_empty: bool,
}

/// Reaps all children that have exited, and collects the exits that the init has reported.
pub(super) fn reap(main: Pid, pid_one: &PidOne) -> io::Result<Reaped> {
    let mut others = Vec::new();
    let is_tree_empty = loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => others.push((pid, ExitStatus::from_raw(status.as_raw()))),
            Ok(None) => break false,
            Err(rustix::io::Errno::CHILD) => break true,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    };
    if let PidOne::Init(init) = pid_one {
        init.collect_exits(&mut others);
    }
    let main = others.extract_if(.., |(pid, _)| *pid == main).next().map(|(_, status)| status);
    Ok(Reaped { main, others, is_tree_empty })
}

/// Converts a wait status. `out_of_memory` says whether an OOM kill has just occurred.
pub(super) fn exit_kind(status: ExitStatus, out_of_memory: bool) -> ExitKind {
    match (status.code(), status.signal()) {
        (Some(code), _) => ExitKind::Code(code),
        (None, Some(number)) => {
            let is_kill = number == Signal::KILL.as_raw();
            ExitKind::Signal { number, out_of_memory: is_kill && out_of_memory }
        }
        (None, None) => {
            ExitKind::Lost { message: format!("unknown wait status {}", status.into_raw()) }
        }
    }
}

/// Sends SIGHUP to a program's process group, as when its terminal or client disconnects.
pub(super) fn hang_up(program: Pid) {
    signal_group(program, Signal::HUP);
}

/// Signals a program's process group, unless the program has been reaped. The init reaps before it
/// reports, and may never report, so the PID may already belong to a process outside the sandbox.
#[expect(unsafe_code, reason = "rustix passes no flags to pidfd_send_signal")]
pub(super) fn signal_group(program: Pid, signal: Signal) {
    let pidfd = pidfd_open(program, PidfdFlags::empty());
    let parent = |pid: &u32| Some(ProcStat::read(*pid).ok()??.parent);
    let ancestors = std::iter::successors(parent(&program.as_raw_pid().unsigned_abs()), parent);
    if !ancestors.take(2).any(|pid| pid == std::process::id()) {
        return;
    }
    let sent = pidfd.map(|pidfd| {
        let no_info = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: no memory is passed.
        nix::Error::result(unsafe {
            libc::syscall(
                libc::SYS_pidfd_send_signal,
                pidfd.as_raw_fd(),
                signal.as_raw(),
                no_info,
                PIDFD_SIGNAL_PROCESS_GROUP,
            )
        })
    });
    if matches!(sent, Err(_) | Ok(Err(nix::Error::EINVAL))) {
        let _ = kill_process_group(program, signal);
    }
}

/// Sends SIGKILL to all processes of the sandbox. They may fork concurrently, so call it until none
/// is left.
pub(super) fn kill_all(groups: &[cgroup::Cgroup]) {
    for group in groups {
        // cgroup v2 kills a whole cgroup at once. The file does not exist on v1.
        let _ = fs::write(group.dir.join("cgroup.kill"), "1");
    }
    process_tree::kill_all();
}

/// Sends SIGKILL to the processes that carry `mark` or are in the session of `program`. Returns
/// false once there are none.
pub(super) fn kill_program(program: Pid, mark: ProcessMark) -> bool {
    let session = Process::child(program).pid;
    let belongs_to_program = |pid: u32| {
        let in_session =
            || matches!(ProcStat::read(pid), Ok(Some(stat)) if stat.session == session);
        ProcessMark::read(pid) == Some(mark) || in_session()
    };
    let mut remaining = process_tree::descendants();
    remaining
        .retain(|process| !proc_stat::has_exited(process.pid) && belongs_to_program(process.pid));
    remaining.iter().for_each(|process| process.signal(Signal::KILL));
    !remaining.is_empty()
}
