//! Benchmarks how long it takes to schedule all replicas of a deployment, and the cost of one more
//! pod when many already exist. Nodes are simulated, so only the control plane is measured.

use std::{
    collections::{HashMap, HashSet},
    fmt,
    time::Duration,
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::{NAMESPACE, deployment},
    proc,
};
use boss_client::{
    Client, DeleteOptions, Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{Deployment, Pod},
};
use tokio::time::Instant;

use super::{Environment, Latencies, between};

/// The timeout of each step, over ten times the expected duration.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// The size of each deployment of background pods.
const BACKGROUND_REPLICAS: u32 = 5_000;
/// The number of pods created sequentially at each background size.
const SEQUENTIAL_PODS: usize = 50;

/// The parameters of the scheduling benchmark.
#[derive(Debug, Clone)]
pub struct SchedulingLoad {
    /// The number of replicas of the deployment.
    pub replicas: u32,
    /// The number of times the deployment is created.
    pub rounds: usize,
    /// The numbers of background pods at which to measure one more pod, in ascending order.
    pub background: Vec<u32>,
}

/// The report of the scheduling benchmark.
pub struct SchedulingReport {
    environment: Environment,
    replicas: u32,
    /// The time from creating the deployment to the last binding, by the servers' timestamps.
    scheduled: Vec<Duration>,
    /// The same interval as a watch observes it, from sending the create.
    observed: Vec<Duration>,
    /// The time until all replicas are running.
    running: Vec<Duration>,
    growth: Vec<IncrementalCost>,
}

/// The cost of one more pod at a given number of background pods.
struct IncrementalCost {
    background: u32,
    pod: Latencies,
    pod_cpu: Duration,
    replica: Latencies,
    replica_cpu: Duration,
}

/// Runs the benchmark on a cluster with simulated nodes.
pub async fn measure_scheduling(
    spec: Spec,
    load: SchedulingLoad,
) -> Result<SchedulingReport, String> {
    let environment = Environment::capture(spec);
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    let client = cluster.client(cluster.leader().await);
    let mut report = SchedulingReport {
        environment,
        replicas: load.replicas,
        scheduled: Vec::new(),
        observed: Vec::new(),
        running: Vec::new(),
        growth: Vec::new(),
    };
    for round in 0..load.rounds {
        report.measure_deployment(&client, &format!("round-{round}")).await?;
    }
    let mut background = 0;
    for target in load.background {
        while background < target {
            let replicas = BACKGROUND_REPLICAS.min(target - background);
            let mut pods = PodWatch::watch(&client).await?;
            create(&client, deployment(&format!("standing-{background}"), replicas)).await?;
            pods.wait_for(replicas as usize, |_, pod| phase(pod) == "Running").await?;
            background += replicas;
        }
        report
            .growth
            .push(Box::pin(measure_incremental_cost(&cluster, &client, background)).await?);
    }
    Ok(report)
}

impl SchedulingReport {
    /// Returns each round's time from the create request until a watch has seen the last binding.
    pub(super) fn binding_times(self) -> Vec<Duration> {
        self.observed
    }

    async fn measure_deployment(&mut self, client: &Client, name: &str) -> Result<(), String> {
        let count = self.replicas as usize;
        let mut pods = PodWatch::watch(client).await?;
        let start = Instant::now();
        let created = create(client, deployment(name, self.replicas)).await?;
        let since = created.metadata.unwrap_or_default().creation_timestamp;
        let mut last = Duration::ZERO;
        let scheduling = pods.wait_for(count, |_, pod| {
            let at = pod.status.as_ref().and_then(|status| status.scheduled_at.as_ref());
            last = last.max(between(since.as_ref(), at));
            is_bound(pod)
        });
        scheduling.await?;
        self.observed.push(start.elapsed());
        self.scheduled.push(last);
        pods.wait_for(count, |_, pod| phase(pod) == "Running").await?;
        self.running.push(start.elapsed());
        let api = client.api::<Deployment>(NAMESPACE);
        let options = DeleteOptions::default();
        api.delete(name, &options).await.map_err(|error| error.to_string())?;
        pods.wait_for(count, |kind, _| kind == EventKind::Deleted).await
    }
}

/// Creates pods one at a time, then scales a deployment up one replica at a time.
async fn measure_incremental_cost(
    cluster: &Cluster,
    client: &Client,
    background: u32,
) -> Result<IncrementalCost, String> {
    let mut pods = PodWatch::watch(client).await?;
    let template = deployment("one", 1).spec.unwrap_or_default().template.unwrap_or_default();
    wait_for_idle(cluster).await;
    let before = cpu(cluster);
    let mut times = Vec::new();
    for number in 0..SEQUENTIAL_PODS {
        let mut metadata = template.metadata.clone().unwrap_or_default();
        let pod_name = format!("one-{background}-{number}");
        metadata.name.clone_from(&pod_name);
        let pod = Pod { metadata: Some(metadata), spec: template.spec.clone(), ..Pod::default() };
        let start = Instant::now();
        client.api::<Pod>(NAMESPACE).create(pod).await.map_err(|error| error.to_string())?;
        pods.wait_for(1, |_, pod| is_bound(pod) && name(pod) == pod_name).await?;
        times.push(start.elapsed());
        pods.wait_for(1, |_, pod| phase(pod) == "Running" && name(pod) == pod_name).await?;
    }
    let pod_cpu = (cpu(cluster) - before) / u32::try_from(SEQUENTIAL_PODS).unwrap_or(1);

    let growing = format!("growing-{background}");
    let mut current = create(client, deployment(&growing, 10)).await?;
    let is_replica = |pod: &Pod| name(pod).starts_with(&growing);
    pods.wait_for(10, |_, pod| phase(pod) == "Running" && is_replica(pod)).await?;
    wait_for_idle(cluster).await;
    let before = cpu(cluster);
    let mut replicas = Vec::new();
    for number in 0..SEQUENTIAL_PODS {
        let count = 11 + number;
        let desired = u32::try_from(count).unwrap_or(u32::MAX);
        let start = Instant::now();
        current = scale(client, current, desired).await?;
        pods.wait_for(count, |_, pod| is_bound(pod) && is_replica(pod)).await?;
        replicas.push(start.elapsed());
        pods.wait_for(count, |_, pod| phase(pod) == "Running" && is_replica(pod)).await?;
    }
    let replica_cpu = (cpu(cluster) - before) / u32::try_from(SEQUENTIAL_PODS).unwrap_or(1);
    Ok(IncrementalCost {
        background,
        pod: Latencies::new(times),
        pod_cpu,
        replica: Latencies::new(replicas),
        replica_cpu,
    })
}

