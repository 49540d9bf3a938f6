//! Benchmarks running `true` in a container through each server, alternating with `docker exec`.

use std::{fmt, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::NAMESPACE,
};
use boss_client::{
    Sandbox,
    sandbox::{self, Command, CommandOptions},
};
use bossctl_bootstrap::dev::shell_image;
use tokio::time::Instant;

use super::{Environment, Latencies, baselines::Docker};

const NAME: &str = "commanded";
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of consecutive runs of each operation. If operations alternated after every run,
/// Docker's background cleanup would distort Boss's measurements.
const RUNS_PER_BATCH: usize = 10;
const ROWS: [&str; 4] =
    ["`true` as a command", "`true` by exec", "stat of a file", "`docker exec true`"];

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The report of the command benchmark.
pub struct CommandsReport {
    environment: Environment,
    lines: Vec<String>,
}

/// Measures `runs` of each kind through each server, using the SDK on an open connection.
pub async fn measure_commands(spec: Spec, runs: usize) -> Result<CommandsReport, String> {
    measure(spec, runs).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize) -> Result<CommandsReport, BoxError> {
    let environment = Environment::capture(spec);
    let cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout())?;
    let cluster = cluster.bring_up().await;
    let leader = cluster.leader().await;
    let mut pod = sandbox::pod(NAMESPACE, NAME, shell_image::NAME, ["sleep", "3600"]);
    for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        "Never".clone_into(&mut container.image_pull_policy);
    }
    Sandbox::create(&cluster.client(leader), pod).await?.wait_ready(READY_TIMEOUT).await?;
    let docker = Docker::start(&cluster.dir().join("docker"), None).await;
    let mut lines: Vec<String> = docker.as_ref().err().cloned().into_iter().collect();
    if let Ok(docker) = &docker {
        docker.run_detached(NAME).await?;
    }
    for id in cluster.server_ids() {
        let sandbox = Sandbox::get(&cluster.client(id), NAMESPACE, NAME).await?;
        let mut times: [Vec<Duration>; 4] = Default::default();
        for _ in 0..runs.div_ceil(RUNS_PER_BATCH) {
            for (row, times) in times.iter_mut().enumerate() {
                // Discard the first run, which opens connections and warms the caches.
                for run in 0..=RUNS_PER_BATCH {
                    let start = Instant::now();
                    if run_operation(row, &sandbox, docker.as_ref().ok()).await? && run > 0 {
                        times.push(start.elapsed());
                    }
                }
            }
        }
        lines.push(format!("server {id}, {}", if id == leader { "leader" } else { "follower" }));
        let latencies_by_row = times.map(Latencies::new);
        let measured =
            ROWS.iter().zip(&latencies_by_row).filter(|(_, latencies)| latencies.count() > 0);
        lines.extend(measured.map(|(label, latencies)| format!("  {label:<22} {latencies}")));
        if let [boss, .., docker_exec] = &latencies_by_row
            && docker_exec.count() > 0
        {
            let ratio = docker_exec.percentile(50).div_duration_f64(boss.percentile(50));
            lines.push(format!("  a command is {ratio:.1} times as fast as `docker exec` (p50)"));
        }
    }
    if let Ok(docker) = &docker {
        docker.call(&["rm", "--force", NAME]).await?;
    }
    Ok(CommandsReport { environment, lines })
}

/// Runs one operation of the given row. Returns `false` if the row is unavailable.
async fn run_operation(
    row: usize,
    sandbox: &Sandbox,
    docker: Option<&Docker>,
) -> Result<bool, BoxError> {
    let command = Command::new(["true"]);
    let succeeded = match (row, docker) {
        (0, _) => sandbox.run_command(command, CommandOptions::default(), 0).await?.success(),
        (1, _) => sandbox.run(command, 0).await?.status.success(),
        (2, _) => sandbox.files().stat("/bin/true").await?.size > 0,
        (_, Some(docker)) => docker.call(&["exec", NAME, "true"]).await.map(|()| true)?,
        (_, None) => return Ok(false),
    };
    if succeeded { Ok(true) } else { Err(format!("{} failed", ROWS[row]).into()) }
}

impl fmt::Display for CommandsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "commands in a container, alternating with Docker\n{}", self.environment)?;
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
