//! Tests the drains that the leader runs, and evictions that become moves.

use std::cell::Cell;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    moves::{counter, read},
    rest,
    snapshots::shell,
    wait,
};
use boss_client::sandbox::{Command, CommandOptions, ForkOptions};
use boss_proto::{
    inodes, queue,
    v1::{Node, NodeDrain, NodeDrainStatus},
};
use serde_json::json;

use super::node_of;
use crate::{
    hibernation::{assert_continues, cluster, large_counter, start},
    snapshots::apply,
};

async fn wait_for_end(cluster: &Cluster, name: &str) -> NodeDrainStatus {
    let has_ended = async || {
        let node: Node = cluster.admin().get("", name).await.map_err(|error| error.to_string())?;
        let status = node.status.unwrap().drain;
        wait::holds(node.spec.unwrap().drain.is_none(), format!("{status:?}"))?;
        Ok::<_, String>(status.unwrap())
    };
    cluster.wait("the drain has ended", has_ended).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_outlives_its_client_and_its_leader_and_only_delays_a_command() {
    let spec = Spec { servers: 3, nodes: 2, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |_| ()).await else { return };
    let leader = cluster.leader().await;
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(leader % 3 + 1));
    let filler = start(&client, large_counter(&cluster, "filler").await).await;
    let large = start(&client, large_counter(&cluster, "large").await).await;
    let (source, target) = (node_of(&large).await, node_of(&filler).await);
    let reading = read(&large).await.unwrap();
    let script = "until test -e /go; do sleep 0.05; done; echo done";
    let command =
        large.start_command(Command::new(["sh", "-c", script]), CommandOptions::default());
    let command = command.await.unwrap();
    let plan = bossctl.run(&["drain", &source, "--dry-run"]).await;
    assert!(plan.code == 0 && plan.stdout.contains("pods/large moved"), "{plan:?}");
    assert_eq!(plan.stderr.matches("hibernated until a node has room").count(), 1, "{plan:?}");

    let drain = async {
        client.start_drain(&source, &NodeDrain::default()).await.unwrap().unwrap();
        cluster.kill_server(leader);
        let status = wait_for_end(&cluster, &source).await;
        assert_eq!(status.phase, "Succeeded", "{status:?}");
        assert_eq!(node_of(&large).await, target);
        let queued = large.pod().await.unwrap();
        assert!(queue::request(&queued).is_some());
        assert_eq!(inodes::automatic_cause(&queued), Some(inodes::Cause::Eviction));
        filler.delete(Some(0)).await.unwrap();
        shell(&large, "echo > /go").await.unwrap();
    };
    let ((), output) = tokio::join!(Box::pin(drain), Box::pin(command.output(100)));
    assert_eq!(output.expect("the reader waits for the wake").stdout, b"done\n");
    assert_continues(&large, &reading).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_has_only_its_users_permissions_and_an_eviction_moves_a_sandbox() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    let (source, reading) = (node_of(&sandbox).await, read(&sandbox).await.unwrap());
    let role = "kind: ClusterRole\nmetadata: {name: cordon}\n\
        rules: [{verbs: [get, list, patch, update], resources: [nodes]}, {verbs: [list], resources: [pods]}]";
    let binding = "kind: ClusterRoleBinding\nmetadata: {name: cordon}\n\
        roleRef: {kind: ClusterRole, name: cordon}\nsubjects: [{kind: User, name: ann}]";
    apply(&bossctl, &[role, binding]).await;
    let nodes = cluster.user_client("ann", 1).api::<Node>("");
    let request_as_admin = async || {
        let mut node = nodes.get(&source).await.map_err(|error| error.to_string())?;
        let groups = vec!["system:admins".to_owned()];
        let user =
            boss_proto::v1::NodeDrainUser { name: "admin".into(), groups, ..Default::default() };
        let drain = NodeDrain { force: true, user: Some(user), ..NodeDrain::default() };
        node.spec.as_mut().unwrap().drain = Some(drain);
        nodes.update(node).await.map_err(|error| error.to_string())
    };
    cluster.wait("the node is updated", request_as_admin).await;
    let status = wait_for_end(&cluster, &source).await;
    assert!(status.failure.as_ref().unwrap().message.contains(r#""ann" may not"#), "{status:?}");
    assert_eq!(node_of(&sandbox).await, source);

    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "agent"}});
    let mut api = rest::Api::for_cluster(&cluster).unwrap().connect().await.unwrap();
    let path = "/api/v1/namespaces/default/pods/agent/eviction";
    assert_eq!(api.create(path, &eviction).await.unwrap().code, 201);
    assert_ne!(node_of(&sandbox).await, source);
    assert_continues(&sandbox, &reading).await;
    // Its new node is not cordoned.
    assert_eq!(api.create(path, &eviction).await.unwrap().code, 201);
    cluster.wait_until_deleted::<boss_proto::v1::Pod>("default", "agent").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_is_refused_while_only_a_command_keeps_its_sandbox_from_moving() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let (bossctl, mut pod) = (Bossctl::of(&cluster), counter("plain"));
    pod.spec.get_or_insert_default().containers[0].init = Some(false);
    let sandbox = start(&cluster.client(1), pod).await;
    let source = node_of(&sandbox).await;
    bossctl.succeed(&["command", "run", "-di", "--id", "outside", "plain", "--", "cat"]).await;
    bossctl.succeed(&["cordon", &source]).await;
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "plain"}});
    let mut api = rest::Api::for_cluster(&cluster).unwrap().connect().await.unwrap();
    let path = "/api/v1/namespaces/default/pods/plain/eviction";
    let refusal = api.create(path, &eviction).await.map(drop).unwrap_err().to_string();
    assert!(refusal.contains("TooManyRequests"), "{refusal}");
    bossctl.succeed(&["command", "follow", "-i", "plain", "outside"]).await;
    assert_eq!(api.create(path, &eviction).await.unwrap().code, 201);
    assert_ne!(node_of(&sandbox).await, source);
}

