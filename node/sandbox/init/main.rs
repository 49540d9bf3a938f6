//! `boss-init`, PID 1 of containers that have an init. It adopts the program and all commands,
//! reports their exits to the monitor, and forwards signals to the program. With an argument, it
//! is the main process of a sandbox that has no program.
//!
//! It runs as the container's user, who can therefore read its memory and open its executable. That
//! is why it is a separate static binary that contains no node data. `build.rs` compiles it without
//! libc, and `src/container/init.rs` starts it with all signals blocked.

#![no_std]
#![no_main]

use core::{
    arch::{asm, global_asm},
    mem::MaybeUninit,
};

/// The program's PID. PID 2 is the intermediate process that forks it.
const PROGRAM_PID: isize = 3;

const SIGTERM: isize = 15;
const SIGCHLD: isize = 17;
const SIGURG: isize = 23;
const SIGWINCH: isize = 28;
const PR_SET_NAME: usize = 15;
const ENOMEM: isize = 12;
const ENOBUFS: isize = 105;
const ANY_CHILD: usize = usize::MAX;
const WNOHANG: usize = 1;

/// The indexes of `si_code` and `si_pid` in `siginfo_t`, viewed as 32 integers.
const CODE_INDEX: usize = 2;
const SENDER_PID_INDEX: usize = 4;

extern "C" fn main(argument_count: usize) -> ! {
    // SAFETY: the call has no arguments.
    if unsafe { syscall(number::GETPID, [0; 4]) } != 1 {
        pause();
    }
    let is_idle = argument_count > 1;
    let monitor = take_stdin();
    let mut has_program_exited = false;
    loop {
        let mut status = 0_i32;
        // SAFETY: the kernel writes one integer.
        match unsafe { syscall(number::WAIT4, [ANY_CHILD, &raw mut status as usize, WNOHANG, 0]) } {
            pid @ 1.. => {
                report(monitor, pid, status);
                has_program_exited |= !is_idle && pid == PROGRAM_PID;
                continue;
            }
            // Exit only after the last child. The init's exit would kill processes that may still
            // be saving their work or writing to the log.
            ..0 if has_program_exited => exit(0),
            _ => {}
        }
        let (signal, is_from_outside) = wait_for_signal();
        match signal {
            ..=0 | SIGCHLD => {}
            _ if has_program_exited => {}
            // These signals do not terminate a process by default.
            SIGCHLD..=SIGURG | SIGWINCH if is_idle => {}
            // Report the exit that a program would have had, so that the monitor stops the commands.
            _ if is_idle && is_from_outside => {
                report(monitor, 1, signal as i32);
                has_program_exited = true;
            }
            _ if is_idle => {}
            // Every process gets this when the container or the host stops, so the program has
            // already received it.
            SIGTERM if is_from_outside => {}
            // SAFETY: both arguments are plain integers.
            _ => _ = unsafe { syscall(number::KILL, [PROGRAM_PID as usize, signal as usize, 0, 0]) },
        }
    }
}

/// Waits to be killed, as the main process of a process sandbox. No signal is blocked there.
fn pause() -> ! {
    // SAFETY: the only memory passed is a C string.
    unsafe {
        syscall(number::PRCTL, [PR_SET_NAME, c"boss-init".as_ptr() as usize, 0, 0]);
        loop {
            syscall(number::PPOLL, [0; 4]);
        }
    }
}

/// Moves the monitor's socket from stdin to a new descriptor, so that `/proc/1/fd/0` can be opened.
fn take_stdin() -> usize {
    // SAFETY: the only memory passed is a C string.
    unsafe {
        let socket @ 0.. = syscall(number::DUP, [0; 4]) else { return 0 };
        syscall(number::CLOSE, [0; 4]);
        syscall(number::OPENAT, [0, c"/dev/null".as_ptr() as usize, 0, 0]);
        socket as usize
    }
}

