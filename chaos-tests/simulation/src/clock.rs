//! The clocks of simulated hosts. They follow the simulation's time, and their wall clocks can be
//! skewed.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::clock::Clock;
use boss_verify::checkers::generate::Random;

/// The fixed start time of every simulation, so that certificates and tokens are valid.
pub const EPOCH_UNIX: Duration = Duration::from_secs(1_900_000_000);
/// The initial uptime, so that code that subtracts from the monotonic clock does not underflow.
const INITIAL_UPTIME: Duration = Duration::from_secs(100_000);

/// The clock and the randomness of one host.
#[derive(Debug)]
pub(super) struct SimulatedClock {
    random: Mutex<Random>,
    /// The skew of the wall clock.
    skew_ms: AtomicI64,
    /// The last known simulated time, used when the clock is read while no simulated host is
    /// running.
    latest_ns: AtomicU64,
}

impl SimulatedClock {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Mutex::new(Random(seed)),
            skew_ms: AtomicI64::new(0),
            latest_ns: AtomicU64::new(0),
        }
    }

    /// Sets the wall clock's offset from the true time.
    pub(super) fn set_skew(&self, by_ms: i64) {
        self.skew_ms.store(by_ms, Ordering::SeqCst);
    }

    fn elapsed(&self) -> Duration {
        let latest = Duration::from_nanos(self.latest_ns.load(Ordering::SeqCst));
        let now = turmoil::sim_elapsed().unwrap_or(latest).max(latest);
        self.latest_ns.store(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
        now
    }
}

impl Clock for SimulatedClock {
    fn unix_millis(&self) -> u64 {
        let true_ms = u64::try_from((EPOCH_UNIX + self.elapsed()).as_millis()).unwrap_or(u64::MAX);
        true_ms.saturating_add_signed(self.skew_ms.load(Ordering::SeqCst))
    }

    fn monotonic(&self) -> Duration {
        INITIAL_UPTIME + self.elapsed()
    }

    fn boottime(&self) -> Duration {
        self.monotonic()
    }

    fn random_u64(&self) -> u64 {
        self.random.lock().unwrap_or_else(PoisonError::into_inner).next_u64()
    }
}
