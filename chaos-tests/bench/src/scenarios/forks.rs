//! Benchmarks forking a container with modified files, until the last copy responds. Compares it
//! with starting as many new containers, and with `docker commit` plus as many `docker run`.

use std::{fmt, fs, path::Path, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    manifests::NAMESPACE,
    snapshots::{shell, sleeper},
    wait,
};
use boss_client::Sandbox;
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{Environment, Latencies, baselines::Docker};

const MEGABYTES: u64 = 100;
/// The interval between attempts to run a command in a copy.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const ROWS: [&str; 4] = [
    "fork: the call returns",
    "fork: all copies respond",
    "new containers: all respond",
    "`docker commit`, `docker run`",
];

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The report of the fork benchmark.
pub struct ForksReport {
    environment: Environment,
    count: usize,
    /// The samples for each of [`ROWS`].
    times: [Vec<Duration>; 4],
    /// The maximum growth of the node's state directory while the copies ran.
    disk_growth_bytes: u64,
    /// The reason that Docker was skipped.
    note: Option<String>,
}

/// Measures `runs` forks into `count` copies, each after writing new random data.
pub async fn measure_forks(spec: Spec, runs: usize, count: usize) -> Result<ForksReport, String> {
    measure(spec, runs, count).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize, count: usize) -> Result<ForksReport, BoxError> {
    let environment = Environment::capture(spec);
    let cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout())?;
    let cluster = cluster.bring_up().await;
    let client = cluster.client_at(cluster.leader().await).await;
    let docker = Docker::start(&cluster.dir().join("docker"), None).await;
    let pod = |name: &str| sleeper(name, shell_image::NAME, cluster.node_name(0));
    let source = Sandbox::create(&client, pod("source")).await?;
    source.wait_ready(WAIT_TIMEOUT).await?;
    let write = format!("busybox dd if=/dev/urandom of=/data bs=1M count={MEGABYTES} conv=fsync");
    let mut times: [Vec<Duration>; 4] = Default::default();
    let mut disk_growth_bytes: u64 = 0;
    for run in 0..runs {
        shell(&source, &write).await?;
        let before = state_bytes(&cluster);
        let start = Instant::now();
        let forks = source.fork(count).await?;
        times[0].push(start.elapsed());
        try_join_all(forks.iter().map(|fork| run_when_started(fork, "test -s /data"))).await?;
        times[1].push(start.elapsed());
        disk_growth_bytes = disk_growth_bytes.max(state_bytes(&cluster).saturating_sub(before));
        try_join_all(forks.iter().map(|fork| fork.remove(Some(0)))).await?;
        let is_clean = async || {
            let snapshots = cluster.admin().list::<v1::PodSnapshot>(NAMESPACE).await;
            let is_gone = snapshots.is_ok_and(|(snapshots, _)| snapshots.is_empty());
            wait::holds(
                is_gone && state_bytes(&cluster) < before + (MEGABYTES << 19),
                "the snapshot still exists",
            )
        };
        cluster.wait("the temporary snapshot is gone", is_clean).await;

        let start = Instant::now();
        let new = (0..count).map(|number| Sandbox::create(&client, pod(&format!("new-{number}"))));
        let new = try_join_all(new).await?;
        try_join_all(new.iter().map(|sandbox| run_when_started(sandbox, "true"))).await?;
        times[2].push(start.elapsed());
        try_join_all(new.iter().map(|sandbox| sandbox.remove(Some(0)))).await?;

        if let Ok(docker) = &docker {
            times[3].push(fork_with_docker(docker, &format!("source-{run}"), &write, count).await?);
        }
    }
    source.remove(Some(0)).await?;
    Ok(ForksReport { environment, count, times, disk_growth_bytes, note: docker.err() })
}

/// Runs a script in the sandbox as soon as it has started.
async fn run_when_started(sandbox: &Sandbox, script: &str) -> Result<(), BoxError> {
    sandbox.wait_started().await?;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match shell(sandbox, script).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            // The node's limit on concurrent commands was reached.
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn fork_with_docker(
    docker: &Docker,
    name: &str,
    write: &str,
    count: usize,
) -> Result<Duration, BoxError> {
    docker.run_detached(name).await?;
    docker.call(&["exec", name, "sh", "-c", write]).await?;
    let start = Instant::now();
    docker.call(&["commit", name, name]).await?;
    let run = ["run", "--network", "none", "--entrypoint", "sh", name, "-c", "test -s /data"];
    try_join_all((0..count).map(|_| docker.call(&run))).await?;
    let elapsed = start.elapsed();
    docker.call(&["rm", "--force", name]).await?;
    docker.call(&["container", "prune", "--force"]).await?;
    docker.call(&["rmi", name]).await?;
    Ok(elapsed)
}

fn state_bytes(cluster: &Cluster) -> u64 {
    tree_bytes(&cluster.node_state_dir(0))
}

fn tree_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => tree_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries.map(bytes).sum()
}

impl fmt::Display for ForksReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { environment, count, .. } = self;
        write!(f, "{count} copies of a container that has written {MEGABYTES} MiB\n{environment}")?;
        for (row, times) in ROWS.iter().zip(&self.times).filter(|(_, times)| !times.is_empty()) {
            write!(f, "\n{row:<38}{}", Latencies::new(times.clone()))?;
        }
        write!(f, "\non the node's disk for all copies: {} MiB", self.disk_growth_bytes >> 20)?;
        self.note.iter().try_for_each(|note| write!(f, "\n{note}"))
    }
}
