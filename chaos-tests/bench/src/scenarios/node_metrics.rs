//! Measures the CPU time and memory of an agent that samples many containers and is scraped.

use std::{path::PathBuf, process::Command, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    http, net, proc,
    process::{Exit, Process},
    wait,
};
use boss_proto::{annotations, v1};
use bossctl_bootstrap::dev::shell_image;
use tokio::time::{Instant, interval, sleep};

use super::{
    Environment,
    starts::{helper_pids, sleeper},
};

const ADDRESS: &str = "127.0.0.1:7406";
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);
/// The time for an agent to take the first samples, and for the meters to reach their full interval.
const SETTLE_TIME: Duration = Duration::from_secs(120);
/// The unit of the times in /proc/PID/stat.
const TICK: Duration = Duration::from_millis(10);
const EXITED: &str = "the agent has exited";
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(300);
const CONCURRENT_STARTS: usize = 20;

/// The parameters of the node metrics benchmark.
#[derive(Debug, Clone, clap::Args)]
pub struct NodeMetricsLoad {
    /// Number of containers, each with its own network.
    #[arg(long, default_value_t = 1_000)]
    pods: usize,
    /// Duration of each measurement. The history is full after 60.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Let the containers sleep. Otherwise each wakes once a second, so that all counters are read.
    #[arg(long)]
    idle: bool,
    /// Sample every 5 seconds, as for E2B sandboxes.
    #[arg(long)]
    annotated: bool,
    /// Measure these binaries instead, of a release without node metrics.
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
}

/// Runs the benchmark in a new network namespace. Blocks the calling thread.
pub fn measure_node_metrics(load: &NodeMetricsLoad) -> Result<String, String> {
    if let Some(reason) = net::unsupported_reason() {
        return Err(reason);
    }
    let measured = net::in_new_namespaces(async || measure(load).await);
    measured.map_err(|error| error.to_string())?
}

async fn measure(load: &NodeMetricsLoad) -> Result<String, String> {
    let loopback = Process::spawn(Command::new("ip").args(["link", "set", "lo", "up"]));
    assert_eq!(loopback.expect("ip is installed").wait_blocking(), Exit::Code(0));
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let environment = Environment::capture(spec);
    let mut cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout()).map_err(|error| error.to_string())?;
    cluster.configure_nodes("[network]\naddresses = '10.1.0.0/20'\n");
    match &load.baseline {
        Some(dir) => cluster.use_release(dir),
        None => cluster.configure_nodes(&format!("[metrics]\nlisten = '{ADDRESS}'\n")),
    }
    let mut cluster = cluster.bring_up().await;
    start_pods(&cluster, load).await?;
    // After the restart, they are no longer the agent's descendants.
    let helpers = helper_pids(&cluster);
    // A new agent holds no memory from starting the pods.
    cluster.stop_node(0).await;
    cluster.start_node(0);
    Ok(format!("{load:?}\n{environment}\n{}", observe(&cluster, load, &helpers).await?))
}

async fn start_pods(cluster: &Cluster, load: &NodeMetricsLoad) -> Result<(), String> {
    let names: Vec<String> = (0..load.pods).map(|number| format!("sandbox-{number}")).collect();
    let command: &[&str] =
        if load.idle { &["sleep", "100000"] } else { &["busybox", "tail", "-f", "/etc/passwd"] };
    for batch in names.chunks(CONCURRENT_STARTS) {
        for name in batch {
            let mut pod = sleeper(name, "nat");
            let container = &mut pod.spec.get_or_insert_default().containers[0];
            container.command = command.iter().map(ToString::to_string).collect();
            container.args.clear();
            let metadata = pod.metadata.get_or_insert_default();
            metadata
                .annotations
                .insert(annotations::USAGE_HISTORY.to_owned(), load.annotated.to_string());
            cluster.admin().create(pod).await.map_err(|error| error.to_string())?;
        }
        for name in batch {
            cluster.wait_for_phase(name, "Running").await;
        }
    }
    Ok(())
}

/// Measures the agent, and scrapes it meanwhile unless it is the baseline.
async fn observe(
    cluster: &Cluster,
    load: &NodeMetricsLoad,
    helpers: &[i32],
) -> Result<String, String> {
    // The agent serves requests once it has adopted all sandboxes.
    let client = cluster.client(1);
    let request = v1::UsageRequest {
        node_name: cluster.node_name(0).to_owned(),
        namespace: "empty".to_owned(),
        ..v1::UsageRequest::default()
    };
    let responds = async || client.usage(request.clone()).await;
    wait::or_fail(wait::until("the agent responds", ADOPTION_TIMEOUT, responds).await);
    sleep(SETTLE_TIME).await;
    let agent = cluster.node(0).ok_or(EXITED)?.id().pid;
    let system_before = system_time(agent).ok_or(EXITED)?;
    let helpers_before = run_time(helpers);
    let began = Instant::now();
    let before = proc::cpu_time(agent);
    let mut scrapes = interval(SCRAPE_INTERVAL);
    scrapes.tick().await;
    while began.elapsed() < Duration::from_secs(60) * load.minutes {
        if load.baseline.is_none() {
            let (_, text) =
                http::get(ADDRESS, "/metrics").await.map_err(|error| error.to_string())?;
            let exported = text.matches("container_start_time_seconds{").count();
            if exported != load.pods {
                return Err(format!("a scrape has {exported} of {} containers", load.pods));
            }
        }
        scrapes.tick().await;
    }
    let percent = |after: Duration, before: Duration| {
        100.0 * after.saturating_sub(before).div_duration_f64(began.elapsed())
    };
    let total = percent(proc::cpu_time(agent), before);
    let system = percent(system_time(agent).ok_or(EXITED)?, system_before);
    let monitors = percent(run_time(helpers), helpers_before);
    let mebibytes = proc::usage(agent).ok_or(EXITED)?.resident_bytes as f64 / f64::from(1 << 20);
    let load = proc::load_average();
    Ok(format!(
        "agent: {total:.2}% of a core ({system:.2}% system time), {mebibytes:.1} MiB\n\
         monitors and inits: {monitors:.2}% of a core\nload average: {load}"
    ))
}

fn system_time(pid: i32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks: u32 = stat.rsplit_once(')')?.1.split_whitespace().nth(12)?.parse().ok()?;
    Some(TICK * ticks)
}

/// The CPU time of single-threaded processes, in the scheduler's resolution: each uses less than
/// one tick of /proc/PID/stat.
fn run_time(pids: &[i32]) -> Duration {
    let nanos = |pid: &i32| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
        text.split(' ').next()?.parse::<u64>().ok()
    };
    Duration::from_nanos(pids.iter().filter_map(nanos).sum())
}
