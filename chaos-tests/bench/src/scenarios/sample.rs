//! One round of the operations that `boss-bench compare` tracks. None of them needs another system.

use std::{error::Error, fs, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Isolation, Placement, Spec, WAIT_TIMEOUT},
    manifests::NAMESPACE,
    net, pools,
    serve::Serve,
    snapshots::sleeper,
};
use boss_client::{DeleteOptions, Query, Sandbox};
use boss_proto::{kind::Kind, v1::Pod};
use bossctl_bootstrap::dev::shell_image;
use serde_json::json;
use tokio::time::Instant;

use super::{Latencies, SchedulingLoad, compat_apis, measure_scheduling, pod_start, whole_command};
use crate::{
    compare::{Cost, Sample},
    versus,
};

/// The number of runs of each single-sandbox operation.
const RUNS: usize = 20;
/// The same for the shortest operations, of which 20 runs take too few clock ticks to be compared.
const SHORT_RUNS: usize = 100;
/// The same for deployments. Their times vary by a third, so a median of few runs is too noisy.
const DEPLOYMENT_RUNS: usize = 11;
const POOL_SIZE: u32 = 2;
/// The unit of `/proc/stat`.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// The machine is idle if it uses at most a tenth of one core in this time.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

type BoxError = Box<dyn Error + Send + Sync>;

/// Measures each operation on clusters of three servers. Needs root.
pub async fn sample() -> Result<Sample, BoxError> {
    let measure = || net::in_new_namespaces(async || measure_sandboxes().await);
    let mut sample = tokio::task::block_in_place(measure)??;
    let scheduling = Box::pin(measure_cost(async {
        // This load saturates a small machine, where shorter timeouts would measure elections.
        let spec = Spec { servers: 3, nodes: 100, profile: "slow-disk", ..Spec::default() };
        let load = SchedulingLoad { replicas: 1_000, rounds: DEPLOYMENT_RUNS, background: vec![] };
        Ok(measure_scheduling(spec, load).await?.binding_times())
    }));
    sample.push(("1,000 replicas bound to 100 nodes".to_owned(), scheduling.await?));
    sample.push(("one write of 256 clients".to_owned(), versus::write_cost(256).await));
    Ok(sample)
}

async fn measure_sandboxes() -> Result<Sample, BoxError> {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers: 3, nodes: 1, placement, ..Spec::default() });
    shell_image::preload(cluster.layout())?;
    use_first_server(&cluster)?;
    cluster.isolate_machines(placement).await;
    let cluster = cluster.bring_up().await;
    if cluster.leader().await != 1 {
        cluster.client(1).transfer_leader(Some(1)).await?;
    }
    let serve = Serve::start(&cluster, &["--e2b-image", "localhost/python"]).await;
    compat_apis::import_e2b_image(&cluster).await;
    let e2b = async |concurrency: &[&str]| -> Result<Vec<Duration>, BoxError> {
        let cycles = compat_apis::measure_e2b_cycles(&cluster, &serve, concurrency).await?;
        Ok(cycles.into_iter().map(|(time, _)| time).collect())
    };
    // An unmeasured warm-up, during which the agent detects its providers and fills its caches.
    e2b(&["10"]).await?;
    let costs = [
        ("`bossctl apply` of a pod, until Running", measure_cost(measure_apply(&cluster)).await?),
        ("`bossctl run --rm IMAGE true`", measure_cost(measure_run(&cluster)).await?),
        ("E2B: create, `echo`, kill", measure_cost(e2b(&["1"; RUNS])).await?),
        ("E2B: 100 at once", measure_cost(e2b(&["100"])).await?),
    ];
    let mut sample: Sample = costs.map(|(name, cost)| (name.to_owned(), cost)).into();
    sample.extend(measure_running_sandbox(&cluster).await?);
    Ok(sample)
}

/// Makes the agent and `bossctl` connect to server 1. They would choose a random server, and calls
/// through a follower cost more, which would look like a difference between the builds.
fn use_first_server(cluster: &Cluster) -> Result<(), BoxError> {
    let layout = cluster.layout();
    let nodes = layout.plan().nodes.iter();
    let configs = nodes.map(|node| layout.node_directory(node).join("node.toml"));
    let first = format!("servers = [\"{}\"]", cluster.addresses(1).api);
    for path in configs.chain([layout.context_path()]) {
        let text = fs::read_to_string(&path)?;
        let all = text.lines().find(|line| line.starts_with("servers = "));
        fs::write(&path, text.replace(all.ok_or("a configuration lists no servers")?, &first))?;
    }
    Ok(())
}

