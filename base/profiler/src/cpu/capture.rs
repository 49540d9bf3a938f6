//! The SIGPROF handler, which copies the registers and the stack of the interrupted thread. It
//! never allocates, waits for a lock or unwinds, so it can interrupt any code.
#![allow(unsafe_code, reason = "a signal handler receives raw pointers")]

use std::{
    ffi::{c_int, c_void},
    io::{self, IoSliceMut},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use framehop::UnwindRegsNative;
use memmap2::MmapMut;
use nix::{
    errno::Errno,
    libc,
    sys::{
        signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction},
        uio::{RemoteIoVec, process_vm_readv},
    },
    unistd::gettid,
};

/// Frames further than this from the stack pointer are lost.
const STACK_BYTES_MAX: usize = 256 << 10;
/// Enough for 32 busy threads between two drains.
const SLOT_COUNT: usize = 64;

static SLOTS: [Mutex<Option<Slot>>; SLOT_COUNT] = [const { Mutex::new(None) }; SLOT_COUNT];
static LOST_PERIODS: AtomicI64 = AtomicI64::new(0);

struct Slot {
    capture: Option<Capture>,
    /// Mapped, so that unused slots take no memory and the allocator retains nothing.
    memory: MmapMut,
}

/// The state of a thread when its timer expired.
pub(super) struct Capture {
    pub(super) thread_id: i32,
    pub(super) instruction: u64,
    pub(super) registers: UnwindRegsNative,
    /// More than one if the timer expired again before the signal was delivered.
    pub(super) periods: i64,
    stack_bytes: usize,
}

/// Owns the buffers of the handler. Only one may exist at a time.
pub(super) struct Buffers(());

impl Buffers {
    /// Allocates the buffers and installs the handler. The handler is never removed: a late signal
    /// would kill the process by default, and child processes would inherit `SIG_IGN`.
    pub(super) fn install() -> io::Result<Self> {
        let handler = SigHandler::SigAction(handle_signal);
        let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
        // SAFETY: the handler is async-signal-safe, and the previous one is not used.
        unsafe { sigaction(Signal::SIGPROF, &action) }?;
        LOST_PERIODS.store(0, Relaxed);
        for mut slot in locked_slots() {
            *slot = Some(Slot { capture: None, memory: MmapMut::map_anon(STACK_BYTES_MAX)? });
        }
        Ok(Self(()))
    }

    /// Visits each new capture, with the memory that starts at its stack pointer.
    pub(super) fn drain(&self, mut visit: impl FnMut(&Capture, &[u8])) {
        for mut slot in locked_slots() {
            if let Some(slot) = &mut *slot
                && let Some(capture) = slot.capture.take()
            {
                visit(&capture, &slot.memory[..capture.stack_bytes]);
            }
        }
    }

    /// Returns the number of periods for which no buffer was free.
    pub(super) fn lost_periods(&self) -> i64 {
        LOST_PERIODS.load(Relaxed)
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        for mut slot in locked_slots() {
            *slot = None;
        }
    }
}

fn locked_slots() -> impl Iterator<Item = MutexGuard<'static, Option<Slot>>> {
    SLOTS.iter().map(|slot| slot.lock().unwrap_or_else(PoisonError::into_inner))
}

extern "C" fn handle_signal(_: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes valid pointers to a handler with SA_SIGINFO.
    let (info, context) = unsafe { (&*info, &(*context.cast::<libc::ucontext_t>()).uc_mcontext) };
    if info.si_code != libc::SI_TIMER {
        return;
    }
    // SAFETY: for a timer, the union has `si_overrun` at the offset of `si_uid`.
    let overruns = unsafe { info.si_uid() };
    let errno = Errno::last_raw();
    capture(context, 1 + i64::from(overruns));
    Errno::set_raw(errno);
}

fn capture(context: &libc::mcontext_t, periods: i64) {
    for slot in &SLOTS {
        // On Linux, `try_lock` and the unlock are atomic operations and at most one futex wake.
        if let Ok(mut slot) = slot.try_lock()
            && let Some(Slot { capture: capture @ None, memory }) = &mut *slot
        {
            let (instruction, registers) = read_registers(context);
            let thread = gettid();
            let stack = RemoteIoVec { base: registers.sp() as usize, len: memory.len() };
            // The kernel stops at the first unreadable page, where a plain copy would fault.
            let stack_bytes =
                process_vm_readv(thread, &mut [IoSliceMut::new(memory)], &[stack]).unwrap_or(0);
            let thread_id = thread.as_raw();
            *capture = Some(Capture { thread_id, instruction, registers, periods, stack_bytes });
            return;
        }
    }
    LOST_PERIODS.fetch_add(periods, Relaxed);
}

#[cfg(target_arch = "x86_64")]
fn read_registers(context: &libc::mcontext_t) -> (u64, UnwindRegsNative) {
    let [rip, rsp, rbp] = [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP]
        .map(|index| context.gregs[index as usize].cast_unsigned());
    (rip, UnwindRegsNative::new(rip, rsp, rbp))
}

#[cfg(target_arch = "aarch64")]
fn read_registers(context: &libc::mcontext_t) -> (u64, UnwindRegsNative) {
    // Pointer authentication signs return addresses in the bits above a 48-bit address.
    let mask = framehop::aarch64::PtrAuthMask(u64::MAX >> 16);
    let [.., frame, link] = context.regs;
    (context.pc, UnwindRegsNative::new_with_ptr_auth_mask(mask, link, context.sp, frame))
}
