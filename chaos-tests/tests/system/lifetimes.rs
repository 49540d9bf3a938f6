//! Tests sandbox expiry, leases and recovery while the leader, agents and nodes fail.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod suspension;

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect,
    manifests::{role_for, shell_pod},
    wait,
};
use boss_client::{
    Client, Query, Sandbox,
    sandbox::{Command, Error, Failure, StartOptions},
};
use boss_proto::{
    kind::Kind,
    lifetime::{self, InfrastructureFailure},
    object::Resource,
    v1,
};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

fn shell(script: &str) -> Command {
    Command::new(["/bin/sh", "-c", script])
}

async fn create_ready_sandbox(client: &Client, pod: v1::Pod) -> Sandbox {
    let sandbox = Sandbox::create(client, pod).await.expect("the sandbox is created");
    sandbox.wait_ready(READY_TIMEOUT).await.expect("the sandbox becomes ready");
    sandbox
}

fn sleeping_pod(name: &str, change: impl FnOnce(&mut v1::PodSpec)) -> v1::Pod {
    let mut pod = shell_pod(name, "echo started; exec sleep 600");
    change(pod.spec.get_or_insert_default());
    pod
}

fn expiry(after_seconds: u32, action: &str) -> Option<v1::Expiry> {
    Some(v1::Expiry { expires_at: None, after_seconds, action: action.to_owned() })
}

/// Returns the reasons of the events about pods with this name.
async fn event_reasons(client: &Client, name: &str) -> Vec<String> {
    let listed = client.list(&Query::all(Kind::Event)).await.expect("the list succeeds");
    let all = listed.objects.iter().filter_map(v1::Event::from_object);
    let is_about = |event: &&v1::Event| {
        event.involved_object.as_ref().is_some_and(|object| object.name == name)
    };
    all.filter(is_about).map(|event| event.reason.clone()).collect()
}

async fn wait_for_event(cluster: &Cluster, client: &Client, name: &str, reason: &str) {
    let has_event = async || {
        let reasons = event_reasons(client, name).await;
        wait::holds(reasons.iter().any(|actual| actual == reason), format!("{reasons:?}"))
    };
    cluster.wait(format!("pod {name} has the event {reason}"), has_event).await;
}

async fn wait_for_reason(cluster: &Cluster, name: &str, reason: &str) -> v1::Pod {
    let has_reason = |pod: &v1::Pod| {
        let is_match = pod.status.as_ref().is_some_and(|status| status.reason == reason);
        wait::holds(is_match, "not yet").map(|()| pod.clone())
    };
    cluster.wait_for_pod(name, reason, has_reason).await
}

#[track_caller]
fn assert_failure<T: std::fmt::Debug>(result: Result<T, Error>, expected: InfrastructureFailure) {
    let is_expected = matches!(&result, Err(Error::Infrastructure(Failure { reason, .. })) if *reason == expected);
    assert!(is_expected, "{result:?} is not {expected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_expire_on_schedule_across_leader_and_agent_restarts() {
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 1, ..Spec::default() }).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader % 3 + 1);
    let bossctl = Bossctl::of(&cluster);
    let mut all = Vec::new();
    for (name, action) in [("gone", ""), ("record", "Stop"), ("later", "Delete")] {
        all.push(
            create_ready_sandbox(
                &client,
                sleeping_pod(name, |spec| spec.expiry = expiry(600, action)),
            )
            .await,
        );
    }
    let [deleted, stopped, extended] = &all[..] else { unreachable!() };
    shortening_a_lifetime_needs_the_delete_permission(&cluster, deleted).await;
    let process =
        inspect::process_of(&deleted.pod().await.unwrap()).expect("the pod has a process");

    deleted.set_expiry(expiry(3, "")).await.unwrap();
    stopped.set_expiry(expiry(3, "Stop")).await.unwrap();
    let end = extended.extend(HOUR).await.unwrap().expect("the pod has an expiry");
    assert_eq!(
        extended.extend(HOUR / 2).await.unwrap(),
        Some(end),
        "extending never shortens the lifetime"
    );
    cluster.kill_server(leader);
    cluster.kill_node(0);
    cluster.start_node(0);

    assert_failure(deleted.wait_result().await, InfrastructureFailure::Expired);
    cluster.wait_until_deleted::<v1::Pod>("default", "gone").await;
    assert!(!process.is_alive());
    assert_failure(deleted.run(shell("true"), 64).await, InfrastructureFailure::Expired);

    wait_for_reason(&cluster, "record", "Stopped").await;
    assert_failure(stopped.run(shell("true"), 64).await, InfrastructureFailure::Expired);
    assert!(bossctl.succeed(&["get", "pod", "record"]).await.contains(" Expired "));
    assert_eq!(bossctl.succeed(&["logs", "record"]).await, "started\n");
    assert!(bossctl.succeed(&["extend", "record", "1h"]).await.contains("expires at"));
    assert!(stopped.start(StartOptions::default()).await.unwrap());
    assert_eq!(stopped.failure().await.unwrap(), None);

    // An expiry less than a minute away causes a warning event.
    let expires_at = Some(lifetime::timestamp(SystemClock.unix_millis() + 55_000));
    extended.set_expiry(Some(v1::Expiry { expires_at, ..Default::default() })).await.unwrap();
    wait_for_event(&cluster, &client, "later", "Expiring").await;

    let line = "run --class process --expires 2s --on-expiry stop sleep 600";
    let output = bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.code == 125 && output.stderr.contains("Expired: "), "{output:?}");
    interrupted_commands_report_the_expiry(&cluster, &client).await;
}

