//! An abstraction over time and randomness, so that tests and simulations can control both.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

pub mod testing;

/// A source of time and random numbers, passed as `Arc<dyn Clock>`.
pub trait Clock: Send + Sync + 'static {
    /// Wall clock, milliseconds since the Unix epoch. May jump in both directions.
    fn unix_millis(&self) -> u64;
    /// Time since an arbitrary point. Never decreases, and stops while the machine is suspended.
    fn monotonic(&self) -> Duration;
    /// Time since boot. Never decreases, and includes time that the machine was suspended.
    fn boottime(&self) -> Duration;
    /// A random number. Not suitable for keys.
    fn random_u64(&self) -> u64;

    /// Wall clock, whole seconds since the Unix epoch.
    fn unix_seconds(&self) -> u64 {
        self.unix_millis() / 1_000
    }
}

/// The machine's own clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    // Read through the C library, like every other crate, so that a test that skews a process's
    // wall clock skews all of its readings.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one place that reads the wall clock"
    )]
    fn unix_millis(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn monotonic(&self) -> Duration {
        read(ClockId::Monotonic)
    }

    fn boottime(&self) -> Duration {
        #[cfg(target_os = "linux")]
        let clock = ClockId::Boottime;
        // On macOS, this clock continues during sleep.
        #[cfg(not(target_os = "linux"))]
        let clock = ClockId::Monotonic;
        read(clock)
    }

    fn random_u64(&self) -> u64 {
        rand::random()
    }
}

/// The CPU time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

/// Reads a clock. A negative time, which only a broken wall clock can report, becomes zero.
fn read(id: ClockId) -> Duration {
    let time = clock_gettime(id);
    let (Ok(seconds), Ok(nanos)) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec)) else {
        return Duration::ZERO;
    };
    Duration::new(seconds, nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clocks_run_forward() {
        let clock = SystemClock;
        let monotonic = clock.monotonic();
        let boottime = clock.boottime();
        assert!(clock.monotonic() >= monotonic);
        assert!(clock.boottime() >= boottime);
        let awake = clock.monotonic();
        assert!(clock.boottime() >= awake);
        assert!(clock.unix_millis() > 1_700_000_000_000);
    }
}
