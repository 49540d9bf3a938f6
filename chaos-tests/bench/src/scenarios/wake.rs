//! Benchmarks the time from waking a frozen container to its first response, against the same
//! request to an awake one and against `docker unpause`.

use std::{fmt, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::NAMESPACE,
};
use boss_client::{
    Client, Sandbox,
    sandbox::{self, Command},
};
use boss_proto::{lifetime, v1};
use bossctl_bootstrap::dev::shell_image;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, sleep},
};

use super::{Environment, Latencies, baselines::Docker};

/// The number of containers. They are used in rotation, so that the others become idle in the meantime.
const PODS: usize = 10;
const PORT: u16 = 8080;
/// The pause between measurements, which lets the node report the previous wake-up.
const PAUSE: Duration = Duration::from_millis(50);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const ROWS: [&str; 6] = [
    "idle container: HTTP request",
    "awake container: HTTP request",
    "idle container: `true`",
    "awake container: `true`",
    "suspended container: resume, `true`",
    "`docker unpause`, `docker exec true`",
];

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The report of the wake benchmark.
pub struct WakeReport {
    environment: Environment,
    /// The samples for each of [`ROWS`].
    times: [Vec<Duration>; 6],
    /// The reason that Docker was skipped.
    note: Option<String>,
}

/// Measures `runs` wakes of each kind alternately, using the SDK on an open connection.
pub async fn measure_wake(spec: Spec, runs: usize) -> Result<WakeReport, String> {
    Box::pin(measure(spec, runs)).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize) -> Result<WakeReport, BoxError> {
    let environment = Environment::capture(spec);
    let cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout())?;
    let cluster = cluster.bring_up().await;
    let client = cluster.client_at(cluster.leader().await).await;
    let docker = Docker::start(&cluster.dir().join("docker"), None).await;
    if let Ok(docker) = &docker {
        docker.run_detached("paused").await?;
    }
    let mut idle = Vec::new();
    for number in 0..PODS {
        idle.push(start_http_server(&client, &format!("idle-{number}"), true).await?);
    }
    let paused = start_http_server(&client, "paused", false).await?;
    let mut times: [Vec<Duration>; 6] = Default::default();
    let mut rotation = idle.iter().cycle();
    for _ in 0..runs {
        for (row, sandbox) in [0, 2].into_iter().zip(&mut rotation) {
            let pod = sandbox.pod().await?;
            sandbox.watch_until(&pod, lifetime::suspension).await?;
            for times in &mut times[row..row + 2] {
                sleep(PAUSE).await;
                let start = Instant::now();
                if row == 0 {
                    http_get(sandbox).await?
                } else {
                    run(sandbox).await?
                }
                times.push(start.elapsed());
            }
        }
        paused.suspend().await?;
        sleep(PAUSE).await;
        let start = Instant::now();
        paused.resume().await?;
        run(&paused).await?;
        times[4].push(start.elapsed());
        if let Ok(docker) = &docker {
            docker.call(&["pause", "paused"]).await?;
            let start = Instant::now();
            docker.call(&["unpause", "paused"]).await?;
            docker.call(&["exec", "paused", "true"]).await?;
            times[5].push(start.elapsed());
        }
    }
    for sandbox in idle.iter().chain([&paused]) {
        sandbox.remove(Some(0)).await?;
    }
    Ok(WakeReport { environment, times, note: docker.err() })
}

async fn start_http_server(
    client: &Client,
    name: &str,
    has_idle_policy: bool,
) -> Result<Sandbox, BoxError> {
    let command =
        ["busybox", "httpd", "-f", "-p", &PORT.to_string(), "-h", "/etc"].map(str::to_owned);
    let mut pod = sandbox::pod(NAMESPACE, name, shell_image::NAME, command);
    let spec = pod.spec.get_or_insert_default();
    "Never".clone_into(&mut spec.containers[0].image_pull_policy);
    spec.network = Some(v1::Network { mode: "none".to_owned(), ..Default::default() });
    spec.idle = has_idle_policy.then(|| v1::IdlePolicy { after_seconds: 1, ..Default::default() });
    let sandbox = Sandbox::create(client, pod).await?;
    sandbox.wait_ready(READY_TIMEOUT).await?;
    Ok(sandbox)
}

/// Sends an HTTP request on a new connection and waits for the first byte of the response.
async fn http_get(sandbox: &Sandbox) -> Result<(), BoxError> {
    let mut stream = sandbox.dial(PORT).await?;
    stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n").await?;
    stream.read_u8().await?;
    Ok(())
}

async fn run(sandbox: &Sandbox) -> Result<(), BoxError> {
    let output = sandbox.run(Command::new(["true"]), 1_024).await?;
    if output.status.success() { Ok(()) } else { Err(format!("{output:?}").into()) }
}

impl fmt::Display for WakeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from a frozen container to its first response\n{}", self.environment)?;
        for (row, times) in ROWS.iter().zip(&self.times).filter(|(_, times)| !times.is_empty()) {
            write!(f, "\n{row:<38}{}", Latencies::new(times.clone()))?;
        }
        self.note.iter().try_for_each(|note| write!(f, "\n{note}"))
    }
}
