//! The command line of `boss-chaos`, and its conversion to sprint options.

use std::{path::PathBuf, time::Duration};

use boss_chaos_tests::{
    bugs,
    cluster::InjectedBug,
    nemesis::Family,
    sprint::{Options, WorkloadKind},
};
use clap::{Args, Parser, Subcommand};

use crate::explore::Explore;

/// Starts clusters of real processes in separate network namespaces, injects faults while clients
/// work, and checks the recorded history. Build all binaries with the same profile first.
#[derive(Debug, Parser)]
#[command(name = "boss-chaos", version)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChaosCommand {
    /// Run one sprint. Options that are not given are derived from the seed.
    Sprint(Sprint),
    /// Run sprints with consecutive seeds.
    Run(Run),
    /// Run one cluster for a long time under repeated faults, and check that its resource usage
    /// does not grow
    Life(Longevity),
    /// Run random sequences of what users and operators do, and check them against a model.
    Explore(Explore),
    /// Minimize a failing sprint by removing faults, clients and operations while it still fails.
    Shrink(Shrink),
    /// Kill servers and agents at each of their failpoints while clients work. Needs `make bugs`.
    Points(Points),
    /// Run many simulations of the whole control plane, each in its own process. Does not need
    /// root.
    Simulate(Simulate),
    /// Enable each deliberate bug in a cluster and show which check detects it. Needs `make bugs`.
    Bugs(Bugs),
}

