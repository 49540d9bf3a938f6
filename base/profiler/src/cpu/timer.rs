//! A POSIX timer that sends SIGPROF to a thread as it uses CPU time. Unlike `setitimer`, it
//! survives neither fork nor exec, and never interrupts an idle thread.
#![allow(unsafe_code, reason = "POSIX timers are created through libc")]

use std::{io, mem, ptr};

use boss_base::clock::{Clock, SystemClock};
use nix::{errno::Errno, libc};

use super::PERIOD_NANOS;

/// The low bits of a clock id that select the scheduler's CPU clock of one thread.
const THREAD_CPU_CLOCK: libc::clockid_t = 0b110;

pub(super) struct ThreadTimer(libc::timer_t);

impl ThreadTimer {
    /// Returns `None` if the thread has exited.
    pub(super) fn start(thread_id: i32) -> io::Result<Option<Self>> {
        match Self::create(thread_id).and_then(Self::arm) {
            Ok(timer) => Ok(Some(timer)),
            Err(Errno::EINVAL | Errno::ESRCH) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    fn create(thread_id: i32) -> nix::Result<Self> {
        // SAFETY: all zeros is a valid `sigevent`.
        let mut event: libc::sigevent = unsafe { mem::zeroed() };
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_signo = libc::SIGPROF;
        event.sigev_notify_thread_id = thread_id;
        let clock = (!thread_id << 3) | THREAD_CPU_CLOCK;
        let mut timer = ptr::null_mut();
        // SAFETY: both pointers are valid for the call.
        Errno::result(unsafe { libc::timer_create(clock, &raw mut event, &raw mut timer) })?;
        Ok(Self(timer))
    }

    fn arm(self) -> nix::Result<Self> {
        // A random phase gives threads that run for less than a period their share of the samples.
        let phase = SystemClock.random_u64().cast_signed().rem_euclid(PERIOD_NANOS);
        let schedule = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: PERIOD_NANOS },
            it_value: libc::timespec { tv_sec: 0, tv_nsec: phase + 1 },
        };
        // SAFETY: the timer exists, and the old value may be null.
        Errno::result(unsafe { libc::timer_settime(self.0, 0, &schedule, ptr::null_mut()) })?;
        Ok(self)
    }
}

impl Drop for ThreadTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}
