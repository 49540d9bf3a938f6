//! Tests Deployments and Jobs while the servers and agents that run them are killed.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    http, manifests,
    net::{self, Host},
    requirements, wait,
};
use boss_proto::v1::{Deployment, Job, Pod, ReplicaSet, Service};

const DEPLOYMENT: &str = "apiVersion: boss.dev/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  strategy: {rollingUpdate: {maxSurge: '1', maxUnavailable: '1'}}
  template:
    metadata: {labels: {app: web}}
    spec:
      sandboxClass: process
      terminationGracePeriodSeconds: 1
      containers: [{name: main, command: [/bin/sleep, '6001']}]
";

const JOB: &str = "apiVersion: boss.dev/v1
kind: Job
metadata: {name: sum}
spec:
  completions: 12
  parallelism: 4
  template:
    spec:
      sandboxClass: process
      containers: [{name: main, command: [/bin/sleep, '0.2']}]
";

/// Returns the `sleep` argument of each running pod of the Deployment that is not terminating.
async fn commands(cluster: &Cluster) -> Result<Vec<String>, String> {
    let listed = cluster.admin().list::<Pod>("default").await;
    let (pods, _) = listed.map_err(|status| status.to_string())?;
    let is_active = |pod: &Pod| {
        let metadata = pod.metadata.clone().unwrap_or_default();
        metadata.deletion_timestamp.is_none() && metadata.labels.contains_key("app")
    };
    let is_running =
        |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase == "Running");
    let command = |pod: &Pod| pod.spec.as_ref().map(|spec| spec.containers[0].command[1].clone());
    Ok(pods.iter().filter(|pod| is_active(pod) && is_running(pod)).filter_map(command).collect())
}

async fn wait_for_commands(cluster: &Cluster, expected: &str) {
    cluster
        .wait(&format!("four pods run {expected} and no other does"), async || {
            let found = commands(cluster).await?;
            wait::holds(found == vec![expected; 4], format!("{found:?}"))
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_rolls_forward_and_back_while_leader_and_agent_are_killed() {
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let apply = async |text: &str| {
        let file = cluster.dir().join("web.yaml");
        std::fs::write(&file, text).expect("the file is writable");
        file.to_str().expect("the path is UTF-8").to_owned()
    };
    let file = apply(DEPLOYMENT).await;
    bossctl.succeed(&["apply", "-f", &file]).await;
    wait_for_commands(&cluster, "6001").await;
    let output = bossctl.succeed(&["rollout", "status", "deployment/web"]).await;
    assert!(output.ends_with("every pod has the current template\n"), "{output}");

    let file = apply(&DEPLOYMENT.replace("6001", "6002")).await;
    bossctl.succeed(&["apply", "-f", &file]).await;
    let leader = cluster.leader().await;
    cluster.kill_server(leader);
    cluster.kill_node(0);
    cluster.start_node(0);
    wait_for_commands(&cluster, "6002").await;
    cluster.start_server(leader);
    cluster.wait_for_server(leader).await;

    let bossctl = Bossctl::of(&cluster);
    let history = bossctl.succeed(&["rollout", "history", "deploy", "web"]).await;
    assert_eq!(history.lines().count(), 3, "{history}");
    bossctl.succeed(&["rollout", "undo", "deployment/web"]).await;
    let leader = cluster.leader().await;
    cluster.kill_server(leader);
    wait_for_commands(&cluster, "6001").await;
    let (sets, _) =
        cluster.admin().list::<ReplicaSet>("default").await.expect("the cluster has a quorum");
    assert_eq!(sets.len(), 2, "each template has exactly one ReplicaSet");

    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["scale", "deployment/web", "--replicas", "0"]).await;
    cluster
        .wait("every pod is gone", async || {
            let found = cluster.admin().list::<Pod>("default").await;
            let (found, _) = found.map_err(|status| status.to_string())?;
            wait::holds(found.is_empty(), format!("{} pods", found.len()))
        })
        .await;
    bossctl.succeed(&["delete", "deployment", "web"]).await;
    cluster.wait_until_deleted::<Deployment>("default", "web").await;
}

#[test]
fn no_request_fails_while_twenty_pods_are_replaced_and_leader_and_agent_are_killed() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 3,
        nodes: 2,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    net::in_new_namespaces(async || replace_under_load(spec).await)
        .expect("root can create a network namespace");
}

async fn replace_under_load(spec: Spec) {
    let mut cluster = crate::containers::cluster(spec).await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["apply", "-f", &manifests::example("service.yaml")]).await;
    // Without a probe a pod would be ready before it listens.
    let patch = r#"{"spec": {"replicas": 20, "template": {"spec": {"containers": [
        {"name": "main", "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}}]}}}}"#;
    bossctl.succeed(&["patch", "deployment/greeting", "--type=strategic", "-p", patch]).await;
    bossctl.succeed(&["rollout", "status", "deployment/greeting"]).await;
    let service =
        cluster.admin().get::<Service>("default", "greeting").await.expect("the object exists");
    let port = service.spec.unwrap_or_default().ports[0].node_port;
    let address = |node: usize| format!("{}:{port}", Host::node(node).address());
    for node in 0..2 {
        cluster
            .wait("the pods respond", async || http::get(&address(node), "/hostname").await)
            .await;
    }
    let is_done = AtomicBool::new(false);
    let agent_is_lost = AtomicBool::new(false);
    let send_requests = async |node: usize, stop: &AtomicBool| {
        let mut responses = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let response = http::get(&address(node), "/hostname").await;
            responses.push(response.map_err(|error| format!("node {node}: {error}")));
        }
        responses
    };
    let roll = async {
        bossctl.succeed(&["rollout", "restart", "deployment/greeting"]).await;
        wait_for_new_pods(&cluster, 1).await;
        let leader = cluster.leader().await;
        cluster.kill_server(leader);
        wait_for_new_pods(&cluster, 12).await;
        // A node's Service rules are not updated while its agent is down, so clients must use
        // another node. The pods on the affected node keep serving.
        agent_is_lost.store(true, Ordering::Relaxed);
        cluster.kill_node(1);
        cluster.start_node(1);
        Bossctl::of(&cluster).succeed(&["rollout", "status", "deployment/greeting"]).await;
        let old_pods_deleted = cluster.wait("the old pods are deleted", async || {
            let listed = cluster.admin().list::<Pod>("default").await;
            let (pods, _) = listed.map_err(|status| status.to_string())?;
            wait::holds(pods.len() == 20, format!("{} pods", pods.len()))
        });
        old_pods_deleted.await;
        is_done.store(true, Ordering::Relaxed);
    };
    let (first, second, ()) =
        tokio::join!(send_requests(0, &is_done), send_requests(1, &agent_is_lost), roll);
    let responses: Vec<_> = first.into_iter().chain(second).collect();
    let failed: Vec<_> =
        responses.iter().filter(|response| !matches!(response, Ok((200, _)))).collect();
    assert!(
        failed.is_empty(),
        "{} of {} requests failed: {failed:?}",
        failed.len(),
        responses.len()
    );
    let names: BTreeSet<_> = responses.iter().flatten().collect();
    assert!(names.len() > 20, "only {} pods have responded", names.len());
}