/// Measures exec, wake, fork and claim. They go through `bossctl`, so that each build uses its own
/// SDK.
async fn measure_running_sandbox(cluster: &Cluster) -> Result<Sample, BoxError> {
    let bossctl = async |args: &[&str]| -> Result<Duration, BoxError> {
        Ok(whole_command::time_to_exit(whole_command::bossctl(cluster, args)?).await?)
    };
    let pod = sleeper("source", shell_image::NAME, cluster.node_name(0));
    Sandbox::create(&cluster.client(1), pod).await?.wait_ready(WAIT_TIMEOUT).await?;
    cluster.admin().create(pools::pool("warm", POOL_SIZE)).await?;
    pools::wait_for(cluster, "warm", POOL_SIZE, 0).await;

    let exec = async |_| bossctl(&["exec", "source", "--", "true"]).await;
    let wake = async |run| {
        bossctl(&["suspend", "source"]).await?;
        Ok(bossctl(&["resume", "source"]).await? + exec(run).await?)
    };
    let fork = async |_| bossctl(&["fork", "source"]).await;
    let claim = async |run| {
        pools::wait_for(cluster, "warm", POOL_SIZE, run).await;
        bossctl(&["run", "--detach", "--pool", "warm"]).await
    };
    let costs = [
        ("`bossctl exec POD true`", measure_repeatedly(SHORT_RUNS, &exec).await?),
        ("`bossctl resume`, then `exec`", measure_repeatedly(SHORT_RUNS, wake).await?),
        ("`bossctl fork`", measure_repeatedly(RUNS, fork).await?),
        ("`bossctl run --detach --pool`", measure_repeatedly(RUNS, claim).await?),
    ];
    Ok(costs.map(|(name, cost)| (name.to_owned(), cost)).into())
}

/// Measures several runs of an operation, which gets the number of the run.
async fn measure_repeatedly(
    runs: usize,
    operation: impl AsyncFn(u32) -> Result<Duration, BoxError>,
) -> Result<Cost, BoxError> {
    measure_cost(async {
        let mut times = Vec::new();
        for run in (0..).take(runs) {
            times.push(operation(run).await?);
        }
        Ok(times)
    })
    .await
}

async fn measure_apply(cluster: &Cluster) -> Result<Vec<Duration>, BoxError> {
    let client = cluster.client(1);
    let mut watch = client.watch(Query::all(Kind::Pod).in_namespace(NAMESPACE));
    // The first item is the initial list.
    watch.next().await?;
    let file = cluster.dir().join("pod.json").display().to_string();
    let mut times = Vec::new();
    for number in 0..RUNS {
        let name = format!("applied-{number}");
        // The tag `latest` would otherwise be pulled, and the image is in no registry.
        let container = json!({
            "name": "main", "image": shell_image::NAME, "imagePullPolicy": "Never",
            "command": ["sleep", "300"],
        });
        let manifest = json!({
            "apiVersion": "boss.dev/v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"containers": [container], "terminationGracePeriodSeconds": 0},
        });
        fs::write(&file, manifest.to_string())?;
        let start = Instant::now();
        whole_command::time_to_exit(whole_command::bossctl(cluster, &["apply", "-f", &file])?)
            .await?;
        pod_start::next_pod(&mut watch, &name, |_, pod| pod_start::phase(pod) == "Running").await;
        times.push(start.elapsed());
        client.api::<Pod>(NAMESPACE).delete(&name, &DeleteOptions::default()).await?;
        whole_command::wait_for_cleanup(cluster).await?;
    }
    Ok(times)
}

async fn measure_run(cluster: &Cluster) -> Result<Vec<Duration>, BoxError> {
    let mut times = Vec::new();
    for _ in 0..RUNS {
        let command = whole_command::bossctl(cluster, &["run", "--rm", shell_image::NAME, "true"])?;
        times.push(whole_command::time_to_exit(command).await?);
        whole_command::wait_for_cleanup(cluster).await?;
    }
    Ok(times)
}

/// Returns the median of the durations that `series` returns, and the mean CPU time per operation.
async fn measure_cost(
    series: impl Future<Output = Result<Vec<Duration>, BoxError>>,
) -> Result<Cost, BoxError> {
    wait_until_idle().await?;
    let before = machine_cpu()?;
    let times = Latencies::new(series.await?);
    let cpu = machine_cpu()?.saturating_sub(before) / u32::try_from(times.count())?;
    Ok(Cost { time: times.percentile(50), cpu })
}

/// Waits for the self-tests of providers and for the teardown of earlier sandboxes, whose CPU time
/// would be charged to the next operation.
async fn wait_until_idle() -> Result<(), BoxError> {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    loop {
        let before = machine_cpu()?;
        tokio::time::sleep(IDLE_PERIOD).await;
        if machine_cpu()?.saturating_sub(before) <= IDLE_PERIOD / 10 || Instant::now() >= deadline {
            return Ok(());
        }
    }
}

/// The CPU time of the whole machine since boot. Measuring only the servers and the agent would
/// miss monitors, clients and the kernel's teardown of namespaces.
fn machine_cpu() -> Result<Duration, BoxError> {
    let stat = fs::read_to_string("/proc/stat")?;
    let fields = stat.split_whitespace().skip(1).take(7).map(str::parse);
    let [user, nice, system, _idle, _iowait, irq, softirq] =
        fields.collect::<Result<Vec<u32>, _>>()?[..]
    else {
        return Err("/proc/stat has fewer than seven CPU times".into());
    };
    Ok(CLOCK_TICK * (user + nice + system + irq + softirq))
}
