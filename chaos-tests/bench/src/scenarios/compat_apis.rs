//! Benchmarks the BoxRun, fast-sandbox and E2B APIs of `bossctl serve`, on open connections.

use std::time::Duration;

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    kubernetes_clients::Clients,
    net,
    serve::Serve,
};
use bossctl_bootstrap::dev::shell_image;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::{Instant, sleep},
};
use tonic::{client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use super::{Environment, Latencies, baselines::Docker, whole_command::time_to_exit};

/// The pause between runs, in which the node cleans up.
const PAUSE: Duration = Duration::from_millis(200);
/// The number of concurrent E2B sandboxes at the end of each round.
const BURST: usize = 100;
const ROUNDS: usize = 3;
const E2B_ARCHIVE: &str = "tools/python.tar";
/// Every shared cluster has quotas. This one is large enough for no request to wait.
const QUOTA: &str = "{apiVersion: boss.dev/v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {pods: 500}}}";
const STRONG_CONSISTENCY: i32 = 1;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The fields of fast-sandbox's `CreateRequest` that are used here.
#[derive(Clone, PartialEq, prost::Message)]
struct Create {
    #[prost(string, tag = "1")]
    image: String,
    #[prost(string, tag = "2")]
    pool_ref: String,
    #[prost(string, repeated, tag = "4")]
    command: Vec<String>,
    #[prost(int32, tag = "7")]
    consistency_mode: i32,
    #[prost(string, tag = "8")]
    name: String,
}

/// fast-sandbox's `DeleteRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct Delete {
    #[prost(string, tag = "1")]
    sandbox_name: String,
}

/// Measures `runs` operations of each API, alternately. Needs root, because the pods have networks.
pub fn measure_compat_apis(spec: Spec, runs: usize) -> Result<String, String> {
    let spec = Spec { placement: Placement::Isolated(Isolation::default()), ..spec };
    let measured = net::in_new_namespaces(async || measure(spec, runs).await);
    measured.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize) -> Result<String, BoxError> {
    let environment = Environment::capture(spec);
    let mut cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout())?;
    cluster.isolate_machines(spec.placement).await;
    let cluster = cluster.bring_up().await;
    let serve = Serve::start(&cluster, &["--e2b-image", "localhost/python"]).await;
    let mut grpc = Grpc::new(Channel::from_shared(serve.url().to_owned())?.connect().await?);
    let stream = TcpStream::connect(serve.url().trim_start_matches("http://")).await?;
    stream.set_nodelay(true)?;
    let mut http = BufReader::new(stream);
    let mut creates = Vec::new();
    let mut rounds = Vec::new();
    for run in 0..runs {
        let name = format!("run-{run}");
        let create = Create {
            image: shell_image::NAME.to_owned(),
            pool_ref: "default-pool".to_owned(),
            command: vec!["sleep".to_owned(), "600".to_owned()],
            consistency_mode: STRONG_CONSISTENCY,
            name: name.clone(),
        };
        let start = Instant::now();
        call(&mut grpc, "CreateSandbox", create).await?;
        creates.push(start.elapsed());
        call(&mut grpc, "DeleteSandbox", Delete { sandbox_name: name }).await?;
        sleep(PAUSE).await;

        let start = Instant::now();
        let created =
            http_request(&mut http, "POST /v1/boxes", &json!({ "image": shell_image::NAME }))
                .await?;
        let path = format!("/v1/boxes/{}", created["id"].as_str().unwrap_or_default());
        let mut exec =
            http_request(&mut http, &format!("POST {path}/exec"), &json!({ "cmd": ["true"] }))
                .await?;
        while exec["status"] == "running" {
            let line = format!("GET {path}/exec/{}", exec["id"].as_str().unwrap_or_default());
            exec = http_request(&mut http, &line, &json!({})).await?;
        }
        if exec["status"] != "succeeded" {
            return Err(exec.to_string().into());
        }
        http_request(&mut http, &format!("DELETE {path}?force=true"), &json!({})).await?;
        rounds.push(start.elapsed());
        sleep(PAUSE).await;
    }
    let creates = Latencies::new(creates);
    let rounds = Latencies::new(rounds);
    let e2b = compare_e2b(&cluster, &serve, runs).await?;
    Ok(format!(
        "compatibility APIs\n{environment}\nfast-sandbox create, strong mode  {creates}\n\
         BoxRun create, exec, remove       {rounds}\n{e2b}"
    ))
}

