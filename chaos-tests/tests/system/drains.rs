//! Tests node drains: disruption budgets keep an application available, and claims that stay on the
//! node are reported.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect, manifests, wait,
};
use boss_proto::v1::{Node, Pod, PodDisruptionBudget, SigningKey};

use crate::containers;

/// Returns a Deployment with a disruption budget. Its pods become ready, and stay so, once the file
/// `gate` exists.
fn web(gate: &str) -> String {
    format!(
        "apiVersion: boss.dev/v1
kind: Deployment
metadata: {{name: web}}
spec:
  replicas: 2
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      containers:
        - name: main
          command: [sh, -c, 'until [ -e {gate} ]; do sleep 0.1; done; touch {gate}.$POD; exec sleep 300']
          env: [{{name: POD, valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}}}]
          readinessProbe: {{exec: {{command: [sh, -c, 'test -e {gate}.$POD']}}, periodSeconds: 1}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{name: web}}
spec: {{minAvailable: 1, selector: {{matchLabels: {{app: web}}}}}}
"
    )
}

/// Returns the nodes of the pods that are ready and not terminating.
async fn nodes_of_ready_pods(cluster: &Cluster) -> Vec<String> {
    let (pods, _): (Vec<Pod>, _) =
        cluster.admin().list("default").await.expect("pods can be listed");
    let ready = pods.into_iter().filter(|pod| {
        pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_none())
            && inspect::condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
    });
    ready.map(|pod| pod.spec.unwrap_or_default().node_name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_keeps_one_replica_until_the_replacement_of_the_other_is_ready() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let old = cluster.node_name(0);
    let new = cluster.node_name(1);
    let gate = cluster.dir().join("gate");
    std::fs::write(&gate, "").expect("the file is writable");
    bossctl.succeed(&["cordon", new]).await;
    let applied =
        bossctl.run_with_input(&["apply", "-f", "-"], &web(&gate.to_string_lossy())).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    bossctl.succeed(&["rollout", "status", "deployment/web"]).await;
    bossctl.succeed(&["uncordon", new]).await;
    cluster
        .wait("the budget reports one allowed disruption", async || {
            let budget: PodDisruptionBudget =
                cluster.admin().get("default", "web").await.map_err(|error| error.to_string())?;
            let status = budget.status.unwrap_or_default();
            wait::holds(status.disruptions_allowed == 1, format!("{status:?}"))
        })
        .await;

    std::fs::remove_file(&gate).expect("the file can be removed");
    let blocked = bossctl.run(&["drain", old, "--wait-timeout", "3s"]).await;
    assert_eq!(blocked.code, 5, "{blocked:?}");
    assert!(blocked.stderr.contains("needs 1 healthy pods and has 1"), "{blocked:?}");
    assert_eq!(nodes_of_ready_pods(&cluster).await, [old]);
    let dry = bossctl.run(&["drain", old, "--dry-run"]).await;
    assert!(dry.code == 6 && !dry.stderr.contains("drained"), "{dry:?}");

    std::fs::write(&gate, "").expect("the file is writable");
    bossctl.succeed(&["drain", old]).await;
    assert_eq!(nodes_of_ready_pods(&cluster).await, [new, new]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_names_the_claims_that_stay_and_does_not_wait_for_pods_that_cannot_move() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["apply", "-f", &manifests::example("stateful-set.yaml")]).await;
    bossctl.succeed(&["rollout", "status", "statefulset/counter"]).await;
    let node = cluster.node_name(0);
    let drained = bossctl.run(&["drain", node]).await;
    assert_eq!(drained.code, 0, "{drained:?}");
    for pod in ["counter-0", "counter-1"] {
        let warning = format!("claim default/data-{pod} stays on {node}; {pod} cannot run");
        assert!(drained.stderr.contains(&warning), "{drained:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_does_not_spend_its_time_waiting_until_a_signing_key_is_active() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    let (admin, bossctl) = (cluster.admin(), Bossctl::of(&cluster));
    let has_key = async || {
        let (keys, _) = admin.list::<SigningKey>("").await.map_err(|error| error.to_string())?;
        wait::holds(!keys.is_empty(), "none")
    };
    cluster.wait("the first signing key is published", has_key).await;
    // The key becomes active five seconds later.
    bossctl.succeed(&["drain", "node-1", "--wait-timeout", "3s"]).await;
    let node: Node = admin.get("", "node-1").await.expect("the node exists");
    assert_eq!(node.status.and_then(|status| status.drain).expect("a status").phase, "Succeeded");
}
