//! Benchmarks opening one more connection to a pod while many are open, alternating with a direct
//! connection, and a request on an open connection of a reverse forward.

use std::{error::Error, fmt, net::Ipv4Addr, thread, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    echo_server::EchoServer,
    manifests::{NAMESPACE, shell_pod},
};
use boss_client::{Client, Sandbox, reverse::Mapping};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::Builder,
    time::Instant,
};

use super::{Environment, Latencies};

const POD: &str = "echo";
/// The concurrency with which the background connections are opened.
const OPEN_CONCURRENCY: usize = 64;

type BenchResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The report of the tunnel benchmark.
pub struct TunnelsReport {
    environment: Environment,
    lines: Vec<String>,
}

/// The timings of one connection, measured from its start.
struct Sample {
    open: Duration,
    first_byte: Duration,
}

/// Starts a cluster with one process pod, and measures through each server in turn.
pub async fn measure_tunnels(
    spec: Spec,
    open: usize,
    runs: usize,
) -> Result<TunnelsReport, String> {
    let environment = Environment::capture(spec);
    let echo = EchoServer::start().map_err(|error| error.to_string())?;
    let cluster = Cluster::start(spec).await;
    let created = cluster.admin().create(shell_pod(POD, "exec sleep 3600")).await;
    created.map_err(|status| status.to_string())?;
    cluster.wait_for_phase(POD, "Running").await;
    let leader = cluster.leader().await;
    let mut lines = Vec::new();
    for id in cluster.server_ids() {
        let role = if id == leader { "leader" } else { "follower" };
        let log = cluster.log_of(&format!("server-{id}"));
        let session = if log.contains("node connected") { "with" } else { "without" };
        lines.push(format!("server {id}, {role}, {session} the node's session; {open} open"));
        let measured = measure(&cluster.client(id), &echo, open, runs).await;
        lines.extend(measured.map_err(|error| format!("through server {id}: {error}"))?);
        lines
            .push("  the same from a single-threaded client, like bossctl port-forward".to_owned());
        let measured = measure_single_threaded(&cluster, id, &echo, open, runs);
        lines.extend(measured.map_err(|error| format!("through server {id}: {error}"))?);
    }
    Ok(TunnelsReport { environment, lines })
}

/// Measures on a single-threaded runtime, which avoids wake-ups between the caller's thread and the
/// workers. Blocks.
fn measure_single_threaded(
    cluster: &Cluster,
    server: u64,
    echo: &EchoServer,
    open: usize,
    runs: usize,
) -> BenchResult<[String; 6]> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let client = {
        let _entered = runtime.enter();
        cluster.client(server)
    };
    let work = move || runtime.block_on(async move { measure(&client, echo, open, runs).await });
    thread::scope(|scope| scope.spawn(work).join()).map_err(|_| "the client panicked")?
}

async fn measure(
    client: &Client,
    echo: &EchoServer,
    open: usize,
    runs: usize,
) -> BenchResult<[String; 6]> {
    let opening =
        stream::iter(0..open).map(|_| client.port_forward(echo.port_forward_request(POD)));
    let _open: Vec<_> = opening.buffer_unordered(OPEN_CONCURRENCY).try_collect().await?;
    let mut tunnelled = Vec::new();
    let mut direct = Vec::new();
    for _ in 0..runs {
        tunnelled.push(sample_tunnel(client, echo).await?);
        direct.push(sample_direct(echo).await?);
    }
    let [reverse, plain] = measure_reverse(client, echo, runs).await?;
    Ok([
        format_row("tunnel, until it is open", tunnelled.iter().map(|sample| sample.open)),
        format_row(
            "tunnel, until a byte is back",
            tunnelled.iter().map(|sample| sample.first_byte),
        ),
        format_row("direct, until it is open", direct.iter().map(|sample| sample.open)),
        format_row("direct, until a byte is back", direct.iter().map(|sample| sample.first_byte)),
        format_row("reverse forward, 1 KiB echo", reverse.into_iter()),
        format_row("direct, 1 KiB echo", plain.into_iter()),
    ])
}

/// Times round trips on two open connections: through a reverse forward, and direct.
async fn measure_reverse(
    client: &Client,
    echo: &EchoServer,
    runs: usize,
) -> BenchResult<[Vec<Duration>; 2]> {
    let port = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let listener = Sandbox::named(client, NAMESPACE, POD).listen(port).await?;
    let mapping: Mapping = format!("{port}:127.0.0.1:{}", echo.port).parse()?;
    let measuring = async {
        let connect = |port: u16| TcpStream::connect((Ipv4Addr::LOCALHOST, port));
        let mut streams = [connect(port).await?, connect(echo.port).await?];
        let mut times = [Vec::new(), Vec::new()];
        let mut request = [0; 1024];
        for run in 0..=runs {
            for (stream, times) in streams.iter_mut().zip(&mut times) {
                let start = Instant::now();
                stream.write_all(&request).await?;
                stream.read_exact(&mut request).await?;
                // The first request also waits for the client to accept the connection.
                times.extend((run > 0).then(|| start.elapsed()));
            }
        }
        BenchResult::Ok(times)
    };
    tokio::select! {
        error = mapping.serve(listener, |_| ()) => Err(error.into()),
        times = measuring => times,
    }
}

async fn sample_tunnel(client: &Client, echo: &EchoServer) -> BenchResult<Sample> {
    let start = Instant::now();
    let (input, mut output) = client.port_forward(echo.port_forward_request(POD)).await?;
    let open = start.elapsed();
    input.write(&b"x"[..]).await;
    output.next().await?.ok_or("the connection closed without a response")?;
    let sample = Sample { open, first_byte: start.elapsed() };
    // Wait for the close, so that it does not slow down the next sample.
    input.finish().await;
    while output.next().await?.is_some() {}
    Ok(sample)
}

async fn sample_direct(echo: &EchoServer) -> BenchResult<Sample> {
    let start = Instant::now();
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, echo.port)).await?;
    let open = start.elapsed();
    stream.write_all(b"x").await?;
    stream.read_u8().await?;
    let sample = Sample { open, first_byte: start.elapsed() };
    stream.shutdown().await?;
    stream.read_to_end(&mut Vec::new()).await?;
    Ok(sample)
}

fn format_row(label: &str, times: impl Iterator<Item = Duration>) -> String {
    let latencies = Latencies::new(times.collect());
    let [p50, p90, p99] = [50, 90, 99].map(|percent| latencies.percentile(percent).as_micros());
    format!(
        "  {label:<30} n {:>5}  p50 {p50:>6}  p90 {p90:>6}  p99 {p99:>6}  µs",
        latencies.count()
    )
}

impl fmt::Display for TunnelsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "one more connection to a pod, alternating with a direct one\n{}",
            self.environment
        )?;
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
