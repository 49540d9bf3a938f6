//! Breaks clusters on this machine and looks whether they kept their promises: `boss-chaos run --minutes 10`. Needs root.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program speaks to its terminal"
)]

mod arguments;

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
    cluster::Bugged,
    life,
    nemesis::Family,
    net, proc, report,
    simulation::many::{self, Told, Wanted},
    sprint::{self, Judged, Options, Outcome, shrinking},
    workload::containers,
};
use clap::Parser;

use self::arguments::{
    Arguments, Bugs, Life, Points, Run, Shrink, Simulate, Sprint, What, bug, options, unknown_bug,
};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let rootless = matches!(
        arguments.what,
        What::Bugs(Bugs { sprints: None, .. }) | What::Points(_) | What::Simulate(_)
    );
    if let Some(why) = net::why_not().filter(|_| !rootless) {
        eprintln!("boss-chaos: {why}");
        return ExitCode::FAILURE;
    }
    if let Some(why) = containers::why_not().filter(|_| !rootless) {
        println!("without containers: {why}");
    }
    let done = match arguments.what {
        What::Bugs(bugs) => find_bugs(&bugs),
        What::Points(points) => kill_at_points(&points),
        What::Simulate(wanted) => simulate(&wanted),
        What::Sprint(sprint) => one(&sprint),
        What::Run(run) => many(&run),
        What::Life(wanted) => live(&wanted),
        What::Shrink(wanted) => shrink(&wanted),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            eprintln!("boss-chaos: {problem}");
            ExitCode::FAILURE
        }
    }
}

fn simulate(wanted: &Simulate) -> Result<bool, String> {
    if wanted.each_bug || wanted.bug.is_some() {
        return simulate_bugs(wanted);
    }
    let began = SystemClock.monotonic();
    let tell = |told: &Told| print!("{}", told.text);
    let good = many::run(&simulations(wanted, None), &tell)?;
    let took = SystemClock.monotonic().saturating_sub(began);
    println!("{good} of {} simulations kept every promise, in {took:.0?}", wanted.seeds);
    Ok(good == wanted.seeds)
}

fn simulations(wanted: &Simulate, bug: Option<Bugged>) -> Wanted {
    Wanted {
        seeds: wanted.first..wanted.first.saturating_add(wanted.seeds),
        jobs: wanted.jobs,
        twice: wanted.twice,
        until_bad: bug.is_some(),
        bug,
    }
}

fn simulate_bugs(wanted: &Simulate) -> Result<bool, String> {
    let chosen: Vec<Bugged> = match &wanted.bug {
        Some(name) => vec![bug(name)?],
        None => {
            bugs::ALL.iter().filter(|known| known.is_simulated()).map(bugs::Known::bugged).collect()
        }
    };
    println!("| bug | promise that breaks | seed | after |\n|---|---|---|---|");
    let mut all_found = true;
    for bug in chosen {
        let began = SystemClock.monotonic();
        let found = Mutex::new(None);
        let tell = |told: &Told| {
            if told.shows(bug).is_some() {
                found
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .get_or_insert_with(|| told.clone());
            }
        };
        many::run(&simulations(wanted, Some(bug)), &tell)?;
        let seconds = SystemClock.monotonic().saturating_sub(began).as_secs_f64();
        match found.into_inner().unwrap_or_else(PoisonError::into_inner) {
            Some(told) => {
                let promise = told.shows(bug).unwrap_or_default();
                println!("| `{}` | {promise} | {} | {seconds:.1} s |", bug.name, told.seed);
                eprint!("{}: {}", bug.name, told.text);
            }
            None => {
                println!(
                    "| `{}` | NOTHING in {} seeds | | {seconds:.1} s |",
                    bug.name, wanted.seeds
                );
                all_found = false;
            }
        }
    }
    Ok(all_found)
}

fn one(sprint: &Sprint) -> Result<bool, String> {
    let options = options(sprint)?;
    let outcome =
        sprint::run(&options, &sprint.out, sprint.keep).map_err(|error| error.to_string())?;
    tell(&outcome, sprint.keep);
    Ok(outcome.is_good())
}

fn shrink(wanted: &Shrink) -> Result<bool, String> {
    let options = options(&wanted.sprint)?;
    let tell = |part: &Options, bad: bool| {
        println!("{}: {}", if bad { "still bad" } else { "good" }, part.command());
    };
    let effort = (wanted.budget, usize::from(wanted.tries));
    let shrunk = shrinking::shrink(&options, &wanted.sprint.out, effort, &tell)
        .map_err(|error| error.to_string())?;
    match shrunk {
        Some(shrunk) => {
            let left = shrunk.options.steps();
            let all = options.steps().len();
            let clients = shrunk.options.clients().len();
            let all_clients = options.clients().len();
            let turns =
                shrunk.options.turns.map(|turns| format!(" that take {turns} turns in a second"));
            println!(
                "{} breaks with {} of {all} faults and {clients} of {all_clients} clients{}, found in {} sprints:",
                shrunk.judged.promise,
                left.len(),
                turns.unwrap_or_default(),
                shrunk.sprints
            );
            for step in left {
                println!("  {} from {} to {} ms", step.fault, step.at_ms, step.until_ms);
            }
            if let Verdict::Invalid(explanation) = &shrunk.judged.verdict {
                println!("{explanation}");
            }
            println!("  again: {}", shrunk.options.command());
        }
        None => println!("nothing breaks: there is nothing to shrink"),
    }
    Ok(true)
}

