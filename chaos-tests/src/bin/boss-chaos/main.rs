//! Injects faults into clusters on this machine and checks that they keep their guarantees.
//! Example: `boss-chaos run --minutes 10`. Needs root.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool writes to the terminal"
)]

mod arguments;
mod explore;

use std::{
    path::Path,
    process::ExitCode,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    binaries, bugs,
    checkers::Verdict,
    cluster::InjectedBug,
    longevity,
    nemesis::Family,
    net, proc, report,
    simulations::{self, BatchOptions, SimulationResult},
    sprint::{self, CheckResult, Options, Outcome, shrinking},
    workload::containers,
};
use clap::Parser;

use self::arguments::{
    Arguments, Bugs, ChaosCommand, Longevity, Points, Run, Shrink, Simulate, Sprint, bug,
    sprint_options, unknown_bug,
};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let rootless = matches!(
        arguments.command,
        ChaosCommand::Bugs(Bugs { sprints: None, .. })
            | ChaosCommand::Points(_)
            | ChaosCommand::Simulate(_)
    );
    if let Some(reason) = net::unsupported_reason().filter(|_| !rootless) {
        eprintln!("boss-chaos: {reason}");
        return ExitCode::FAILURE;
    }
    if let Some(reason) = containers::unsupported_reason().filter(|_| !rootless) {
        println!("skipping containers: {reason}");
    }
    let result = match arguments.command {
        ChaosCommand::Bugs(bugs) => find_bugs(&bugs),
        ChaosCommand::Points(points) => test_failpoints(&points),
        ChaosCommand::Simulate(args) => simulate(&args),
        ChaosCommand::Sprint(sprint) => run_sprint(&sprint),
        ChaosCommand::Run(run) => run_sprints(&run),
        ChaosCommand::Life(args) => longevity(&args),
        ChaosCommand::Explore(args) => explore::run(&args),
        ChaosCommand::Shrink(args) => shrink(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            eprintln!("boss-chaos: {problem}");
            ExitCode::FAILURE
        }
    }
}

fn simulate(args: &Simulate) -> Result<bool, String> {
    if args.each_bug || args.bug.is_some() {
        return simulate_bugs(args);
    }
    let start = SystemClock.monotonic();
    let print_result = |result: &SimulationResult| print!("{}", result.text);
    let passed = simulations::run(&batch_options(args, None), &print_result)?;
    let elapsed = SystemClock.monotonic().saturating_sub(start);
    println!("{passed} of {} simulations kept every guarantee, in {elapsed:.0?}", args.seeds);
    Ok(passed == args.seeds)
}

fn batch_options(args: &Simulate, bug: Option<InjectedBug>) -> BatchOptions {
    BatchOptions {
        seeds: args.first..args.first.saturating_add(args.seeds),
        jobs: args.jobs,
        twice: args.twice,
        stop_at_failure: bug.is_some(),
        bug,
    }
}

fn simulate_bugs(args: &Simulate) -> Result<bool, String> {
    let selected: Vec<InjectedBug> = match &args.bug {
        Some(name) => vec![bug(name)?],
        None => bugs::ALL
            .iter()
            .filter(|known| known.is_simulated())
            .map(bugs::KnownBug::injection)
            .collect(),
    };
    println!("| bug | violated guarantee | seed | after |\n|---|---|---|---|");
    let mut all_found = true;
    for bug in selected {
        let start = SystemClock.monotonic();
        let detection = Mutex::new(None);
        let record_detection = |result: &SimulationResult| {
            if result.violation_for(bug).is_some() {
                detection
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .get_or_insert_with(|| result.clone());
            }
        };
        simulations::run(&batch_options(args, Some(bug)), &record_detection)?;
        let seconds = SystemClock.monotonic().saturating_sub(start).as_secs_f64();
        match detection.into_inner().unwrap_or_else(PoisonError::into_inner) {
            Some(result) => {
                let guarantee = result.violation_for(bug).unwrap_or_default();
                println!("| `{}` | {guarantee} | {} | {seconds:.1} s |", bug.name, result.seed);
                eprint!("{}: {}", bug.name, result.text);
            }
            None => {
                println!("| `{}` | NOTHING in {} seeds | | {seconds:.1} s |", bug.name, args.seeds);
                all_found = false;
            }
        }
    }
    Ok(all_found)
}

