//! Tests of membership changes, and of how a server learns that it was removed.

use std::collections::BTreeSet;

use boss_proto::{
    ids::{Revision, ServerId},
    raft::v1::Operation,
    v1::{ControlPlane, ControlPlaneSpec, ObjectMeta},
};
use boss_raft::{ChangeError, Handle, Member, MemberRefresh, TransferError};
use boss_raft_state::{Outcome, Rejection};

use super::{
    enable_frequent_compaction,
    harness::{Cluster, eventually, namespace_names, operation},
};

/// Waits until the server's core fails or the server is expelled, and returns the reason.
pub(crate) async fn exit_reason(handle: Handle) -> String {
    tokio::select! {
        reason = handle.failed() => reason,
        reason = handle.expelled() => reason,
    }
}

fn voters(ids: &[ServerId]) -> BTreeSet<ServerId> {
    ids.iter().copied().collect()
}

/// Runs a membership step on the current leader, retrying until it succeeds.
async fn step<F>(cluster: &Cluster, step: impl Fn(Handle) -> F)
where
    F: Future<Output = Result<(), ChangeError>> + Send + 'static,
{
    loop {
        let leader = cluster.ready_leader().await;
        match cluster.run_on(leader, &step).await {
            Ok(()) => return,
            Err(ChangeError::NotLeader | ChangeError::InProgress | ChangeError::Timeout) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

pub(crate) async fn set_voters(cluster: &Cluster, ids: &[ServerId]) {
    let desired = voters(ids);
    step(cluster, move |handle| {
        let desired = desired.clone();
        async move { handle.set_voters(desired).await }
    })
    .await;
}

/// Starts a server and adds it as a learner.
async fn add_learner(cluster: &mut Cluster) -> Member {
    let member = cluster.start_another().await;
    let learner = member.clone();
    step(cluster, move |handle| {
        let learner = learner.clone();
        async move { handle.add_learner(&learner).await }
    })
    .await;
    member
}

/// Starts a server and adds it as a voter.
async fn add_voter(cluster: &mut Cluster) -> Member {
    let before = cluster.handle(cluster.ready_leader().await).status().voters;
    let member = add_learner(cluster).await;
    let revision = cluster.write(&format!("with-{}", member.id)).await;
    cluster.wait_until_applied(member.id, revision).await;
    let mut all = before;
    all.push(member.id);
    set_voters(cluster, &all).await;
    member
}

/// Records a removal, as the leader's controller does once it is committed.
async fn mark_removed(handle: &Handle, id: u64) {
    let spec = ControlPlaneSpec { removed_server_ids: vec![id], ..Default::default() };
    let metadata =
        ObjectMeta { name: "boss".to_owned(), uid: "cp".to_owned(), ..Default::default() };
    let plane = ControlPlane { metadata: Some(metadata), spec: Some(spec), ..Default::default() };
    let leader = Operation {
        leader_term: Some(handle.leadership().borrow().term),
        ..operation(handle, plane.into())
    };
    let outcome = handle.propose(vec![leader]).await.unwrap().remove(0);
    assert!(matches!(outcome, Outcome::Written { .. }), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_the_leader_may_write_the_control_plane_object() {
    let cluster = Cluster::start_formed(1).await;
    let leader = cluster.leader_handle().await;
    let metadata =
        ObjectMeta { name: "boss".to_owned(), uid: "cp".to_owned(), ..Default::default() };
    let plane = ControlPlane { metadata: Some(metadata), ..Default::default() };
    let write = operation(&leader, plane.into());
    let outcome = cluster
        .run_on(ServerId(1), async move |handle| handle.propose(vec![write]).await.unwrap())
        .await;
    assert!(matches!(outcome[0], Outcome::Rejected(Rejection::Forbidden { .. })), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_group_grows_from_one_to_three_and_shrinks_again() {
    let mut cluster = Cluster::start_formed(1).await;
    cluster.write("alone").await;
    add_voter(&mut cluster).await;
    add_voter(&mut cluster).await;
    let leader = cluster.leader_handle().await;
    assert_eq!(leader.status().voters, [1, 2, 3].map(ServerId));
    set_voters(&cluster, &[ServerId(1), ServerId(3)]).await;
    let leader = cluster.ready_leader().await;
    cluster.run_on(leader, async |handle| mark_removed(&handle, 2).await).await;
    let revision = cluster.write("without-2").await;
    cluster.wait_until_applied(ServerId(3), revision).await;
    let reason = cluster.run_on(ServerId(2), exit_reason).await;
    assert!(reason.contains("server 2 has been removed"), "{reason}");
    let namespaces = namespace_names(&cluster.handle(ServerId(3)).view());
    assert!(
        ["alone", "with-2", "with-3", "without-2"]
            .iter()
            .all(|name| namespaces.contains(&(*name).to_owned()))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_learner_installs_a_snapshot_when_every_log_is_purged() {
    let mut cluster = Cluster::new(3);
    enable_frequent_compaction(&mut cluster);
    cluster.form().await;
    let mut last = Revision::ZERO;
    for i in 0..60 {
        last = cluster.write(&format!("a{i}")).await;
    }
    for id in cluster.ids() {
        let handle = cluster.handle(id);
        eventually("the log is purged", || handle.status().purged_index > 20).await;
    }
    let learner = add_learner(&mut cluster).await.id;
    cluster.wait_until_applied(learner, last).await;
    let handle = cluster.handle(learner);
    assert_eq!(namespace_names(&handle.view()).len(), 60);
    assert!(handle.status().snapshot_index > 20, "{:?}", handle.status());
    assert!(!cluster.leader_handle().await.status().voters.contains(&learner));
    // After the snapshot, the learner receives entries through normal log replication.
    let revision = cluster.write("after").await;
    cluster.wait_until_applied(learner, revision).await;
    let leader = cluster.leader_handle().await;
    eventually("both servers have the same state", || {
        handle.status().state_hash == leader.status().state_hash
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_leader_finishes_an_interrupted_membership_change() {
    let mut cluster = Cluster::start_formed(3).await;
    let member = add_voter(&mut cluster).await;
    let leader = cluster.ready_leader().await;
    // The leader dies right after the change is requested, so the next leader has to finish it.
    let mut desired: Vec<ServerId> = cluster.ids();
    desired.retain(|id| *id != member.id);
    let target = voters(&desired);
    let others = cluster.ids().into_iter().filter(|id| *id != leader).collect::<Vec<_>>();
    cluster.isolate(leader);
    let change = cluster.run_on(leader, {
        let target = target.clone();
        async move |handle| {
            tokio::time::timeout(std::time::Duration::from_millis(100), handle.set_voters(target))
                .await
                .is_ok()
        }
    });
    assert!(!change.await, "an isolated leader cannot commit the change");
    cluster.crash(leader);
    cluster.heal();
    let next = cluster.ready_leader_except(Some(leader)).await;
    assert!(others.contains(&next));
    set_voters(&cluster, &desired).await;
    let status = cluster.leader_handle().await.status();
    assert_eq!(status.voters, desired);
    assert!(!cluster.leader_handle().await.is_joint_configuration());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leadership_is_transferred_to_the_requested_voter() {
    let cluster = Cluster::start_formed(3).await;
    let leader = cluster.ready_leader().await;
    let to = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let new_leader =
        cluster.run_on(leader, async move |handle| handle.transfer_leader(Some(to)).await).await;
    assert_eq!(new_leader, Ok(to));
    let again = cluster.run_on(leader, async |handle| handle.transfer_leader(None).await).await;
    assert_eq!(again, Err(TransferError::NotLeader));
    let unknown =
        cluster.run_on(to, async |handle| handle.transfer_leader(Some(ServerId(9))).await).await;
    assert_eq!(unknown, Err(TransferError::NotVoter(ServerId(9))));
    cluster.write("after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_wiped_voter_is_rejected_even_after_a_leader_change() {
    let mut cluster = Cluster::start_formed(3).await;
    cluster.write("a").await;
    step(&cluster, |handle| async move {
        handle.refresh_members().await.map(|refresh| assert_eq!(refresh, MemberRefresh::Complete))
    })
    .await;
    let leader = cluster.ready_leader().await;
    let others: Vec<ServerId> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let wiped = others[0];
    let successor = others[1];
    cluster.stop(wiped).await;
    std::fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
    // The leader that tracked the acknowledged entries steps down, so only the storage id in the
    // membership reveals the wipe.
    let new_leader = cluster
        .run_on(leader, async move |handle| handle.transfer_leader(Some(successor)).await)
        .await;
    assert_eq!(new_leader, Ok(successor));
    cluster.start(wiped).await;
    let reason = cluster.run_on(wiped, exit_reason).await;
    assert!(reason.contains("data directory"), "{reason}");
    cluster.crash(wiped);
    cluster.write("b").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn health_reports_reachability_and_log_position() {
    let mut cluster = Cluster::start_formed(3).await;
    let offline = ServerId(3);
    cluster.crash(offline);
    cluster.write("a").await;
    let leader = cluster.ready_leader().await;
    let handle = cluster.handle(leader);
    let last = handle.status().last_log_index;
    let online = cluster.ids().into_iter().find(|id| *id != leader && *id != offline).unwrap();
    eventually("the other follower has the entry", || {
        cluster.handle(online).status().last_log_index >= last
    })
    .await;
    let health = cluster.run_on(leader, async |handle| handle.health().await).await;
    for member in health {
        assert!(member.voter);
        assert_eq!(
            member.last_log_index.is_ok_and(|index| index >= last),
            member.member.id != offline
        );
    }
}