/// Returns the next signal, and whether it was sent from outside the PID namespace.
fn wait_for_signal() -> (isize, bool) {
    let all_signals = u64::MAX;
    // Left uninitialized, because zeroing could emit a call to `memset`, which is not linked.
    let mut info = MaybeUninit::<[i32; 32]>::uninit();
    let arguments = [&raw const all_signals as usize, info.as_mut_ptr() as usize, 0, 8];
    // SAFETY: the kernel reads a signal set of 8 bytes and writes a `siginfo_t` of 128.
    let signal @ 1.. = (unsafe { syscall(number::RT_SIGTIMEDWAIT, arguments) }) else {
        return (0, false);
    };
    // SAFETY: the kernel has initialized `info`, because it returned a signal.
    let info = unsafe { info.assume_init_ref() };
    // The PID is reliable only with the code of kill(2), which is 0.
    (signal, info[CODE_INDEX] == 0 && info[SENDER_PID_INDEX] == 0)
}

/// Sends a PID and its wait status, in the format that `src/container/init.rs` reads.
fn report(monitor: usize, pid: isize, status: i32) {
    let message = [pid as i32, status];
    let arguments = [monitor, message.as_ptr() as usize, size_of_val(&message), 0];
    // SAFETY: the kernel only reads `message`. The container may be at its memory limit.
    while matches!(-unsafe { syscall(number::WRITE, arguments) }, ENOMEM | ENOBUFS) {}
}

fn exit(code: usize) -> ! {
    loop {
        // SAFETY: the argument is a plain integer.
        unsafe { syscall(number::EXIT, [code, 0, 0, 0]) };
    }
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    exit(1)
}

#[cfg(target_arch = "x86_64")]
mod number {
    pub const WRITE: usize = 1;
    pub const CLOSE: usize = 3;
    pub const DUP: usize = 32;
    pub const GETPID: usize = 39;
    pub const EXIT: usize = 60;
    pub const WAIT4: usize = 61;
    pub const KILL: usize = 62;
    pub const RT_SIGTIMEDWAIT: usize = 128;
    pub const PRCTL: usize = 157;
    pub const OPENAT: usize = 257;
    pub const PPOLL: usize = 271;
}

#[cfg(target_arch = "x86_64")]
global_asm!(".globl _start", "_start:", "mov rdi, [rsp]", "call {}", sym main);

/// Makes a system call; errors are negative.
#[cfg(target_arch = "x86_64")]
unsafe fn syscall(number: usize, [a, b, c, d]: [usize; 4]) -> isize {
    let result;
    // SAFETY: the caller guarantees that the arguments are valid.
    unsafe {
        asm!("syscall", inlateout("rax") number => result, in("rdi") a, in("rsi") b, in("rdx") c, in("r10") d,
            lateout("rcx") _, lateout("r11") _, options(nostack));
    }
    result
}

#[cfg(target_arch = "aarch64")]
mod number {
    pub const DUP: usize = 23;
    pub const OPENAT: usize = 56;
    pub const CLOSE: usize = 57;
    pub const WRITE: usize = 64;
    pub const PPOLL: usize = 73;
    pub const EXIT: usize = 93;
    pub const KILL: usize = 129;
    pub const RT_SIGTIMEDWAIT: usize = 137;
    pub const PRCTL: usize = 167;
    pub const GETPID: usize = 172;
    pub const WAIT4: usize = 260;
}

#[cfg(target_arch = "aarch64")]
global_asm!(".globl _start", "_start:", "ldr x0, [sp]", "bl {}", sym main);

/// Makes a system call; errors are negative.
#[cfg(target_arch = "aarch64")]
unsafe fn syscall(number: usize, [a, b, c, d]: [usize; 4]) -> isize {
    let result;
    // SAFETY: the caller guarantees that the arguments are valid.
    unsafe {
        asm!("svc 0", in("x8") number, inlateout("x0") a => result, in("x1") b, in("x2") c, in("x3") d, options(nostack));
    }
    result
}
