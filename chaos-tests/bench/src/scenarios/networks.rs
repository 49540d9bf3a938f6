//! Compares pod networks with Docker's, each in its own network namespace: setup time, throughput
//! of a published port, and the idle cost of an agent with many networks.

mod serving;

use std::{fmt, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Isolation, Placement, Spec},
    net::{self, Host, NetNamespace},
    proc,
};
use bossctl_bootstrap::dev::shell_image;

use super::{
    Environment, Latencies,
    baselines::Docker,
    starts::{PodStarter, StartTimes, helper_pids},
    whole_command::EndToEndRuns,
};

/// The delay between the last start and the idle measurement.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// The parameters of the network benchmark.
#[derive(Debug, Clone, Copy)]
pub struct NetworkLoad {
    /// The number of sequential starts.
    pub runs: usize,
    /// The number of load rounds against each server.
    pub rounds: usize,
    /// The number of containers during the idle measurement.
    pub idle: usize,
}

/// The report of the network benchmark.
pub struct NetworksReport {
    environment: Environment,
    lines: Vec<String>,
}

/// Runs the benchmark on a cluster and a Docker daemon in separate network namespaces. Blocks the
/// calling thread.
pub fn measure_networks(spec: Spec, load: NetworkLoad) -> Result<NetworksReport, String> {
    if let Some(reason) = net::unsupported_reason() {
        return Err(reason);
    }
    let spec = Spec {
        placement: Placement::Isolated(Isolation { clients: 2, ..Isolation::default() }),
        ..spec
    };
    let measured = net::in_new_namespaces(async || measure(spec, load).await);
    measured.map_err(|error| error.to_string())?
}

async fn measure(spec: Spec, load: NetworkLoad) -> Result<NetworksReport, String> {
    let environment = Environment::capture(spec);
    let mut cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout()).map_err(|error| error.to_string())?;
    cluster.isolate_machines(spec.placement).await;
    let cluster = cluster.bring_up().await;
    let host = namespace_for_host(&cluster, Host::client(serving::DOCKER_HOST))?;
    let docker = Docker::start(&cluster.dir().join("docker"), Some(host)).await?;
    let mut lines = starts(&cluster, &docker, load.runs).await?;
    let end_to_end = EndToEndRuns::measure(&cluster, Some(&docker), &[], load.runs).await?;
    lines.extend(end_to_end.rows().map(|(label, latencies)| format!("{label:<48} {latencies}")));
    lines.extend(end_to_end.ratio());
    lines.extend(serving::measure(&cluster, &docker, load.rounds).await?);
    drop(docker);
    lines.extend(idle(&cluster, load.idle).await?);
    Ok(NetworksReport { environment, lines })
}

fn namespace_for_host(cluster: &Cluster, host: Host) -> Result<NetNamespace, String> {
    let namespace = cluster.network().and_then(|network| network.namespace(host));
    namespace.ok_or_else(|| format!("host {host} not found"))
}

async fn starts(cluster: &Cluster, docker: &Docker, runs: usize) -> Result<Vec<String>, String> {
    let mut starts = PodStarter::watch(cluster).await?;
    // The first start installs the node's firewall rules.
    starts.start_one("first", "nat").await?;
    let mut boss_none = Vec::new();
    let mut boss_nat = Vec::new();
    let mut docker_none = Vec::new();
    let mut docker_bridge = Vec::new();
    for run in 0..runs {
        boss_none.push(starts.start_one(&format!("none-{run}"), "none").await?);
        docker_none.push(docker.run("none").await?);
        boss_nat.push(starts.start_one(&format!("nat-{run}"), "nat").await?);
        docker_bridge.push(docker.run("bridge").await?);
    }
    let collect =
        |all: &[StartTimes], time: fn(&StartTimes) -> Duration| all.iter().map(time).collect();
    let rows = [
        ("start on the node, network none", collect(&boss_none, |started| started.on_node)),
        ("start on the node, network nat", collect(&boss_nat, |started| started.on_node)),
        ("  of which until the network is ready", collect(&boss_nat, |started| started.network)),
        ("`docker run --network none`", docker_none),
        ("`docker run --network bridge`", docker_bridge),
    ];
    Ok(rows.map(|(label, times)| format!("{label:<40} {}", Latencies::new(times))).into())
}

async fn idle(cluster: &Cluster, count: usize) -> Result<Option<String>, String> {
    if count == 0 {
        return Ok(None);
    }
    let mut starts = PodStarter::watch(cluster).await?;
    let names: Vec<String> = (0..count).map(|number| format!("idle-{number}")).collect();
    starts.start_many(&names, "nat").await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let agent: Vec<i32> = cluster.node(0).iter().map(|agent| agent.id().pid).collect();
    let helpers = helper_pids(cluster);
    let cpu_times =
        || [&agent, &helpers].map(|pids| pids.iter().map(|pid| proc::cpu_time(*pid)).sum());
    let before: [Duration; 2] = cpu_times();
    tokio::time::sleep(IDLE_PERIOD).await;
    let after = cpu_times();
    let percent =
        |at: usize| 100.0 * after[at].saturating_sub(before[at]).div_duration_f64(IDLE_PERIOD);
    let agent_percent = percent(0);
    let helpers_percent = percent(1);
    starts.delete(&names).await?;
    Ok(Some(format!(
        "{count} idle containers with networks, % of a core: agent and its children {agent_percent:.2}, \
         all monitors and inits {helpers_percent:.2}"
    )))
}

impl fmt::Display for NetworksReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "pod networks compared with Docker's, in alternating runs\n{}",
            self.environment
        )?;
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
