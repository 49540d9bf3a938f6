//! Tests of servers whose states differ although they applied the same entries.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use boss_proto::ids::{Revision, ServerId};
use boss_raft::{HashCheck, ReadError, Verdict};
use boss_raft_state::View;

use crate::{
    flip::label_namespace,
    harness::{Cluster, eventually, namespace_names},
};

/// A cluster with a namespace `a`, in which the state of each listed server is tampered with using
/// the given mark.
async fn with_tampered_states(size: u64, tampered: &[(ServerId, ServerId)]) -> Cluster {
    let mut cluster = Cluster::start_formed(size).await;
    let last = cluster.write("a").await;
    for id in cluster.ids() {
        cluster.wait_until_applied(id, last).await;
    }
    for (id, mark) in tampered {
        cluster.stop(*id).await;
        label_namespace(&cluster.data_dir(*id), "a", *mark);
        cluster.start(*id).await;
        // Wait before the next server stops, so that the cluster keeps its quorum.
        let last = cluster.write(&format!("after-{id}")).await;
        cluster.wait_until_applied(*id, last).await;
    }
    cluster
}

/// Retries a read, because a busy machine may be without a leader for a while.
async fn read(cluster: &Cluster, id: ServerId) -> View {
    loop {
        if let Ok(view) = cluster.run_on(id, async |handle| handle.linearizable_read().await).await
        {
            return view;
        }
    }
}

async fn check_hashes(cluster: &Cluster) -> HashCheck {
    loop {
        let leader = cluster.ready_leader().await;
        // The leader may change on a busy machine.
        if let Ok(check) = cluster.run_on(leader, async |handle| handle.check_hashes().await).await
            && check.responses.iter().all(|response| response.hash.is_ok())
        {
            return check;
        }
    }
}

/// Waits until the server has fetched the majority's state and requests a restart, and then
/// restarts it.
async fn restart_after_divergence(cluster: &mut Cluster, id: ServerId) {
    let reason = cluster.run_on(id, async |handle| handle.restart_requested().await).await;
    assert!(reason.contains("differed from the majority's"), "{reason}");
    let read = cluster.run_on(id, async |handle| handle.linearizable_read().await.map(drop)).await;
    assert_eq!(read, Err(ReadError::Diverged), "a diverged server serves no reads");
    let read = cluster
        .run_on(id, async |handle| handle.wait_for_revision(Revision::ZERO).await.map(drop))
        .await;
    assert_eq!(read, Err(ReadError::Diverged), "a diverged server serves no stale reads either");
    cluster.stop(id).await;
    cluster.start(id).await;
    let notice = cluster.handle(id).notice().map(str::to_owned).unwrap_or_default();
    assert!(
        notice.contains("differed from the majority's") && notice.contains("replaced"),
        "{notice}"
    );
}