fn many(run: &Run) -> Result<bool, String> {
    let began = SystemClock.monotonic();
    // The rest is for a cluster that lives longer than a sprint.
    let life =
        if run.only_sprints { Duration::ZERO } else { Duration::from_secs(15 * run.minutes) };
    let until = began + Duration::from_secs(60 * run.minutes) - life;
    let first = run.seed.unwrap_or_else(|| SystemClock.unix_seconds());
    for (family, why) in
        Family::ALL.into_iter().filter_map(|family| Some((family, family.why_not()?)))
    {
        println!("without {}: {why}", family.name());
    }
    let mut good = 0_u32;
    let mut all = 0_u32;
    let mut answered = 0;
    let mut failovers = Vec::new();
    let mut in_force = Vec::new();
    for seed in first.. {
        let options = Options { turns: run.turns, ..Options::of_seed(seed) };
        let outcome =
            sprint::run(&options, &run.out, run.keep).map_err(|error| error.to_string())?;
        tell(&outcome, run.keep);
        all += 1;
        good += u32::from(outcome.is_good());
        answered += outcome.answered;
        in_force.extend(outcome.in_force);
        failovers.extend(outcome.failovers);
        if SystemClock.monotonic() >= until || (run.fail_fast && good < all) {
            break;
        }
    }
    let took = SystemClock.monotonic().saturating_sub(began).as_secs_f64();
    println!("{good} of {all} sprints kept every promise; {answered} operations were answered");
    println!(
        "in {took:.0} s: {:.0} sprints and {:.0} operations an hour; load average {}",
        f64::from(all) * 3_600.0 / took,
        answered as f64 * 3_600.0 / took,
        proc::load_average()
    );
    println!("faults in force: {}", Family::tally(&in_force));
    for (kind, count, [median, slow]) in report::summary(&failovers) {
        println!(
            "{kind} of the leader, {count} times: the next write was acknowledged after {median:.2?}, at the 99th of 100 after {slow:.2?}"
        );
    }
    if run.only_sprints || (run.fail_fast && good < all) {
        return Ok(good == all);
    }
    let lives_well =
        tell_life(&life::Options { seed: first, servers: 3, nodes: 1, lasting: life }, &run.out)?;
    Ok(good == all && lives_well)
}

fn live(wanted: &Life) -> Result<bool, String> {
    let options = life::Options {
        seed: wanted.seed.unwrap_or_else(|| SystemClock.unix_seconds()),
        servers: usize::from(wanted.servers),
        nodes: usize::from(wanted.nodes),
        lasting: Duration::from_secs(60 * wanted.minutes),
    };
    tell_life(&options, &wanted.out)
}

/// Runs it and prints what became of it; whether it was good.
fn tell_life(options: &life::Options, out: &Path) -> Result<bool, String> {
    let (outcome, folder) = life::run(options, out).map_err(|error| error.to_string())?;
    let word = if outcome.is_good() { "good" } else { "BAD" };
    let life::Outcome { answered, faults, .. } = &outcome;
    println!(
        "life {}: {word}, {} rounds, {answered} answers, {faults} faults",
        options.seed,
        outcome.rounds()
    );
    for life in &outcome.lives {
        println!("  {life}");
    }
    for judged in outcome.broken() {
        println!("  {}: {:?}", judged.promise, judged.verdict);
    }
    if !outcome.is_good() {
        println!("  {}\n  again: {}", folder.join("report.html").display(), options.command());
    }
    Ok(outcome.is_good())
}

