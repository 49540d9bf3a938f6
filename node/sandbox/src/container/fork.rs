//! Forks the monitor, optionally into new namespaces. This is sound only because the monitor is
//! single-threaded, so the child can do everything that the monitor can, including allocating. The
//! child reports its status to the parent until it calls `exec`.

#![expect(
    unsafe_code,
    reason = "there is no safe way to fork, or to exit a fork without running the parent's cleanup"
)]

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::net::UnixStream,
    },
    panic::{AssertUnwindSafe, catch_unwind},
};

use nix::{
    libc,
    sys::signal::{SigSet, SigmaskHow},
};
use rustix::{
    process::{Pid, Signal, WaitOptions, kill_process, waitpid},
    thread::ThreadNameSpaceType,
};
use serde::{Deserialize, Serialize};

use super::Identity;

/// The child's exit code when it panicked.
const EXIT_PANICKED: i32 = 70;
/// The distance from a local variable of [`vfork`] to the child's stack. It exceeds the frames of
/// that function and of clone(2).
const STACK_GAP_BYTES: usize = 4096;

/// A status message from a child to the monitor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChildStatus {
    /// The container was created. Holds the user of its program.
    Created(Identity),
    /// The child failed.
    Failed {
        /// A stable, machine-readable reason.
        reason: String,
        /// A description of the failure, with advice.
        message: String,
        /// The reason, if the program's file is missing or cannot be executed.
        program: Option<String>,
    },
}

/// The child's end of its status socket, which exec closes.
pub(crate) struct StatusSender(UnixStream);

impl StatusSender {
    /// Sends a message and waits until the parent has handled it.
    pub(crate) fn send(&self, message: &ChildStatus) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        (&self.0).write_all(&line)?;
        self.wait()
    }

    /// Waits for [`Forked::resume`].
    pub(crate) fn wait(&self) -> io::Result<()> {
        (&self.0).read_exact(&mut [0])
    }

    /// Closes all descriptors except this socket and stdin. Rust values that own the closed
    /// descriptors must not be used or dropped afterwards.
    pub(super) fn close_all_but_stdin(&self) {
        let status_fd = self.0.as_raw_fd().unsigned_abs();
        close(1, status_fd.saturating_sub(1));
        close(status_fd + 1, u32::MAX);
    }
}

/// Runs `child_main` in a child in new `namespaces`. Its return value is the child's exit code.
/// Returns when the child has called `exec`, closed its status socket or exited. The child waits
/// while `on_message` handles each of its messages.
pub(super) fn start(
    namespaces: ThreadNameSpaceType,
    child_main: impl FnOnce(StatusSender) -> i32,
    on_message: impl FnMut(Pid, ChildStatus) -> io::Result<()>,
) -> io::Result<Pid> {
    fork(namespaces, child_main)?.finish(on_message)
}

/// Runs `child_main` in a child in new `namespaces`, and returns at once.
pub(crate) fn fork(
    namespaces: ThreadNameSpaceType,
    child_main: impl FnOnce(StatusSender) -> i32,
) -> io::Result<Forked> {
    clone(namespaces.bits(), child_main)
}

/// Like [`start`], but the new process is a child of this one's parent.
pub(super) fn start_sibling(
    namespaces: ThreadNameSpaceType,
    child_main: impl FnOnce(StatusSender) -> i32,
    on_message: impl FnMut(Pid, ChildStatus) -> io::Result<()>,
) -> io::Result<Pid> {
    clone(namespaces.bits() | libc::CLONE_PARENT.unsigned_abs(), child_main)?.finish(on_message)
}

/// Fails if this process has a second thread, which could hold a lock in the child.
pub(crate) fn check_single_threaded() -> io::Result<()> {
    // Unsharing CLONE_THREAD has no effect in a single-threaded process, and is invalid in any
    // other. Unlike /proc, it is available in every mount namespace.
    match nix::sched::unshare(nix::sched::CloneFlags::CLONE_THREAD) {
        Err(nix::Error::EINVAL) => Err(io::Error::other("cannot fork a multi-threaded process")),
        _ => Ok(()),
    }
}

