//! Tests `boss-node simulate`, which runs many nodes in one process that report their pods as
//! running without running them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use boss_base::metric_definitions::server::{CALLS, NODES_AWAITING_EVICTION, PODS_EVICTED};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    http,
    manifests::deployment,
    process::{Exit, Process},
    sample, wait,
};
use boss_proto::v1::{Condition, Deployment, Event, Node, Pod, Toleration};
use nix::sys::signal::Signal;

const WORKLOADS: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 6
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: main, image: 'example.com/none'}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: sums}
spec:
  completions: 4
  parallelism: 2
  template:
    spec: {restartPolicy: Never, containers: [{name: main, image: 'example.com/none'}]}
";

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_replicas_are_spread_over_twenty_simulated_nodes() {
    schedule_replicas(200, 20).await;
}

mod long {
    use boss_client::{Query, watch::Item};
    use boss_proto::{intent::PodPhase, kind::Kind, object::Resource};

    use super::*;

    /// The scheduler's target is 1,000 pods per second. The limit here allows for a debug build on
    /// a busy host.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_thousand_replicas_are_placed_on_a_hundred_simulated_nodes() {
        let elapsed_ms = schedule_replicas(1_000, 100).await;
        assert!(elapsed_ms < 45_000, "scheduling took {elapsed_ms} ms");
    }

    /// The pods take several log entries, so some are in flight when the first is applied.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_that_dies_while_it_creates_replicas_leaves_no_surplus() {
        let spec = Spec { servers: 3, nodes: 20, profile: "standard", ..Spec::default() };
        let (mut cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
        let leader = cluster.leader().await;
        let mut watch = cluster.client(leader % 3 + 1).watch(Query::all(Kind::Pod));
        watch.next().await.expect("the first item is the empty list");
        cluster.admin().create(deployment("web", 1_000)).await.expect("the create succeeds");
        let (mut created, mut running) = (BTreeSet::new(), BTreeSet::new());
        while running.len() < 1_000 {
            let item = tokio::time::timeout(Duration::from_secs(60), watch.next()).await;
            let item = item.expect("the pods keep changing").expect("the watch continues");
            let Item::Event { object, .. } = item else { continue };
            if created.is_empty() {
                cluster.kill_server(leader);
            }
            let pod = Pod::try_from_object(object).expect("the object is a pod");
            let name = pod.metadata.clone().unwrap_or_default().name;
            running.extend((PodPhase::of(&pod) == PodPhase::Running).then(|| name.clone()));
            created.insert(name);
        }
        assert_eq!(created.len(), 1_000);
    }
}

/// Schedules the replicas and asserts that every node gets between one and twenty. Returns the
/// milliseconds that scheduling took.
async fn schedule_replicas(desired: u32, nodes: usize) -> i64 {
    let spec = Spec { servers: 1, nodes, ..Spec::default() };
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    cluster.admin().create(deployment("web", desired)).await.expect("the create succeeds");
    // Poll the Deployment, because repeatedly listing all pods would cost more than scheduling
    // them.
    let web = cluster
        .wait("all pods are created", async || {
            let web = cluster.admin().get::<Deployment>("default", "web").await;
            let web = web.map_err(|status| status.to_string())?;
            let replicas = web.status.as_ref().map_or(0, |status| status.replicas);
            wait::holds(replicas == desired, format!("{replicas} so far")).map(|()| web)
        })
        .await;
    let created = web.metadata.unwrap_or_default().creation_timestamp;
    let pods = cluster
        .wait("all pods are scheduled", async || {
            let listed = cluster.admin().list::<Pod>("default").await;
            let (pods, _) = listed.map_err(|status| status.to_string())?;
            let unscheduled = pods.iter().filter(|pod| node_of(pod).is_empty()).count();
            wait::holds(unscheduled == 0, format!("{unscheduled} are unscheduled")).map(|()| pods)
        })
        .await;
    let mut by_node = BTreeMap::<String, usize>::new();
    pods.iter().for_each(|pod| *by_node.entry(node_of(pod)).or_default() += 1);
    assert!(by_node.len() == nodes && by_node.values().all(|count| *count <= 20), "{by_node:?}");
    let placed =
        pods.iter().map(|pod| millis(pod.status.as_ref().and_then(|status| status.scheduled_at)));
    placed.max().unwrap_or_default() - millis(created)
}

fn millis(time: Option<pbjson_types::Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds * 1_000 + i64::from(time.nanos / 1_000_000))
}

fn node_of(pod: &Pod) -> String {
    pod.spec.clone().unwrap_or_default().node_name
}

