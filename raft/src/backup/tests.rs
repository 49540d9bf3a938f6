//! Tests of what a restore creates and what it rejects. The cluster tests check that a server
//! starts from the result.

use boss_base::clock::SystemClock;
use boss_proto::v1::{self, ControlPlaneSpec};
use boss_raft_state::Outcome;

use super::*;
use crate::{
    storage::{OpenError, OpenOptions, StateMachine, StoreLimits},
    testing::*,
};

fn member(id: u64) -> Member {
    Member {
        id: ServerId(id),
        name: format!("s{id}"),
        peer: "h:1".to_owned(),
        api: "h:2".to_owned(),
    }
}

/// Saves a snapshot of servers 1 and 2 at entry 9 of term 4.
fn save_snapshot(dir: &Path) -> (PathBuf, State) {
    save_snapshot_of(dir, Cluster::new())
}

fn save_snapshot_of(dir: &Path, mut cluster: Cluster) -> (PathBuf, State) {
    for name in ["a", "b", "c"] {
        cluster.must_write(admin(), create(pod(name)));
    }
    let nodes: BTreeMap<u64, _> = [1, 2].into_iter().map(|id| (id, member(id).address())).collect();
    let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
    let last_log_id = LogId::new_term_index(4, 9);
    let position = AppliedPosition {
        log_id: Some(last_log_id),
        membership: Arc::new(StoredMembership::new(Some(last_log_id), membership)),
    };
    let path = dir.join("saved");
    let file = fs::File::create(&path).unwrap();
    snapshot::write(&file, &"c1".into(), &position, &cluster.state).unwrap();
    (path, cluster.state.clone())
}

/// A cluster whose `ControlPlane` object has this spec.
fn cluster_with(spec: ControlPlaneSpec) -> Cluster {
    let mut cluster = Cluster::new();
    let metadata = meta("", &Key::control_plane().name);
    let plane = ControlPlane { metadata, spec: Some(spec), ..ControlPlane::default() };
    let leader_write =
        Operation { leader_term: Some(1), ..cluster.admit(servers(), create(plane.into_object())) };
    assert!(matches!(cluster.apply(leader_write), Outcome::Written { .. }));
    cluster
}

fn restore_request(dir: &Path, file: PathBuf, id: u64) -> Restore {
    let expiry_grace = Duration::from_secs(3_600);
    Restore { file, data_dir: dir.join("data"), member: member(id), expiry_grace }
}

/// Reads the snapshot in the restored data directory.
fn read_restored(request: &Restore) -> (SnapshotSummary, State, AppliedPosition) {
    let snapshots =
        snapshot::SnapshotDir::open(&request.data_dir.join("snapshots"), Blocking::Threads)
            .unwrap();
    load_snapshot(&snapshots.list().unwrap()[0]).unwrap()
}

async fn run_restore(request: &Restore, tasks: &Tasks) -> Result<SnapshotSummary, RestoreError> {
    restore(request, Arc::new(SystemClock), tasks).await
}

#[tokio::test]
async fn restore_keeps_the_objects_and_starts_a_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let (file, before) = save_snapshot(dir.path());
    let request = restore_request(dir.path(), file, 3);
    let summary = run_restore(&request, &tasks).await.unwrap();
    assert_ne!(summary.incarnation, Incarnation::FIRST);
    assert_eq!(summary.members, [member(3)]);
    let (restored, state, position) = read_restored(&request);
    assert_eq!(
        (restored.incarnation, restored.objects),
        (summary.incarnation, before.len() as u64)
    );
    let objects =
        |state: &State| state.iter().map(|record| record.encoded().clone()).collect::<Vec<_>>();
    assert_eq!(objects(&state), objects(&before));
    assert!(state.history().is_empty());
    // A watcher that saw later revisions of the previous incarnation gets an error.
    for seen in [before.revision(), Revision(before.revision().0 + 1_000_000)] {
        let filter = boss_raft_state::WatchFilter::in_kind(boss_proto::kind::Kind::Pod);
        assert!(state.events_after(seen, &filter, 10).is_err(), "{seen}");
    }
    assert_eq!(position.membership.membership().voter_ids().collect::<Vec<_>>(), [3]);
    tasks.cancel();
}

#[tokio::test]
async fn two_restores_of_one_snapshot_get_different_incarnations() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let (file, _) = save_snapshot(dir.path());
    let first = run_restore(&restore_request(dir.path(), file.clone(), 3), &tasks).await.unwrap();
    let other =
        Restore { data_dir: dir.path().join("other"), ..restore_request(dir.path(), file, 3) };
    assert_ne!(run_restore(&other, &tasks).await.unwrap().incarnation, first.incarnation);
    tasks.cancel();
}

