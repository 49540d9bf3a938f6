//! Benchmarks containers against runc and Docker in alternating runs: a single start, a complete
//! `run --rm`, many concurrent starts, and image pulls.

mod image;
mod pulls;

use std::fmt;

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    proc,
    registry::{Registry, RegistryAuth},
};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::{
    Environment, Latencies,
    baselines::{Docker, Runc},
    starts::{PodStarter, helper_pids},
    whole_command::EndToEndRuns,
};

/// The parameters of the container benchmark.
#[derive(Debug, Clone, Copy)]
pub struct ContainerLoad {
    /// The number of sequential starts.
    pub runs: usize,
    /// The number of concurrent starts.
    pub concurrent: usize,
    /// The unpacked sizes of the images to pull, in megabytes. Empty to skip pulls.
    pub pulls: &'static [usize],
}

/// The report of the container benchmark.
pub struct ContainersReport {
    environment: Environment,
    rows: Vec<(String, Latencies)>,
    notes: Vec<String>,
}

/// Runs the benchmark on a new cluster and, if Docker is installed, a private Docker daemon.
pub async fn measure_containers(
    spec: Spec,
    load: ContainerLoad,
) -> Result<ContainersReport, String> {
    let environment = Environment::capture(spec);
    let registry = match load.pulls {
        [] => None,
        _ => Some(
            Registry::start(RegistryAuth::Anonymous).await.map_err(|error| error.to_string())?,
        ),
    };
    let cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout()).map_err(|error| error.to_string())?;
    if let Some(registry) = &registry {
        registry.configure_nodes(&cluster).map_err(|error| error.to_string())?;
    }
    let cluster = cluster.bring_up().await;
    let docker = Docker::start(&cluster.dir().join("docker"), None).await;
    let mut report = ContainersReport { environment, rows: Vec::new(), notes: Vec::new() };
    report.notes.extend(docker.as_ref().err().cloned());
    let docker = docker.ok();
    report.measure_starts(&cluster, docker.as_ref(), load.runs).await?;
    let options = ["--network", "none"];
    let end_to_end = EndToEndRuns::measure(&cluster, docker.as_ref(), &options, load.runs).await?;
    report.rows.extend(end_to_end.rows());
    report.notes.extend(end_to_end.ratio());
    report.measure_concurrent(&cluster, docker.as_ref(), load.concurrent).await?;
    if let Some(registry) = &registry {
        for megabytes in load.pulls {
            let pulled = pulls::measure(&cluster, registry, docker.as_ref(), *megabytes).await?;
            report.rows.extend(pulled.rows);
            report.notes.extend(pulled.notes);
        }
    }
    Ok(report)
}

impl ContainersReport {
    async fn measure_starts(
        &mut self,
        cluster: &Cluster,
        docker: Option<&Docker>,
        runs: usize,
    ) -> Result<(), String> {
        let mut starts = PodStarter::watch(cluster).await?;
        let runc = Runc::prepare(&cluster.dir().join("runc")).await;
        self.notes.extend(runc.as_ref().err().cloned());
        let mut boss_starts = Vec::new();
        let mut by_runc = Vec::new();
        let mut by_docker = Vec::new();
        for run in 0..runs {
            boss_starts.push(starts.start_one(&format!("one-{run}"), "none").await?);
            if let Ok(runc) = &runc {
                by_runc.push(runc.run(&format!("one-{run}")).await?);
            }
            if let Some(docker) = docker {
                by_docker.push(docker.run("none").await?);
            }
        }
        let on_node = boss_starts.iter().map(|started| started.on_node).collect();
        let observed = boss_starts.iter().map(|started| started.observed).collect();
        self.rows.extend([
            ("start on the node: image found to running".to_owned(), Latencies::new(on_node)),
            ("start on the node: `runc run` to first output".to_owned(), Latencies::new(by_runc)),
            ("whole cluster: create to Running seen".to_owned(), Latencies::new(observed)),
            ("`docker run` to first output".to_owned(), Latencies::new(by_docker)),
        ]);
        Ok(())
    }

    async fn measure_concurrent(
        &mut self,
        cluster: &Cluster,
        docker: Option<&Docker>,
        count: usize,
    ) -> Result<(), String> {
        let mut starts = PodStarter::watch(cluster).await?;
        let names: Vec<String> = (0..count).map(|number| format!("many-{number}")).collect();
        let elapsed = starts.start_many(&names, "none").await?;
        self.rows.push((format!("{count} at once, all Running"), Latencies::new(vec![elapsed])));
        self.record_memory("monitor and init", &helper_pids(cluster), count);
        starts.delete(&names).await?;
        if let Some(docker) = docker {
            let start = Instant::now();
            try_join_all(names.iter().map(|name| docker.run_detached(name))).await?;
            let elapsed = Latencies::new(vec![start.elapsed()]);
            self.rows.push((format!("{count} at once with `docker run -d`"), elapsed));
            self.record_memory("containerd-shim", &docker.shims(), count);
            let names = names.iter().map(String::as_str);
            docker.call(&["rm", "--force"].into_iter().chain(names).collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    fn record_memory(&mut self, label: &str, pids: &[i32], containers: usize) {
        let kib_per_container = |bytes: u64| bytes / 1024 / containers.max(1) as u64;
        let shared = kib_per_container(pids.iter().map(|pid| proc::proportional_bytes(*pid)).sum());
        self.notes.push(format!(
            "{label}, {} processes: {shared} KiB for each container (PSS)",
            pids.len()
        ));
    }
}

impl fmt::Display for ContainersReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "containers compared with runc and Docker, in alternating runs\n{}",
            self.environment
        )?;
        for (label, latencies) in self.rows.iter().filter(|(_, latencies)| latencies.count() > 0) {
            writeln!(f, "{label:<48} {latencies}")?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "{note}"))
    }
}