#[tokio::test(flavor = "multi_thread")]
async fn simulated_nodes_join_and_report_their_pods_as_running() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let token = cluster.node_token(&["--uses", "3", "--name-prefix", "many-"]).await;
    let dir = cluster.dir().join("simulated");
    let token = token.to_str().expect("the path is UTF-8");
    let simulator =
        cluster.simulate_nodes(3, &dir, &["--token-file", token, "--name-prefix", "many-"]);
    cluster.wait_for_ready_nodes(3).await;

    let file = cluster.dir().join("work.yaml");
    fs::write(&file, WORKLOADS).expect("the file is writable");
    bossctl.succeed(&["apply", "-f", file.to_str().expect("the path is UTF-8")]).await;
    bossctl.succeed(&["rollout", "status", "deployment/web"]).await;
    bossctl.succeed(&["wait", "job/sums", "--for=condition=Complete"]).await;
    let (pods, _) = cluster.admin().list::<Pod>("default").await.expect("the list succeeds");
    let pods_on = |name: &str| {
        pods.iter()
            .filter(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name == name))
            .count()
    };
    assert!(
        ["many-1", "many-2", "many-3"].map(pods_on).iter().all(|count| *count >= 2),
        "{pods:?}"
    );

    bossctl.succeed(&["delete", "deployment", "web"]).await;
    cluster.wait_until_deleted::<Deployment>("default", "web").await;
    cluster
        .wait("the Deployment's pods are deleted", async || {
            let listed = cluster.admin().list::<Pod>("default").await;
            let (pods, _) = listed.map_err(|status| status.to_string())?;
            wait::holds(pods.len() == 4, format!("{} pods exist", pods.len()))
        })
        .await;

    simulator.signal(Signal::SIGTERM);
    let exit =
        simulator.wait(Duration::from_secs(20)).await.expect("the simulator exits on SIGTERM");
    assert_eq!(exit, Exit::Code(0));
    cluster.admin().delete::<Node>("", "many-2").await.expect("the delete succeeds");
    // A restart needs only the simulator's directory. The deleted node registers again.
    let _restarted = cluster.simulate_nodes(3, &dir, &[]);
    cluster.wait_for_ready_nodes(3).await;
}

/// Starts a simulator with nodes whose names begin with `prefix`.
async fn simulate(cluster: &Cluster, prefix: &str, count: usize, extra_args: &[&str]) -> Process {
    let token = cluster.node_token(&["--name-prefix", prefix, "--uses", &count.to_string()]).await;
    let args =
        ["--name-prefix", prefix, "--token-file", token.to_str().expect("the path is UTF-8")];
    cluster.simulate_nodes(count, &cluster.dir().join(prefix), &[&args, extra_args].concat())
}

async fn metrics(cluster: &Cluster) -> Result<String, String> {
    let response = http::get(&cluster.addresses(1).http, "/metrics").await;
    response.map(|(_, text)| text).map_err(|error| error.to_string())
}

/// Starts a one-server cluster whose audit log includes reads.
async fn cluster_auditing_reads(nodes: usize) -> Cluster {
    let cluster = Cluster::prepare(Spec { nodes, ..Spec::default() });
    let path = cluster.layout().server_directory(cluster.addresses(1)).join("server.toml");
    let text = fs::read_to_string(&path).expect("the file is readable");
    fs::write(&path, format!("{text}\n[audit]\nreads = true\n")).expect("the file is writable");
    cluster.bring_up().await
}