fn run_sprint(sprint: &Sprint) -> Result<bool, String> {
    let options = sprint_options(sprint)?;
    let outcome =
        sprint::run(&options, &sprint.out, sprint.keep).map_err(|error| error.to_string())?;
    print_outcome(&outcome, sprint.keep);
    Ok(outcome.passed())
}

fn shrink(args: &Shrink) -> Result<bool, String> {
    let options = sprint_options(&args.sprint)?;
    let print_attempt = |part: &Options, has_failed: bool| {
        println!("{}: {}", if has_failed { "still fails" } else { "passes" }, part.command());
    };
    let effort = (args.budget, usize::from(args.tries));
    let shrunk = shrinking::shrink(&options, &args.sprint.out, effort, &print_attempt)
        .map_err(|error| error.to_string())?;
    match shrunk {
        Some(shrunk) => {
            let remaining_steps = shrunk.options.steps();
            let step_count = options.steps().len();
            let clients = shrunk.options.clients().len();
            let all_clients = options.clients().len();
            let client_rate = shrunk
                .options
                .client_rate
                .map(|client_rate| format!(" at {client_rate} requests per second"));
            println!(
                "{} is violated with {} of {step_count} faults and {clients} of {all_clients} clients{}, found in {} sprints:",
                shrunk.violation.guarantee,
                remaining_steps.len(),
                client_rate.unwrap_or_default(),
                shrunk.sprints
            );
            for step in remaining_steps {
                println!("  {} from {} to {} ms", step.fault, step.at_ms, step.until_ms);
            }
            if let Verdict::Invalid(explanation) = &shrunk.violation.verdict {
                println!("{explanation}");
            }
            println!("  reproduce: {}", shrunk.options.command());
        }
        None => println!("the sprint passes, so there is nothing to shrink"),
    }
    Ok(true)
}

fn run_sprints(run: &Run) -> Result<bool, String> {
    let start = SystemClock.monotonic();
    // Reserve a quarter of the time for the longevity test.
    let longevity_duration =
        if run.only_sprints { Duration::ZERO } else { Duration::from_secs(15 * run.minutes) };
    let deadline = start + Duration::from_secs(60 * run.minutes) - longevity_duration;
    let first = run.seed.unwrap_or_else(|| SystemClock.unix_seconds());
    for (family, reason) in
        Family::ALL.into_iter().filter_map(|family| Some((family, family.unsupported_reason()?)))
    {
        println!("skipping {}: {reason}", family.name());
    }
    let mut passed = 0_u32;
    let mut total = 0_u32;
    let mut completed = 0;
    let mut failovers = Vec::new();
    let mut effective_faults = Vec::new();
    for seed in first.. {
        let options = Options { client_rate: run.turns, ..Options::from_seed(seed) };
        let outcome =
            sprint::run(&options, &run.out, run.keep).map_err(|error| error.to_string())?;
        print_outcome(&outcome, run.keep);
        total += 1;
        passed += u32::from(outcome.passed());
        completed += outcome.completed;
        effective_faults.extend(outcome.effective_faults);
        failovers.extend(outcome.failovers);
        if SystemClock.monotonic() >= deadline || (run.fail_fast && passed < total) {
            break;
        }
    }
    let seconds = SystemClock.monotonic().saturating_sub(start).as_secs_f64();
    println!("{passed} of {total} sprints kept every guarantee; {completed} operations completed");
    println!(
        "in {seconds:.0} s: {:.0} sprints and {:.0} operations per hour; load average {}",
        f64::from(total) * 3_600.0 / seconds,
        completed as f64 * 3_600.0 / seconds,
        proc::load_average()
    );
    println!("effective faults: {}", Family::tally(&effective_faults));
    for (kind, count, [median, p99]) in report::summary(&failovers) {
        println!(
            "{kind} of the leader, {count} times: the next write was acknowledged after {median:.2?} (p50), {p99:.2?} (p99)"
        );
    }
    if run.only_sprints || (run.fail_fast && passed < total) {
        return Ok(passed == total);
    }
    let longevity_passed = run_longevity(
        &longevity::Options { seed: first, servers: 3, nodes: 1, duration: longevity_duration },
        &run.out,
    )?;
    Ok(passed == total && longevity_passed)
}