fn clone(flags: u32, child_main: impl FnOnce(StatusSender) -> i32) -> io::Result<Forked> {
    check_single_threaded()?;
    let (parent_end, child_end) = UnixStream::pair()?;
    let status = StatusSender(child_end);
    let flags = libc::c_ulong::from(flags) | libc::SIGCHLD as libc::c_ulong;
    let unused: libc::c_ulong = 0;
    // SAFETY: without a new stack the child continues on a copy of the parent's, as after fork(2).
    // The check above ensures that no other thread could hold a lock.
    let forked = unsafe { libc::syscall(libc::SYS_clone, flags, unused, unused, unused, unused) };
    let pid = match forked {
        -1 => return Err(io::Error::last_os_error()),
        0 => {
            drop(parent_end);
            run_child(|| child_main(status))
        }
        pid => i32::try_from(pid).expect("the kernel's pids are below 2^22"),
    };
    drop(status);
    let pid = Pid::from_raw(pid).expect("a child's pid is not 0");
    Ok(Forked { pid, socket: BufReader::new(parent_end), has_failed: false })
}

/// Runs `child_main` in a child of PID 1 of the namespace that this process has entered for its
/// children: an intermediate process forks it and exits. Also returns its PID in that namespace.
pub(super) fn fork_orphan(
    child_main: impl FnOnce(StatusSender) -> i32,
) -> io::Result<(Forked, u32)> {
    check_single_threaded()?;
    let (parent_end, child_end) = UnixStream::pair()?;
    let mut child = Some(move || child_main(StatusSender(child_end)));
    let mut pidfd: libc::c_int = -1;
    // This stays if the container kills the intermediate process.
    let mut forked = -libc::EINTR;
    vfork(&mut || {
        let flags = (libc::CLONE_PIDFD | libc::SIGCHLD) as libc::c_ulong;
        let unused: libc::c_ulong = 0;
        // SAFETY: as in `clone`. The kernel writes one integer to `pidfd`.
        match unsafe {
            libc::syscall(libc::SYS_clone, flags, unused, &raw mut pidfd, unused, unused)
        } {
            0 => {
                let parent_fd = parent_end.as_raw_fd().unsigned_abs();
                close(parent_fd, parent_fd);
                run_child(|| child.take().expect("the child runs once")())
            }
            -1 => forked = -nix::Error::last_raw(),
            pid => forked = pid as i32,
        }
    })?;
    let container_pid = u32::try_from(forked).map_err(|_| io::Error::from_raw_os_error(-forked))?;
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    let pid = pid_of(&unsafe { OwnedFd::from_raw_fd(pidfd) })?;
    Ok((Forked { pid, socket: BufReader::new(parent_end), has_failed: false }, container_pid))
}

/// Runs `action` in a child that shares this process's memory and descriptors, and reaps it. That
/// is much cheaper than a fork. The child can be killed at any time, so it must not allocate.
#[inline(never)]
fn vfork(mut action: &mut dyn FnMut()) -> io::Result<()> {
    extern "C" fn run(action: *mut libc::c_void) -> libc::c_int {
        // SAFETY: this points to `action`, whose owner is suspended.
        unsafe { (*action.cast::<&mut dyn FnMut()>())() };
        0
    }
    let action = (&raw mut action).cast::<libc::c_void>();
    let stack = action.map_addr(|address| (address - STACK_GAP_BYTES) & !0xf);
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_FILES | libc::SIGCHLD;
    // Before Linux 5.16, a signal that dumps core kills all processes that share the memory.
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    // SAFETY: as with vfork(2), the child uses the free part of this thread's stack, and this thread
    // is suspended until the child exits.
    let cloned = nix::Error::result(unsafe { libc::clone(run, stack, flags, action) });
    mask.thread_set_mask()?;
    waitpid(Pid::from_raw(cloned?), WaitOptions::empty())?;
    Ok(())
}

