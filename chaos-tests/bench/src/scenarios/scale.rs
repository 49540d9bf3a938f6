//! Benchmarks a control plane with many simulated nodes and pods. Runs the phases in order, and
//! reports each result immediately.
//!
//! The benchmark shares its CPUs with the cluster, so it reads metrics and Deployment status and
//! never lists pods.

mod churn;
mod faults;
mod nodes;
mod pods;
mod usage;

use std::time::Duration;

use boss_base::{signals, tasks::Tasks};
use boss_chaos_tests::{
    binaries,
    cluster::{Cluster, Spec},
};
use boss_client::Client;
use boss_proto::limits::REPLICAS_MAX;

use self::{nodes::Simulator, usage::Usage};
use super::Environment;

/// A phase fails when it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// The delay before idle cost is measured, so that the last writes reach the disks.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The phases that are measured after the nodes have joined, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Phase {
    /// Only the join, with which every run begins.
    Join,
    /// Deployments, from their creation until all pods run.
    Pods,
    /// Bare pods are created, run and deleted.
    Churn,
    /// The leader is killed, and stays down.
    Leader,
    /// All servers are killed and started again.
    Restart,
    /// All agents are killed and started again.
    Reconnect,
}

/// The parameters of the scale benchmark.
#[derive(Debug, Clone, clap::Args)]
pub struct ScaleLoad {
    /// Simulated nodes.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    nodes: u32,
    /// Nodes per simulator process.
    #[arg(long, default_value_t = 2_500, value_parser = clap::value_parser!(u32).range(1..=4_000))]
    nodes_per_simulator: u32,
    /// Pods of all Deployments together.
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(10..))]
    pods: u32,
    /// Deployments that share the pods.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    deployments: u32,
    /// Grow in this many steps. Each adds its share of the nodes, and then of the Deployments.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    steps: u32,
    /// The Deployments' pods use the host network, so nodes report no pod addresses.
    #[arg(long)]
    host_network: bool,
    /// Phases to run.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "join,pods")]
    phases: Vec<Phase>,
    /// Length of each measurement of the idle cluster; 0 skips them.
    #[arg(long, default_value_t = 20)]
    idle_seconds: u64,
    /// Length of the churn.
    #[arg(long, default_value_t = 600)]
    churn_seconds: u64,
    /// Clients that each create, run and delete pods sequentially.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=2_000))]
    churn_clients: u32,
    /// Minimum time to observe the cluster after each fault. Lost nodes are detected only if it
    /// exceeds a node's lease.
    #[arg(long, default_value_t = 90)]
    fault_seconds: u64,
    /// Keep the cluster running afterwards, until SIGINT or SIGTERM.
    #[arg(long)]
    keep: bool,
}

impl ScaleLoad {
    /// Rejects parameters that would otherwise fail only after the nodes have joined.
    fn check(&self, servers: usize) -> Result<(), String> {
        if self.steps > self.nodes.min(self.deployments) {
            Err("--steps: each step needs a node and a Deployment; use fewer steps".to_owned())
        } else if self.pods.div_ceil(self.deployments) > REPLICAS_MAX {
            Err(format!(
                "--pods: a Deployment can have at most {REPLICAS_MAX} replicas; use more --deployments"
            ))
        } else if servers < 3 && self.phases.contains(&Phase::Leader) {
            Err("--phases: the leader phase requires --servers 3 or more".to_owned())
        } else {
            Ok(())
        }
    }
}

/// The state of one benchmark run.
struct Run<'a> {
    load: ScaleLoad,
    cluster: Cluster,
    admin: Client,
    simulators: Vec<Simulator>,
    report: &'a dyn Fn(&str),
}

/// Starts a cluster, and passes each line of results to `report`.
pub async fn measure_scale(
    spec: Spec,
    load: ScaleLoad,
    report: &dyn Fn(&str),
) -> Result<Environment, String> {
    load.check(spec.servers)?;
    let environment = Environment::capture(Spec { nodes: load.nodes as usize, ..spec });
    let cluster = Cluster::start(Spec { nodes: 0, ..spec }).await;
    let admin = cluster.client(cluster.leader().await);
    let mut run = Run { load, cluster, admin, simulators: Vec::new(), report };
    let server = binaries::find("boss-server").map_err(|error| error.to_string())?;
    run.log(format!("{}, logs and data in {}", server.display(), run.cluster.dir().display()));
    run.log(format!("bossctl --config {}", run.cluster.layout().context_path().display()));
    let outcome = run.phases().await;
    if run.load.keep {
        if let Err(problem) = &outcome {
            run.log(problem);
        }
        let tasks = Tasks::new();
        signals::shutdown(&tasks).map_err(|error| error.to_string())?;
        run.log_pids();
        run.log(format!("to stop the cluster, run: kill {}", std::process::id()));
        tasks.token().cancelled().await;
    }
    outcome.map(|()| environment)
}

impl Run<'_> {
    async fn phases(&mut self) -> Result<(), String> {
        let phases = self.load.phases.clone();
        let ScaleLoad { nodes, deployments, steps, .. } = self.load;
        for step in 0..steps {
            self.join(share(nodes, steps, step)).await?;
            if steps == 1 {
                self.measure_idle().await;
            }
            if phases.contains(&Phase::Pods) {
                let first = (0..step).map(|step| share(deployments, steps, step)).sum();
                self.measure_pods(first..first + share(deployments, steps, step)).await?;
            }
        }
        if steps > 1 || phases.contains(&Phase::Pods) {
            self.measure_idle().await;
        }
        if phases.contains(&Phase::Churn) {
            self.churn().await?;
        }
        for fault in [Phase::Leader, Phase::Restart, Phase::Reconnect] {
            if phases.contains(&fault) {
                self.fault(fault).await?;
            }
        }
        Ok(())
    }

    async fn measure_idle(&self) {
        if self.load.idle_seconds == 0 {
            return;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        let before = Usage::sample(self);
        tokio::time::sleep(Duration::from_secs(self.load.idle_seconds)).await;
        let after = Usage::sample(self);
        self.log(format!("  idle: {}", after.load_since(&before)));
        self.log(format!("  idle: {}", after.memory()));
    }

    fn server_pids(&self) -> Vec<i32> {
        let servers = self.cluster.server_ids().filter_map(|id| self.cluster.server(id));
        servers.map(|server| server.id().pid).collect()
    }

    fn simulator_pids(&self) -> Vec<i32> {
        self.simulators.iter().map(Simulator::pid).collect()
    }

    fn log_pids(&self) {
        let servers = self.server_pids();
        let simulators = self.simulator_pids();
        self.log(format!("pids: servers {servers:?}, simulators {simulators:?}"));
    }

    fn log(&self, line: impl AsRef<str>) {
        (self.report)(line.as_ref());
    }
}

/// The share of part `index` when `total` is divided into `parts` as evenly as possible.
fn share(total: u32, parts: u32, index: u32) -> u32 {
    total / parts + u32::from(index < total % parts)
}