fn longevity(args: &Longevity) -> Result<bool, String> {
    let options = longevity::Options {
        seed: args.seed.unwrap_or_else(|| SystemClock.unix_seconds()),
        servers: usize::from(args.servers),
        nodes: usize::from(args.nodes),
        duration: Duration::from_secs(60 * args.minutes),
    };
    run_longevity(&options, &args.out)
}

/// Runs a longevity test and prints its outcome. Returns whether it passed.
fn run_longevity(options: &longevity::Options, out: &Path) -> Result<bool, String> {
    let (outcome, dir) = longevity::run(options, out).map_err(|error| error.to_string())?;
    let status = if outcome.passed() { "good" } else { "BAD" };
    let longevity::Outcome { completed, faults, .. } = &outcome;
    println!(
        "life {}: {status}, {} rounds, {completed} operations, {faults} faults",
        options.seed,
        outcome.rounds()
    );
    for history in &outcome.usage {
        println!("  {history}");
    }
    for result in outcome.failures() {
        println!("  {}: {:?}", result.guarantee, result.verdict);
    }
    if !outcome.passed() {
        println!("  {}\n  reproduce: {}", dir.join("report.html").display(), options.command());
    }
    Ok(outcome.passed())
}

fn find_bugs(args: &Bugs) -> Result<bool, String> {
    let unknown = args.only.iter().find(|name| bugs::find_by_name(name).is_none());
    if let Some(name) = unknown {
        return Err(unknown_bug(name));
    }
    // Without these binaries every run would fail, and look as if it had not detected its bug.
    binaries::find_with_bugs("boss-server").map_err(|error| error.to_string())?;
    if let Some(sprints) = args.sprints {
        return find_bugs_with_sprints(args, sprints);
    }
    println!("| bug | found by | with | after |\n|---|---|---|---|");
    let mut all_found = true;
    for bug in bugs::ALL.iter().filter(|known| args.selects(known)) {
        if let Some(reason) =
            containers::unsupported_reason().filter(|_| bug.layer == bugs::Layer::Containers)
        {
            println!("| `{}` | skipped: {reason} | | |", bug.name);
            continue;
        }
        let control = (!args.no_control).then(|| bugs::run_scenario(bug, false));
        if let Some(control) = control.filter(|control| !control.passed()) {
            println!(
                "| `{}` | NOTHING: the control run also fails, {:?} | | |",
                bug.name, control.results
            );
            all_found = false;
            continue;
        }
        let run = bugs::run_scenario(bug, true);
        let seconds = run.elapsed.as_secs_f64();
        match run.violation_for(bug) {
            Some(result) => {
                println!(
                    "| `{}` | {} | {} | {seconds:.1} s |",
                    bug.name,
                    result.guarantee,
                    bug.layer.name()
                );
                eprintln!("{}: {:?}", bug.name, result.verdict);
            }
            None => {
                println!(
                    "| `{}` | NOTHING: {:?} | {} | {seconds:.1} s |",
                    bug.name,
                    run.results,
                    bug.layer.name()
                );
                all_found = false;
            }
        }
    }
    Ok(all_found)
}