/// Compares E2B's SDK on Boss with the docker CLI, in alternating rounds.
async fn compare_e2b(cluster: &Cluster, serve: &Serve, runs: usize) -> Result<String, BoxError> {
    import_e2b_image(cluster).await;
    let bossctl = Bossctl::of(cluster);
    let applied = bossctl.run_with_input(&["apply", "-f", "-"], QUOTA).await;
    if applied.code != 0 {
        return Err(applied.stderr.into());
    }
    bossctl.succeed(&["annotate", "namespace", "default", "boss.dev/warm-sandboxes=true"]).await;
    let host = cluster.network().and_then(|network| network.namespace(net::Host::client(0)));
    let docker = Docker::start(&cluster.dir().join("d"), host).await?;
    docker.call(&["load", "--input", &binaries::find_tool(E2B_ARCHIVE).to_string_lossy()]).await?;
    let burst = BURST.to_string();
    let sizes: Vec<_> = std::iter::repeat_n("1", runs.div_ceil(ROUNDS)).chain([&*burst]).collect();
    let mut times: [Vec<Duration>; 5] = Default::default();
    let [cycles, docker_cycles, bursts, docker_bursts, client] = &mut times;
    for _ in 0..ROUNDS {
        let mut measured = measure_e2b_cycles(cluster, serve, &sizes).await?;
        let (elapsed, cpu_time) = measured.pop().ok_or("the SDK has printed no times")?;
        bursts.push(elapsed);
        client.push(cpu_time);
        sleep(PAUSE * 10).await;
        for (elapsed, _) in measured {
            cycles.push(elapsed);
            docker_cycles.push(measure_docker_cycles(&docker, 1).await?);
        }
        docker_bursts.push(measure_docker_cycles(&docker, BURST).await?);
    }
    let [cycles, docker_cycles, bursts, docker_bursts, client] = times.map(Latencies::new);
    Ok(format!(
        "E2B create, echo, kill            {cycles}\ndocker run, exec, rm              {docker_cycles}\n\
         E2B, {BURST} at once                  {bursts}\nits CPU time in E2B's SDK         {client}\n\
         docker, {BURST} at once               {docker_bursts}"
    ))
}

/// Times the steps of `e2b_cycle.py` with the docker CLI. E2B's SDK runs each command in a login shell.
async fn measure_docker_cycles(docker: &Docker, concurrency: usize) -> std::io::Result<Duration> {
    let cycle = async |index| {
        let name = &format!("cycle-{index}");
        let run = async |args: &[&str]| time_to_exit(docker.command(args)).await;
        run(&["run", "--detach", "--name", name, "localhost/python", "sleep", "600"]).await?;
        run(&["exec", name, "/bin/bash", "-l", "-c", "echo ok"]).await?;
        run(&["rm", "--force", name]).await
    };
    let start = Instant::now();
    futures_util::future::try_join_all((0..concurrency).map(cycle)).await?;
    Ok(start.elapsed())
}

/// Imports `localhost/python`, the image of the E2B sandboxes.
pub(super) async fn import_e2b_image(cluster: &Cluster) {
    let image = binaries::find_tool(E2B_ARCHIVE).display().to_string();
    Bossctl::of(cluster).succeed(&["image", "import", &image]).await;
}

/// Runs create, `echo` and kill with E2B's Python SDK, once for each number of concurrent sandboxes
/// in `sizes`. Returns the elapsed time and the client's CPU time for each.
pub(super) async fn measure_e2b_cycles(
    cluster: &Cluster,
    serve: &Serve,
    sizes: &[&str],
) -> Result<Vec<(Duration, Duration)>, BoxError> {
    let python = Bossctl::of(cluster).with_program(Clients::path("python"), serve.e2b_variables());
    let mut args = vec!["-c", include_str!("e2b_cycle.py")];
    args.extend(sizes);
    let mut times = Vec::new();
    for line in python.succeed(&args).await.lines() {
        let (elapsed, cpu_time) = line.split_once(' ').ok_or("a line has no CPU time")?;
        times.push((
            Duration::from_secs_f64(elapsed.parse()?),
            Duration::from_secs_f64(cpu_time.parse()?),
        ));
    }
    Ok(times)
}

async fn call<M: prost::Message + 'static>(
    grpc: &mut Grpc<Channel>,
    method: &str,
    request: M,
) -> Result<(), BoxError> {
    grpc.ready().await?;
    let path = format!("/fastpath.v1.FastPathService/{method}").parse()?;
    grpc.unary(tonic::Request::new(request), path, ProstCodec::<M, ()>::default()).await?;
    Ok(())
}

/// Sends an HTTP request and parses the JSON response. `line` is the method and path.
async fn http_request(
    http: &mut BufReader<TcpStream>,
    line: &str,
    body: &Value,
) -> Result<Value, BoxError> {
    let body = body.to_string();
    let request = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    http.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    while http.read_line(&mut head).await? > "\r\n".len() {}
    let length = head.lines().find_map(|header| header.strip_prefix("content-length: "));
    let mut response = vec![0; length.ok_or("the response has no content-length")?.parse()?];
    http.read_exact(&mut response).await?;
    if head.starts_with("HTTP/1.1 20") {
        Ok(serde_json::from_slice(&response)?)
    } else {
        Err(format!("{line}: {}", String::from_utf8_lossy(&response)).into())
    }
}
