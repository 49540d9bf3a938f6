//! `boss-node simulate`: many nodes in one program, which say that their pods run and run none.

use std::{collections::BTreeMap, time::Duration};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::deployment,
    process::Exit,
    wait,
};
use boss_proto::v1::{Deployment, Node, Pod};
use nix::sys::signal::Signal;

const WORK: &str = "apiVersion: apps/v1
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
    Box::pin(place(200, 20)).await;
}

mod long {
    /// The scheduler is to place a thousand pods in a second. This is a debug build, on a machine that runs other tests besides.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_thousand_replicas_are_placed_on_a_hundred_simulated_nodes() {
        let took = Box::pin(super::place(1_000, 100)).await;
        assert!(took < 45_000, "it took {took} ms");
    }
}

/// Every node must get some of the replicas, and none more than twenty. Returns how many milliseconds that took.
async fn place(wanted: u32, nodes: usize) -> i64 {
    let spec = Spec { servers: 1, nodes, ..Spec::default() };
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    cluster.admin().create(deployment("web", wanted)).await.expect("it is a good one");
    // To list them all again and again would cost more than to place them.
    let web = cluster
        .wait("all are created", async || {
            let web = cluster.admin().get::<Deployment>("default", "web").await;
            let web = web.map_err(|status| status.to_string())?;
            let replicas = web.status.as_ref().map_or(0, |status| status.replicas);
            wait::holds(replicas == wanted, format!("{replicas} are")).map(|()| web)
        })
        .await;
    let created = web.metadata.unwrap_or_default().creation_timestamp;
    let pods = cluster
        .wait("all have a node", async || {
            let listed = cluster.admin().list::<Pod>("default").await;
            let (pods, _) = listed.map_err(|status| status.to_string())?;
            let without = pods.iter().filter(|pod| node_of(pod).is_empty()).count();
            wait::holds(without == 0, format!("{without} have none")).map(|()| pods)
        })
        .await;
    let mut by_node = BTreeMap::<String, usize>::new();
    pods.iter().for_each(|pod| *by_node.entry(node_of(pod)).or_default() += 1);
    assert!(by_node.len() == nodes && by_node.values().all(|count| *count <= 20), "{by_node:?}");
    let placed = pods.iter().map(|pod| millis(pod.status.as_ref().and_then(|it| it.scheduled_at)));
    placed.max().unwrap_or_default() - millis(created)
}

fn millis(time: Option<pbjson_types::Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds * 1_000 + i64::from(time.nanos / 1_000_000))
}

fn node_of(pod: &Pod) -> String {
    pod.spec.clone().unwrap_or_default().node_name
}

#[tokio::test(flavor = "multi_thread")]
async fn simulated_nodes_join_and_say_that_their_pods_run() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let token = cluster.node_token(&["--uses", "3", "--name-prefix", "many-"]).await;
    let dir = cluster.folder().join("simulated");
    let token = token.to_str().expect("a path of ours");
    let program =
        cluster.simulate_nodes(3, &dir, &["--token-file", token, "--name-prefix", "many-"]);
    cluster.wait_for_ready_nodes(3).await;

    let file = cluster.folder().join("work.yaml");
    std::fs::write(&file, WORK).expect("the folder is there");
    bossctl.succeed(&["apply", "-f", file.to_str().expect("a path of ours")]).await;
    bossctl.succeed(&["rollout", "status", "deployment/web"]).await;
    bossctl.succeed(&["wait", "job/sums", "--for=condition=Complete"]).await;
    let (pods, _) = cluster.admin().list::<Pod>("default").await.expect("it answers");
    let on = |name: &str| {
        pods.iter().filter(|pod| pod.spec.as_ref().is_some_and(|it| it.node_name == name)).count()
    };
    assert!(["many-1", "many-2", "many-3"].map(on).iter().all(|count| *count >= 2), "{pods:?}");

    bossctl.succeed(&["delete", "deployment", "web"]).await;
    cluster.wait_until_gone::<Deployment>("default", "web").await;
    cluster
        .wait("its pods are gone", async || {
            let listed = cluster.admin().list::<Pod>("default").await;
            let (pods, _) = listed.map_err(|status| status.to_string())?;
            wait::holds(pods.len() == 4, format!("{} pods are there", pods.len()))
        })
        .await;

    program.signal(Signal::SIGTERM);
    let exit = program.wait(Duration::from_secs(20)).await.expect("it ends when it is asked");
    assert_eq!(exit, Exit::Code(0));
    cluster.admin().delete::<Node>("", "many-2").await.expect("it is there");
    // The folder has all that is needed, and who was deleted comes back.
    let _again = cluster.simulate_nodes(3, &dir, &[]);
    cluster.wait_for_ready_nodes(3).await;
}
