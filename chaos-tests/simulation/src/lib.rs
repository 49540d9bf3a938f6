//! Deterministic simulation of the whole control plane on one thread: real servers with simulated
//! time, network and disks, plus all workloads, faults and checkers. The same seed gives the same
//! history. Only `boss-simulate` can run it, because that binary overrides the system's time and
//! randomness.

mod bug_scope;
mod clock;
mod credentials;
mod disk;
mod faults;
mod identity;
mod joining;
mod network;
mod pods;
mod power_cut;
mod runner;
mod sampling;
mod schedule;
mod work;

use std::{io, path::Path, time::Duration};

use boss_verify::checkers::generate::Random;
use sha2::{Digest, Sha256};

pub use self::clock::EPOCH_UNIX;
pub use boss_chaos_tests::checkers::guarantees::CheckResult;

/// The cluster sizes that a seed draws from. Most have three servers.
const SIZES: [u64; 6] = [3, 3, 3, 5, 3, 1];
/// A server joins in one of this many simulations.
const JOIN_ONE_IN: usize = 3;
/// The duration of the workload, in simulated time.
const DURATION: Duration = Duration::from_secs(12);
/// Operations per second of all clients. A higher rate finds more per simulated second, but runs
/// slower.
const RATE: f64 = 120.0;

/// The parameters of a simulation.
#[derive(Debug, Clone, PartialEq)]
pub struct Options {
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of servers.
    pub servers: u64,
    /// The duration of the workload, in simulated time.
    pub duration: Duration,
    /// Operations per second of all clients.
    pub rate: f64,
    /// Whether faults are injected.
    pub faults: bool,
    /// Whether an additional server joins during the run.
    pub has_joiner: bool,
    /// The only server that has this process's deliberate bug, or `None` if all do.
    pub bug_at: Option<String>,
}

impl Options {
    /// Derives the options from a seed.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let mut random = Random(seed);
        let servers = SIZES[random.below(SIZES.len())];
        let has_joiner = random.below(JOIN_ONE_IN) == 0;
        Self {
            seed,
            servers,
            duration: DURATION,
            rate: RATE,
            faults: true,
            has_joiner,
            bug_at: None,
        }
    }
}

/// The outcome of a simulation.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The verdict of each guarantee.
    pub results: Vec<CheckResult>,
    /// The number of operations that got a response.
    pub completed: usize,
    /// The hash of the history: all requests, responses and their times.
    pub history_hash: String,
    /// The hash of the servers' final state.
    pub state_hash: String,
    /// The simulated time since the servers started.
    pub elapsed: Duration,
}

impl Outcome {
    /// Whether every guarantee held conclusively.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.results.is_empty() && self.results.iter().all(|result| result.verdict.is_valid())
    }
}

/// Runs a simulation and writes its history to `history.jsonl` in `dir`. `set_time` receives the
/// elapsed simulated time, for the overridden system clock.
pub fn run(options: &Options, dir: &Path, set_time: fn(Duration)) -> io::Result<Outcome> {
    let history = dir.join("history.jsonl");
    let (result, elapsed) = runner::run(options, &history, set_time)?;
    let history_hash = hash(&history)?;
    Ok(Outcome {
        results: result.results,
        completed: result.completed,
        history_hash,
        state_hash: result.state_hash,
        elapsed,
    })
}

fn hash(history: &Path) -> io::Result<String> {
    let digest = Sha256::digest(std::fs::read(history)?);
    Ok(digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect())
}