/// Asserts that all servers have the majority's state.
async fn assert_healed(cluster: &Cluster) {
    let last = cluster.write("healed").await;
    for id in cluster.ids() {
        cluster.wait_until_applied(id, last).await;
        let view = cluster.handle(id).view();
        let record = view
            .get(&boss_proto::key::Key::new(boss_proto::kind::Kind::Namespace, "", "a"))
            .unwrap();
        assert!(record.metadata().labels.is_empty(), "server {id} still has the tampered label");
    }
    let check = check_hashes(cluster).await;
    assert_eq!(check.verdict, Verdict::Agreed, "{check:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn equal_servers_agree_on_their_hash() {
    let cluster = Cluster::start_formed(3).await;
    cluster.write("a").await;
    let check = check_hashes(&cluster).await;
    assert_eq!(check.verdict, Verdict::Agreed, "{check:?}");
    assert_eq!(check.agreeing().count(), 3, "{check:?}");
    let leader = cluster.ready_leader().await;
    assert_eq!(cluster.handle(leader).alarm(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_diverged_follower_stops_serving_and_restarts_with_the_state_of_the_majority() {
    let diverged = ServerId(3);
    let mut cluster = with_tampered_states(3, &[(diverged, diverged)]).await;
    // Make sure that the diverged server is a follower.
    if cluster.ready_leader().await == diverged {
        cluster
            .run_on(diverged, async |handle| handle.transfer_leader(None).await.map(drop))
            .await
            .ok();
        cluster.ready_leader_except(Some(diverged)).await;
    }
    let result = check_hashes(&cluster).await;
    assert_eq!(result.diverged().collect::<Vec<_>>(), [diverged], "{result:?}");
    let alarms = cluster.ids().into_iter().filter_map(|id| cluster.handle(id).alarm());
    assert!(
        alarms.into_iter().any(|alarm| alarm.contains("server 3")),
        "the leader reports the divergence"
    );
    restart_after_divergence(&mut cluster, diverged).await;
    assert_healed(&cluster).await;
    // A later start reports no replacement.
    cluster.stop(diverged).await;
    cluster.start(diverged).await;
    assert_eq!(cluster.handle(diverged).notice(), None);
    assert_healed_names(&cluster, diverged).await;
}

async fn assert_healed_names(cluster: &Cluster, id: ServerId) {
    let view = read(cluster, id).await;
    assert_eq!(namespace_names(&view), ["a", "after-3", "healed"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_diverged_leader_transfers_leadership_and_replaces_its_state() {
    let diverged = ServerId(2);
    let mut cluster = with_tampered_states(3, &[(diverged, diverged)]).await;
    let mut leader = cluster.ready_leader().await;
    while leader != diverged {
        drop(
            cluster
                .run_on(leader, async move |handle| handle.transfer_leader(Some(diverged)).await)
                .await,
        );
        leader = cluster.ready_leader().await;
    }
    let result = check_hashes(&cluster).await;
    assert_eq!(result.diverged().collect::<Vec<_>>(), [diverged], "{result:?}");
    let successor = cluster.ready_leader_except(Some(diverged)).await;
    assert_ne!(successor, diverged);
    restart_after_divergence(&mut cluster, diverged).await;
    assert_healed(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_leader_compares_hashes_automatically_at_each_checkpoint() {
    let diverged = ServerId(1);
    let mut cluster = with_tampered_states(3, &[(diverged, diverged)]).await;
    // An entry without operations creates a hash checkpoint on every server, like every 1,024th
    // entry.
    let mut checkpointed = false;
    while !checkpointed {
        let leader = cluster.ready_leader().await;
        checkpointed =
            cluster.run_on(leader, async |handle| handle.propose(Vec::new()).await.is_ok()).await;
    }
    restart_after_divergence(&mut cluster, diverged).await;
    assert_healed(&cluster).await;
}

/// Asserts that without a majority every server keeps serving, and the alarm is raised for the
/// operator.
async fn assert_alarm_without_recovery(cluster: &Cluster) {
    let result = check_hashes(cluster).await;
    assert_eq!((result.verdict, result.agreed), (Verdict::NoMajority, None), "{result:?}");
    let cluster_alarm = || cluster.ids().into_iter().find_map(|id| cluster.handle(id).alarm());
    eventually("the leader raises the alarm", || cluster_alarm().is_some()).await;
    assert!(cluster_alarm().is_some_and(|alarm| alarm.contains("none of them has a majority")));
    for id in cluster.ids() {
        assert_eq!(cluster.handle(id).divergence_reason(), None, "server {id}");
        read(cluster, id).await;
    }
    cluster.write("they-go-on").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_even_split_raises_the_alarm_and_no_server_stops_serving() {
    let one = ServerId(1);
    let two = ServerId(2);
    let cluster = with_tampered_states(4, &[(one, one), (two, one)]).await;
    assert_alarm_without_recovery(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn three_different_states_raise_the_alarm_and_no_server_stops_serving() {
    let one = ServerId(1);
    let two = ServerId(2);
    let cluster = with_tampered_states(3, &[(one, one), (two, two)]).await;
    assert_alarm_without_recovery(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn under_writes_the_status_shows_one_state_for_each_applied_index() {
    let cluster = Cluster::start_formed(3).await;
    let handles: Vec<_> = cluster.ids().into_iter().map(|id| cluster.handle(id)).collect();
    let is_writing = Arc::new(AtomicBool::new(true));
    let keeps_sampling = Arc::clone(&is_writing);
    let sampler = std::thread::spawn(move || {
        let mut states = BTreeMap::new();
        for handle in handles.iter().cycle().take_while(|_| keeps_sampling.load(Ordering::Relaxed))
        {
            let status = handle.status();
            let state = (status.revision, status.objects, status.state_hash);
            let first = states.entry(status.applied_index).or_insert_with(|| state.clone());
            assert_eq!(*first, state, "at index {}", status.applied_index);
        }
        states.len()
    });
    for number in 0..200 {
        cluster.write(&format!("n{number}")).await;
    }
    is_writing.store(false, Ordering::Relaxed);
    assert!(sampler.join().unwrap() > 1);
}
