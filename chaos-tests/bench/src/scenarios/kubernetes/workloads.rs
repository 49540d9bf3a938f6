//! Benchmarks whole clusters: binding replicas to simulated nodes and, with a real node, idle cost,
//! pod start and a Helm install.

use std::{collections::HashSet, fs, io, path::Path, process::Command, time::Duration};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    kube::{Components, Kube},
    proc,
    rest::Api,
};
use bossctl_bootstrap::dev::shell_image;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Row, mebibytes, millis};
use crate::scenarios::{baselines::run_checked, whole_command};

const PODS: &str = "/api/v1/namespaces/default/pods";
const NODES: usize = 100;
const REPLICAS: usize = 1_000;
/// The settling time before idle cost is measured, and the length of the measurement.
const IDLE_PERIOD: Duration = Duration::from_secs(20);

pub(super) fn pod_spec() -> Value {
    let container = json!({"name": "main", "image": shell_image::NAME, "imagePullPolicy": "Never", "command": ["sleep", "3600"]});
    json!({"containers": [container], "tolerations": [{"operator": "Exists"}]})
}

/// Measures the time from creating a Deployment until a watch has seen all its pods bound.
pub(super) async fn measure_replica_binding(runs: usize) -> io::Result<Row> {
    let spec = Spec { servers: 1, nodes: NODES, ..Spec::default() };
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    let kube = Kube::start(Components::ControlPlane, &[]).await?;
    let apis = [Api::for_cluster(&cluster)?, kube.api()?];
    let mut connection = apis[1].connect().await?;
    for index in 0..NODES {
        let capacity = json!({"cpu": "64", "memory": "256Gi", "pods": "1000"});
        let status =
            json!({"capacity": capacity, "conditions": [{"type": "Ready", "status": "True"}]});
        let node = json!({"metadata": {"name": format!("node-{index}")}, "status": status});
        connection.create("/api/v1/nodes", &node).await?;
    }
    Row::alternating("1,000 replicas bound, ms", runs, async |side, run| {
        let name = format!("web-{run}");
        let api = &apis[side];
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels}, "spec": pod_spec()});
        let spec = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec});
        let watch = format!("{PODS}?watch=true&labelSelector=app%3D{name}");
        let mut events = api.watch(&watch).await?;
        let start = Instant::now();
        let mut bound = HashSet::new();
        let deployments = "/apis/apps/v1/namespaces/default/deployments";
        api.connect().await?.create(deployments, &deployment).await?;
        while bound.len() < REPLICAS {
            let Ok(event) = events.next().await else {
                // A server may end a watch at any time. The next one starts with the existing pods.
                events = api.watch(&watch).await?;
                continue;
            };
            let pod = &event["object"];
            if pod["spec"]["nodeName"].is_string() {
                bound.insert(pod["metadata"]["name"].to_string());
            }
        }
        Ok(millis(start.elapsed()))
    })
    .await
}

