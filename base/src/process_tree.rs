//! Lists, terminates and kills the descendants of this process. The caller must be a subreaper
//! ([`adopt_orphans`]), so that no descendant can escape.

mod termination;

use std::{collections::BTreeSet, fs, io, os::unix::fs::FileTypeExt, time::Duration};

use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, pidfd_open, pidfd_send_signal, waitpid,
};

pub use termination::{TerminationSchedule, TerminationStep};

use crate::proc_stat::{self, ProcStat};

/// The interval between rounds of killing processes that survived or were newly forked.
pub const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// Makes this process a subreaper, so that orphaned descendants become its children.
pub fn adopt_orphans() -> io::Result<()> {
    // Any non-zero pid enables the flag.
    Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?)
}

/// A descendant of this process, as of the time it was listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    /// The process id.
    pub pid: u32,
    parent: u32,
}

impl Process {
    /// A child of this process.
    #[must_use]
    pub fn child(pid: Pid) -> Self {
        Self { pid: pid.as_raw_nonzero().get().cast_unsigned(), parent: own_pid() }
    }

    /// Sends a signal through a pidfd. Checks the parent again first, because the pid may have been
    /// reused. A process whose status cannot be read is signalled anyway.
    pub fn signal(self, signal: Signal) {
        let Some(target) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else { return };
        let Ok(pidfd) = pidfd_open(target, PidfdFlags::empty()) else { return };
        let is_ours = match ProcStat::read(self.pid) {
            // A process that was orphaned in the meantime is now our own child.
            Ok(stat) => {
                stat.is_some_and(|stat| stat.parent == self.parent || stat.parent == own_pid())
            }
            Err(_) => true,
        };
        if is_ours {
            // An error means that the process has already exited.
            let _ = pidfd_send_signal(&pidfd, signal);
        }
    }
}

/// Sends each process at most one termination signal, because many programs treat a second SIGTERM
/// as a demand to exit immediately.
#[derive(Debug, Default)]
pub struct Terminator(BTreeSet<(u32, u64)>);

impl Terminator {
    /// Sends SIGTERM to a process, unless it was already signalled.
    pub fn terminate(&mut self, process: Process) {
        self.terminate_with(process, Signal::TERM);
    }

    /// Sends a custom stop signal to a process, unless it was already signalled.
    pub fn terminate_with(&mut self, process: Process, signal: Signal) {
        let started = ProcStat::read(process.pid).ok().flatten().map_or(0, |stat| stat.start_ticks);
        if self.0.insert((process.pid, started)) {
            process.signal(signal);
        }
    }

    /// Sends SIGTERM to every descendant whose pid matches the filter.
    pub fn terminate_all(&mut self, filter: impl Fn(u32) -> bool) {
        let selected = descendants().into_iter().filter(|process| filter(process.pid));
        selected.for_each(|process| self.terminate(process));
    }
}

/// Whether a process's stdin is a pipe. Such a process usually exits by itself once the writers are
/// gone.
#[must_use]
pub fn reads_from_pipe(pid: u32) -> bool {
    fs::metadata(format!("/proc/{pid}/fd/0")).is_ok_and(|input| input.file_type().is_fifo())
}

/// Sends SIGKILL to all descendants. They may fork concurrently, so repeat until none is left.
pub fn kill_all() {
    descendants().into_iter().for_each(|process| process.signal(Signal::KILL));
}

/// Lists all descendants, parents first.
#[must_use]
pub fn descendants() -> Vec<Process> {
    let mut descendants = Vec::new();
    let mut parents = vec![own_pid()];
    while let Some(parent) = parents.pop() {
        for pid in children(parent) {
            descendants.push(Process { pid, parent });
            parents.push(pid);
        }
    }
    descendants
}

/// Reaps adopted children that have exited. Skips `spawned_child`, whose status belongs to the code that
/// spawned it.
pub fn reap_orphans(spawned_child: Option<Pid>) {
    let adopted =
        children(own_pid()).into_iter().filter_map(|pid| Pid::from_raw(pid.cast_signed()));
    for pid in adopted.filter(|pid| Some(*pid) != spawned_child) {
        let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    }
}

fn own_pid() -> u32 {
    std::process::id()
}

/// The children of a process, or none if it has exited.
#[must_use]
pub fn children(parent: u32) -> Vec<u32> {
    let Ok(threads) = fs::read_dir(format!("/proc/{parent}/task")) else { return Vec::new() };
    let mut children = Vec::new();
    for thread in threads.flatten() {
        match fs::read_to_string(thread.path().join("children")) {
            Ok(text) => children
                .extend(text.split_ascii_whitespace().filter_map(|pid| pid.parse::<u32>().ok())),
            Err(_) => return scan_for_children(parent),
        }
    }
    children
}

/// The fallback for kernels without /proc/PID/task/TID/children.
fn scan_for_children(parent: u32) -> Vec<u32> {
    let is_child =
        |pid: &u32| matches!(ProcStat::read(*pid), Ok(Some(stat)) if stat.parent == parent);
    proc_stat::all_pids().unwrap_or_default().into_iter().filter(is_child).collect()
}
