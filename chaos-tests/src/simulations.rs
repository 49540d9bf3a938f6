//! Runs many simulations, each in its own process so that no global state carries over.

use std::{
    ops::Range,
    process::Command,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use boss_base::bugs;

use crate::{binaries, bugs::find_by_name, cluster::InjectedBug};

const PROGRAM: &str = "boss-simulate";
/// The exit code of a simulation that could not run, in which case no other seed can either.
pub const EXIT_CANNOT_RUN: u8 = 2;

/// The parameters of a batch of simulations.
#[derive(Debug, Clone)]
pub struct BatchOptions {
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// The number of concurrent processes.
    pub jobs: usize,
    /// Whether to run each seed twice and require identical histories.
    pub twice: bool,
    /// Whether to stop at the first failure or, with a bug, at its first detection.
    pub stop_at_failure: bool,
    /// A deliberate bug to enable in all simulations.
    pub bug: Option<InjectedBug>,
}

impl BatchOptions {
    fn should_stop_after(&self, result: &SimulationResult) -> bool {
        self.stop_at_failure
            && self.bug.map_or(!result.passed, |bug| result.violation_for(bug).is_some())
    }
}

/// The result of one simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationResult {
    /// The seed.
    pub seed: u64,
    /// Whether every guarantee held and repeated runs had identical histories.
    pub passed: bool,
    /// The process's output.
    pub text: String,
}

impl SimulationResult {
    /// The first violated guarantee that reveals this bug. A crashed or inconclusive simulation
    /// reveals nothing.
    #[must_use]
    pub fn violation_for(&self, bug: InjectedBug) -> Option<&str> {
        let known_bug = find_by_name(bug.name)?;
        let verdicts =
            self.text.lines().filter_map(|line| line.strip_prefix("  ")?.split_once(": "));
        let mut violated = verdicts
            .filter(|(_, verdict)| verdict.starts_with("Invalid("))
            .map(|(guarantee, _)| guarantee);
        violated.find(|guarantee| known_bug.may_break(guarantee))
    }
}

/// Runs the batch and returns the number of passing simulations. `on_result` is called after each.
pub fn run(
    options: &BatchOptions,
    on_result: &(dyn Fn(&SimulationResult) + Sync),
) -> Result<u64, String> {
    let next = AtomicU64::new(options.seeds.start);
    let passed = AtomicU64::new(0);
    let is_done = AtomicBool::new(false);
    let problem = Mutex::new(None);
    let work = || {
        while !is_done.load(Ordering::SeqCst) {
            let seed = next.fetch_add(1, Ordering::SeqCst);
            if seed >= options.seeds.end {
                return;
            }
            match simulate(options, seed) {
                Ok(result) => {
                    passed.fetch_add(u64::from(result.passed), Ordering::SeqCst);
                    is_done.fetch_or(options.should_stop_after(&result), Ordering::SeqCst);
                    on_result(&result);
                }
                Err(error) => {
                    is_done.store(true, Ordering::SeqCst);
                    lock(&problem).get_or_insert(error);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(work);
        }
    });
    let problem = lock(&problem).take();
    problem.map_or_else(|| Ok(passed.load(Ordering::SeqCst)), Err)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn simulate(options: &BatchOptions, seed: u64) -> Result<SimulationResult, String> {
    let first = run_once(seed, options.bug)?;
    if !options.twice {
        return Ok(first);
    }
    let second = run_once(seed, options.bug)?;
    if first == second {
        return Ok(first);
    }
    let text = format!(
        "seed {seed}: NOT DETERMINISTIC\n  {}\n  {}\n",
        first.text.trim_end(),
        second.text.trim_end()
    );
    Ok(SimulationResult { seed, passed: false, text })
}

/// Runs one simulation in its own process, optionally with a deliberate bug.
pub fn run_once(seed: u64, bug: Option<InjectedBug>) -> Result<SimulationResult, String> {
    let program =
        if bug.is_some() { binaries::find_with_bugs(PROGRAM) } else { binaries::find(PROGRAM) };
    let program = program.map_err(|error| error.to_string())?;
    let mut command = Command::new(&program);
    command.args(["--seed", &seed.to_string()]).env_remove(bugs::VARIABLE);
    if let Some(bug) = bug {
        command.env(bugs::VARIABLE, bug.name);
        command.args(bug.only_on.map(|machine| format!("--bug-at={machine}")));
    }
    let output = command.output().map_err(|error| format!("{}: {error}", program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(i32::from(EXIT_CANNOT_RUN)) {
        return Err(format!("seed {seed} could not run: {}", stderr.trim_end()));
    }
    if text.is_empty() {
        // The process crashed, so report its standard error.
        return Ok(SimulationResult {
            seed,
            passed: false,
            text: format!("seed {seed}: {}, {}\n", output.status, stderr.trim_end()),
        });
    }
    Ok(SimulationResult { seed, passed: output.status.success(), text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_revealed_by_a_violation_and_not_by_a_crashed_simulation() {
        let revealed = |name, verdicts: &str| {
            let result = SimulationResult {
                seed: 1,
                passed: false,
                text: format!("seed 1: BAD, 9 answers\n{verdicts}"),
            };
            result.violation_for(InjectedBug { name, only_on: None }).map(str::to_owned)
        };
        let exited = "  no server exits unexpectedly: Invalid(Explanation { problem: \"a panic\", operations: [] })\n";
        let stale = "  registers are linearizable: Invalid(Explanation { problem: \"stale\", operations: [] })\n";
        assert_eq!(
            revealed("stale-read", &format!("{exited}{stale}")).as_deref(),
            Some("registers are linearizable")
        );
        assert_eq!(revealed("stale-read", exited), None);
        assert_eq!(
            revealed("purge-before-snapshot", exited).as_deref(),
            Some("no server exits unexpectedly")
        );
        assert_eq!(
            revealed("stale-read", "  enough was seen: Unknown(\"too little: Invalid(\")\n"),
            None
        );
        assert_eq!(revealed("stale-read", ""), None);
    }
}