async fn create(client: &Client, deployment: Deployment) -> Result<Deployment, String> {
    let created = client.api::<Deployment>(NAMESPACE).create(deployment).await;
    created.map_err(|error| error.to_string())
}

/// Scales a deployment, retrying on conflicts with its controller's status writes.
async fn scale(
    client: &Client,
    mut current: Deployment,
    replicas: u32,
) -> Result<Deployment, String> {
    let api = client.api::<Deployment>(NAMESPACE);
    let name = current.metadata.clone().unwrap_or_default().name;
    loop {
        current.spec.get_or_insert_default().replicas = Some(replicas);
        match api.update(current).await {
            Err(boss_client::Error::Conflict { .. }) => {
                current = api.get(&name).await.map_err(|error| error.to_string())?;
            }
            written => return written.map_err(|error| error.to_string()),
        }
    }
}

/// The latest event of each pod since the watch began.
struct PodWatch {
    watch: Watch,
    latest: HashMap<String, (EventKind, Pod)>,
}

impl PodWatch {
    async fn watch(client: &Client) -> Result<Self, String> {
        let mut watch = client.watch(Query::all(Kind::Pod).in_namespace(NAMESPACE));
        // Skip the initial list.
        watch.next().await.map_err(|error| error.to_string())?;
        Ok(Self { watch, latest: HashMap::new() })
    }

    /// Waits until `count` pods match the predicate.
    async fn wait_for(
        &mut self,
        count: usize,
        mut matches: impl FnMut(EventKind, &Pod) -> bool,
    ) -> Result<(), String> {
        let known = self.latest.iter().filter(|(_, (kind, pod))| matches(*kind, pod));
        let mut found: HashSet<String> = known.map(|(name, _)| name.clone()).collect();
        while found.len() < count {
            let next = tokio::time::timeout(STEP_TIMEOUT, self.watch.next()).await;
            let item =
                next.map_err(|_| format!("timed out with {} of {count} pods", found.len()))?;
            let Item::Event { kind, object, .. } = item.map_err(|error| error.to_string())? else {
                continue;
            };
            let Ok(pod) = Pod::try_from_object(object) else { continue };
            if matches(kind, &pod) {
                found.insert(name(&pod).to_owned());
            }
            self.latest.insert(name(&pod).to_owned(), (kind, pod));
        }
        Ok(())
    }
}

fn name(pod: &Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| &metadata.name)
}

fn is_bound(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| !spec.node_name.is_empty())
}

fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().map_or("", |status| &status.phase)
}

/// Waits until the servers have finished the snapshots and paced plans that follow a burst, which
/// would count toward the next measurement. Servers with many nodes are never that idle.
pub(super) async fn wait_for_idle(cluster: &Cluster) {
    const WINDOW: Duration = Duration::from_secs(2);
    const WINDOWS_MAX: usize = 30;
    for _ in 0..WINDOWS_MAX {
        let before = cpu(cluster);
        tokio::time::sleep(WINDOW).await;
        if cpu(cluster).saturating_sub(before) < WINDOW / 5 {
            return;
        }
    }
}

/// The servers' total CPU time so far.
fn cpu(cluster: &Cluster) -> Duration {
    let servers = cluster.server_ids().filter_map(|id| cluster.server(id));
    servers.map(|server| proc::cpu_time(server.id().pid)).sum()
}

impl fmt::Display for SchedulingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "a deployment of {} replicas on simulated nodes\n{}",
            self.replicas, self.environment
        )?;
        for (label, times) in [
            ("created to the last binding, by server timestamps", &self.scheduled),
            ("create sent to the last binding seen", &self.observed),
            ("create sent to all Running", &self.running),
        ] {
            writeln!(f, "{label:<52} {}", Latencies::new(times.clone()))?;
        }
        for point in &self.growth {
            writeln!(f, "with {} existing pods, until one more is bound", point.background)?;
            let cpu = |time: Duration| time.as_secs_f64() * 1_000.0;
            let pod = cpu(point.pod_cpu);
            writeln!(f, "  a pod      {}  server CPU {pod:.1} ms each", point.pod)?;
            let replica = cpu(point.replica_cpu);
            writeln!(f, "  a replica  {}  server CPU {replica:.1} ms each", point.replica)?;
        }
        Ok(())
    }
}