/// Prints rows for the table of bugs in docs/contribute/testing.md.
fn find_bugs_with_sprints(args: &Bugs, sprints: u64) -> Result<bool, String> {
    if let Some(reason) = Family::DiskLoss.unsupported_reason() {
        return Err(reason);
    }
    println!("| bug | what runs | violated guarantee | after |\n|---|---|---|---|");
    let mut all_found = true;
    for bug in bugs::ALL.iter().filter(|known| args.selects(known)) {
        let print_violations = |outcome: &Outcome| {
            let with = if outcome.options.bug.is_some() { "with" } else { "without" };
            for CheckResult { guarantee, verdict } in outcome.failures() {
                eprintln!(
                    "{with} {}, seed {}: {guarantee}: {verdict:?}",
                    bug.name, outcome.options.seed
                );
            }
        };
        let start = SystemClock.monotonic();
        let effort = (sprints, !args.no_control);
        let detection =
            bugs::search_with_sprints(bug, effort, &args.out.join(bug.name), &print_violations)
                .map_err(|error| error.to_string())?;
        let seconds = SystemClock.monotonic().saturating_sub(start).as_secs_f64();
        all_found &= detection.is_some();
        match detection {
            Some((sprint_options, result)) => {
                let names: Vec<&str> =
                    sprint_options.families.iter().map(|family| family.name()).collect();
                let seed = sprint_options.seed;
                let names = names.join(", ");
                println!(
                    "| `{}` | sprint {seed}: {names} | {} | {seconds:.1} s |",
                    bug.name, result.guarantee
                );
                eprintln!("  reproduce: {}", sprint_options.command());
            }
            None => println!("| `{}` | {sprints} sprints | NOTHING | {seconds:.1} s |", bug.name),
        }
    }
    Ok(all_found)
}

fn test_failpoints(args: &Points) -> Result<bool, String> {
    if let Some(name) = args
        .only
        .iter()
        .find(|name| bugs::FAILPOINTS.iter().all(|point| point.name != name.as_str()))
    {
        let names: Vec<&str> = bugs::FAILPOINTS.iter().map(|point| point.name).collect();
        return Err(format!("unknown failpoint {name:?}; known failpoints: {}", names.join(", ")));
    }
    let is_selected = |point: &&bugs::Failpoint| {
        args.only.is_empty() || args.only.iter().any(|name| name == point.name)
    };
    let mut all_passed = true;
    for point in bugs::FAILPOINTS.iter().filter(is_selected) {
        let run = bugs::kill_at(*point);
        let status = if run.passed() { "good" } else { "BAD" };
        println!("{}: {status}, {:.1} s", point.name, run.elapsed.as_secs_f64());
        for result in run.results.iter().filter(|result| !result.verdict.is_valid()) {
            println!("  {}: {:?}", result.guarantee, result.verdict);
        }
        all_passed &= run.passed();
    }
    Ok(all_passed)
}

fn print_outcome(outcome: &Outcome, keep_report: bool) {
    let Options { seed, servers, nodes, .. } = &outcome.options;
    let names: Vec<&str> = outcome.effective_faults.iter().map(|family| family.name()).collect();
    let status = if outcome.passed() { "good" } else { "BAD" };
    let completed = outcome.completed;
    let durations = outcome
        .phase_durations
        .map(|durations| format!("{:.1}", durations.as_secs_f64()))
        .join("+");
    println!(
        "seed {seed}: {status}, {completed} operations, {servers} servers, {nodes} nodes, {durations} s, effective faults: {}",
        if names.is_empty() { "none".to_owned() } else { names.join(" ") }
    );
    for result in outcome.failures() {
        println!("  {}: {:?}", result.guarantee, result.verdict);
    }
    if keep_report || !outcome.passed() {
        println!(
            "  {}\n  reproduce: {}",
            outcome.dir.join("report.html").display(),
            outcome.options.command()
        );
    }
}