async fn interrupted_commands_report_the_expiry(cluster: &Cluster, client: &Client) {
    let bossctl = Bossctl::of(cluster);
    let sandbox = create_ready_sandbox(client, sleeping_pod("cut", |_| ())).await;
    bossctl.succeed(&["command", "run", "-d", "--id", "long", "cut", "sleep", "600"]).await;
    let script = "echo begun; exec sleep 600";
    let exec = bossctl.start(&["exec", "cut", "--", "/bin/sh", "-c", script], None);
    let has_started = async || wait::holds(exec.stdout().contains("begun"), exec.stderr());
    cluster.wait("the command runs", has_started).await;
    sandbox.set_expiry(expiry(1, "Stop")).await.expect("the expiry can be set");
    let output = exec.wait().await;
    assert!(output.stderr.contains("Expired: "), "{output:?}");
    let output = bossctl.run(&["command", "wait", "cut", "long"]).await;
    assert!(output.code == 125 && output.stderr.contains("Expired: "), "{output:?}");
    sandbox.stop(None).await.expect("stopping is idempotent");
    assert_failure(sandbox.dial(80).await.map(drop), InfrastructureFailure::Expired);
    let spawned = async { sandbox.spawn(shell("true")).await?.next().await };
    assert_failure(spawned.await, InfrastructureFailure::Expired);
}

async fn shortening_a_lifetime_needs_the_delete_permission(cluster: &Cluster, sandbox: &Sandbox) {
    let (role, binding) = role_for("ann", &["get", "patch", "update"], &["pods"]);
    cluster.admin().create(role).await.expect("the create succeeds");
    cluster.admin().create(binding).await.expect("the create succeeds");
    let as_ann = Sandbox::of(&cluster.user_client("ann", 1), sandbox.pod().await.unwrap());
    as_ann.extend(HOUR).await.expect("the lifetime can be extended");
    let shortened = as_ann.set_expiry(expiry(1, "")).await;
    assert!(matches!(shortened, Err(Error::PermissionDenied(_))), "{shortened:?}");
    assert!(matches!(as_ann.reset().await, Err(Error::PermissionDenied(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_on_a_lost_node_follow_their_recovery_policy_and_leased_pods_expire() {
    let mut cluster = Cluster::start(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let client = cluster.client(1);
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["cordon", cluster.node_name(1)]).await;
    let recovery =
        v1::Recovery { policy: "Recreate".into(), after_seconds: Some(1), ..Default::default() };
    let recreated = create_ready_sandbox(
        &client,
        sleeping_pod("moving", |spec| spec.recovery = Some(recovery)),
    )
    .await;
    let failed = create_ready_sandbox(&client, sleeping_pod("staying", |_| {})).await;
    let old = inspect::process_of(&recreated.pod().await.unwrap()).expect("the pod has a process");
    bossctl.succeed(&["uncordon", cluster.node_name(1)]).await;
    bossctl.succeed(&["cordon", cluster.node_name(0)]).await;
    cluster.kill_node(0);

    let line = "run --class process --name leased --lease=10s sleep 600";
    let run = bossctl.start(&line.split(' ').collect::<Vec<_>>(), None);
    let leased = inspect::process_of(&cluster.wait_for_phase("leased", "Running").await).unwrap();
    assert_failure(failed.wait_result().await, InfrastructureFailure::NodeLost);
    assert!(leased.is_alive(), "its client has renewed the lease");
    run.process().kill_now();
    assert_failure(failed.read_file("/etc/hostname", 64).await, InfrastructureFailure::NodeLost);
    let refused = bossctl.run(&["exec", "staying", "--", "true"]).await;
    assert!(refused.code == 5 && refused.stderr.contains("NodeLost: "), "{refused:?}");

    let is_new = |pod: &v1::Pod| {
        let annotations = &pod.metadata.as_ref().unwrap().annotations;
        wait::holds(
            annotations.get(lifetime::RECREATED_FOR).is_some_and(|cause| cause == "NodeLost"),
            "not yet",
        )
    };
    cluster.wait_for_pod("moving", "is recreated", is_new).await;
    let new = cluster.wait_for_phase("moving", "Running").await;
    assert_eq!(new.spec.unwrap().node_name, cluster.node_name(1));
    wait_for_event(&cluster, &client, "moving", "Recreated").await;
    assert_failure(recreated.run(shell("true"), 64).await, InfrastructureFailure::NodeLost);
    assert!(recreated.pod().await.unwrap_err().to_string().contains("without its files"));

    assert!(bossctl.succeed(&["ps", "-a"]).await.contains("Unknown (NodeLost)"));
    bossctl.succeed(&["reset", "staying"]).await;
    let new = cluster.wait_for_phase("staying", "Running").await;
    assert_eq!(new.spec.unwrap().node_name, cluster.node_name(1));

    cluster.start_node(0);
    let has_exited = async || wait::holds(!old.is_alive(), "still running");
    cluster.wait("the node stops the pod that was replaced", has_exited).await;
    cluster.wait_until_deleted::<v1::Pod>("default", "leased").await;
    assert!(!leased.is_alive());
}