/// Returns the host PID of the process that `pidfd` refers to.
fn pid_of(pidfd: &OwnedFd) -> io::Result<Pid> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", pidfd.as_raw_fd()))?;
    let pid = info.lines().find_map(|line| line.strip_prefix("Pid:")?.trim().parse::<u32>().ok());
    pid.and_then(|pid| Pid::from_raw(pid.cast_signed()))
        .ok_or_else(|| io::Error::other("the process exited before it could start its program"))
}

/// Runs a forked child, which must never return or unwind into the monitor's code.
fn run_child(child_main: impl FnOnce() -> i32) -> ! {
    let code = catch_unwind(AssertUnwindSafe(child_main)).unwrap_or(EXIT_PANICKED);
    // SAFETY: exits immediately, so that none of the monitor's resources is cleaned up twice.
    unsafe { libc::_exit(code) }
}

/// A child that has not called `exec` yet, and the parent's end of its status socket.
pub(crate) struct Forked {
    pid: Pid,
    socket: BufReader<UnixStream>,
    has_failed: bool,
}

impl Forked {
    /// Returns the child's host PID.
    pub(super) fn pid(&self) -> Pid {
        self.pid
    }

    /// Handles the child's next message and resumes the child. Returns false if it has closed its
    /// status socket.
    pub(crate) fn handle(
        &mut self,
        on_message: impl FnOnce(Pid, ChildStatus) -> io::Result<()>,
    ) -> io::Result<bool> {
        let mut line = String::new();
        if !matches!(self.socket.read_line(&mut line), Ok(1..)) {
            return Ok(false);
        }
        let message: ChildStatus = serde_json::from_str(&line)?;
        self.has_failed |= matches!(message, ChildStatus::Failed { .. });
        on_message(self.pid, message)?;
        self.resume();
        Ok(true)
    }

    /// Ends one [`StatusSender::wait`] of the child.
    pub(crate) fn resume(&self) {
        // A child that has exited needs no response.
        let mut socket = self.socket.get_ref();
        let _ = socket.write_all(b"\n");
    }

    /// Handles all remaining messages and returns the child's PID.
    pub(crate) fn finish(
        mut self,
        mut on_message: impl FnMut(Pid, ChildStatus) -> io::Result<()>,
    ) -> io::Result<Pid> {
        while self.handle(&mut on_message)? {}
        if self.has_failed {
            // A failed child exits immediately. Unless the init has adopted it, nothing else reaps it.
            let _ = waitpid(Some(self.pid), WaitOptions::empty());
        }
        Ok(self.pid)
    }

    /// Kills and reaps the child.
    pub(crate) fn kill(&self) {
        let _ = kill_process(self.pid, Signal::KILL);
        let _ = waitpid(Some(self.pid), WaitOptions::empty());
    }
}

/// Makes this process non-dumpable, so that processes in the container cannot open the node's
/// binary through it. `exec` resets the flag.
pub(crate) fn set_undumpable() {
    let _ = nix::sys::prctl::set_dumpable(false);
}

fn close(first: u32, last: u32) {
    // SAFETY: the arguments are plain integers, and the callers never use or drop these
    // descriptors again.
    unsafe { libc::syscall(libc::SYS_close_range, first, last, 0_u32) };
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    #[test]
    fn a_process_with_a_second_thread_is_not_forked() {
        let (release, released) = mpsc::channel::<()>();
        let other = thread::spawn(move || released.recv());
        let error = fork(ThreadNameSpaceType::empty(), |_| 0).err().expect("the fork is refused");
        assert!(error.to_string().contains("multi-threaded"), "{error}");
        drop(release);
        other.join().unwrap().unwrap_err();
    }
}
