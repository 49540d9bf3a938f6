//! Tests that warm sandboxes yield their node and quota to other pods. More quota rules are in `e2b/warm.py`.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{NAMESPACE, with_requests},
};
use boss_client::{Client, Sandbox, sandbox};
use boss_proto::{
    v1::{Expiry, Pod, QueueRequest},
    warm,
};

use crate::snapshots::apply;

/// Returns a pod that needs a quarter of a simulated node.
fn pod(name: &str) -> Pod {
    with_requests(sandbox::pod(NAMESPACE, name, "example.com/none", ["true"]), "16", "")
}

fn labelled(name: &str, after_seconds: u32) -> Pod {
    let mut pod = pod(name);
    pod.metadata.get_or_insert_default().labels.insert(warm::LABEL.into(), "true".into());
    pod.spec.get_or_insert_default().expiry = Some(Expiry { after_seconds, ..Expiry::default() });
    pod
}

/// Starts the pod, and returns the first letter of each pod that exists then.
async fn start(client: &Client, pod: Pod) -> String {
    let sandbox = Sandbox::create(client, pod).await.expect("the pod is created");
    sandbox.wait_started().await.expect("the pod starts");
    let pods = client.api::<Pod>(NAMESPACE).list().await.expect("the pods are listed");
    pods.items.into_iter().filter_map(|pod| pod.metadata?.name.chars().next()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_gives_up_only_as_many_warm_sandboxes_as_requests_need() {
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    let client = cluster.client(cluster.leader().await);
    start(&client, labelled("lasting", 600)).await;
    for name in ["warm-1", "warm-2", "warm-3"] {
        start(&client, labelled(name, warm::EXPIRY_SECONDS)).await;
    }
    assert_eq!(start(&client, pod("plain")).await, "lpww");
    let mut queued = pod("queued");
    queued.spec.get_or_insert_default().queue = Some(QueueRequest::default());
    assert_eq!(start(&client, queued).await, "lpqw");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warm_sandbox_is_deleted_when_another_pod_takes_its_quota() {
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let (cluster, _nodes) = Cluster::start_with_simulated_nodes(spec).await;
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    bossctl.succeed(&["annotate", "namespace", NAMESPACE, "boss.dev/warm-sandboxes=true"]).await;
    apply(&bossctl, &["kind: ResourceQuota\nmetadata: {name: q}\nspec: {hard: {pods: '2'}}"]).await;
    start(&client, labelled("warm", warm::EXPIRY_SECONDS)).await;
    assert_eq!(start(&client, pod("first")).await, "fw");
    start(&client, pod("second")).await;
    // The sandbox would expire by itself after twice this time.
    bossctl.succeed(&["wait", "pod/warm", "--for", "delete", "--timeout", "15s"]).await;
}
