//! Benchmarks what the life cycle of a sandbox costs the servers while many others keep running.
//! Nodes are simulated, and the clients use the SDK.

mod counters;

use std::time::Duration;

use boss_base::tasks::Tasks;
use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::{NAMESPACE, with_requests},
};
use boss_client::{
    Client, PendingWrite, Query, Sandbox, Watch, WriteStreamOptions, sandbox, watch::Item,
};
use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{Expiry, Pod, QueueRequest},
};
use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout};

use self::counters::Counters;
use super::{Environment, scheduling::wait_for_idle};

/// The addresses of a node's four pod ranges. Its CPU and memory would hold more sandboxes.
const PODS_PER_NODE_MAX: u64 = 4 * 1_021;
const SANDBOX_TIMEOUT: Duration = Duration::from_secs(180);
const STANDING_BATCH: u32 = 1_000;
const EXPIRY_SECONDS: u32 = 24 * 60 * 60;

/// The parameters of the life cycle benchmark.
#[derive(Debug, Clone, clap::Args)]
pub struct LifeCycleLoad {
    /// Simulated nodes.
    #[arg(long, default_value_t = 160, value_parser = clap::value_parser!(u32).range(1..=4_000))]
    nodes: u32,
    /// Sandboxes that keep running. An ascending list, such as 10000,380000, measures each size.
    #[arg(long, value_delimiter = ',', default_value = "380000")]
    standing: Vec<u32>,
    /// Length of each measurement. Periodic work, such as snapshots, needs minutes to average out.
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Clients that each run one sandbox after another, spread over the servers.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=2_000))]
    clients: u32,
}

impl LifeCycleLoad {
    fn check(&self) -> Result<(), String> {
        let pods = u64::from(self.standing.last().copied().unwrap_or(0)) + u64::from(self.clients);
        if !self.standing.is_sorted() {
            Err("--standing: the sizes must ascend".to_owned())
        } else if pods > u64::from(self.nodes) * PODS_PER_NODE_MAX {
            Err(format!("--standing: a node has {PODS_PER_NODE_MAX} addresses; use more --nodes"))
        } else {
            Ok(())
        }
    }
}

/// Starts a cluster, and passes the results for each size to `report`.
pub async fn measure_life_cycles(
    spec: Spec,
    load: LifeCycleLoad,
    report: &dyn Fn(&str),
) -> Result<Environment, String> {
    load.check()?;
    let spec = Spec { nodes: load.nodes as usize, ..spec };
    let environment = Environment::capture(spec);
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    let connections: Vec<Client> = cluster.server_ids().map(|id| cluster.client(id)).collect();
    let clients: Vec<&Client> = connections.iter().cycle().take(load.clients as usize).collect();
    let mut standing = 0;
    for size in load.standing {
        let started = start_standing(&connections[0], size - standing).await;
        started.map_err(|error| format!("a standing sandbox failed: {error}"))?;
        standing = size;
        wait_for_idle(&cluster).await;
        let costs = measure(&cluster, &clients, Duration::from_secs(load.seconds)).await?;
        report(&format!("with {standing} standing sandboxes\n{costs}\n"));
    }
    Ok(environment)
}

async fn measure(cluster: &Cluster, clients: &[&Client], time: Duration) -> Result<String, String> {
    let mut events = clients[0].watch(Query::all(Kind::Event));
    events.next().await.map_err(|error| error.to_string())?;
    let mut event_writes = 0;
    let before = Counters::read(cluster).await?;
    let start = Instant::now();
    let count = tokio::select! {
        count = run_all(clients, time) => count?,
        problem = count_changes(&mut events, &mut event_writes) => return Err(problem),
    };
    let rate = f64::from(count) / start.elapsed().as_secs_f64();
    let costs = Counters::read(cluster).await?.costs_since(&before, count, event_writes);
    Ok(format!("{count} life cycles, {rate:.0} per second; for each:\n{costs}"))
}

/// Starts sandboxes that keep running. Pipelined writes spare a call and a watch for each.
async fn start_standing(client: &Client, count: u32) -> Result<(), sandbox::Error> {
    let stream = client.write_stream(&Tasks::new(), WriteStreamOptions::default());
    for first in (0..count).step_by(STANDING_BATCH as usize) {
        let mut writes = Vec::new();
        for _ in 0..STANDING_BATCH.min(count - first) {
            writes.push(stream.create(pod().into_object()).await?);
        }
        try_join_all(writes.into_iter().map(PendingWrite::answer)).await?;
        // The queue starts this one last, so the nodes do not fall behind.
        let last = Sandbox::create(client, pod()).await?;
        last.wait_started().await?;
        last.delete(None).await?;
    }
    Ok(())
}

/// Runs one life cycle after another from each client for this time, and returns their number.
async fn run_all(clients: &[&Client], time: Duration) -> Result<u32, String> {
    let end = Instant::now() + time;
    let loops = clients.iter().map(|client| async move {
        let mut count = 0;
        while Instant::now() < end {
            let result = timeout(SANDBOX_TIMEOUT, Box::pin(run(client))).await;
            let result = result.map_err(|_| "a sandbox timed out".to_owned())?;
            result.map_err(|error| format!("a sandbox failed: {error}"))?;
            count += 1;
        }
        Ok::<u32, String>(count)
    });
    Ok(try_join_all(loops).await?.into_iter().sum())
}

/// Starts a sandbox, waits for its exit, and deletes it.
async fn run(client: &Client) -> Result<(), sandbox::Error> {
    let mut pod = pod();
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    annotations.insert("boss.dev/simulated-exit".to_owned(), "true".to_owned());
    let sandbox = Sandbox::create(client, pod).await?;
    let running = sandbox.wait_started().await?;
    sandbox.wait_exit_after(&running).await?;
    sandbox.remove(None).await
}

/// Returns a pod with the requests of E2B's API.
fn pod() -> Pod {
    let name = format!("s{:016x}", rand::random::<u64>());
    let pod = sandbox::pod(NAMESPACE, &name, "example.com/none", sandbox::IDLE_COMMAND);
    let mut pod = with_requests(pod, "10m", "32Mi");
    let spec = pod.spec.get_or_insert_default();
    spec.queue = Some(QueueRequest::default());
    spec.expiry = Some(Expiry { after_seconds: EXPIRY_SECONDS, ..Expiry::default() });
    pod
}

/// Counts the events of a watch. Returns only on an error.
async fn count_changes(watch: &mut Watch, count: &mut u32) -> String {
    loop {
        match watch.next().await {
            Ok(Item::Event { .. }) => *count += 1,
            Ok(Item::Bookmark(_) | Item::Interrupted(_)) => {}
            Ok(Item::Restarted { .. }) => return "the watch of Events fell behind".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}