#[derive(Debug, Args)]
pub(crate) struct Sprint {
    /// Seed of all random choices
    #[arg(long)]
    pub(crate) seed: u64,
    /// Number of servers
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(crate) servers: Option<u8>,
    /// Number of nodes; with 0, no pods are run
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=5))]
    pub(crate) nodes: Option<u8>,
    /// Election timing: fast, standard or slow-disk
    #[arg(long, default_value = "standard", value_parser = ["fast", "standard", "slow-disk"])]
    pub(crate) profile: String,
    /// Duration of the workload, excluding recovery
    #[arg(long, value_parser = clap::value_parser!(u64).range(6..=600))]
    pub(crate) seconds: Option<u64>,
    /// Fault families that may be injected, or none
    #[arg(long, value_delimiter = ',')]
    pub(crate) faults: Option<Vec<String>>,
    /// Inject only the scheduled faults with these indices, starting at 0, or none
    #[arg(long, value_delimiter = ',', value_name = "NUMBER")]
    pub(crate) only_faults: Option<Vec<String>>,
    /// Run only the clients with these indices, starting at 0
    #[arg(long, value_delimiter = ',', value_name = "NUMBER")]
    pub(crate) only_clients: Option<Vec<usize>>,
    /// Average requests per second of each client [default: unlimited]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) turns: Option<u32>,
    /// Workloads: registers, set, pairs, pods, backup, tokens, rights, quota, compaction,
    /// containers [default: all]
    #[arg(long, value_delimiter = ',')]
    pub(crate) work: Option<Vec<String>>,
    /// Enable a deliberate bug, to see what a failing sprint looks like. Needs `make bugs`
    #[arg(long, value_name = "NAME")]
    pub(crate) bug: Option<String>,
    /// Directory for the report
    #[arg(long, default_value = "chaos-reports", value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Keep the report even if the sprint passes
    #[arg(long)]
    pub(crate) keep: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Shrink {
    #[command(flatten)]
    pub(crate) sprint: Sprint,
    /// Maximum number of reduced sprints to try
    #[arg(long, default_value_t = 24)]
    pub(crate) budget: usize,
    /// Number of runs of each reduced sprint before it counts as passing
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=20))]
    pub(crate) tries: u8,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    /// Total duration; the last quarter is a longevity test. A sprint is never cut short, and the
    /// longevity test always runs long enough to be checked
    #[arg(long, default_value_t = 10)]
    pub(crate) minutes: u64,
    /// First seed [default: the current time]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Directory for the reports of failed sprints
    #[arg(long, default_value = "chaos-reports", value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Keep the reports of passing sprints too; each takes some tens of megabytes
    #[arg(long)]
    pub(crate) keep: bool,
    /// Requests per second of each client in a sprint, to limit the load [default: unlimited]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) turns: Option<u32>,
    /// Skip the longevity test at the end
    #[arg(long)]
    pub(crate) only_sprints: bool,
    /// Stop at the first failed sprint
    #[arg(long)]
    pub(crate) fail_fast: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Longevity {
    /// Duration of the test
    #[arg(long, default_value_t = 10)]
    pub(crate) minutes: u64,
    /// Seed of all random choices [default: the current time]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Number of servers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(crate) servers: u8,
    /// Number of nodes; with 0, no pods are run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=5))]
    pub(crate) nodes: u8,
    /// Directory for the measurements and logs of a failed run
    #[arg(long, default_value = "chaos-reports", value_name = "DIR")]
    pub(crate) out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Simulate {
    /// Number of simulations
    #[arg(long, default_value_t = 100)]
    pub(crate) seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    pub(crate) first: u64,
    /// Number of concurrent processes
    #[arg(long, default_value_t = 2)]
    pub(crate) jobs: usize,
    /// Run each simulation twice and require identical histories
    #[arg(long)]
    pub(crate) twice: bool,
    /// Enable this deliberate bug and run until a seed detects it. Needs `make bugs`
    #[arg(long, value_name = "NAME")]
    pub(crate) bug: Option<String>,
    /// Do the same for each deliberate bug that needs no sandbox
    #[arg(long, conflicts_with = "bug")]
    pub(crate) each_bug: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Bugs {
    /// Test only these bugs; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) only: Vec<String>,
    /// Skip the control run, which verifies that the same check passes without the bug
    #[arg(long)]
    pub(crate) no_control: bool,
    /// Use up to this many ordinary sprints for each bug instead of its dedicated scenario; needs
    /// root
    #[arg(long, value_name = "COUNT", num_args = 0..=1, default_missing_value = "12")]
    pub(crate) sprints: Option<u64>,
    /// Directory for the reports of failed sprints
    #[arg(long, default_value = "chaos-reports", value_name = "DIR")]
    pub(crate) out: PathBuf,
}

impl Bugs {
    /// Whether the command line selects this bug.
    pub(crate) fn selects(&self, bug: &bugs::KnownBug) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == bug.name)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Points {
    /// Test only these failpoints; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) only: Vec<String>,
}

pub(crate) fn sprint_options(sprint: &Sprint) -> Result<Options, String> {
    let defaults = Options::from_seed(sprint.seed);
    let families = match &sprint.faults {
        Some(names) => parse_families(names)?,
        None => defaults.families,
    };
    let work = |name: &String| {
        WorkloadKind::from_name(name).ok_or_else(|| format!("unknown workload {name:?}"))
    };
    let number = |text: &String| {
        text.parse().map_err(|_| format!("--only-faults: {text:?} is not a number"))
    };
    let faults = match &sprint.only_faults {
        Some(names) if names == &["none"] => Some(Vec::new()),
        Some(names) => Some(names.iter().map(number).collect::<Result<_, String>>()?),
        None => None,
    };
    Ok(Options {
        seed: sprint.seed,
        servers: sprint.servers.map_or(defaults.servers, usize::from),
        nodes: sprint.nodes.map_or(defaults.nodes, usize::from),
        profile: match sprint.profile.as_str() {
            "fast" => "fast",
            "slow-disk" => "slow-disk",
            _ => "standard",
        },
        families,
        faults,
        work: match &sprint.work {
            Some(names) => names.iter().map(work).collect::<Result<_, String>>()?,
            None => defaults.work,
        },
        clients: sprint.only_clients.clone(),
        client_rate: sprint.turns,
        duration: sprint.seconds.map_or(defaults.duration, Duration::from_secs),
        bug: sprint.bug.as_deref().map(bug).transpose()?,
        longevity_command: None,
    })
}

pub(crate) fn bug(name: &str) -> Result<InjectedBug, String> {
    bugs::find_by_name(name).map(bugs::KnownBug::injection).ok_or_else(|| unknown_bug(name))
}

pub(crate) fn unknown_bug(name: &str) -> String {
    let names: Vec<&str> = bugs::ALL.iter().map(|known| known.name).collect();
    format!("unknown bug {name:?}; known bugs: {}", names.join(", "))
}

fn parse_families(names: &[String]) -> Result<Vec<Family>, String> {
    if names == ["none"] {
        return Ok(Vec::new());
    }
    let known = || Family::ALL.map(Family::name).join(", ");
    let find = |name: &String| {
        let family = Family::from_name(name)
            .ok_or_else(|| format!("unknown fault {name:?}: {}", known()))?;
        family
            .unsupported_reason()
            .map_or(Ok(family), |reason| Err(format!("--faults {name}: {reason}")))
    };
    names.iter().map(find).collect()
}
