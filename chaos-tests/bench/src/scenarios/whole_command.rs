//! Benchmarks `bossctl run --rm IMAGE true` against `docker run --rm IMAGE true` in alternating
//! runs, each from process start to exit.

use std::{
    io::{self, Seek},
    process::{Command, Stdio},
    time::Duration,
};

use boss_chaos_tests::{
    binaries,
    cluster::{Cluster, WAIT_TIMEOUT},
    machine::without_boss_variables,
    manifests::NAMESPACE,
    process::{Exit, Process},
    wait,
};
use boss_client::Query;
use boss_proto::kind::Kind;
use bossctl_bootstrap::dev::shell_image;
use tokio::time::Instant;

use super::{Latencies, baselines::Docker};

/// The durations of both commands. Docker's are empty if it is unavailable.
pub(super) struct EndToEndRuns {
    boss: Latencies,
    docker: Latencies,
}

impl EndToEndRuns {
    /// Runs both commands with the same options, after one warm-up run of each.
    pub(super) async fn measure(
        cluster: &Cluster,
        docker: Option<&Docker>,
        options: &[&str],
        runs: usize,
    ) -> Result<Self, String> {
        let args = [&["run", "--rm"], options, &[shell_image::NAME, "true"]].concat();
        let mut boss = Vec::new();
        let mut docker_times = Vec::new();
        for _ in 0..=runs {
            let command = bossctl(cluster, &args)?;
            boss.push(time_to_exit(command).await.map_err(|error| error.to_string())?);
            wait_for_cleanup(cluster).await?;
            if let Some(docker) = docker {
                docker_times.push(
                    time_to_exit(docker.command(&args)).await.map_err(|error| error.to_string())?,
                );
            }
        }
        let without_warm_up =
            |times: Vec<Duration>| Latencies::new(times.into_iter().skip(1).collect());
        Ok(Self { boss: without_warm_up(boss), docker: without_warm_up(docker_times) })
    }

    pub(super) fn rows(&self) -> [(String, Latencies); 2] {
        [
            ("end to end: `bossctl run --rm IMAGE true`".to_owned(), self.boss.clone()),
            ("end to end: `docker run --rm IMAGE true`".to_owned(), self.docker.clone()),
        ]
    }

    /// A line that says how many times faster Boss is than Docker.
    pub(super) fn ratio(&self) -> Option<String> {
        let ratio = self.docker.percentile(50).div_duration_f64(self.boss.percentile(50));
        (self.docker.count() > 0).then(|| format!("end to end, Docker p50 / Boss p50: {ratio:.1}"))
    }
}

/// A `bossctl` command with the cluster's context.
pub(super) fn bossctl(cluster: &Cluster, args: &[&str]) -> Result<Command, String> {
    let mut command = Command::new(binaries::find("bossctl").map_err(|error| error.to_string())?);
    without_boss_variables(&mut command)
        .env("BOSS_CONFIG", cluster.layout().context_path())
        .env("HOME", cluster.dir())
        .args(args);
    Ok(command)
}

/// Waits until the pod is deleted, so that the node's cleanup does not slow down Docker's run.
pub(super) async fn wait_for_cleanup(cluster: &Cluster) -> Result<(), String> {
    let client = cluster.client(1);
    let pods = Query::all(Kind::Pod).in_namespace(NAMESPACE).labels("!boss.dev/warm");
    let gone = wait::until("the pod is deleted", WAIT_TIMEOUT, async || {
        let remaining = client.list(&pods).await.map_err(|error| error.to_string())?;
        wait::holds(remaining.objects.is_empty(), "the pod still exists")
    });
    gone.await.map_err(|error| error.to_string())
}

pub(super) async fn time_to_exit(mut command: Command) -> io::Result<Duration> {
    let mut errors = tempfile::tempfile()?;
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors.try_clone()?);
    let start = Instant::now();
    let process = Process::spawn(&mut command)?;
    // `Process::wait` polls, which is too coarse here.
    let exited =
        boss_base::tasks::spawn_blocking(move || (process.wait_blocking(), start.elapsed()));
    match exited.await.map_err(io::Error::other)? {
        (Exit::Code(0), elapsed) => Ok(elapsed),
        (exit, _) => {
            errors.rewind()?;
            let stderr = io::read_to_string(errors)?;
            Err(io::Error::other(format!("{command:?} ended with {exit:?}: {stderr}")))
        }
    }
}
