//! The command `boss-chaos explore`.

use std::{fs, path::PathBuf, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::explore::{self, Outcome, Pairs, Plan, Step};
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Explore {
    /// Start runs with consecutive seeds for this long; with 0, only one
    #[arg(long, default_value_t = 20)]
    minutes: u64,
    /// First seed [default: the current time]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of operations in a run
    #[arg(long, default_value_t = 30)]
    steps: usize,
    /// Leave out these operations
    #[arg(long, value_delimiter = ',', value_name = "OPERATION", value_parser = operation_name)]
    without: Vec<String>,
    /// Make most sandboxes microVMs
    #[arg(long)]
    microvms: bool,
    /// Use the tenants' own tokens, and a private image that is loaded lazily
    #[arg(long)]
    tenants: bool,
    /// Run these steps once, instead of random ones
    #[arg(long, value_delimiter = ',', value_name = "STEP", conflicts_with_all = ["minutes", "seed", "steps", "without", "microvms", "tenants"])]
    replay: Vec<Step>,
    /// Maximum number of runs to shrink each new fault, after the exploration
    #[arg(long, default_value_t = 30, value_name = "RUNS")]
    shrink: usize,
    /// How long to wait for a condition; commands get three times as long
    #[arg(long, default_value_t = explore::TIMEOUT_SECONDS_DEFAULT, value_name = "SECONDS")]
    timeout: u64,
    /// Directory for the commands and logs of failed runs, and for the untried pairs
    #[arg(long, default_value = "chaos-reports", value_name = "DIR")]
    out: PathBuf,
}

fn operation_name(name: &str) -> Result<String, String> {
    format!("{name}:0:0").parse::<Step>().map(|_| name.to_owned())
}

/// Explores, and prints each different fault. Returns whether all of them are known.
pub(crate) fn run(args: &Explore) -> Result<bool, String> {
    if let Some(reason) = explore::unsupported_reason() {
        return Err(reason);
    }
    explore::set_timeout(args.timeout);
    let deadline = SystemClock.monotonic() + Duration::from_secs(60 * args.minutes);
    let mut pairs = Pairs::default();
    let mut failures: Vec<(Outcome, PathBuf)> = Vec::new();
    let mut runs = 0;
    let mut steps = 0;
    for seed in args.seed.unwrap_or_else(|| SystemClock.unix_seconds()).. {
        let (plan, name) = if args.replay.is_empty() {
            (
                Plan::Random {
                    seed,
                    steps: args.steps,
                    without: &args.without,
                    microvms: args.microvms,
                    tenants: args.tenants,
                },
                format!("seed-{seed}"),
            )
        } else {
            (Plan::Replay(&args.replay), "replay".to_owned())
        };
        let report = args.out.join(format!("explore-{name}"));
        let outcome = explore::run(plan, &report).map_err(|error| error.to_string())?;
        runs += 1;
        steps += outcome.steps.len();
        pairs.add(&outcome.steps);
        match &outcome.fault {
            None => println!("{name}: good, {} steps", outcome.steps.len()),
            Some(fault) => {
                println!(
                    "{name}: BAD at step {}, {:?}: {fault}",
                    outcome.steps.len(),
                    outcome.steps.last()
                );
                if !failures
                    .iter()
                    .flat_map(|(other, _)| &other.fault)
                    .any(|other| other.is_like(fault))
                {
                    failures.push((outcome, report));
                }
            }
        }
        if SystemClock.monotonic() >= deadline || !args.replay.is_empty() {
            break;
        }
    }
    let (tried, all) = pairs.counts();
    let untried = args.out.join("untried-pairs.txt");
    fs::create_dir_all(&args.out)
        .and_then(|()| fs::write(&untried, pairs.untried()))
        .map_err(|error| format!("cannot write {}: {error}", untried.display()))?;
    println!("{runs} runs, {steps} steps, {} different faults", failures.len());
    println!(
        "{tried} of {all} pairs of operations were tried; {} lists the others",
        untried.display()
    );
    let is_clean = failures.is_empty();
    for (outcome, report) in failures {
        let shrunk =
            explore::shrink(outcome, args.shrink, &report).map_err(|error| error.to_string())?;
        println!("\n{}# logs: {}", shrunk.script(), report.display());
    }
    Ok(is_clean)
}