/// Waits until the restart, which is the Deployment's third generation, has created `count` pods.
async fn wait_for_new_pods(cluster: &Cluster, count: u32) {
    cluster
        .wait(&format!("{count} pods have the new template"), async || {
            let found = cluster.admin().get::<Deployment>("default", "greeting").await;
            let status = found.map_err(|status| status.to_string())?.status.unwrap_or_default();
            let is_reached = status.observed_generation == 3 && status.updated_replicas >= count;
            wait::holds(is_reached, format!("{status:?}"))
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_completes_exactly_its_completions_across_a_leader_change() {
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    let file = cluster.dir().join("job.yaml");
    std::fs::write(&file, JOB).expect("the file is writable");
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["apply", "-f", file.to_str().expect("the path is UTF-8")]).await;
    cluster
        .wait("some pods have succeeded", async || {
            let job = cluster.admin().get::<Job>("default", "sum").await;
            let job = job.map_err(|status| status.to_string())?;
            let succeeded = job.status.unwrap_or_default().succeeded;
            wait::holds(succeeded >= 3, format!("{succeeded} so far"))
        })
        .await;
    let leader = cluster.leader().await;
    cluster.kill_server(leader);
    let job = cluster
        .wait("the job is complete", async || {
            let job = cluster.admin().get::<Job>("default", "sum").await;
            let job = job.map_err(|status| status.to_string())?;
            let status = job.status.clone().unwrap_or_default();
            wait::holds(status.completion_time.is_some(), format!("{status:?}")).map(|()| job)
        })
        .await;
    assert_eq!(job.status.unwrap_or_default().succeeded, 12);
    let (pods, _) = cluster.admin().list::<Pod>("default").await.expect("the cluster has a quorum");
    let phases: BTreeSet<_> =
        pods.iter().map(|pod| pod.status.clone().unwrap_or_default().phase).collect();
    assert_eq!((pods.len(), phases), (12, BTreeSet::from(["Succeeded".to_owned()])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_starts_fail_is_tainted_and_reports_why() {
    // Use two nodes, because the last schedulable node is never tainted.
    let cluster = Cluster::start(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let sandboxes = cluster.node_state_dir(0).join("sandboxes");
    std::fs::remove_dir_all(&sandboxes).expect("the agent created the directory");
    std::fs::write(&sandboxes, "not a directory").expect("the file is writable");
    for name in ["one", "two", "three"] {
        let manifest = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{sandboxClass: process, \
             nodeSelector: {{kubernetes.io/hostname: {}}}, containers: [{{command: [/bin/sleep, '6003']}}]}}\n",
            cluster.node_name(0)
        );
        assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await.code, 0);
    }
    cluster
        .wait("the node has the taint and an event", async || {
            let output = bossctl.succeed(&["describe", "node", cluster.node_name(0)]).await;
            let is_tainted =
                output.contains("node.boss.dev/starts-fail") && output.contains("StartsFail");
            wait::holds(is_tainted, output)
        })
        .await;
}