#[tokio::test]
async fn old_member_ids_and_non_empty_directories_are_rejected_without_side_effects() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let (file, _) = save_snapshot(dir.path());
    let old = restore_request(dir.path(), file.clone(), 2);
    assert!(matches!(
        run_restore(&old, &tasks).await,
        Err(RestoreError::IdInUse { id: ServerId(2), .. })
    ));
    assert!(!old.data_dir.exists());
    let occupied = restore_request(dir.path(), file, 3);
    fs::create_dir(&occupied.data_dir).unwrap();
    fs::write(occupied.data_dir.join("x"), b"x").unwrap();
    assert!(matches!(run_restore(&occupied, &tasks).await, Err(RestoreError::NotEmpty(_))));
    assert_eq!(fs::read_dir(&occupied.data_dir).unwrap().count(), 1);
}

#[tokio::test]
async fn the_id_of_a_removed_server_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let cluster =
        cluster_with(ControlPlaneSpec { highest_server_id: 7, ..ControlPlaneSpec::default() });
    let (file, _) = save_snapshot_of(dir.path(), cluster);
    let result = run_restore(&restore_request(dir.path(), file.clone(), 7), &tasks).await;
    assert!(
        matches!(result, Err(RestoreError::IdInUse { id: ServerId(7), highest: ServerId(7) })),
        "{result:?}"
    );
    run_restore(&restore_request(dir.path(), file, 8), &tasks).await.unwrap();
    tasks.cancel();
}

#[tokio::test]
async fn restore_cancels_a_membership_change_in_progress() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let add = Some(v1::Member { id: 3, ..Default::default() });
    let change = MembershipChange {
        number: 5,
        add,
        remove_id: 2,
        phase: "Running".to_owned(),
        ..Default::default()
    };
    let spec = ControlPlaneSpec {
        highest_server_id: 3,
        changes: 5,
        change: Some(change),
        ..Default::default()
    };
    let (file, before) = save_snapshot_of(dir.path(), cluster_with(spec.clone()));
    let request = restore_request(dir.path(), file, 4);
    let summary = run_restore(&request, &tasks).await.unwrap();
    let (restored, state, _) = read_restored(&request);
    assert_eq!(
        (restored.revision, restored.state_hash, restored.objects),
        (summary.revision, summary.state_hash, before.len() as u64)
    );
    let restored_spec = control_plane(&state).and_then(|plane| plane.spec.clone()).unwrap();
    let cancelled = &restored_spec.finished[0];
    // Clients that wait for the change to finish check `finished_at`.
    assert!(
        cancelled.number == 5 && cancelled.phase == "Cancelled" && cancelled.finished_at.is_some(),
        "{cancelled:?}"
    );
    let expected = ControlPlaneSpec { change: None, removed_server_ids: vec![3], ..spec };
    assert_eq!(ControlPlaneSpec { finished: Vec::new(), ..restored_spec }, expected);
    tasks.cancel();
}

#[tokio::test]
async fn a_flipped_byte_is_found_by_verify_and_by_restore() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let (file, _) = save_snapshot(dir.path());
    assert_eq!(verify(&file).unwrap().index, 9);
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert!(matches!(verify(&file), Err(BadSnapshot::Damaged(_))));
    let request = restore_request(dir.path(), file, 3);
    assert!(matches!(run_restore(&request, &tasks).await, Err(RestoreError::Snapshot(_))));
    assert!(!request.data_dir.exists());
}

#[tokio::test]
async fn leftovers_of_a_crashed_restore_do_not_block_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let (file, _) = save_snapshot(dir.path());
    let request = restore_request(dir.path(), file, 3);
    fs::create_dir_all(staging_path(&request.data_dir).join("log")).unwrap();
    fs::write(staging_path(&request.data_dir).join("log").join("x"), b"half").unwrap();
    run_restore(&request, &tasks).await.unwrap();
    assert!(!staging_path(&request.data_dir).exists());
    tasks.cancel();
}

#[tokio::test]
async fn a_restored_directory_cannot_be_opened_by_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let tasks = Tasks::new();
    let (file, _) = save_snapshot(dir.path());
    let request = restore_request(dir.path(), file, 3);
    run_restore(&request, &tasks).await.unwrap();
    let options = OpenOptions {
        dir: request.data_dir.clone(),
        cluster_id: "c2".into(),
        server_id: ServerId(3),
        durable_log: tokio::sync::watch::Sender::new(None).subscribe(),
        tasks: tasks.clone(),
        limits: boss_raft_state::Limits::default(),
        store: StoreLimits::default(),
        exporters: Vec::new(),
        store_kind: crate::config::Store::Sled,
    };
    assert!(matches!(
        StateMachine::open(options).await.err(),
        Some(OpenError::ForeignCluster { .. })
    ));
    tasks.cancel();
}
