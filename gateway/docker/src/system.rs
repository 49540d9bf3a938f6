//! Ping, version, system information and disk usage.

use std::time::Duration;

use axum::{Router, extract::State, response::Response, routing::get};
use boss_proto::{
    quantity::{Bytes, MilliCpu},
    v1,
};
use serde_json::{Value, json};
use tokio::{sync::OnceCell, time::timeout};

use crate::{
    container::{Container, Status},
    containers,
    engine::Engine,
    error::Result,
    images, response, volumes,
};

pub(crate) const API_VERSION: &str = "1.44";
/// The runtime that selects no RuntimeClass.
pub(crate) const DEFAULT_RUNTIME: &str = "runc";
const API_VERSION_MIN: &str = "1.24";
/// The Docker release that introduced [`API_VERSION`]. Clients derive features from it.
const ENGINE_VERSION: &str = "25.0.0";
/// How long `/version` waits for the cluster.
const NODES_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn routes() -> Router<Engine> {
    Router::new()
        .route("/_ping", get(([("builder-version", "1"), ("swarm", "inactive")], "OK")))
        .route("/version", get(version))
        .route("/info", get(info))
        .route("/system/df", get(disk_usage))
}

async fn version(State(engine): State<Engine>) -> Response {
    let architecture = match architecture(&engine).await {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let mut version = json!({
        "ApiVersion": API_VERSION,
        "MinAPIVersion": API_VERSION_MIN,
        "GitCommit": boss_base::version::commit(),
        "GoVersion": "",
        "Os": "linux",
        "Arch": architecture,
    });
    version["Components"] =
        json!([{ "Name": "Engine", "Version": ENGINE_VERSION, "Details": version }]);
    version["Version"] = json!(ENGINE_VERSION);
    version["Platform"] = json!({ "Name": concat!("Boss ", env!("CARGO_PKG_VERSION")) });
    response::ok(&version)
}

async fn info(State(engine): State<Engine>) -> Result<Response> {
    let all = Container::list(&engine).await?;
    let count = |status| all.iter().filter(|container| container.status() == status).count();
    let (cpus, memory) = largest_node(&engine).await?;
    // Clients use this route as a health check, so an unreachable node must not fail it.
    let images = images::all(&engine).await.unwrap_or_default();
    Ok(response::ok(&json!({
        "ID": format!("boss:{}", engine.namespace),
        "Name": engine.namespace,
        "ServerVersion": ENGINE_VERSION,
        "OperatingSystem": "Boss",
        "OSType": "linux",
        "Architecture": architecture(&engine).await,
        "Containers": all.len(),
        "ContainersRunning": count(Status::Running) + count(Status::Restarting),
        "ContainersPaused": count(Status::Paused),
        "ContainersStopped": count(Status::Created) + count(Status::Exited),
        "Images": images.len(),
        "NCPU": cpus,
        "MemTotal": memory,
        "MemoryLimit": true,
        "CpuCfsQuota": true,
        "Debug": false,
        "ExperimentalBuild": false,
        "Driver": "boss",
        "LoggingDriver": "json-file",
        "IndexServerAddress": "https://index.docker.io/v1/",
        "Labels": [format!("boss.dev/class={}", engine.class)],
        "SecurityOptions": [],
        "KernelVersion": kernel_version(&engine).await,
        "DefaultRuntime": DEFAULT_RUNTIME,
        "Runtimes": { DEFAULT_RUNTIME: { "path": "boss-node" } },
        "Swarm": { "LocalNodeState": "inactive" },
    })))
}

/// Returns the architecture that builds use by default, from which clients derive `--platform`. A
/// caller who may not list nodes gets that of this machine, unless it is a Mac.
async fn architecture(engine: &Engine) -> &'static str {
    static FOUND: OnceCell<&str> = OnceCell::const_new();
    let find = || async move {
        let nodes = engine.client.api::<v1::Node>("").list().await.map_err(drop)?.items;
        let infos: Vec<_> = nodes.into_iter().filter_map(|node| node.status?.node_info).collect();
        let mut names = ["x86_64", "aarch64"].into_iter();
        names.find(|name| infos.iter().any(|info| info.architecture == *name)).ok_or(())
    };
    match timeout(NODES_TIMEOUT, FOUND.get_or_try_init(find)).await {
        Ok(Ok(name)) => name,
        _ if cfg!(target_os = "linux") => std::env::consts::ARCH,
        _ => "x86_64",
    }
}

/// Returns the kernel release of a node. A caller who may not list nodes gets that of this machine.
async fn kernel_version(engine: &Engine) -> String {
    let nodes = engine.client.api::<v1::Node>("").list().await;
    let mut nodes = nodes.into_iter().flat_map(|list| list.items);
    let reported = nodes.find_map(|node| Some(node.status?.node_info?.kernel));
    reported.unwrap_or_else(|| rustix::system::uname().release().to_string_lossy().into_owned())
}

/// Returns the CPUs and bytes of memory of the largest node that can run a container.
pub(crate) async fn largest_node(engine: &Engine) -> Result<(u64, u64)> {
    let classes = engine.client.sandbox_classes().await?.items;
    let providers = classes.iter().filter(|item| item.class == engine.class.as_str());
    let sizes = providers.flat_map(|item| &item.largest_nodes).map(|node| {
        let cpus = node.cpu.parse::<MilliCpu>().map_or(0, |millis| millis.0.div_ceil(1_000));
        (cpus, node.memory.parse::<Bytes>().map_or(0, |bytes| bytes.0))
    });
    Ok(sizes.max().unwrap_or_default())
}

async fn disk_usage(State(engine): State<Engine>) -> Result<Response> {
    let images = images::all(&engine).await?;
    let volumes = volumes::all(&engine).await?;
    let all = Container::list(&engine).await?;
    let summaries: Value = all.iter().map(|one| containers::summary(&engine, one)).collect();
    Ok(response::ok(&json!({
        "LayersSize": images.iter().filter_map(|image| image["Size"].as_u64()).sum::<u64>(),
        "Images": images,
        "Containers": summaries,
        "Volumes": volumes,
        "BuildCache": [],
    })))
}
