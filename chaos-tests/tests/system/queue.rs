//! Tests the queue with real sandboxes: failover, dropped requests, and reclaiming borrowed capacity.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use std::time::Duration;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    manifests::with_requests,
    moves::{counter, read},
    wait,
};
use boss_client::{Client, Sandbox, sandbox::QueueLease};
use boss_proto::{hibernation::is_hibernated, lifetime, queue, v1};

use crate::{containers, hibernation};

const IMAGE: &str = "localhost/shell:latest";
const QUOTA: &str = "{apiVersion: boss.dev/v1, kind: ResourceQuota, metadata: {name: one}, spec: {hard: {pods: 1}}}";

fn queued(mut pod: v1::Pod, request: v1::QueueRequest) -> v1::Pod {
    pod.spec.get_or_insert_default().queue = Some(request);
    pod
}

/// Returns a counter that requests all CPUs of a node.
async fn whole_node(client: &Client, name: &str) -> v1::Pod {
    let node = client.api::<v1::Node>("").list().await.unwrap().items.remove(0);
    with_requests(counter(name), &node.status.unwrap().allocatable.unwrap().cpu, "")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_through_a_failover_and_ends_with_its_timeout_or_lease() {
    let mut cluster = containers::cluster(Spec { servers: 3, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], QUOTA).await.code, 0);
    let first = hibernation::start(&client, counter("first")).await;
    hibernation::assert_fails(&bossctl, &format!("run {IMAGE} true"), "quota").await;
    let line = format!("run --queue=1s {IMAGE} true");
    hibernation::assert_fails(&bossctl, &line, "not admitted within 1s").await;

    let lease = QueueLease::acquire(&client, "default").await.unwrap();
    let second = queued(counter("second"), lease.request(None));
    let second = Sandbox::create(&client, second).await.unwrap();
    let third = bossctl.start(&["run", "--queue", "--pull", "never", IMAGE, "echo", "ran"], None);
    let shows_position = async || {
        wait::holds(third.stderr().contains("position 2 in the queue: quota"), third.stderr())
    };
    cluster.wait("the position is shown", shows_position).await;
    for verb in ["stop", "start", "suspend", "reset", "fork"] {
        hibernation::assert_fails(&bossctl, &format!("{verb} second"), "it is queued").await;
    }
    hibernation::assert_fails(&bossctl, "extend second 1h", "it is queued").await;
    let table = bossctl.succeed(&["queue"]).await;
    assert!(table.contains("second") && table.contains("Quota"), "{table}");
    let stranger = cluster.user_client("stranger", 1);
    let listed = stranger.list_queue(v1::ListQueueRequest::default()).await;
    assert!(matches!(listed, Err(boss_client::Error::Forbidden(_))), "{listed:?}");

    cluster.kill_server(cluster.leader().await);
    lease.release().await.unwrap();
    let error = second.wait_admitted().await.unwrap_err();
    assert_eq!(error.api().unwrap().detail().reason, "QUEUE_CANCELLED");
    first.remove(Some(0)).await.unwrap();
    let output = third.wait().await;
    assert_eq!((output.code, &*output.stdout), (0, "ran\n"), "{}", output.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restart_of_the_cluster_a_request_waits_for_the_agent_of_a_ready_node() {
    let mut cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    cluster.kill_node(0);
    cluster.kill_server(1);
    cluster.start_server(1);
    cluster.leader().await;
    let bossctl = Bossctl::of(&cluster);
    let line = format!("run --queue=1s --pull never {IMAGE} true");
    hibernation::assert_fails(&bossctl, &line, "not admitted within 1s").await;
    let run = bossctl.start(&["run", "--queue", "--pull", "never", IMAGE, "echo", "ran"], None);
    cluster.start_node(0);
    let output = run.wait().await;
    assert_eq!((output.code, &*output.stdout), (0, "ran\n"), "{}", output.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_that_is_reset_keeps_its_place_on_a_full_node() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let client = cluster.client(1);
    let first = hibernation::start(&client, whole_node(&client, "first").await).await;
    let waiting = queued(whole_node(&client, "waiting").await, v1::QueueRequest::default());
    let waiting = Sandbox::create(&client, waiting).await.unwrap();
    Bossctl::of(&cluster).succeed(&["reset", "first"]).await;
    assert!(first.pod().await.is_err(), "the pod was not replaced");
    assert!(queue::request(&waiting.pod().await.unwrap()).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_that_was_once_hibernated_keeps_its_quota_during_a_reset() {
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let Some(cluster) = hibernation::cluster(spec, |_| ()).await else { return };
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    let quota = QUOTA.replace("pods: 1", "requests.cpu: 100m");
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], &quota).await.code, 0);
    let pod = |name| with_requests(counter(name), "100m", "");
    let first = hibernation::start(&client, pod("first")).await;
    first.hibernate(None).await.unwrap();
    first.resume().await.unwrap();
    let lowered = QUOTA.replace("pods: 1", "requests.cpu: 50m");
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], &lowered).await.code, 0);
    bossctl.succeed(&["reset", "first"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_command_waits_while_a_preempted_sandbox_has_no_room() {
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let Some(cluster) = hibernation::cluster(spec, |_| ()).await else { return };
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    crate::snapshots::apply(&bossctl, &["kind: PriorityClass\nmetadata: {name: high}\nvalue: 10"])
        .await;
    let mut pod = whole_node(&client, "victim").await;
    pod.spec.get_or_insert_default().hibernation.get_or_insert_default().on_preemption = true;
    let victim = hibernation::start(&client, pod).await;
    let before = first_reading(&cluster, &victim).await;
    let mut pod = queued(whole_node(&client, "urgent").await, v1::QueueRequest::default());
    "high".clone_into(&mut pod.spec.get_or_insert_default().priority_class_name);
    let urgent = hibernation::start(&client, pod).await;
    assert!(queue::request(&victim.pod().await.unwrap()).is_some());
    let mut reading = Box::pin(read(&victim));
    let early = tokio::time::timeout(Duration::from_secs(2), &mut reading).await;
    assert!(early.is_err(), "{early:?}");
    urgent.remove(Some(0)).await.unwrap();
    reading.await.expect("the command is only delayed");
    hibernation::assert_continues(&victim, &before).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_borrower_hibernates_for_a_guaranteed_namespace_and_continues_afterwards() {
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let Some(cluster) = hibernation::cluster(spec, |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    bossctl.succeed(&["create", "namespace", "owner"]).await;
    let line = format!("annotate namespace owner {}=0", queue::WEIGHT);
    hibernation::assert_fails(&bossctl, &line, "from 1 to 10000").await;
    bossctl
        .succeed(&["annotate", "namespace", "owner", &format!("{}=pods=1", queue::GUARANTEED)])
        .await;
    let mut pod = whole_node(&client, "borrower").await;
    pod.spec.get_or_insert_default().hibernation.get_or_insert_default().on_preemption = true;
    pod.spec.get_or_insert_default().expiry =
        Some(v1::Expiry { after_seconds: 600, ..Default::default() });
    let borrower = hibernation::start(&client, pod).await;
    let before = first_reading(&cluster, &borrower).await;
    let expiry = async || lifetime::expires_at_ms(&borrower.pod().await.unwrap().spec.unwrap());
    let first_expiry = expiry().await;

    let mut pod = queued(whole_node(&client, "owner").await, v1::QueueRequest::default());
    "owner".clone_into(&mut pod.metadata.get_or_insert_default().namespace);
    let owner = hibernation::start(&client, pod).await;
    let pod = borrower.pod().await.unwrap();
    assert!(is_hibernated(&pod) && queue::request(&pod).is_some(), "{pod:?}");
    let is_later = async || wait::holds(expiry().await > first_expiry, "it is unchanged");
    cluster.wait("the pause postpones the expiry", is_later).await;
    let command = Box::pin(hibernation::assert_continues(&borrower, &before));
    tokio::join!(command, Box::pin(owner.remove(Some(0)))).1.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_resume_lasts_as_long_as_any_client_waits_for_it() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let client = cluster.client(1);
    let stopped = hibernation::start(&client, whole_node(&client, "stopped").await).await;
    stopped.suspend().await.unwrap();
    let other = hibernation::start(&client, whole_node(&client, "other").await).await;
    let handle = |timeout_seconds| {
        stopped.clone().with_queue(v1::QueueRequest { timeout_seconds, ..Default::default() })
    };
    let (first, brief, patient) = (handle(500), handle(1), handle(400));
    // The first client leaves before it has seen the response to its request.
    let mut resume = Box::pin(first.resume());
    let submit = async || {
        let request = queue::request(&stopped.pod().await.unwrap()).cloned();
        assert!(request.is_some() || futures_util::poll!(&mut resume).is_pending());
        request.ok_or("no request")
    };
    let submitted = cluster.wait("the pod has a request", submit).await;
    drop(resume);
    let leave = async {
        let error = brief.resume().await.unwrap_err();
        assert_eq!(error.api().unwrap().detail().reason, "QUEUE_TIMEOUT");
        brief.cancel_resume().await.unwrap();
        assert_eq!(queue::request(&stopped.pod().await.unwrap()), Some(&submitted));
        first.cancel_resume().await.unwrap();
        let is_replaced = async || {
            let request = queue::request(&stopped.pod().await.unwrap()).cloned();
            let is_patient = request.as_ref().is_some_and(|request| request.timeout_seconds <= 400);
            wait::holds(is_patient, format!("{request:?}"))
        };
        cluster.wait("the pod has the request of the remaining client", is_replaced).await;
        other.remove(Some(0)).await.unwrap();
    };
    assert!(tokio::join!(patient.resume(), Box::pin(leave)).0.unwrap());
}

async fn first_reading(
    cluster: &Cluster,
    sandbox: &Sandbox,
) -> boss_chaos_tests::checkers::moves::Reading {
    cluster.wait("the counter runs", async || read(sandbox).await).await
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_queued_resume_moves_to_the_node_that_becomes_free() {
        let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
        let Some(cluster) = hibernation::cluster(spec, |_| ()).await else { return };
        let client = cluster.client(1);
        let start = async |name| hibernation::start(&client, whole_node(&client, name).await).await;
        let paused = start("paused").await;
        let elsewhere = start("elsewhere").await;
        let before = first_reading(&cluster, &paused).await;
        paused.hibernate(None).await.unwrap();
        start("successor").await;
        let lease = QueueLease::acquire(&client, "default").await.unwrap();
        let later = queued(whole_node(&client, "later").await, lease.request(None));
        let later = Sandbox::create(&client, later).await.unwrap();
        let paused = paused.with_queue(lease.request(Some(WAIT_TIMEOUT)));
        let make_room = async {
            let pod = paused.pod().await.unwrap();
            paused.watch_until(&pod, |pod| queue::request(pod).map(drop)).await.unwrap();
            elsewhere.remove(Some(0)).await.unwrap();
        };
        assert!(tokio::join!(paused.resume(), Box::pin(make_room)).0.unwrap());
        hibernation::assert_continues(&paused, &before).await;
        assert!(queue::request(&later.pod().await.unwrap()).is_some());
    }
}