/// Returns the streaming methods that were called, and the object of each registry watch.
async fn streams(cluster: &Cluster) -> Result<BTreeSet<String>, String> {
    let metrics = metrics(cluster).await?;
    let calls = metrics.lines().filter(|line| line.starts_with(CALLS));
    let methods = calls.filter_map(|line| line.split_once("method=\"")?.1.split('"').next());
    let is_stream = |method: &&str| method.contains("Watch") || method.contains("Session");
    let mut found: BTreeSet<String> = methods.filter(is_stream).map(str::to_owned).collect();
    let files =
        fs::read_dir(cluster.data_dir(1).join("audit")).map_err(|error| error.to_string())?;
    for text in files.flatten().filter_map(|file| fs::read_to_string(file.path()).ok()) {
        let records =
            text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let watches = records.filter(|record| {
            record["method"].as_str().is_some_and(|method| method.ends_with("Watch"))
        });
        found.extend(watches.map(|record| format!("{} {}", record["method"], record["object"])));
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_simulated_node_opens_the_same_streams_and_reports_pods_like_an_agent() {
    let (real, cluster) =
        tokio::join!(Box::pin(cluster_auditing_reads(1)), Box::pin(cluster_auditing_reads(0)));
    let _node = simulate(&cluster, "node-", 1, &["--source-address", "127.0.0.2"]).await;
    cluster
        .wait("both nodes have opened the same streams", async || {
            let real = streams(&real).await?;
            let simulated = streams(&cluster).await?;
            // Expect at least seven entries: three streaming methods, plus the watches of the Node,
            // pods, claims and Services.
            wait::holds(real == simulated && real.len() >= 7, format!("{real:?} and {simulated:?}"))
        })
        .await;

    let api = cluster.admin();
    let node = async || api.get::<Node>("", "node-1").await.map_err(|status| status.to_string());
    cluster
        .wait("the node has a pod CIDR", async || {
            wait::holds(
                node().await?.spec.is_some_and(|spec| !spec.pod_cidrs.is_empty()),
                "no pod CIDR yet",
            )
        })
        .await;
    api.create(deployment("web", 1)).await.expect("the create succeeds");
    cluster
        .wait("the pod has an address and an event", async || {
            let (pods, _) = api.list::<Pod>("default").await.map_err(|error| error.to_string())?;
            let pod_ips: Vec<_> =
                pods.into_iter().filter_map(|pod| Some(pod.status?.pod_ip)).collect();
            let listed = node().await?.status.unwrap_or_default().pod_addresses;
            let listed: Vec<_> = listed.into_iter().flat_map(|address| address.ips).collect();
            wait::holds(
                pod_ips == ["10.208.0.2"] && listed == pod_ips,
                format!("{pod_ips:?}, {listed:?}"),
            )?;
            let (events, _) =
                api.list::<Event>("default").await.map_err(|error| error.to_string())?;
            wait::holds(events.iter().any(|event| event.reason == "Started"), "no event yet")
        })
        .await;
}

fn status_of<'a>(conditions: &'a [Condition], name: &str) -> &'a str {
    conditions
        .iter()
        .find(|condition| condition.r#type == name)
        .map_or("", |condition| &condition.status)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_pod_is_evicted_while_most_nodes_are_lost() {
    let cluster = Cluster::start(Spec { nodes: 0, ..Spec::default() }).await;
    let api = cluster.admin();
    let lost_nodes = simulate(&cluster, "far-", 3, &[]).await;
    cluster.wait_for_ready_nodes(3).await;
    let mut web = deployment("web", 3);
    let template = web.spec.get_or_insert_default().template.get_or_insert_default();
    // Without the eviction delay, these pods would be evicted as soon as their nodes are lost.
    template.spec.get_or_insert_default().tolerations.push(Toleration {
        key: "node.kubernetes.io/unreachable".to_owned(),
        operator: "Exists".to_owned(),
        effect: "NoExecute".to_owned(),
        toleration_seconds: Some(0),
        ..Toleration::default()
    });
    api.create(web).await.expect("the create succeeds");
    // Lists the Ready status and node of each running pod that is not terminating.
    let running = async || {
        let (pods, _) = api.list::<Pod>("default").await.map_err(|error| error.to_string())?;
        let pods = pods.iter().filter(|pod| {
            pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_none())
        });
        let running = pods.filter_map(|pod| {
            let status = pod.status.as_ref().filter(|status| status.phase == "Running")?;
            Some(format!("{} {}", status_of(&status.conditions, "Ready"), node_of(pod)))
        });
        Ok::<Vec<String>, String>(running.collect())
    };
    let all_pods_match = async |prefix: &str| {
        let pods = running().await?;
        wait::holds(
            pods.len() == 3 && pods.iter().all(|pod| pod.starts_with(prefix)),
            format!("{pods:?}"),
        )
    };
    cluster.wait("the pods run", async || all_pods_match("True far-").await).await;
    let _healthy_node = simulate(&cluster, "near-", 1, &[]).await;
    cluster.wait_for_ready_nodes(4).await;

    lost_nodes.kill_now();
    cluster
        .wait("eviction is delayed for the three nodes, and reported", async || {
            let waiting = sample::value(&metrics(&cluster).await?, NODES_AWAITING_EVICTION);
            wait::holds(waiting == Some(3.0), format!("{waiting:?} nodes are awaiting eviction"))?;
            let (events, _) =
                api.list::<Event>("default").await.map_err(|error| error.to_string())?;
            wait::holds(
                events.iter().any(|event| event.reason == "EvictionDelayed"),
                "no event yet",
            )
        })
        .await;
    cluster
        .wait("the pods are kept, but not ready", async || all_pods_match("Unknown far-").await)
        .await;
    let exposition = metrics(&cluster).await.expect("the metrics are readable");
    assert_eq!(sample::value(&exposition, PODS_EVICTED).unwrap_or(0.0), 0.0);

    // With only two lost nodes, eviction resumes.
    api.delete::<Node>("", "far-1").await.expect("the delete succeeds");
    cluster.wait("the pods run elsewhere", async || all_pods_match("True near-1").await).await;
}