#[tokio::test(flavor = "multi_thread")]
async fn forks_and_changes_of_a_sandbox_succeed_while_it_moves() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    let is_moving = Cell::new(true);
    let moves = async {
        for _ in 0..8 {
            sandbox.move_to(None).await.unwrap();
        }
        is_moving.set(false);
    };
    let changes = async {
        while is_moving.get() {
            sandbox.set_expiry(None).await.unwrap();
        }
    };
    let forks = async {
        let options = ForkOptions { memory: true, ..ForkOptions::default() };
        while is_moving.get() {
            sandbox.fork_with(1, &options).await.unwrap()[0].delete(Some(0)).await.unwrap();
        }
    };
    tokio::join!(Box::pin(moves), Box::pin(changes), Box::pin(forks));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_succeeds_while_sandboxes_start_and_end() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    bossctl.succeed(&["cordon", "node-2"]).await;
    let mut ending = Vec::new();
    for index in 0..6 {
        ending.push(start(&client, counter(&format!("a-{index}"))).await);
    }
    let starting = boss_client::Sandbox::create(&client, counter("starting")).await.unwrap();
    cluster
        .wait_for_pod("starting", "is bound", |pod| {
            wait::holds(!pod.spec.as_ref().unwrap().node_name.is_empty(), "not yet")
        })
        .await;
    bossctl.succeed(&["uncordon", "node-2"]).await;
    let end = async {
        let is_moving = |pod: &boss_proto::v1::Pod| {
            wait::holds(boss_proto::hibernation::last_move(pod).is_some(), "not yet")
        };
        cluster.wait_for_pod("a-0", "is moving", is_moving).await;
        for sandbox in ending.iter().rev() {
            sandbox.delete(Some(0)).await.unwrap();
        }
    };
    let (output, ()) = tokio::join!(bossctl.succeed(&["drain", "node-1"]), end);
    assert!(output.contains("pods/starting moved to node-2"), "{output}");
    assert_eq!(node_of(&starting).await, "node-2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_queues_no_sandbox_whose_budget_allows_no_disruption() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    start(&client, large_counter(&cluster, "filler").await).await;
    let large = start(&client, large_counter(&cluster, "large").await).await;
    let budget =
        "kind: PodDisruptionBudget\nmetadata: {name: all}\nspec: {minAvailable: 2, selector: {}}";
    apply(&bossctl, &[budget]).await;
    let source = node_of(&large).await;
    let output = bossctl.run(&["drain", &source]).await;
    assert_eq!((output.code, node_of(&large).await), (6, source), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_fails_where_the_drain_does() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    let assert_blocked = async |nodes: &[&str], cause: &str| {
        for options in [&["drain", "--dry-run"][..], &["drain"]] {
            let output = bossctl.run(&[options, nodes].concat()).await;
            assert!(output.code == 6 && output.stderr.contains(cause), "{options:?}: {output:?}");
        }
        bossctl.succeed(&["uncordon", "node-1", "node-2"]).await;
    };
    let sandbox = start(&client, counter("agent")).await;
    let source = node_of(&sandbox).await;
    assert_blocked(&["node-1", "node-2"], "agent needs --force").await;

    bossctl.succeed(&["label", "namespace", "default", "boss.dev/enforce=restricted"]).await;
    assert_blocked(&[&source], "runAsNonRoot").await;
    bossctl.succeed(&["label", "namespace", "default", "boss.dev/enforce-"]).await;

    bossctl.succeed(&["label", "node", &source, "disk=ssd"]).await;
    let mut pinned = counter("pinned");
    pinned.spec.as_mut().unwrap().node_selector.insert("disk".to_owned(), "ssd".to_owned());
    start(&client, pinned).await;
    let plan = bossctl.succeed(&["drain", &source, "--dry-run", "--force"]).await;
    assert!(plan.contains("pods/agent moved") && !plan.contains("pods/pinned moved"), "{plan}");
    assert_blocked(&[&source], "pinned needs --force").await;
}
