//! Keeps sleeping threads asleep through a checkpoint, on x86-64.
//!
//! The kernel continues some interrupted calls from state that CRIU cannot read, so CRIU makes them
//! fail with `EINTR`, in the source too. Before CRIU runs, those that can be repeated from their
//! arguments are marked as restartable, as `select` always is. On AArch64, CRIU repeats all of them.

use std::{fs, io, mem::offset_of};

use nix::libc::{self, c_long, user_regs_struct};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::cgroup::Freezer;

/// The kernel's results for a call that is repeated unless a signal handler runs, and for one that
/// is continued by `restart_syscall`.
const ERESTARTNOHAND: i64 = -514;
const ERESTART_RESTARTBLOCK: i64 = -516;
/// The code segment of 64-bit programs. Others have other system call numbers.
const NATIVE_CODE_SEGMENT: u64 = 0x33;
/// The addresses that cannot be mistaken for a 32-bit argument.
const HIGH_ADDRESSES: std::ops::Range<u64> = 1 << 32..1 << 47;
const CLOCKS_MAX: u64 = 16;

/// Marks the calls of all threads in the frozen cgroup. A thread that cannot be traced is left to
/// CRIU, which reports why.
pub(super) fn make_restartable(freezer: &Freezer) {
    // Only cgroup v2 has this file. On v1, a frozen thread does not stop for a tracer.
    let threads = fs::read_to_string(freezer.dir().join("cgroup.threads")).unwrap_or_default();
    for thread in threads.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
        if let Some(call) = current_call(thread).and_then(|(call, args)| repeatable(call, args)) {
            let _ = restart_as(thread, call);
        }
    }
}

/// Returns the number and the first arguments of the system call that a thread is in.
fn current_call(thread: Pid) -> Option<(c_long, [u64; 4])> {
    let text = fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
    let mut fields = text.split_whitespace();
    let call = fields.next()?.parse().ok()?;
    let mut next = || u64::from_str_radix(fields.next()?.strip_prefix("0x")?, 16).ok();
    Some((call, [next()?, next()?, next()?, next()?]))
}

/// Returns the call to repeat with these arguments, if the program would otherwise wake too early.
fn repeatable(call: c_long, args: [u64; 4]) -> Option<c_long> {
    let [first, second, third, fourth] = args;
    // The kernel has stored the remaining time. A caller that has it stored elsewhere expects EINTR.
    let sleeps_on = |requested, remaining| remaining == requested || remaining == 0;
    let is_repeatable = match call {
        libc::SYS_nanosleep => sleeps_on(first, second),
        libc::SYS_clock_nanosleep => sleeps_on(third, fourth),
        libc::SYS_poll => (third as libc::c_int) < 0,
        // Its timeout is absolute.
        libc::SYS_futex => second as libc::c_int & libc::FUTEX_CMD_MASK == libc::FUTEX_WAIT_BITSET,
        // After an earlier suspension, only the arguments tell which call is being continued.
        libc::SYS_restart_syscall => {
            if first < CLOCKS_MAX && second == 0 && HIGH_ADDRESSES.contains(&third) {
                return repeatable(libc::SYS_clock_nanosleep, args);
            }
            let is_nanosleep = first == second && HIGH_ADDRESSES.contains(&first);
            return is_nanosleep.then_some(libc::SYS_nanosleep);
        }
        _ => false,
    };
    is_repeatable.then_some(call)
}

fn restart_as(thread: Pid, call: c_long) -> io::Result<()> {
    ptrace(Request::Seize, thread)?;
    let mut changed = ptrace(Request::Interrupt, thread).and_then(|()| wait_for_stop(thread));
    changed = changed.and_then(|()| change_registers(thread, call));
    ptrace(Request::Detach, thread).and(changed)
}

/// Leaves the exit status of a killed thread to the event loop.
fn wait_for_stop(thread: Pid) -> io::Result<()> {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    Ok(rustix::io::retry_on_intr(|| waitid(WaitId::Pid(thread), options)).map(drop)?)
}

fn change_registers(thread: Pid, call: c_long) -> io::Result<()> {
    let read = |offset| {
        let mut value = 0;
        ptrace(Request::Read(offset, &mut value), thread).map(|()| value)
    };
    let result = offset_of!(user_regs_struct, rax);
    if read(result)? != ERESTART_RESTARTBLOCK
        || read(offset_of!(user_regs_struct, cs))?.cast_unsigned() != NATIVE_CODE_SEGMENT
    {
        return Ok(());
    }
    ptrace(Request::Write(offset_of!(user_regs_struct, orig_rax), call), thread)?;
    ptrace(Request::Write(result, ERESTARTNOHAND), thread)
}

/// A request of ptrace(2). Registers are named by their offsets.
enum Request<'a> {
    Seize,
    Interrupt,
    Read(usize, &'a mut i64),
    Write(usize, i64),
    Detach,
}

#[expect(unsafe_code, reason = "rustix has no ptrace")]
fn ptrace(request: Request<'_>, thread: Pid) -> io::Result<()> {
    let (request, address, data) = match request {
        Request::Seize => (libc::PTRACE_SEIZE, 0, 0),
        Request::Interrupt => (libc::PTRACE_INTERRUPT, 0, 0),
        Request::Read(offset, value) => {
            (libc::PTRACE_PEEKUSER, offset, std::ptr::from_mut(value).expose_provenance())
        }
        Request::Write(offset, value) => (libc::PTRACE_POKEUSER, offset, value as usize),
        Request::Detach => (libc::PTRACE_DETACH, 0, 0),
    };
    let thread = c_long::from(thread.as_raw_pid());
    // SAFETY: the only memory of this process that the kernel writes is the borrowed value.
    let result =
        unsafe { libc::syscall(libc::SYS_ptrace, c_long::from(request), thread, address, data) };
    Ok(nix::Error::result(result).map(drop)?)
}

#[cfg(test)]
mod tests {
    use libc::{SYS_clock_nanosleep, SYS_futex, SYS_nanosleep, SYS_poll, SYS_restart_syscall};

    use super::*;

    #[test]
    fn a_call_is_repeated_only_if_its_number_is_certain_and_its_caller_cannot_continue_it() {
        let stack = 0x7ffd_0000_1000;
        for (call, args, repeated) in [
            (SYS_nanosleep, [stack, stack, 0, 0], Some(SYS_nanosleep)),
            (SYS_nanosleep, [stack, stack + 16, 0, 0], None),
            (SYS_clock_nanosleep, [0, 0, stack, 0], Some(SYS_clock_nanosleep)),
            (SYS_poll, [stack, 1, u64::from(u32::MAX), 0], Some(SYS_poll)),
            (SYS_poll, [stack, 1, 5000, 0], None),
            (SYS_futex, [stack, 0x189, 0, stack], Some(SYS_futex)),
            (SYS_futex, [stack, 0x80, 0, stack], None),
            (SYS_restart_syscall, [0, 0, stack, stack], Some(SYS_clock_nanosleep)),
            (SYS_restart_syscall, [stack, stack, 0, 0], Some(SYS_nanosleep)),
            (SYS_restart_syscall, [0, 0, 5000, 0], None),
            (SYS_restart_syscall, [0, 0, u64::MAX, 0], None),
            (SYS_restart_syscall, [stack, 0, 0, stack], None),
        ] {
            assert_eq!(repeatable(call, args), repeated, "{call} {args:x?}");
        }
    }
}
