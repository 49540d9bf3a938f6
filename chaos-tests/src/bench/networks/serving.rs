//! One nginx on three hosts, under load from wrk: without a container, behind a published port of a pod, and behind one of
//! docker.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use super::place;
use crate::{
    bench::{
        peers::{Docker, output_of, run_to_end},
        starts::{Starts, sleeper},
    },
    binaries,
    bossctl_run::Bossctl,
    cluster::Cluster,
    http,
    net::Host,
    process::Process,
};

const IMAGE: &str = "localhost/servers:latest";
const PORT: u32 = 8080;
/// One process, so that wrk has the other core.
const SERVE: &str = "echo 'user root; daemon off; master_process off; pid /tmp/pid; error_log stderr; events {} \
    http { access_log off; keepalive_requests 1000000; server { listen 8080; return 200 hello; } }' > /tmp/nginx.conf \
    && exec nginx -c /tmp/nginx.conf";
const SECONDS: &str = "3s";

/// Which of the hosts for clients docker has, and which the plain process.
pub(super) const OF_DOCKER: usize = 0;
const BARE: usize = 1;

/// What wrk says of one run.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Load {
    per_second: f64,
    p99_ms: f64,
}

/// The lines of a table.
pub(super) async fn measure(
    cluster: &Cluster,
    docker: &Docker,
    rounds: usize,
) -> Result<Vec<String>, String> {
    if rounds == 0 {
        return Ok(Vec::new());
    }
    let archive = binaries::find_tool("tools/servers.tar").display().to_string();
    let mut starts = Starts::watch(cluster).await?;
    serve_in_pod(cluster, &archive).await?;
    docker.call(&["load", "--input", &archive]).await?;
    let published = format!("{PORT}:{PORT}");
    docker
        .call(&["run", "-d", "--name", "web", "-p", &published, IMAGE, "sh", "-c", SERVE])
        .await?;
    let _bare = serve_bare(cluster, docker).await?;
    let sides = [
        ("no container", Host::client(BARE)),
        ("pod", Host::node(0)),
        ("docker", Host::client(OF_DOCKER)),
    ];
    for (_, host) in sides {
        let address = format!("{}:{PORT}", host.address());
        cluster.wait("nginx answers", async || http::get_status(&address, "/").await).await;
    }
    let mut lines = Vec::new();
    for (from, is_local) in [("another host", false), ("127.0.0.1", true)] {
        let mut loads = sides.map(|_| Vec::new());
        for round in 0..rounds {
            // Each is the first in its turn.
            for side in (0..sides.len()).map(|side| (side + round) % sides.len()) {
                loads[side].push(load(cluster, sides[side].1, is_local).await?);
            }
        }
        lines.push(format!("nginx from {from}, 64 connections, medians of {rounds} rounds"));
        lines.extend(sides.iter().zip(&loads).map(|((name, _), own)| line(name, own, &loads[0])));
    }
    docker.call(&["rm", "--force", "web"]).await?;
    starts.delete(&["web".to_owned()]).await?;
    Ok(lines)
}

async fn serve_in_pod(cluster: &Cluster, archive: &str) -> Result<(), String> {
    Bossctl::of(cluster).succeed(&["image", "import", archive]).await;
    let mut pod = sleeper("web", "nat");
    for container in &mut pod.spec.get_or_insert_default().containers {
        IMAGE.clone_into(&mut container.image);
        container.command = ["sh", "-c", SERVE].map(str::to_owned).into();
        container.ports = vec![boss_proto::v1::ContainerPort {
            container_port: PORT,
            host_port: PORT,
            ..Default::default()
        }];
    }
    cluster.admin().create(pod).await.map(drop).map_err(|status| status.to_string())
}

/// The same files, as a plain process of its host.
async fn serve_bare(cluster: &Cluster, docker: &Docker) -> Result<Process, String> {
    let root = cluster.folder().join("bare");
    let files = cluster.folder().join("bare.tar");
    docker.call(&["export", "--output", &files.display().to_string(), "web"]).await?;
    let host = place(cluster, Host::client(BARE))?;
    let started = async {
        fs::create_dir_all(&root)?;
        run_to_end(Command::new("tar").arg("-xf").arg(&files).arg("-C").arg(&root)).await?;
        let mut command = host.command(Path::new("chroot"));
        command.arg(&root).args(["sh", "-c", SERVE]).stdin(Stdio::null());
        Process::spawn(&mut command)
    };
    started.await.map_err(|error| error.to_string())
}

async fn load(cluster: &Cluster, host: Host, is_local: bool) -> Result<Load, String> {
    let (mut command, address) = match is_local {
        true => (place(cluster, host)?.command(Path::new("wrk")), "127.0.0.1".to_owned()),
        false => (Command::new("wrk"), host.address().to_string()),
    };
    command.args(["--threads", "1", "--connections", "64", "--latency", "--duration", SECONDS]);
    let said = output_of(command.arg(format!("http://{address}:{PORT}/"))).await;
    let said = said.map_err(|error| format!("{error}; on Debian: apt-get install wrk"))?;
    read(&said).ok_or_else(|| format!("wrk met errors, or was not understood:\n{said}"))
}

fn read(said: &str) -> Option<Load> {
    if said.contains("Socket errors") || said.contains("Non-2xx") {
        return None;
    }
    let after = |word| said.lines().find_map(|line| line.trim().strip_prefix(word)).map(str::trim);
    let p99 = after("99%")?;
    let units = [("us", 0.001), ("ms", 1.0), ("s", 1_000.0)];
    let (number, ms) = units.iter().find_map(|(unit, ms)| Some((p99.strip_suffix(unit)?, ms)))?;
    let per_second = after("Requests/sec:")?.parse().ok()?;
    Some(Load { per_second, p99_ms: number.parse::<f64>().ok()? * ms })
}

fn line(name: &str, own: &[Load], bare: &[Load]) -> String {
    let rate = median(own.iter().map(|load| load.per_second));
    let p99 = median(own.iter().map(|load| load.p99_ms));
    let ratio = median(own.iter().zip(bare).map(|(own, bare)| own.per_second / bare.per_second));
    format!("  {name:<14} {rate:>8.0} a second  {ratio:.2} of no container  p99 {p99:.2} ms")
}

fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    let mut numbers: Vec<f64> = numbers.collect();
    numbers.sort_by(f64::total_cmp);
    numbers.get(numbers.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_counts_in_any_unit_but_not_with_errors() {
        let said =
            |p99: &str, more: &str| read(&format!("   99%  {p99}\n{more}Requests/sec: 7.5\n"));
        assert_eq!(said("500.00us", ""), Some(Load { per_second: 7.5, p99_ms: 0.5 }));
        assert_eq!(said("1.50s", "").map(|load| load.p99_ms), Some(1_500.0));
        assert_eq!(said("2.00ms", "  Socket errors: connect 3\n"), None);
    }
}
