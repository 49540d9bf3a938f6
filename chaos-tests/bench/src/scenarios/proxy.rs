//! Benchmarks small responses through each server's sandbox proxy, alternating with nginx as a
//! reverse proxy and with no proxy. The backend is one nginx on loopback, which counts as a port of
//! a process pod.

use std::{
    error::Error,
    fs,
    process::{Command, Stdio},
    time::Duration,
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    http,
    manifests::{NAMESPACE, shell_pod},
    ports::{self, Port},
    process::Process,
    run_dir,
};
use boss_client::{
    Sandbox,
    proxy::{TARGET_HEADER, TOKEN_HEADER},
};
use nix::sys::signal::Signal;

use super::{
    Environment,
    wrk::{self, Load, median},
};

const POD: &str = "web";
const CONNECTIONS: u32 = 64;
/// Indices into the list of routes.
const DIRECT: usize = 0;
const NGINX: usize = 1;

type BenchResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// An nginx process that is stopped on drop.
struct Nginx {
    process: Process,
    port: Port,
}

/// One route to the backend.
struct Route {
    name: String,
    address: String,
    /// The results of each round, with many connections and with one.
    loads: Vec<(Load, Load)>,
}

/// Runs the benchmark and returns its table.
pub async fn measure_proxy(spec: Spec, rounds: usize) -> Result<String, String> {
    measure(spec, rounds).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, rounds: usize) -> BenchResult<String> {
    let environment = Environment::capture(spec);
    let mut cluster = Cluster::prepare(spec);
    let proxies = cluster.enable_proxy("");
    let cluster = cluster.bring_up().await;
    let backend = Nginx::start(&cluster, "1", "", "return 200 hello;").await?;
    let upstream = format!(
        "upstream pod {{ server {}; keepalive {CONNECTIONS}; keepalive_requests 100000000; }}",
        backend.address()
    );
    let pass = "proxy_pass http://pod; proxy_http_version 1.1; proxy_set_header Connection \"\";";
    let reverse_proxy = Nginx::start(&cluster, "auto", &upstream, pass).await?;
    let client = cluster.client(1);
    cluster.admin().create(shell_pod(POD, "exec sleep 3600")).await?;
    cluster.wait_for_phase(POD, "Running").await;
    let sandbox = Sandbox::named(&client, NAMESPACE, POD);
    let link = sandbox.url(backend.port.number(), Duration::from_secs(3_600)).await?;
    // Every route gets the same request.
    let headers = [
        format!("{TARGET_HEADER}: {}", link.address),
        format!("{TOKEN_HEADER}: {}", link.token.token),
    ];

    let route = |name: String, address: String| Route { name, address, loads: Vec::new() };
    let mut routes = vec![
        route("no proxy".to_owned(), backend.address()),
        route("nginx".to_owned(), reverse_proxy.address()),
    ];
    let before = client.cluster_status().await?;
    for (id, address) in cluster.server_ids().zip(proxies) {
        let role = if id == before.leader_id { "leader" } else { "follower" };
        routes.push(route(format!("server {id}, {role}"), address.to_string()));
    }
    let count = routes.len();
    for round in 0..rounds {
        // Rotate the order, so that each route goes first equally often.
        for index in (0..count).map(|index| (index + round) % count) {
            let address = &routes[index].address;
            let loads =
                (load(address, &headers, CONNECTIONS).await?, load(address, &headers, 1).await?);
            routes[index].loads.push(loads);
        }
    }
    let elections = client.cluster_status().await?.term - before.term;
    let lines: String = routes.iter().map(|route| format_row(route, &routes)).collect();
    Ok(format!(
        "small responses with a link's token: rate with {CONNECTIONS} connections, latency with one; medians of {rounds} rounds\n\
         {environment}\n{lines}elections during the run: {elections}\n"
    ))
}

async fn load(address: &str, headers: &[String], connections: u32) -> Result<Load, String> {
    let mut command = Command::new("wrk");
    command.args(headers.iter().flat_map(|header| ["--header", header.as_str()]));
    wrk::run(command, connections, &format!("http://{address}/")).await
}

fn format_row(route: &Route, all: &[Route]) -> String {
    let paired_with = |other: usize| route.loads.iter().zip(&all[other].loads);
    let rate = median(route.loads.iter().map(|(many, _)| many.per_second));
    let p99 = median(route.loads.iter().map(|(many, _)| many.p99_ms));
    let ratio =
        median(paired_with(NGINX).map(|(sample, nginx)| sample.0.per_second / nginx.0.per_second));
    let added =
        median(paired_with(DIRECT).map(|(sample, direct)| sample.1.p50_ms - direct.1.p50_ms));
    format!(
        "  {:<20} {rate:>8.0} per second  {ratio:.2} of nginx  p99 {p99:>6.2} ms  adds {added:.3} ms (p50)\n",
        route.name
    )
}

impl Nginx {
    async fn start(
        cluster: &Cluster,
        workers: &str,
        upstream: &str,
        location: &str,
    ) -> BenchResult<Self> {
        let port = ports::reserve(&run_dir::root().join("ports"))?;
        let number = port.number();
        let config = cluster.dir().join(format!("nginx-{number}.conf"));
        let text = format!(
            "daemon off; worker_processes {workers}; pid nginx-{number}.pid; error_log stderr; events {{}} \
             http {{ access_log off; keepalive_requests 100000000; {upstream} \
             server {{ listen 127.0.0.1:{number} reuseport; location / {{ {location} }} }} }}"
        );
        fs::write(&config, text)?;
        let mut command = Command::new("nginx");
        command.arg("-p").arg(cluster.dir()).arg("-c").arg(&config).stdin(Stdio::null());
        let process = Process::spawn(&mut command)
            .map_err(|error| format!("nginx: {error}; on Debian: apt-get install nginx-light"))?;
        let nginx = Self { process, port };
        let address = nginx.address();
        cluster.wait("nginx responds", async || http::get_status(&address, "/").await).await;
        Ok(nginx)
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.number())
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.process.signal(Signal::SIGTERM);
        let _ = self.process.wait_blocking();
    }
}
