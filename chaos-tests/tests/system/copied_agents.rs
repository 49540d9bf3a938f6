//! Tests two agents with copies of one node certificate: only one of them runs the node's pods.

use std::path::PathBuf;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, STOP_TIMEOUT, Spec, or_fail},
    http, inspect,
    machine::Machine,
    manifests::{shell_pod, with_restart_policy},
    net::{self, Host},
    proc::ProcessId,
    process::{Exit, kill_process},
    requirements, wait,
};
use boss_proto::v1;
use nix::sys::signal::Signal;

/// The log line of an agent that waits while another agent holds its node.
const TAKEN_OVER: &str = "another agent has taken over this node";

/// Runs a pod that writes a marker file if two of its sandboxes ever run at once.
async fn run_pod(cluster: &Cluster, name: &str) -> ProcessId {
    let lock = cluster.dir().join(name);
    let marker = overlap_marker(cluster, name);
    let script = format!(
        "exec 9>{}; flock -n 9 || echo met >> {}; exec sleep 313",
        lock.display(),
        marker.display()
    );
    let pod = with_restart_policy(shell_pod(name, &script), "Always");
    cluster.admin().create(pod).await.expect("the create succeeds");
    inspect::process_of(&cluster.wait_for_phase(name, "Running").await)
        .expect("the pod has a process")
}

fn overlap_marker(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir().join(format!("{name}.met"))
}

async fn wait_until_standby(cluster: &Cluster, name: &str) {
    let is_standby =
        async || wait::holds(cluster.log_of(name).contains(TAKEN_OVER), "not logged yet");
    cluster.wait(format!("{name} is on standby"), is_standby).await;
}

/// Waits until the pod has a live process other than `first`.
async fn wait_for_other_process(cluster: &Cluster, name: &str, first: ProcessId) -> ProcessId {
    cluster
        .wait_for_pod(name, "runs elsewhere", |pod| {
            let process =
                inspect::process_of(pod).filter(|process| *process != first && process.is_alive());
            process.ok_or_else(|| "the pod has no new process".to_owned())
        })
        .await
}

fn start_copy(cluster: &Cluster) -> Machine {
    cluster.start_copy_of_node(0, 0).expect("the node's directory can be copied")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_an_agent_runs_nothing_until_the_first_one_is_lost() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let before = run_pod(&cluster, "before").await;
    let copy = start_copy(&cluster);
    wait_until_standby(&cluster, copy.name()).await;
    let during = run_pod(&cluster, "during").await;
    assert!(
        !cluster
            .node_copy_state_dir(0)
            .join("sandboxes")
            .read_dir()
            .is_ok_and(|mut found| found.next().is_some())
    );

    // Simulate the loss of the machine and of everything on it.
    cluster.kill_node(0);
    for process in [before, during] {
        assert!(kill_process(process, Signal::SIGKILL));
    }
    for (name, first) in [("before", before), ("during", during)] {
        wait_for_other_process(&cluster, name, first).await;
        assert!(!overlap_marker(&cluster, name).exists(), "two sandboxes of {name} ran at once");
    }

    // The original agent was replaced, so now it is the one that waits.
    cluster.start_node(0);
    wait_until_standby(&cluster, "node-1").await;
    run_pod(&cluster, "after").await;
    assert!(!overlap_marker(&cluster, "after").exists(), "two sandboxes ran at once");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_was_replaced_while_down_stops_its_sandboxes() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let first = run_pod(&cluster, "moved").await;
    let copy = start_copy(&cluster);
    wait_until_standby(&cluster, copy.name()).await;
    // The sandbox keeps running, but the cluster cannot know that.
    cluster.kill_node(0);
    let second = wait_for_other_process(&cluster, "moved", first).await;

    cluster.start_node(0);
    let exit = cluster.node(0).expect("the agent was started").wait(STOP_TIMEOUT).await;
    assert_eq!(or_fail(exit), Exit::Code(1));
    assert!(!first.is_alive() && second.is_alive());
    let pod = cluster.admin().get::<v1::Pod>("default", "moved").await.expect("the object exists");
    assert_eq!(inspect::process_of(&pod), Some(second), "a replaced agent reports no status");
}

/// A pod on the first node, behind a node port.
const WEB: &str = "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}
---
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/hostname: node-1}
  terminationGracePeriodSeconds: 1
  network: {mode: nat}
  containers:
  - {image: localhost/shell, imagePullPolicy: Never, command: [busybox, httpd, -f, -p, '8080', -h, /etc]}
";

async fn wait_for_node_port(cluster: &Cluster, node: usize) {
    let address = format!("{}:30080", Host::node(node).address());
    let responds = async || {
        let (_, text) =
            http::get(&address, "/hostname").await.map_err(|error| error.to_string())?;
        wait::holds(text.trim() == "web", text)
    };
    cluster.wait("the pod responds on the node port", responds).await;
}

#[test]
fn a_standby_copy_leaves_the_node_ports_of_another_agent_on_its_host_alone() {
    if !requirements::are_met(&[]) {
        return;
    }
    let scenario = async || {
        let spec = Spec {
            nodes: 2,
            placement: Placement::Isolated(Isolation::default()),
            ..Spec::default()
        };
        let cluster = crate::containers::cluster(spec).await;
        let applied = Bossctl::of(&cluster).run_with_input(&["apply", "-f", "-"], WEB).await;
        assert_eq!(applied.code, 0, "{applied:?}");
        wait_for_node_port(&cluster, 1).await;
        let copy = cluster.start_copy_of_node(0, 1).expect("the node's directory can be copied");
        let has_waited = async || {
            let attempts = cluster.log_of(copy.name()).matches(TAKEN_OVER).count();
            wait::holds(attempts >= 5, format!("{attempts} attempts so far"))
        };
        cluster.wait("the copy has had time to sync the Services", has_waited).await;
        drop(copy);
        wait_for_node_port(&cluster, 1).await;
    };
    net::in_new_namespaces(async || scenario().await).expect("root can create a network namespace");
}
