//! Tests of three-server clusters over real TLS: replication, reads, watches, leadership transfers,
//! crashes and restarts.
#![expect(clippy::unwrap_used, reason = "a test reports failures by panicking")]

mod clocks;
mod divergence;
mod flip;
mod full_disks;
mod harness;
mod leases;
mod members;
mod partition;
mod released;
mod shutdown;
mod transfers;
mod versions;

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_proto::{
    ids::{Revision, ServerId},
    kind::Kind,
    raft::v1::{DescribeRequest, peer_client::PeerClient},
};
use boss_raft::{
    ElectionProfile, InitializeError, PeerDialer, ProposeError, Watcher, config::Limits, server_uri,
};
use boss_raft_state::WatchFilter;
use harness::{Cluster, cluster_id, create, eventually, namespace_names};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_write_is_seen_by_a_linearizable_read_on_every_server() {
    let cluster = Cluster::start_formed(3).await;
    for round in 0..10 {
        let name = format!("n{round}");
        cluster.write(&name).await;
        for id in cluster.ids() {
            let view = cluster.read(id).await;
            assert!(namespace_names(&view).contains(&name), "{name} is missing on server {id}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_writes_are_all_acknowledged_with_distinct_revisions() {
    let cluster = Cluster::start_formed(3).await;
    let names: Vec<_> = (0..300).map(|i| format!("w{i}")).collect();
    let writes = names.iter().map(|name| cluster.write(name));
    let mut revisions = futures_util::future::join_all(writes).await;
    revisions.sort();
    revisions.dedup();
    assert_eq!(revisions.len(), 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stopped_leader_transfers_leadership_before_the_election_timeout() {
    let mut cluster = Cluster::new(3);
    // No election starts for a second with this profile, so only a transfer can be faster.
    cluster.profile = ElectionProfile::SlowDisk;
    cluster.form().await;
    cluster.write("before").await;
    let leader = cluster.ready_leader().await;
    let before = SystemClock.monotonic();
    cluster.run_on(leader, async |handle| handle.shutdown().await).await;
    let successor = cluster.ready_leader_except(Some(leader)).await;
    let elapsed = SystemClock.monotonic() - before;
    assert_ne!(successor, leader);
    assert!(elapsed < ElectionProfile::SlowDisk.election_timeout_min(), "took {elapsed:?}");
    cluster.crash(leader);
    cluster.write("after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leadership_is_not_transferred_to_a_server_that_has_just_died() {
    let mut cluster = Cluster::new(3);
    // With this profile, a transfer to a dead server would cost a long election timeout.
    cluster.profile = ElectionProfile::SlowDisk;
    cluster.form().await;
    let revision = cluster.write("before").await;
    for id in cluster.ids() {
        cluster.wait_until_applied(id, revision).await;
    }
    let leader = cluster.ready_leader().await;
    let others: Vec<ServerId> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    // Crash the preferred transfer target: the followers' logs are equally long, and a tie goes to
    // the last candidate.
    cluster.crash(others[1]);
    let peer = cluster.members.iter().find(|member| member.id == others[1]).unwrap().peer.clone();
    eventually("the crashed server's sockets are closed", || {
        std::net::TcpStream::connect(&peer).is_err()
    })
    .await;
    let before = SystemClock.monotonic();
    let successor = cluster.run_on(leader, async |handle| handle.transfer_leader(None).await).await;
    let elapsed = SystemClock.monotonic() - before;
    assert_eq!(successor, Ok(others[0]));
    assert!(elapsed < ElectionProfile::SlowDisk.election_timeout_min(), "took {elapsed:?}");
    cluster.write("after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_crashed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start_formed(3).await;
    for i in 0..20 {
        cluster.write(&format!("a{i}")).await;
    }
    let leader = cluster.ready_leader().await;
    cluster.crash(leader);
    let revision = cluster.write("b").await;
    let survivor = cluster.ready_leader().await;
    let view = cluster.read(survivor).await;
    assert_eq!(namespace_names(&view).len(), 21);
    // The former leader catches up after a restart.
    cluster.start(leader).await;
    cluster.wait_until_applied(leader, revision).await;
    assert_eq!(namespace_names(&cluster.handle(leader).view()).len(), 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_servers_crash_at_once_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start_formed(3).await;
    let mut last = Revision::ZERO;
    for i in 0..50 {
        last = cluster.write(&format!("a{i}")).await;
    }
    for id in cluster.ids() {
        cluster.crash(id);
    }
    cluster.start_all().await;
    for id in cluster.ids() {
        let view = cluster.read(id).await;
        assert_eq!(namespace_names(&view).len(), 50);
        assert!(view.revision() >= last);
    }
    let hashes: Vec<_> =
        cluster.ids().iter().map(|id| cluster.handle(*id).status().state_hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

fn enable_frequent_compaction(cluster: &mut Cluster) {
    cluster.limits.snapshot_every_entries = 20;
    cluster.limits.keep_entries = 5;
    cluster.limits.segment_bytes = 16 * 1024;
}

/// Checks that one write triggers a snapshot with the changed limit. The default limits are far
/// higher.
async fn assert_one_write_triggers_a_snapshot(change: impl FnOnce(&mut Limits)) {
    let mut cluster = Cluster::new(1);
    change(&mut cluster.limits);
    cluster.form().await;
    cluster.write("a").await;
    let handle = cluster.handle(ServerId(1));
    eventually("the server takes a snapshot", || handle.status().snapshot_index > 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_size_limit_and_the_time_limit_each_trigger_a_snapshot() {
    assert_one_write_triggers_a_snapshot(|limits| limits.snapshot_every_bytes = 1).await;
    assert_one_write_triggers_a_snapshot(|limits| limits.snapshot_every = Duration::from_secs(1))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn servers_restart_right_after_a_compaction() {
    let mut cluster = Cluster::new(3);
    enable_frequent_compaction(&mut cluster);
    cluster.form().await;
    let mut last = Revision::ZERO;
    for i in 0..60 {
        last = cluster.write(&format!("a{i}")).await;
    }
    for id in cluster.ids() {
        let handle = cluster.handle(id);
        eventually("the log is purged", || handle.status().purged_index > 10).await;
    }
    for id in cluster.ids() {
        cluster.crash(id);
    }
    cluster.start_all().await;
    for id in cluster.ids() {
        cluster.wait_until_applied(id, last).await;
        assert_eq!(namespace_names(&cluster.handle(id).view()).len(), 60);
    }
    cluster.write("b").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_server_that_was_offline_for_long_installs_a_snapshot() {
    let mut cluster = Cluster::new(3);
    enable_frequent_compaction(&mut cluster);
    cluster.form().await;
    cluster.write("first").await;
    let leader = cluster.ready_leader().await;
    let offline = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.crash(offline);
    let mut last = Revision::ZERO;
    for i in 0..60 {
        last = cluster.write(&format!("a{i}")).await;
    }
    let leader = cluster.leader_handle().await;
    eventually("the leader has purged", || leader.status().purged_index > 20).await;
    cluster.start(offline).await;
    cluster.wait_until_applied(offline, last).await;
    let handle = cluster.handle(offline);
    assert_eq!(namespace_names(&handle.view()).len(), 61);
    assert!(handle.status().snapshot_index > 0);
    drop(handle);
    // The installed snapshot survives a crash, too.
    cluster.crash(offline);
    cluster.start(offline).await;
    cluster.wait_until_applied(offline, last).await;
    cluster.write("b").await;
}

async fn next_events(watcher: &mut Watcher, count: usize) -> Vec<(Revision, String)> {
    let mut received = Vec::new();
    while received.len() < count {
        let events = tokio::time::timeout(harness::TIMEOUT, watcher.next())
            .await
            .expect("no event")
            .unwrap();
        received.extend(events.iter().map(|event| (event.revision, event.record.key.name.clone())));
    }
    received
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_survives_a_leader_change_without_gaps_or_duplicates() {
    let mut cluster = Cluster::start_formed(3).await;
    let leader = cluster.ready_leader().await;
    let watch_server = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let mut watcher =
        cluster.handle(watch_server).watch(WatchFilter::in_kind(Kind::Namespace), Revision::ZERO);
    for i in 0..10 {
        cluster.write(&format!("a{i}")).await;
    }
    cluster.crash(leader);
    for i in 0..10 {
        cluster.write(&format!("b{i}")).await;
    }
    let received = next_events(&mut watcher, 20).await;
    let names: Vec<_> = received.iter().map(|(_, name)| name.clone()).collect();
    let expected: Vec<_> =
        (0..10).map(|i| format!("a{i}")).chain((0..10).map(|i| format!("b{i}"))).collect();
    assert_eq!(names, expected);
    assert!(received.windows(2).all(|pair| pair[0].0 < pair[1].0));
    // Resuming in the middle on another server yields the same events.
    let other = cluster.ids().into_iter().find(|id| *id != leader && *id != watch_server).unwrap();
    let mut resumed =
        cluster.handle(other).watch(WatchFilter::in_kind(Kind::Namespace), received[9].0);
    assert_eq!(next_events(&mut resumed, 10).await, received[10..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_deposed_leader_acknowledges_nothing_and_confirms_no_read() {
    let cluster = Cluster::start_formed(3).await;
    cluster.write("before").await;
    let old = cluster.ready_leader().await;
    cluster.isolate(old);
    let new = cluster.ready_leader_except(Some(old)).await;
    let refused = cluster.run_on(old, async |handle| create(&handle, "lost").await).await;
    let is_unacknowledged =
        matches!(refused, Err(ProposeError::NotLeader { .. } | ProposeError::Timeout));
    assert!(is_unacknowledged, "{refused:?}");
    let read = cluster
        .run_on(old, async |handle| {
            handle.linearizable_read().await.map(|view| namespace_names(&view))
        })
        .await;
    assert!(read.is_err(), "{read:?}");
    assert_ne!(new, old);
    let revision = cluster.write_except(Some(old), "kept").await;
    cluster.heal();
    cluster.wait_until_applied(old, revision).await;
    let view = cluster.read(old).await;
    assert!(namespace_names(&view).contains(&"kept".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_write_at_a_leader_without_a_majority_fails_well_before_the_write_timeout() {
    let cluster = Cluster::start_formed(3).await;
    cluster.write("before").await;
    let (leader, result, elapsed) = loop {
        let leader = cluster.ready_leader().await;
        cluster.isolate(leader);
        let started_at = SystemClock.monotonic();
        match cluster.run_on(leader, async |handle| create(&handle, "unknown").await).await {
            // The machine was so slow that the leader had already stepped down.
            Err(ProposeError::NotLeader { .. }) => cluster.heal(),
            result => break (leader, result, SystemClock.monotonic() - started_at),
        }
    };
    assert!(matches!(result, Err(ProposeError::Timeout)), "{result:?}");
    // This takes one and a half leases, whereas the write timeout is ten seconds.
    assert!(elapsed < Duration::from_secs(7), "{elapsed:?}");
    // A write sent to the others in the meantime succeeds. The timed-out write may have succeeded
    // too.
    cluster.write_except(Some(leader), "elsewhere").await;
    cluster.heal();
    let view = cluster.read(leader).await;
    assert!(namespace_names(&view).contains(&"elsewhere".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_is_formed_exactly_once() {
    let mut cluster = Cluster::start_formed(3).await;
    let members = cluster.members.clone();
    let again =
        cluster.run_on(ServerId(2), async move |handle| handle.initialize(members).await).await;
    assert!(matches!(again, Err(InitializeError::AlreadyFormed)), "{again:?}");
    // A server whose disk was lost must not form a second cluster with the same members.
    cluster.stop(ServerId(3)).await;
    std::fs::remove_dir_all(cluster.data_dir(ServerId(3))).unwrap();
    cluster.isolate(ServerId(3));
    cluster.start(ServerId(3)).await;
    cluster.heal();
    let members = cluster.members.clone();
    let second =
        cluster.run_on(ServerId(3), async move |handle| handle.initialize(members).await).await;
    let refused = matches!(
        second,
        Err(InitializeError::FormedElsewhere { .. } | InitializeError::AlreadyFormed)
    );
    assert!(refused, "{second:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_server_that_lost_acknowledged_entries_stops_and_the_others_continue() {
    let mut cluster = Cluster::start_formed(3).await;
    cluster.write("a").await;
    let leader = cluster.ready_leader().await;
    let wiped = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.stop(wiped).await;
    std::fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
    cluster.start(wiped).await;
    let reason = cluster.run_on(wiped, members::exit_reason).await;
    assert!(reason.contains("fresh id"), "{reason}");
    cluster.crash(wiped);
    cluster.write("b").await;
}

/// Sends server 1 a request that claims to come from server 2 and is addressed to `to`, with a
/// certificate for `uri`.
async fn describe(cluster: &Cluster, uri: &str, to: u64) -> Result<(), tonic::Code> {
    let dialer = PeerDialer::tls(cluster.identity(ServerId(9), uri), cluster_id());
    let mut client = PeerClient::new(dialer.dial(&cluster.members[0]).unwrap());
    let mut request = tonic::Request::new(DescribeRequest {});
    request.metadata_mut().insert("boss-cluster-id", "test-cluster".parse().unwrap());
    request.metadata_mut().insert("boss-from-server", 2.into());
    request.metadata_mut().insert("boss-to-server", to.into());
    client.describe(request).await.map(drop).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_peer_must_match_the_server_id_in_its_certificate() {
    let cluster = Cluster::start_formed(1).await;
    let uri_of = |id| server_uri(&cluster_id(), ServerId(id));
    assert_eq!(describe(&cluster, &uri_of(2), 1).await, Ok(()));
    assert_eq!(describe(&cluster, &uri_of(3), 1).await, Err(tonic::Code::PermissionDenied));
    assert_eq!(
        describe(&cluster, "boss://test-cluster/node/2", 1).await,
        Err(tonic::Code::PermissionDenied)
    );
    assert_eq!(
        describe(&cluster, "boss://test-cluster/user/server", 1).await,
        Err(tonic::Code::PermissionDenied)
    );
    assert_eq!(
        describe(&cluster, "boss://other/server/2", 1).await,
        Err(tonic::Code::FailedPrecondition)
    );
    assert_eq!(describe(&cluster, &uri_of(2), 7).await, Err(tonic::Code::FailedPrecondition));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_dialed_server_must_present_the_certificate_of_the_expected_member() {
    let cluster = Cluster::start_formed(1).await;
    let dialer = PeerDialer::tls(
        cluster.identity(ServerId(2), &server_uri(&cluster_id(), ServerId(2))),
        cluster_id(),
    );
    let wrong_member = boss_raft::Member { id: ServerId(3), ..cluster.members[0].clone() };
    let mut client = PeerClient::new(dialer.dial(&wrong_member).unwrap());
    let response = client.describe(tonic::Request::new(DescribeRequest {})).await;
    assert_eq!(response.unwrap_err().code(), tonic::Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn reads_succeed_with_a_majority_and_fail_without_one() {
    let mut cluster = Cluster::start_formed(3).await;
    cluster.write("a").await;
    let leader = cluster.ready_leader().await;
    let followers: Vec<_> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    cluster.crash(followers[0]);
    let view = cluster.read(followers[1]).await;
    assert_eq!(namespace_names(&view), ["a"]);
    cluster.crash(followers[1]);
    let read = cluster
        .run_on(leader, async |handle| {
            handle.linearizable_read().await.map(|view| namespace_names(&view))
        })
        .await;
    assert!(read.is_err(), "{read:?}");
    cluster.start(followers[1]).await;
    cluster.write("b").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_single_server_restarts_from_its_own_files() {
    let mut cluster = Cluster::start_formed(1).await;
    cluster.write("a").await;
    for round in 0..3 {
        cluster.stop(ServerId(1)).await;
        assert!(!cluster.is_running(ServerId(1)));
        cluster.start(ServerId(1)).await;
        cluster.write(&format!("b{round}")).await;
    }
    assert_eq!(namespace_names(&cluster.handle(ServerId(1)).view()).len(), 4);
    let timeout =
        tokio::time::timeout(Duration::from_millis(1), cluster.handle(ServerId(1)).failed()).await;
    assert!(timeout.is_err(), "a healthy core is reported dead");
}
