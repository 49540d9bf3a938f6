//! Benchmarks the Docker Engine API of `bossctl serve` against dockerd, with the same clients.

use boss_chaos_tests::{
    cluster::{Isolation, Placement, Spec},
    docker::{Docker, IMAGE},
    net,
};

use super::{Environment, baselines};

/// The rows of the report, as `docker_clients.py` names them.
const WORKLOADS: [&str; 6] = ["cli-run", "cli-exec", "py-run", "py-exec", "compose", "py-burst"];

/// Measures each workload in `runs` alternating runs. Needs root.
pub fn measure_docker(spec: Spec, runs: usize) -> Result<String, String> {
    let placement = Placement::Isolated(Isolation { clients: 1, ..Isolation::default() });
    let spec = Spec { placement, ..spec };
    let measured = net::in_new_namespaces(async || measure(spec, runs).await);
    measured.map_err(|error| error.to_string())?
}

async fn measure(spec: Spec, runs: usize) -> Result<String, String> {
    let mut report = format!("Docker clients\n{}\n", Environment::capture(spec));
    let boss = Docker::start(spec).await;
    let host = boss.cluster.network().and_then(|network| network.namespace(net::Host::client(0)));
    let dockerd = baselines::Docker::start(&boss.cluster.dir().join("d"), host).await?;
    let (script, runs) = (include_str!("docker_clients.py"), runs.to_string());
    for workload in WORKLOADS {
        report +=
            &boss.python.succeed(&["-c", script, workload, &runs, IMAGE, &dockerd.socket]).await;
    }
    Ok(report)
}