/// Runs the measurements that need a real node. Both systems have the images in advance.
pub(super) async fn measure_with_real_node(spec: Spec, runs: usize) -> io::Result<Vec<Row>> {
    let cluster = Cluster::start(spec).await;
    let images = [cluster.dir().join("shell.tar"), binaries::find_tool("tools/servers.tar")];
    fs::write(&images[0], shell_image::build()?)?;
    let bossctl = Bossctl::with_config(cluster.dir(), &cluster.layout().context_path());
    for image in &images {
        bossctl.succeed(&["image", "import", &image.to_string_lossy()]).await;
    }
    let kube = Kube::start(Components::Node, &images).await?;
    let kubeconfigs = [cluster.dir().join("kubeconfig"), kube.kubeconfig()];
    fs::write(&kubeconfigs[0], bossctl.succeed(&["context", "export", "--kubeconfig"]).await)?;
    let mut boss_pids: Vec<i32> = cluster
        .server(1)
        .into_iter()
        .chain(cluster.node(0))
        .map(|process| process.id().pid)
        .collect();
    boss_pids.extend(proc::descendants(&boss_pids).iter().map(|stat| stat.id.pid));
    let mut rows = measure_idle(&[boss_pids, kube.pids()]).await;
    let apis = [Api::for_cluster(&cluster)?, kube.api()?];
    rows.push(measure_pod_starts(&apis, 3 * runs).await?);
    rows.push(measure_apply(&cluster, &kube, &apis, 3 * runs).await?);
    let helm = |args: &[&str], kubeconfig: &Path| {
        let mut command = Command::new(binaries::find_tool("tools/clients/bin/helm4"));
        command.args(args).env("KUBECONFIG", kubeconfig).env("HOME", cluster.dir());
        command.current_dir(cluster.dir());
        command
    };
    run_checked(&mut helm(&["create", "chart"], &kubeconfigs[0])).await?;
    let install = Row::alternating("helm install --wait, ms", runs, async |side, run| {
        let name = format!("release-{run}");
        let image = "image.repository=localhost/servers,image.tag=latest";
        let start = Instant::now();
        run_checked(&mut helm(
            &["install", &name, "chart", "--wait", "--set", image],
            &kubeconfigs[side],
        ))
        .await?;
        Ok(millis(start.elapsed()))
    });
    rows.push(install.await?);
    Ok(rows)
}

async fn measure_idle(pids: &[Vec<i32>; 2]) -> Vec<Row> {
    let cpu = |side: usize| pids[side].iter().copied().map(proc::cpu_time).sum::<Duration>();
    let memory = |side: usize| pids[side].iter().copied().map(proc::proportional_bytes).sum();
    tokio::time::sleep(IDLE_PERIOD).await;
    let before = [0, 1].map(cpu);
    tokio::time::sleep(IDLE_PERIOD).await;
    let percent =
        |side| cpu(side).saturating_sub(before[side]).div_duration_f64(IDLE_PERIOD) * 100.0;
    vec![
        Row::new("idle memory (PSS), MiB", [0, 1].map(memory).map(mebibytes)),
        Row::new("idle CPU, % of a core", [0, 1].map(percent)),
    ]
}

async fn measure_pod_starts(apis: &[Api; 2], runs: usize) -> io::Result<Row> {
    Row::alternating("create to Running, ms", runs, async |side, run| {
        let name = format!("start-{run}");
        let api = &apis[side];
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": pod_spec()});
        let watch = format!("{PODS}?watch=true&fieldSelector=metadata.name%3D{name}");
        let mut events = api.watch(&watch).await?;
        let mut connection = api.connect().await?;
        let start = Instant::now();
        connection.create(PODS, &pod).await?;
        while events.next().await?["object"]["status"]["phase"] != "Running" {}
        Ok(millis(start.elapsed()))
    })
    .await
}

/// Measures the time from starting `bossctl apply` or `kubectl apply` until the pod is Running.
async fn measure_apply(
    cluster: &Cluster,
    kube: &Kube,
    apis: &[Api; 2],
    runs: usize,
) -> io::Result<Row> {
    let file = cluster.dir().join("pod.json");
    Row::alternating("apply to Running, ms", runs, async |side, run| {
        let name = format!("apply-{run}");
        let metadata = json!({"name": name});
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod_spec()});
        fs::write(&file, pod.to_string())?;
        let mut command = if side == 0 {
            whole_command::bossctl(cluster, &[]).map_err(io::Error::other)?
        } else {
            let mut kubectl = Command::new(binaries::find_tool("tools/clients/bin/kubectl"));
            kubectl.env("KUBECONFIG", kube.kubeconfig()).env("HOME", cluster.dir());
            kubectl
        };
        command.args(["apply", "-f"]).arg(&file);
        let watch = format!("{PODS}?watch=true&fieldSelector=metadata.name%3D{name}");
        let mut events = apis[side].watch(&watch).await?;
        let start = Instant::now();
        whole_command::time_to_exit(command).await?;
        while events.next().await?["object"]["status"]["phase"] != "Running" {}
        Ok(millis(start.elapsed()))
    })
    .await
}
