//! Tests that the hash check detects and repairs a server whose state was modified at rest without
//! breaking any local checksum.

use boss_chaos_tests::{
    alerts::Scrapes,
    cluster::{Cluster, Spec},
    http, wait,
};
use boss_proto::{ids::ServerId, object::Resource, v1};

#[path = "../../../raft/tests/cluster/flip.rs"]
mod flip;

fn namespace(name: &str) -> v1::Namespace {
    let metadata = v1::ObjectMeta { name: name.to_owned(), ..Default::default() };
    v1::Namespace { metadata: Some(metadata), ..Default::default() }
}

async fn label_count_at(cluster: &Cluster, id: u64) -> usize {
    let found: v1::Namespace = cluster.admin_at(id).get("", "a").await.expect("the object exists");
    let labels = found.metadata.unwrap_or_default().labels;
    labels.keys().filter(|key| *key != "boss.dev/enforce-version").count()
}

/// Returns the notice for server `id` and the alarms, from the status that server `via`
/// reports.
async fn notice(cluster: &Cluster, via: u64, id: u64) -> (String, Vec<String>) {
    let status = cluster.admin_at(via).status().await.expect("the status request succeeds");
    let line =
        status.servers.into_iter().find(|server| server.id == id).expect("the server is a member");
    (line.notice, status.alarms)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_server_is_detected_repaired_and_reported() {
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
    cluster.admin().create(namespace("a")).await.expect("the create succeeds");
    let leader = cluster.leader().await;
    let diverged =
        cluster.server_ids().find(|id| *id != leader).expect("the cluster has three servers");
    cluster.assert_states_are_equal().await;
    cluster.stop_server(diverged).await;
    let data_dir = cluster.layout().server_directory(cluster.addresses(diverged)).join("data");
    boss_base::tasks::spawn_blocking(move || {
        flip::label_namespace(&data_dir, "a", ServerId(diverged))
    })
    .await
    .expect("the state is modified");
    cluster.start_server(diverged);
    cluster.wait_for_server(diverged).await;
    assert_eq!(
        label_count_at(&cluster, diverged).await,
        1,
        "the server does not detect the change locally"
    );
    let process = cluster.server(diverged).expect("the server was started").id();

    // Any server accepts the request; the leader does the comparison.
    let check = cluster.client(diverged).check_hashes().await.expect("the hash check runs");
    assert_eq!(check.verdict, "odd", "{check:?}");
    let differs = check.servers.iter().filter(|server| server.hash != check.agreed_hash);
    assert_eq!(differs.map(|server| server.id).collect::<Vec<_>>(), [diverged], "{check:?}");

    let healed = || async {
        let (notice, alarms) = notice(&cluster, leader, diverged).await;
        wait::holds(notice.contains("replaced"), format!("{notice:?} {alarms:?}"))
    };
    cluster.wait("the diverged server's state is replaced", async || healed().await).await;
    cluster.wait_for_server(diverged).await;
    assert_eq!(
        cluster.server(diverged).expect("the server is running").id(),
        process,
        "the server restarted within the same process"
    );
    assert_eq!(label_count_at(&cluster, diverged).await, 0, "the server has the majority's state");
    let (reported, alarms) = notice(&cluster, leader, diverged).await;
    assert!(reported.contains("differed from the majority's"), "{reported}");
    assert!(
        alarms.iter().any(|alarm| alarm.starts_with(&format!("server {diverged}:"))),
        "{alarms:?}"
    );
    let metrics = http::get(&cluster.addresses(diverged).http, "/metrics")
        .await
        .expect("the HTTP request succeeds")
        .1;
    assert!(metrics.lines().any(|line| line == "boss_raft_state_replaced 1"), "{metrics}");
    let mut scrapes = Scrapes::new([cluster.addresses(diverged).http.clone()]);
    scrapes.scrape(1).await;
    scrapes.expect(&["BossStatesDiffer"], &["BossStatesDiffer"]).await;
    let check = cluster.client(leader).check_hashes().await.expect("the hash check runs");
    assert_eq!(check.verdict, "agreed", "{check:?}");
    cluster.assert_states_are_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_without_a_majority_raises_an_alarm_and_the_cluster_keeps_serving() {
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
    cluster.admin().create(namespace("a")).await.expect("the create succeeds");
    cluster.assert_states_are_equal().await;
    for id in [1, 2] {
        cluster.stop_server(id).await;
        let data_dir = cluster.layout().server_directory(cluster.addresses(id)).join("data");
        boss_base::tasks::spawn_blocking(move || {
            flip::label_namespace(&data_dir, "a", ServerId(id))
        })
        .await
        .expect("the state is modified");
        cluster.start_server(id);
        cluster.wait_for_server(id).await;
    }
    let leader = cluster.leader().await;
    let check = cluster.client(leader).check_hashes().await.expect("the hash check runs");
    assert_eq!(
        (check.verdict.as_str(), check.agreed_hash.as_str()),
        ("no-majority", ""),
        "{check:?}"
    );
    let leader = cluster.leader().await;
    let follower =
        cluster.server_ids().find(|id| *id != leader).expect("the cluster has three servers");
    let (_, alarms) = notice(&cluster, follower, leader).await;
    assert!(alarms.iter().any(|alarm| alarm.contains("none of them has a majority")), "{alarms:?}");
    let ready = http::get(&cluster.addresses(leader).http, "/readyz")
        .await
        .expect("the HTTP request succeeds");
    assert!(ready.0 == 200 && ready.1.contains("none of them has a majority"), "{ready:?}");
    for id in cluster.server_ids() {
        cluster.wait_for_server(id).await;
        assert!(
            cluster.server(id).is_some_and(|process| process.exit().is_none()),
            "server {id} runs"
        );
    }
    cluster
        .client(leader)
        .create(namespace("b").into_object())
        .await
        .expect("writes still succeed");
}