fn find_bugs(wanted: &Bugs) -> Result<bool, String> {
    let unknown = wanted.only.iter().find(|name| bugs::named(name).is_none());
    if let Some(name) = unknown {
        return Err(unknown_bug(name));
    }
    // Without them each run would fail, and look as if it had found nothing.
    binaries::find_bugged("boss-server").map_err(|error| error.to_string())?;
    if let Some(sprints) = wanted.sprints {
        return hunt_bugs(wanted, sprints);
    }
    println!("| bug | found by | with | after |\n|---|---|---|---|");
    let mut all_found = true;
    for known in bugs::ALL.iter().filter(|known| wanted.wants(known)) {
        if let Some(why) = containers::why_not().filter(|_| known.layer == bugs::Layer::Containers)
        {
            println!("| `{}` | skipped: {why} | | |", known.name);
            continue;
        }
        let control = (!wanted.no_control).then(|| bugs::find(known, false));
        if let Some(control) = control.filter(|control| !control.is_good()) {
            println!(
                "| `{}` | NOTHING: the same fails without the bug, {:?} | | |",
                known.name, control.judged
            );
            all_found = false;
            continue;
        }
        let found = bugs::find(known, true);
        let seconds = found.took.as_secs_f64();
        match found.shows(known) {
            Some(judged) => {
                println!(
                    "| `{}` | {} | {} | {seconds:.1} s |",
                    known.name,
                    judged.promise,
                    known.layer.name()
                );
                eprintln!("{}: {:?}", known.name, judged.verdict);
            }
            None => {
                println!(
                    "| `{}` | NOTHING: {:?} | {} | {seconds:.1} s |",
                    known.name,
                    found.judged,
                    known.layer.name()
                );
                all_found = false;
            }
        }
    }
    Ok(all_found)
}

/// Prints rows for the table of bugs in docs/contribute/testing.md.
fn hunt_bugs(wanted: &Bugs, sprints: u64) -> Result<bool, String> {
    if let Some(why) = Family::DiskLoss.why_not() {
        return Err(why);
    }
    println!("| bug | what runs | promise that breaks | after |\n|---|---|---|---|");
    let mut all_found = true;
    for known in bugs::ALL.iter().filter(|known| wanted.wants(known)) {
        let tell = |outcome: &Outcome| {
            let with = if outcome.options.bug.is_some() { "with" } else { "without" };
            for Judged { promise, verdict } in outcome.broken() {
                eprintln!(
                    "{with} {}, seed {}: {promise}: {verdict:?}",
                    known.name, outcome.options.seed
                );
            }
        };
        let began = SystemClock.monotonic();
        let effort = (sprints, !wanted.no_control);
        let found = bugs::hunt(known, effort, &wanted.out.join(known.name), &tell)
            .map_err(|error| error.to_string())?;
        let seconds = SystemClock.monotonic().saturating_sub(began).as_secs_f64();
        all_found &= found.is_some();
        match found {
            Some((options, judged)) => {
                let names: Vec<&str> =
                    options.families.iter().map(|family| family.name()).collect();
                let seed = options.seed;
                let names = names.join(", ");
                println!(
                    "| `{}` | sprint {seed}: {names} | {} | {seconds:.1} s |",
                    known.name, judged.promise
                );
                eprintln!("  again: {}", options.command());
            }
            None => println!("| `{}` | {sprints} sprints | NOTHING | {seconds:.1} s |", known.name),
        }
    }
    Ok(all_found)
}

fn kill_at_points(wanted: &Points) -> Result<bool, String> {
    if let Some(name) =
        wanted.only.iter().find(|name| bugs::POINTS.iter().all(|point| point.name != name.as_str()))
    {
        let known: Vec<&str> = bugs::POINTS.iter().map(|point| point.name).collect();
        return Err(format!("there is no point {name:?}; there are {}", known.join(", ")));
    }
    let chosen = |point: &&bugs::Point| {
        wanted.only.is_empty() || wanted.only.iter().any(|name| name == point.name)
    };
    let mut all_good = true;
    for point in bugs::POINTS.iter().filter(chosen) {
        let found = bugs::kill_at(*point);
        let word = if found.is_good() { "good" } else { "BAD" };
        println!("{}: {word}, {:.1} s", point.name, found.took.as_secs_f64());
        for judged in found.judged.iter().filter(|judged| !judged.verdict.is_valid()) {
            println!("  {}: {:?}", judged.promise, judged.verdict);
        }
        all_good &= found.is_good();
    }
    Ok(all_good)
}

fn tell(outcome: &Outcome, kept: bool) {
    let Options { seed, servers, nodes, .. } = &outcome.options;
    let names: Vec<&str> = outcome.in_force.iter().map(|family| family.name()).collect();
    let word = if outcome.is_good() { "good" } else { "BAD" };
    let answered = outcome.answered;
    let took = outcome.took.map(|took| format!("{:.1}", took.as_secs_f64())).join("+");
    println!(
        "seed {seed}: {word}, {answered} answers, {servers} servers, {nodes} nodes, {took} s, faults in force: {}",
        if names.is_empty() { "none".to_owned() } else { names.join(" ") }
    );
    for judged in outcome.broken() {
        println!("  {}: {:?}", judged.promise, judged.verdict);
    }
    if kept || !outcome.is_good() {
        println!(
            "  {}\n  again: {}",
            outcome.folder.join("report.html").display(),
            outcome.options.command()
        );
    }
}
