//! Runs one simulation of the whole control plane and prints its outcome: `boss-simulate --seed 7`.
//! Exits with 0 if every guarantee held, 1 if one was violated or the run was inconclusive, and 2
//! if it could not run. `boss-chaos simulate` runs many.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool writes to the terminal"
)]

mod libc_overrides;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use boss_base::{
    bugs,
    telemetry::{self, Format},
};
use boss_chaos_tests::simulations::EXIT_CANNOT_RUN;
use boss_simulation::{Options, Outcome};
use clap::Parser;

const EXIT_VIOLATION: u8 = 1;

/// Real servers in simulated time, on a simulated network and simulated disks, in one thread.
#[derive(Debug, Parser)]
#[command(name = "boss-simulate", version)]
struct Arguments {
    /// Seed of all random choices; the same seed gives the same history
    #[arg(long)]
    seed: u64,
    /// Number of servers [default: derived from the seed]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
    servers: Option<u64>,
    /// Duration of the workload, in simulated time
    #[arg(long, value_parser = clap::value_parser!(u64).range(6..=3_600))]
    seconds: Option<u64>,
    /// Inject no faults
    #[arg(long)]
    no_faults: bool,
    /// Only this server has the deliberate bug; by default all have it
    #[arg(long, value_name = "SERVER")]
    bug_at: Option<String>,
    /// Directory in which to keep the history
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Show the servers' logs, filtered by BOSS_LOG
    #[arg(long)]
    log: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    libc_overrides::set_seed(arguments.seed);
    match simulate(&arguments) {
        Ok(outcome) => print_outcome(&arguments, &outcome),
        Err(problem) => {
            eprintln!("boss-simulate: {problem}");
            ExitCode::from(EXIT_CANNOT_RUN)
        }
    }
}

fn simulate(arguments: &Arguments) -> Result<Outcome, String> {
    bugs::check().map_err(|error| error.to_string())?;
    if !libc_overrides::are_active() {
        return Err("time and random bytes do not come from the simulation: the linker did not use this binary's overrides"
            .to_owned());
    }
    if arguments.log {
        telemetry::init(Format::Text, "info,h2=warn,openraft=error")
            .map_err(|error| error.to_string())?;
    }
    let defaults = Options::from_seed(arguments.seed);
    let options = Options {
        servers: arguments.servers.unwrap_or(defaults.servers),
        duration: arguments.seconds.map_or(defaults.duration, Duration::from_secs),
        faults: !arguments.no_faults,
        bug_at: arguments.bug_at.clone(),
        ..defaults
    };
    let temporary = tempfile::tempdir().map_err(|error| error.to_string())?;
    let dir = arguments.out.clone().unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    boss_simulation::run(&options, &dir, libc_overrides::set_elapsed)
        .map_err(|error| error.to_string())
}

fn print_outcome(arguments: &Arguments, outcome: &Outcome) -> ExitCode {
    let status = if outcome.passed() { "good" } else { "BAD" };
    let Outcome { completed: answered, history_hash, state_hash, elapsed, .. } = outcome;
    println!(
        "seed {}: {status}, {answered} answers in {elapsed:.1?}, state {state_hash}, history {history_hash}",
        arguments.seed
    );
    for result in outcome.results.iter().filter(|result| !result.verdict.is_valid()) {
        println!("  {}: {:?}", result.guarantee, result.verdict);
    }
    if outcome.passed() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_VIOLATION) }
}
