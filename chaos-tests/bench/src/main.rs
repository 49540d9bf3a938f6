//! Benchmarks a cluster on this machine, alone or against other systems, and prints the results.
//! Example: `boss-bench failover --runs 20`.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool writes to the terminal"
)]

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use boss_bench::{
    compare,
    scenarios::{
        ContainerLoad, FailoverCause, LifeCycleLoad, NetworkLoad, NodeMetricsLoad, QueueLoad,
        ScaleLoad, SchedulingLoad, measure_builds, measure_claims, measure_commands,
        measure_compat_apis, measure_containers, measure_credentials, measure_docker,
        measure_failover, measure_forks, measure_hibernation, measure_idle, measure_kubernetes,
        measure_life_cycles, measure_networks, measure_node_metrics, measure_pod_start,
        measure_proxy, measure_queue, measure_scale, measure_scheduling, measure_tunnels,
        measure_vms, measure_wake, measure_wasm,
    },
    versus::{self, Load},
};
use boss_chaos_tests::{
    cluster::Spec,
    measure::{measure_overload, measure_rolling_restart},
};
use clap::{Parser, Subcommand};

/// Starts clusters of real processes on this machine and measures them. Build all binaries with the same profile first.
#[derive(Debug, Parser)]
#[command(name = "boss-bench", version)]
struct Args {
    /// Election timing: fast, standard or slow-disk.
    #[arg(long, default_value = "standard", global = true, value_parser = ["fast", "standard", "slow-disk"])]
    profile: String,
    /// Number of servers in the cluster.
    #[arg(long, default_value_t = 3, global = true, value_parser = clap::value_parser!(u8).range(1..=7))]
    servers: u8,
    /// Also write the figures of a comparison as JSON to this file.
    #[arg(long, global = true, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Debug, Clone, Subcommand)]
enum Benchmark {
    /// Compares this build with the last release, in alternating rounds. Fails if an operation takes
    /// over 10% more time or CPU time. Needs root and an idle machine.
    Compare {
        /// The directory with the release's binaries, built with the same profile.
        #[arg(long, value_name = "DIR")]
        release: PathBuf,
        /// Rounds of each build. A regression is confirmed with up to three times as many.
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
        rounds: u8,
    },
    /// One round of `compare`.
    #[command(hide = true)]
    Sample,
    /// How long writes stall when the leader fails or hands over.
    Failover {
        /// Number of failovers.
        #[arg(long, default_value_t = 20)]
        runs: usize,
        /// kill (-9), pause or partition (needs root) measure the time to the first acknowledged
        /// write. stop (cleanly) and transfer measure the longest write.
        #[arg(long, default_value = "kill")]
        by: FailoverCause,
    },
    /// Request latency and errors while every server is stopped cleanly, killed and restarted under
    /// load.
    Restart {
        /// Number of times that each server is stopped and killed.
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Claims from a warm pool: single claims compared with a plain write, then the maximum rate.
    Claims {
        /// Number of single claims through the leader, and through a follower.
        #[arg(long, default_value_t = 200)]
        runs: usize,
        /// Number of claims by concurrent callers; at most 10000.
        #[arg(long, default_value_t = 3_000)]
        many: u32,
    },
    /// A create through fast-sandbox's API; create, exec and remove through BoxRun's; E2B's SDK
    /// compared with the docker CLI. Needs root and a dockerd in PATH.
    #[command(alias = "foreign-apis")]
    CompatApis {
        /// Number of runs of each API.
        #[arg(long, default_value_t = 100)]
        runs: usize,
    },
    /// Time from waking a frozen container to its first response, compared with `docker unpause`.
    Wake {
        /// Number of runs of each kind of wake.
        #[arg(long, default_value_t = 100)]
        runs: usize,
    },
    /// Hibernating, waking and moving a Python process, compared with CRIU by hand. Needs root,
    /// `make deps` and python3.
    Hibernate {
        /// Number of alternating runs of each kind.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Number of hibernated pods with which the agent's memory is measured.
        #[arg(long, default_value_t = 1_000)]
        pods: u64,
    },
    /// Running `true` in a container through each server, compared with `docker exec`.
    Commands {
        /// Number of runs of each kind, through each server.
        #[arg(long, default_value_t = 100)]
        runs: usize,
    },
    /// Time from creating a pod with a cached WebAssembly module to Running, compared with a
    /// process pod and wasmtime for Python. Needs `make wasm`.
    Wasm {
        /// Number of alternating runs of each kind.
        #[arg(long, default_value_t = 100)]
        runs: usize,
        /// A Python interpreter that has the wasmtime package.
        #[arg(long, default_value = "python3")]
        python: PathBuf,
    },
    /// The docker CLI, Compose and docker-py, compared with the dockerd in PATH. Needs root.
    Docker {
        /// Number of alternating runs of each kind; at most three of 100 containers.
        #[arg(long, default_value_t = 20)]
        runs: usize,
    },
    /// Image builds, compared with `docker build` and BuildKit, which it installs. Needs root.
    Builds {
        /// Number of alternating runs of each kind.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Size of the build context whose memory use is measured.
        #[arg(long, default_value_t = 2_048)]
        context_mib: u64,
    },
    /// Forks of a container that has written 100 MiB, compared with `docker commit`.
    Fork {
        /// Number of forks.
        #[arg(long, default_value_t = 10)]
        runs: usize,
        /// Number of copies per fork.
        #[arg(long, default_value_t = 50)]
        count: usize,
    },
    /// Time until a microVM runs its first command, booted and warm, compared with plain QEMU; and
    /// forks. Needs root and `make deps`.
    Vms {
        /// Number of alternating starts of each kind.
        #[arg(long, default_value_t = 7)]
        runs: usize,
        /// Number of copies in the fork.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..))]
        copies: u8,
    },
    /// Time from creating a process pod to Running.
    PodStart {
        /// Number of pods, created sequentially.
        #[arg(long, default_value_t = 100)]
        pods: usize,
    },
    /// Time to schedule all replicas of a deployment on simulated nodes, and one more pod when many
    /// exist.
    #[command(alias = "placing")]
    Scheduling {
        /// Simulated nodes.
        #[arg(long, default_value_t = 100)]
        nodes: usize,
        /// Number of replicas of the deployment.
        #[arg(long, default_value_t = 1_000)]
        replicas: u32,
        /// Number of times that the deployment is created.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Ascending numbers of existing pods at which to measure one more, such as 1000,100000.
        /// Skipped by default.
        #[arg(long, value_delimiter = ',')]
        standing: Vec<u32>,
    },
    /// Thousands of simulated nodes and their pods: joining, starting, churn and faults.
    /// BOSS_CHAOS_BINARIES names another directory with the binaries.
    Scale(ScaleLoad),
    /// The servers' CPU time, serial stages and writes for a sandbox that is created, runs, exits and
    /// is deleted, among many others on simulated nodes.
    LifeCycles(LifeCycleLoad),
    /// A burst that exceeds the simulated nodes, and a second team: shares and the time to refill a place.
    Queue(QueueLoad),
    /// Containers compared with runc and Docker: single starts, concurrent starts and image pulls.
    /// Needs root, and Debian's docker.io, runc, docker-registry and skopeo for the comparison.
    Containers {
        /// Number of sequential starts on each side.
        #[arg(long, default_value_t = 50)]
        runs: usize,
        /// Number of concurrent starts.
        #[arg(long, default_value_t = 100)]
        together: usize,
        /// Skip the pulls of 150 MB and 1 GB.
        #[arg(long)]
        no_pulls: bool,
    },
    /// Pod networks compared with Docker's: starts, nginx behind a published port, and an idle
    /// agent with many networks. Needs root, Debian's docker.io and wrk, and the image that
    /// `make deps` builds.
    Networks {
        /// Number of sequential starts on each side.
        #[arg(long, default_value_t = 30)]
        runs: usize,
        /// Number of load rounds against each nginx.
        #[arg(long, default_value_t = 7)]
        rounds: usize,
        /// Number of containers during the idle measurement.
        #[arg(long, default_value_t = 500)]
        idle: usize,
    },
    /// The REST API, scheduling, pod starts and Helm compared with a real Kubernetes, with one
    /// server each. Needs root and `.ci/install test kubernetes`.
    Kubernetes {
        /// Runs of each measurement on each side.
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Time to open one more connection to a pod and get its first byte while many are open,
    /// through each server, compared with a direct connection.
    Tunnels {
        /// Connections that stay open.
        #[arg(long, default_value_t = 1_000)]
        open: usize,
        /// Number of further connections, opened sequentially.
        #[arg(long, default_value_t = 1_000)]
        runs: usize,
    },
    /// Requests through the credential proxy, compared with nginx, and the start of a sandbox with
    /// a credential. Needs root and `.ci/install https.tar`.
    Credentials {
        /// Number of alternating runs of each side.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
    },
    /// Small responses through each server's sandbox proxy, compared with nginx as a reverse proxy.
    /// Needs nginx and wrk.
    Proxy {
        /// Number of alternating runs of each side.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
    },
    /// CPU time and memory of an agent that samples and exports many containers. Needs root.
    NodeMetrics(NodeMetricsLoad),
    /// Memory, CPU time and disk writes of an idle cluster.
    Idle {
        /// Duration of the measurement.
        #[arg(long, default_value_t = 3)]
        minutes: u64,
    },
    /// The registry compared with etcd: rates, latencies and CPU time.
    Etcd {
        /// Number of runs of each load on each side.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Seconds of each run.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Three rounds of two seconds.
        #[arg(long, conflicts_with_all = ["rounds", "seconds"])]
        quick: bool,
        /// Only these loads: put-1, put-256, put-1000, stream, get-256, get-1000, list, watch-1000.
        #[arg(long, value_delimiter = ',')]
        only: Vec<String>,
        /// Bytes of each value.
        #[arg(long, default_value_t = 256)]
        value_size: usize,
    },
    /// Memory, disk and restart time after many puts, compared with etcd.
    Volume {
        /// Number of puts.
        #[arg(long, default_value_t = 1_000_000)]
        puts: u64,
        /// Number of keys that the puts are spread over.
        #[arg(long, default_value_t = 100_000)]
        objects: u64,
        /// Object counts for additional runs of Boss alone.
        #[arg(long, value_delimiter = ',', default_value = "1000000")]
        more: Vec<u64>,
        /// Boss alone, without etcd.
        #[arg(long)]
        alone: bool,
        /// Bytes of each value.
        #[arg(long, default_value_t = 256)]
        value_size: usize,
    },
    /// Many writes of 1 KiB with frequent snapshots, the load that crashed openraft's core
    /// (openraft issue 2116).
    #[command(name = "soak-2116")]
    Soak2116 {
        /// Duration of the soak test.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
    },
    /// The latency of a quiet tenant while another tenant has many writers and watchers.
    Overload {
        /// Clients that write as fast as they can.
        #[arg(long, default_value_t = 1_000)]
        clients: usize,
        /// Watches that receive every write.
        #[arg(long, default_value_t = 1_000)]
        watchers: usize,
    },
    /// Failover, pod start and idle cost with their defaults.
    All,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    let profile = match args.profile.as_str() {
        "fast" => "fast",
        "slow-disk" => "slow-disk",
        _ => "standard",
    };
    let spec = Spec { servers: usize::from(args.servers), nodes: 1, profile, ..Spec::default() };
    let benchmarks = match args.benchmark {
        Benchmark::All => {
            vec![
                Benchmark::PodStart { pods: 100 },
                Benchmark::Idle { minutes: 3 },
                Benchmark::Failover { runs: 20, by: FailoverCause::Kill },
            ]
        }
        benchmark => vec![benchmark],
    };
    for benchmark in benchmarks {
        match Box::pin(measure(benchmark, spec)).await {
            Ok((text, figures)) => {
                println!("{text}\n");
                if let Some(file) = &args.json
                    && let Err(error) = fs::write(file, format!("{figures:#}\n"))
                {
                    eprintln!("failed to write {}: {error}", file.display());
                    return ExitCode::FAILURE;
                }
            }
            Err(problem) => {
                eprintln!("{problem}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

/// Runs one benchmark, and returns its report as text and as JSON.
async fn measure(benchmark: Benchmark, spec: Spec) -> Result<(String, serde_json::Value), String> {
    let text_only = |text: String| Ok((text, serde_json::Value::Null));
    match benchmark {
        Benchmark::Compare { release, rounds } => {
            let comparison = compare::compare(&release, rounds.into())?;
            if comparison.has_regression() {
                Err(comparison.to_string())
            } else {
                text_only(comparison.to_string())
            }
        }
        Benchmark::Sample => {
            let sample = compare::sample().await.map_err(|error| error.to_string())?;
            Ok((String::new(), serde_json::json!(sample)))
        }
        Benchmark::Failover { runs, by } => {
            text_only(measure_failover(spec, by, runs).await?.to_string())
        }
        Benchmark::Restart { rounds } => {
            let report = measure_rolling_restart(spec, rounds).await;
            if report.errors.is_empty() {
                text_only(report.to_string())
            } else {
                Err(report.to_string())
            }
        }
        Benchmark::Builds { runs, context_mib } => {
            text_only(measure_builds(spec, runs, context_mib).await?)
        }
        Benchmark::Fork { runs, count } => {
            text_only(measure_forks(spec, runs, count).await?.to_string())
        }
        Benchmark::Commands { runs } => text_only(measure_commands(spec, runs).await?.to_string()),
        Benchmark::Claims { runs, many } => {
            text_only(measure_claims(spec, runs, many).await?.to_string())
        }
        Benchmark::Wasm { runs, python } => {
            text_only(Box::pin(measure_wasm(spec, runs, &python)).await?.to_string())
        }
        Benchmark::Docker { runs } => {
            text_only(tokio::task::block_in_place(|| measure_docker(spec, runs))?)
        }
        Benchmark::CompatApis { runs } => {
            text_only(tokio::task::block_in_place(|| measure_compat_apis(spec, runs))?)
        }
        Benchmark::Wake { runs } => text_only(measure_wake(spec, runs).await?.to_string()),
        Benchmark::Hibernate { runs, pods } => {
            text_only(measure_hibernation(spec, runs, pods).await?.to_string())
        }
        Benchmark::Vms { runs, copies } => {
            text_only(measure_vms(spec, runs, copies.into()).await?.to_string())
        }
        Benchmark::PodStart { pods } => {
            text_only(Box::pin(measure_pod_start(spec, pods)).await.to_string())
        }
        Benchmark::Scheduling { nodes, replicas, rounds, standing } => {
            let load = SchedulingLoad { replicas, rounds, background: standing };
            let measured = Box::pin(measure_scheduling(Spec { nodes, ..spec }, load)).await?;
            text_only(measured.to_string())
        }
        Benchmark::Queue(load) => {
            let report = |line: &str| println!("{line}");
            text_only(measure_queue(spec, load, &report).await?.to_string())
        }
        Benchmark::LifeCycles(load) => {
            let report = |line: &str| println!("{line}");
            text_only(measure_life_cycles(spec, load, &report).await?.to_string())
        }
        Benchmark::Scale(load) => {
            let report = |line: &str| println!("{line}");
            text_only(measure_scale(spec, load, &report).await?.to_string())
        }
        Benchmark::Containers { runs, together, no_pulls } => {
            let pulls: &[usize] = if no_pulls { &[] } else { &[150, 1_000] };
            let load = ContainerLoad { runs, concurrent: together, pulls };
            text_only(measure_containers(spec, load).await?.to_string())
        }
        Benchmark::Networks { runs, rounds, idle } => {
            let load = NetworkLoad { runs, rounds, idle };
            text_only(tokio::task::block_in_place(|| measure_networks(spec, load))?.to_string())
        }
        Benchmark::NodeMetrics(load) => {
            text_only(tokio::task::block_in_place(|| measure_node_metrics(&load))?)
        }
        Benchmark::Kubernetes { runs } => {
            text_only(tokio::task::block_in_place(|| measure_kubernetes(runs))?.to_string())
        }
        Benchmark::Tunnels { open, runs } => {
            text_only(measure_tunnels(spec, open, runs).await?.to_string())
        }
        Benchmark::Credentials { rounds } => text_only(measure_credentials(rounds)?),
        Benchmark::Proxy { rounds } => text_only(measure_proxy(spec, rounds).await?),
        Benchmark::Idle { minutes } => {
            text_only(measure_idle(spec, Duration::from_secs(60 * minutes)).await.to_string())
        }
        Benchmark::Etcd { rounds, seconds, quick, only, value_size } => {
            let (rounds, seconds) = if quick { (3, 2) } else { (rounds, seconds) };
            let round_duration = Duration::from_secs(seconds);
            let loads = loads(&only)?;
            let report = versus::compare(&versus::Options {
                rounds,
                round_duration,
                value_bytes: value_size,
                loads,
            })
            .await?;
            Ok((report.to_string(), report.to_json()))
        }
        Benchmark::Volume { puts, objects, more, alone, value_size } => {
            let volume = versus::measure_volume(puts, objects, value_size, &more, !alone).await?;
            Ok((volume.to_string(), volume.to_json()))
        }
        Benchmark::Soak2116 { minutes } => {
            let soak = versus::soak_2116(Duration::from_secs(60 * minutes)).await;
            if soak.passed() {
                Ok((soak.to_string(), soak.to_json()))
            } else {
                Err(soak.to_string())
            }
        }
        Benchmark::Overload { clients, watchers } => text_only(
            measure_overload(Spec { nodes: 0, ..spec }, clients, watchers).await.to_string(),
        ),
        Benchmark::All => text_only(String::new()),
    }
}

fn loads(only: &[String]) -> Result<Vec<Load>, String> {
    if only.is_empty() {
        return Ok(Load::ALL.to_vec());
    }
    let find = |name: &String| {
        let load = Load::ALL.into_iter().find(|load| load.name() == *name);
        load.ok_or_else(|| {
            format!("unknown load {name:?}: {}", Load::ALL.map(Load::name).join(", "))
        })
    };
    only.iter().map(find).collect()
}
