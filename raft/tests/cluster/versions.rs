//! Tests of clusters with servers of two builds, where the older one determines the apply version.
//! It is simulated by a server that accepts no newer version.

use std::sync::Arc;

use boss_base::{clock::SystemClock, tasks::Tasks};
use boss_proto::{
    ids::ServerId,
    raft::v1::{self, Command, peer_client::PeerClient},
};
use boss_raft::{ChangeError, Config, PeerDialer, StartError, Verdict, server_uri};
use boss_raft_state::ApplyVersion;
use prost::Message;

use crate::{
    harness::{Cluster, cluster_id, eventually},
    members::{exit_reason, set_voters},
};

const OLDER_SERVER: ServerId = ServerId(3);

async fn cluster_with_an_older_server() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.older_builds.insert(OLDER_SERVER);
    cluster.form().await;
    cluster
}

/// Waits until every running server has this apply version.
async fn wait_for_apply_version(cluster: &Cluster, version: ApplyVersion) {
    for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)) {
        let handle = cluster.handle(id);
        eventually("the server reaches this apply version", || {
            handle.view().apply_version() == version
        })
        .await;
    }
}

/// Asserts that the apply version stays at the first one, even when the leader tries to raise it.
async fn assert_stays_at_first_version(cluster: &Cluster, write: &str) {
    let leader = cluster.ready_leader().await;
    cluster.run_on(leader, async |handle| handle.raise_apply_version().await).await;
    let revision = cluster.write(write).await;
    for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)) {
        cluster.wait_until_applied(id, revision).await;
        assert_eq!(cluster.handle(id).view().apply_version(), ApplyVersion::FIRST, "server {id}");
    }
}

async fn assert_states_agree(cluster: &Cluster) {
    loop {
        let leader = cluster.ready_leader().await;
        // The leader may change on a busy machine.
        match cluster.run_on(leader, async |handle| handle.check_hashes().await).await {
            Ok(check) if check.responses.iter().all(|response| response.hash.is_ok()) => {
                return assert_eq!(check.verdict, Verdict::Agreed, "{check:?}");
            }
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_apply_version_rises_when_the_last_older_server_is_upgraded_and_never_goes_back() {
    let mut cluster = cluster_with_an_older_server().await;
    assert_stays_at_first_version(&cluster, "with-the-older-one").await;
    assert_states_agree(&cluster).await;
    cluster.stop(OLDER_SERVER).await;
    assert_stays_at_first_version(&cluster, "while-it-is-away").await;

    cluster.older_builds.remove(&OLDER_SERVER);
    cluster.start(OLDER_SERVER).await;
    wait_for_apply_version(&cluster, ApplyVersion::NEWEST).await;
    assert_states_agree(&cluster).await;

    let leader = cluster.ready_leader().await;
    cluster.crash(leader);
    cluster.write("with-another-leader").await;
    wait_for_apply_version(&cluster, ApplyVersion::NEWEST).await;
    for id in cluster.ids() {
        cluster.crash(id);
    }
    cluster.start_all().await;
    cluster.write("after-a-restart").await;
    wait_for_apply_version(&cluster, ApplyVersion::NEWEST).await;
    assert_states_agree(&cluster).await;

    cluster.stop(OLDER_SERVER).await;
    let rejection = start_as_older(&cluster, OLDER_SERVER).await;
    assert!(
        rejection.contains(&format!("the cluster is already at {}", ApplyVersion::NEWEST)),
        "{rejection}"
    );
}

async fn start_as_older(cluster: &Cluster, id: ServerId) -> String {
    let mut config = Config::new(id, cluster_id(), cluster.data_dir(id));
    config.apply_version_max = ApplyVersion::FIRST;
    let dialer =
        PeerDialer::tls(cluster.identity(id, &server_uri(&cluster_id(), id)), cluster_id());
    match boss_raft::start(config, dialer, Arc::new(SystemClock), Tasks::new()).await {
        Err(StartError::Configuration(problem)) => problem,
        other => panic!("it should not start: {:?}", other.err()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_apply_version_rises_when_the_last_older_server_is_removed_and_older_builds_cannot_join()
 {
    let mut cluster = cluster_with_an_older_server().await;
    assert_stays_at_first_version(&cluster, "with-the-older-one").await;
    set_voters(&cluster, &[ServerId(1), ServerId(2)]).await;
    cluster.crash(OLDER_SERVER);
    wait_for_apply_version(&cluster, ApplyVersion::NEWEST).await;

    cluster.older_builds.insert(ServerId(4));
    let joiner = cluster.start_another().await;
    let rejection = loop {
        let leader = cluster.ready_leader().await;
        let joiner = joiner.clone();
        match cluster.run_on(leader, async move |handle| handle.add_learner(&joiner).await).await {
            Err(ChangeError::NotLeader | ChangeError::InProgress) => {}
            result => break result,
        }
    };
    let ChangeError::Invalid(problem) = rejection.unwrap_err() else {
        panic!("expected an invalid change")
    };
    assert!(problem.contains("upgrade that server"), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_server_that_receives_a_newer_apply_version_stops_with_the_reason() {
    let cluster = Cluster::start_formed(1).await;
    let command = Command { format: ApplyVersion::NEWEST.number() + 1, ..Command::default() };
    let entry = v1::LogEntry {
        log_id: Some(v1::LogId { term: 99, index: 99 }),
        payload: Some(v1::log_entry::Payload::Command(command.encode_to_vec().into())),
    };
    let vote = Some(v1::Vote { term: 99, server_id: 2, committed: true });
    let message = v1::AppendRequest { vote, entries: vec![entry], ..v1::AppendRequest::default() };
    let dialer = PeerDialer::tls(
        cluster.identity(ServerId(2), &server_uri(&cluster_id(), ServerId(2))),
        cluster_id(),
    );
    let mut client = PeerClient::new(dialer.dial(&cluster.members[0]).unwrap());
    let mut request = tonic::Request::new(futures_util::stream::iter([message]));
    request.metadata_mut().insert("boss-cluster-id", "test-cluster".parse().unwrap());
    request.metadata_mut().insert("boss-from-server", 2.into());
    request.metadata_mut().insert("boss-to-server", 1.into());
    let mut responses = client.append(request).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().is_none(), "the entry was not accepted");
    let reason = cluster.run_on(ServerId(1), exit_reason).await;
    assert!(
        reason.contains("too old for its cluster") && reason.contains("use a newer build"),
        "{reason}"
    );
}
