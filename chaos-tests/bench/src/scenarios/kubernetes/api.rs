//! Benchmarks the API servers alone: startup, creates and a large list.

use std::{fs, io, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    kube::{Components, Kube},
    proc,
    rest::Api,
    wait,
};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{RUN_TIMEOUT, Row, mebibytes, millis, workloads::pod_spec};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DATABASES: &str = "/apis/example.com/v1/namespaces/default/databases";
const CLIENTS: usize = 64;
const CREATES: usize = 100 * CLIENTS;
const LIST_SIZE: usize = 10_000;

fn one_server() -> Spec {
    Spec { servers: 1, nodes: 0, ..Spec::default() }
}

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"key": "v".repeat(256)}})
}

/// Measures the time from starting the processes with empty data directories to the first
/// acknowledged create.
pub(super) async fn measure_first_write(runs: usize) -> io::Result<Row> {
    let wait_for_write = async |api: Api| {
        let create = async || api.connect().await?.create(CONFIG_MAPS, &config_map("first")).await;
        wait::until("a write succeeds", RUN_TIMEOUT, create).await.map_err(io::Error::other)
    };
    Row::alternating("start to first write, ms", runs, async |side, _| {
        if side == 0 {
            let mut cluster = Cluster::prepare(one_server());
            let start = Instant::now();
            cluster.start_server_with(1, &["--initialize"]);
            return wait_for_write(Api::for_cluster(&cluster)?)
                .await
                .map(|_| millis(start.elapsed()));
        }
        let mut kube = Kube::prepare()?;
        let start = Instant::now();
        kube.spawn(Components::Api, &[])?;
        wait_for_write(kube.api()?).await.map(|_| millis(start.elapsed()))
    })
    .await
}

/// Measures the create rate, then the time and memory of listing many pods.
pub(super) async fn measure_requests(runs: usize) -> io::Result<Vec<Row>> {
    let cluster = Cluster::start(one_server()).await;
    let kube = Kube::start(Components::Api, &[]).await?;
    let apis = [Api::for_cluster(&cluster)?, kube.api()?];
    let pids = [cluster.server(1).iter().map(|server| server.id().pid).collect(), kube.pids()];
    let creates = Row::alternating("creates per second, 64 clients", runs, async |side, run| {
        let object = |index| config_map(&format!("map-{run}-{index}"));
        let elapsed = create_all(&apis[side], CONFIG_MAPS, CREATES, object).await?;
        Ok(CREATES as f64 / elapsed.as_secs_f64())
    })
    .await?;
    for (api, pids) in apis.iter().zip(&pids) {
        let pod = |index| {
            let metadata = json!({"name": format!("pod-{index}"), "labels": {"app": "listed"}});
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod_spec()})
        };
        create_all(api, PODS, LIST_SIZE, pod).await?;
        wait_until_idle(pids).await;
        // Resets the peak of the resident memory.
        pids.iter().try_for_each(|pid| fs::write(format!("/proc/{pid}/clear_refs"), "5"))?;
    }
    let list = Row::alternating("list of 10,000 pods as JSON, ms", runs, async |side, _| {
        let mut connection = apis[side].connect().await?;
        let start = Instant::now();
        let response = connection.get(PODS).await?;
        let elapsed = start.elapsed();
        let listed = response.json()?["items"].as_array().map_or(0, Vec::len);
        wait::holds(listed == LIST_SIZE, format!("{listed} were listed"))
            .map_err(io::Error::other)?;
        Ok(millis(elapsed))
    })
    .await?;
    let peaks = pids.map(|pids| mebibytes(pids.into_iter().map(peak_bytes).sum()));
    let custom = measure_custom_creates(&apis, runs).await?;
    Ok(vec![creates, list, Row::new("peak memory during those lists, MiB", peaks), custom])
}

/// Measures the create rate of the manual's custom kind.
async fn measure_custom_creates(apis: &[Api; 2], runs: usize) -> io::Result<Row> {
    let example = include_str!("../../../../../docs/examples/custom-resource.yaml");
    let definition =
        boss_proto::manifest::value_from_yaml(example.split("---").next().unwrap_or_default())
            .map_err(io::Error::other)?;
    let database = |name: &str| json!({"apiVersion": "example.com/v1", "kind": "Database", "metadata": {"name": name}, "spec": {"engine": "v".repeat(256)}});
    for api in apis {
        api.connect().await?.create(DEFINITIONS, &definition).await?;
        // kube-apiserver delays each create by seconds while a definition is new.
        let is_prompt = async || {
            let start = Instant::now();
            api.connect()
                .await?
                .create(&format!("{DATABASES}?dryRun=All"), &database("first"))
                .await?;
            wait::holds(
                start.elapsed() < Duration::from_secs(1),
                "the create was delayed".to_owned(),
            )
            .map_err(io::Error::other)
        };
        wait::until("the definition is served", RUN_TIMEOUT, is_prompt)
            .await
            .map_err(io::Error::other)?;
    }
    Row::alternating("custom object creates per second, 64 clients", runs, async |side, run| {
        let object = |index| database(&format!("database-{run}-{index}"));
        let elapsed = create_all(&apis[side], DATABASES, CREATES, object).await?;
        Ok(CREATES as f64 / elapsed.as_secs_f64())
    })
    .await
}

/// Creates `count` objects. Each client has its own connection and one request in flight.
async fn create_all(
    api: &Api,
    path: &str,
    count: usize,
    object: impl Fn(usize) -> Value,
) -> io::Result<Duration> {
    let connections = try_join_all((0..CLIENTS).map(|_| api.connect())).await?;
    let start = Instant::now();
    let object = &object;
    try_join_all(connections.into_iter().enumerate().map(async |(client, mut connection)| {
        for index in (client..count).step_by(CLIENTS) {
            connection.create(path, &object(index)).await?;
        }
        io::Result::Ok(())
    }))
    .await?;
    Ok(start.elapsed())
}

/// Waits for a second in which the processes use under a tenth of a CPU.
async fn wait_until_idle(pids: &[i32]) {
    let cpu_time = || pids.iter().copied().map(proc::cpu_time).sum::<Duration>();
    loop {
        let before = cpu_time();
        tokio::time::sleep(Duration::from_secs(1)).await;
        if cpu_time().saturating_sub(before) < Duration::from_millis(100) {
            return;
        }
    }
}

fn peak_bytes(pid: i32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    peak.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or_default() * 1024
}
