//! Forks the monitor, also into new namespaces. Sound only because the monitor has one thread: the child may do all that the
//! monitor may, also allocate. It tells its parent what became of it until it is a program.

#![expect(unsafe_code, reason = "nothing safe forks, or ends a fork without its parent's clean-up")]

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    os::{fd::AsRawFd, unix::net::UnixStream},
    panic::{AssertUnwindSafe, catch_unwind},
};

use nix::libc;
use rustix::{
    process::{Pid, WaitOptions, waitpid},
    thread::ThreadNameSpaceType,
};
use serde::{Deserialize, Serialize};

use super::Identity;

/// The child's exit code when it panicked.
const EXIT_PANICKED: i32 = 70;

/// From a child to the monitor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A container is made; this is who its program is.
    Created(Identity),
    /// Nothing came of it.
    Failed {
        /// A stable word.
        reason: String,
        /// What failed and what to look at.
        message: String,
        /// What is wrong with the program's file, if that is what it is.
        program: Option<String>,
    },
}

/// The child's end of its status socket, which exec closes.
pub(crate) struct StatusSender(UnixStream);

impl StatusSender {
    /// Returns once the parent has done what it does about it.
    pub(crate) fn send(&self, message: &Message) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        (&self.0).write_all(&line)?;
        (&self.0).read_exact(&mut [0])
    }

    /// Nothing of the host stays open but this and standard input. What Rust believes to be open must not be used any more.
    pub(super) fn close_all_but_stdin(&self) {
        let own = self.0.as_raw_fd().unsigned_abs();
        close(1, own.saturating_sub(1));
        close(own + 1, u32::MAX);
    }
}

/// Runs `act` in a child in new `namespaces`, which ends with its exit code. Answers when the child has become a program, has
/// closed its status socket, or ended. Each of its messages goes to `on_message`, while the child waits.
pub(crate) fn start(
    namespaces: ThreadNameSpaceType,
    act: impl FnOnce(StatusSender) -> i32,
    on_message: impl FnMut(Pid, Message) -> io::Result<()>,
) -> io::Result<Pid> {
    clone(namespaces.bits(), act, on_message)
}

/// Like [`start`], but the new process is a child of this one's parent.
pub(super) fn start_sibling(
    namespaces: ThreadNameSpaceType,
    act: impl FnOnce(StatusSender) -> i32,
    on_message: impl FnMut(Pid, Message) -> io::Result<()>,
) -> io::Result<Pid> {
    clone(namespaces.bits() | libc::CLONE_PARENT.unsigned_abs(), act, on_message)
}

fn clone(
    flags: u32,
    act: impl FnOnce(StatusSender) -> i32,
    mut on_message: impl FnMut(Pid, Message) -> io::Result<()>,
) -> io::Result<Pid> {
    let (ours, theirs) = UnixStream::pair()?;
    let status = StatusSender(theirs);
    let flags = libc::c_ulong::from(flags) | libc::SIGCHLD as libc::c_ulong;
    let none: libc::c_ulong = 0;
    // SAFETY: without a stack of its own the child goes on with a copy of ours, as after fork(2); there is no other thread that
    // could hold a lock in it.
    let forked = unsafe { libc::syscall(libc::SYS_clone, flags, none, none, none, none) };
    let pid = match forked {
        -1 => return Err(io::Error::last_os_error()),
        0 => {
            drop(ours);
            // It must never return into the monitor's own code.
            let code = catch_unwind(AssertUnwindSafe(|| act(status))).unwrap_or(EXIT_PANICKED);
            // SAFETY: ends the process at once, so that nothing of the monitor's is cleaned up twice.
            unsafe { libc::_exit(code) }
        }
        pid => i32::try_from(pid).expect("the kernel's pids are below 2^22"),
    };
    drop(status);
    let pid = Pid::from_raw(pid).expect("a child's pid is not 0");
    let mut has_failed = false;
    let mut lines = BufReader::new(&ours);
    let mut line = String::new();
    while matches!(lines.read_line(&mut line), Ok(1..)) {
        let message: Message = serde_json::from_str(&line)?;
        has_failed |= matches!(message, Message::Failed { .. });
        on_message(pid, message)?;
        // A child that is gone needs no answer.
        let _ = (&ours).write_all(b"\n");
        line.clear();
    }
    if has_failed {
        // It ends at once; nobody else waits for it.
        let _ = waitpid(Some(pid), WaitOptions::empty());
    }
    Ok(pid)
}

/// Where others see this process, in a container, they must not reach our program's file through it. Whatever it becomes can be
/// looked at again.
pub(crate) fn hide() {
    let _ = nix::sys::prctl::set_dumpable(false);
}

fn close(first: u32, last: u32) {
    // SAFETY: takes three numbers; the only caller never drops or uses one of these descriptors again.
    unsafe { libc::syscall(libc::SYS_close_range, first, last, 0_u32) };
}
