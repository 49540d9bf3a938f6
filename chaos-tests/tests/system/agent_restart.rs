//! Tests that sandboxes are unaffected when the agent dies or restarts.

use std::{fs, path::Path};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    inspect,
    manifests::{metadata, shell_pod, with_restart_policy},
    process::{Exit, kill_process},
    wait,
};
use boss_proto::v1;
use nix::sys::signal::Signal;

/// The number of lines that the pod must write while the agent is down.
const LINES: u64 = 30;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_agent_adopts_its_sandboxes_and_no_line_of_output_is_missing() {
    Box::pin(check_restart(AgentExit::Kill)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_is_stopped_cleanly_leaves_its_sandboxes_running() {
    Box::pin(check_restart(AgentExit::Stop)).await;
}

enum AgentExit {
    Kill,
    Stop,
}

async fn check_restart(exit: AgentExit) {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let counter = cluster.dir().join("counter");
    let script = format!(
        "i=0; while :; do i=$((i+1)); echo line $i; echo $i > {}; sleep 0.02; done",
        counter.display()
    );
    cluster.admin().create(shell_pod("talker", &script)).await.expect("failed to create the pod");
    let before = cluster.wait_for_phase("talker", "Running").await;
    let process = inspect::process_of(&before).expect("the pod has a process");
    wait_for_lines(&cluster, &counter, LINES).await;

    match exit {
        AgentExit::Kill => cluster.kill_node(0),
        AgentExit::Stop => assert_eq!(cluster.stop_node(0).await, Exit::Code(0)),
    }
    let written = read_counter(&counter);
    wait_for_lines(&cluster, &counter, written + LINES).await;
    assert!(process.is_alive(), "the sandbox died with the agent");

    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    let written = read_counter(&counter);
    wait_for_lines(&cluster, &counter, written + LINES).await;
    let lines = cluster
        .wait("the log reaches the lines after the restart", async || {
            let lines = cluster
                .admin()
                .log_lines("default", "talker")
                .await
                .map_err(|status| status.to_string())?;
            wait::holds(lines.len() as u64 >= written + LINES, format!("{} lines", lines.len()))
                .map(|()| lines)
        })
        .await;
    inspect::check_numbered(&lines, "line").expect("every line appears exactly once");

    let after = cluster.admin().get::<v1::Pod>("default", "talker").await.expect("the pod exists");
    assert_eq!(inspect::process_of(&after), Some(process), "same process, same start time");
    let status = after.status.unwrap_or_default();
    assert_eq!((status.phase.as_str(), status.attempt), ("Running", 1));
    assert_eq!(status.container_statuses[0].restart_count, 0);

    cluster.admin().delete::<v1::Pod>("default", "talker").await.expect("failed to delete the pod");
    cluster.wait_until_deleted::<v1::Pod>("default", "talker").await;
    assert!(!process.is_alive(), "an adopted sandbox is stopped like any other");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_keeps_waiting_for_its_configuration_across_an_agent_restart() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let mut pod = shell_pod("waiter", "exec sleep 313");
    let later = v1::ObjectNameReference { name: "later".to_owned(), optional: false };
    let from = v1::EnvFromSource { config_map_ref: Some(later), ..v1::EnvFromSource::default() };
    pod.spec.get_or_insert_default().containers[0].env_from = vec![from];
    cluster.admin().create(pod).await.expect("failed to create the pod");
    let is_waiting = |pod: &v1::Pod| {
        let status = pod.status.clone().unwrap_or_default();
        wait::holds(status.reason == "ConfigMissing", format!("{status:?}"))
    };
    cluster.wait_for_pod("waiter", "waiting", is_waiting).await;
    assert_eq!(cluster.stop_node(0).await, Exit::Code(0));
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    let later = v1::ConfigMap { metadata: Some(metadata("later")), ..v1::ConfigMap::default() };
    cluster.admin().create(later).await.expect("failed to create the config map");
    cluster.wait_for_phase("waiter", "Running").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_lost_its_state_directory_runs_no_pod_twice() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let lock = cluster.dir().join("lock");
    let overlap = cluster.dir().join("met");
    let script = format!(
        "exec 9>{}; flock -n 9 || echo met >> {}; exec sleep 312",
        lock.display(),
        overlap.display()
    );
    let pod = with_restart_policy(shell_pod("lonely", &script), "Always");
    cluster.admin().create(pod).await.expect("failed to create the pod");
    let first = inspect::process_of(&cluster.wait_for_phase("lonely", "Running").await)
        .expect("the pod has a process");
    cluster.kill_node(0);
    fs::remove_dir_all(cluster.node_state_dir(0)).expect("failed to delete the state directory");
    assert!(first.is_alive(), "the sandbox outlives its state directory");
    cluster.start_node(0);
    let restarted = cluster
        .wait_for_pod("lonely", "runs again", |pod| {
            let process = inspect::process_of(pod).filter(|process| *process != first);
            process.ok_or_else(|| "the pod has no new process yet".to_owned())
        })
        .await;
    assert!(restarted.is_alive() && !first.is_alive());
    assert!(!overlap.exists(), "two sandboxes ran at once");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_agent_completes_the_removal_of_a_pod_whose_sandboxes_are_gone() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let sandboxes = cluster.node_state_dir(0).join("sandboxes");
    let mut directories = Vec::new();
    for (name, script) in [("kept", "exec sleep 314"), ("deleted", "true")] {
        let pod = cluster.admin().create(shell_pod(name, script)).await.expect("a new pod");
        directories.push(sandboxes.join(pod.object.metadata.unwrap_or_default().uid));
    }
    let kept = inspect::process_of(&cluster.wait_for_phase("kept", "Running").await);
    cluster.wait_for_phase("deleted", "Succeeded").await;
    cluster.kill_node(0);
    cluster.admin().delete::<v1::Pod>("default", "deleted").await.expect("the pod exists");

    // What a kill leaves after the last sandbox's removal, or before the first one's creation.
    fs::remove_dir_all(directories[1].join("1")).expect("the pod has a sandbox");
    fs::create_dir(directories[1].join("checkpoint")).expect("a new directory");
    for leftover in ["u-1", "u-2/checkpoint", "u-3/import/layer", "u-4/import.finished"] {
        fs::create_dir_all(sandboxes.join(leftover)).expect("a new directory");
    }
    cluster.start_node(0);
    cluster.wait_until_deleted::<v1::Pod>("default", "deleted").await;
    assert!(!directories[1].exists(), "the pod was released before its checkpoint was removed");
    cluster
        .wait("only the running pod has a directory", async || {
            let entries = fs::read_dir(&sandboxes).map_err(|error| error.to_string())?;
            let paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
            wait::holds(paths == directories[..1], format!("{paths:?}"))
        })
        .await;
    assert!(kept.is_some_and(|process| process.is_alive()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exit_while_the_agent_is_down_is_reported_after_its_restart() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    cluster
        .admin()
        .create(shell_pod("short", "echo started; sleep 306; exit 0"))
        .await
        .expect("failed to create the pod");
    let process = inspect::process_of(&cluster.wait_for_phase("short", "Running").await)
        .expect("the pod has a process");
    cluster.kill_node(0);
    assert!(kill_process(process, Signal::SIGKILL));
    cluster.start_node(0);
    let failed = cluster.wait_for_phase("short", "Failed").await;
    let state = inspect::container_status(&failed)
        .and_then(|status| status.state.clone())
        .unwrap_or_default();
    assert_eq!(state.terminated.map(|end| end.signal), Some(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_moves_to_another_server_when_its_own_dies() {
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    // Killing each server in turn also hits the one that holds the agent's session and watch.
    for id in cluster.server_ids() {
        cluster.kill_server(id);
        let name = format!("after-{id}");
        let api = cluster.admin();
        cluster
            .wait(format!("a pod is created without server {id}"), async || {
                match api.create(shell_pod(&name, "sleep 307")).await {
                    Err(status) if status.code() != tonic::Code::AlreadyExists => {
                        Err(status.to_string())
                    }
                    _ => Ok(()),
                }
            })
            .await;
        cluster.wait_for_phase(&name, "Running").await;
        cluster.start_server(id);
        cluster.wait_for_server(id).await;
    }
    cluster.assert_states_are_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_nodes_status_is_unknown_until_it_reconnects() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    cluster
        .admin()
        .create(shell_pod("quiet", "exec sleep 311"))
        .await
        .expect("failed to create the pod");
    let process = inspect::process_of(&cluster.wait_for_phase("quiet", "Running").await)
        .expect("the pod has a process");
    cluster.kill_node(0);
    cluster.wait_for_phase("quiet", "Unknown").await;
    let node = cluster.admin().get::<v1::Node>("", "node-1").await.expect("the node exists");
    let conditions = node.status.unwrap_or_default().conditions;
    let ready = conditions
        .iter()
        .find(|condition| condition.r#type == "Ready")
        .expect("the node has a Ready condition");
    assert_eq!(ready.status, "Unknown", "{ready:?}");

    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    let recovered = cluster.wait_for_phase("quiet", "Running").await;
    assert_eq!(inspect::process_of(&recovered), Some(process), "nothing was restarted");
}

async fn wait_for_lines(cluster: &Cluster, counter: &Path, lines: u64) {
    let description = format!("the pod has written {lines} lines");
    cluster
        .wait(description, async || {
            let now = read_counter(counter);
            wait::holds(now >= lines, format!("{now} lines"))
        })
        .await;
}

// The file is briefly empty between truncation and write.
fn read_counter(path: &Path) -> u64 {
    fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}
