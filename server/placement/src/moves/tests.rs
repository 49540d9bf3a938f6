//! Tests the steps of a move against a registry, with the reports of agents and snapshots given.

use boss_base::clock::Clock;
use boss_proto::{
    hibernation::{self, MOVE_REQUEST},
    ids::{NodeName, Uid},
    lifetime, queue,
    v1::{Pod, QueueRequest, StorageSnapshot, StorageSnapshotStatus},
};
use boss_raft_state::{Outcome, feasible::is_halted};
use boss_server_controller::Write;
use boss_server_test_cluster::{TestRegistry, node};

use super::{
    copies::{self, Retention},
    plan::{self, MoveStep},
};

/// A running pod on node a that is asked to move.
fn moving_pod() -> TestRegistry {
    pod_with_move("1")
}

fn pod_with_move(id: &str) -> TestRegistry {
    let request = boss_proto::v1::PodMoveRequest { id: id.to_owned(), node_name: String::new() };
    pod_changed_by(|pod| pod.spec.as_mut().unwrap().move_request = Some(request.clone()))
}

#[test]
fn the_annotation_of_earlier_releases_still_starts_a_move() {
    let cluster = pod_changed_by(|pod| {
        pod.metadata
            .as_mut()
            .unwrap()
            .annotations
            .insert(MOVE_REQUEST.to_owned(), "1/b".to_owned());
    });
    let (pod, twin) = (cluster.get::<Pod>("p"), moving_pod().get::<Pod>("p"));
    assert!(hibernation::active_move(&pod).is_some());
    assert_eq!(hibernation::last_move(&pod), hibernation::last_move(&twin));
    assert_eq!([&pod, &twin].map(hibernation::move_request), [None, None]);
}

fn pod_changed_by(request_move: impl Fn(&mut Pod)) -> TestRegistry {
    let node =
        |name| node(name, "").replace("healthy: true", "healthy: true, features: [hibernate]");
    let pod = "kind: Pod\nmetadata: {name: p}\nspec: {containers: [{command: [/bin/true]}]}";
    let mut cluster = TestRegistry::with(&[&*node("a"), &*node("b"), pod].join("\n---\n"));
    cluster.bind("p", "a").unwrap();
    report(&mut cluster, "Running", "");
    cluster.edit::<Pod>("p", request_move);
    settle(&mut cluster);
    cluster
}

/// Reports a sandbox state for the pod's current spec, as its agent would.
fn report(cluster: &mut TestRegistry, state: &str, condition: &str) {
    let generation = cluster.record::<Pod>("p").metadata().generation;
    let status = format!(
        "{{phase: Running, sandboxState: {state}, observedGeneration: {generation}, conditions: [{condition}]}}"
    );
    cluster.report_yaml("p", &status);
}

/// Takes steps until the controller would wait.
fn settle(cluster: &mut TestRegistry) {
    loop {
        let view = cluster.view();
        let record = cluster.record::<Pod>("p");
        let pod = record.pod().unwrap();
        let now_ms = cluster.clock.unix_millis();
        let step = match plan::next_step(&view, &record, now_ms, now_ms) {
            Some(MoveStep::ChooseTarget) => {
                Some(plan::with_target(&view, pod, Ok(NodeName::new("b"))))
            }
            step => step,
        };
        match step {
            Some(MoveStep::Update(pod, _)) => {
                drop(cluster.commit(Write::update(&record, *pod)).unwrap())
            }
            Some(MoveStep::Create(snapshots)) => {
                for mut snapshot in snapshots {
                    snapshot.metadata.as_mut().unwrap().uid = Uid::random().to_string();
                    cluster.commit(Write::create(snapshot)).unwrap();
                }
            }
            Some(MoveStep::Replace { run_state, status, .. }) => {
                let create =
                    cluster.admission.create(&view, plan::successor(pod, now_ms).into()).unwrap();
                let outcome = cluster
                    .commit(create.with_state(&run_state, *status).replace_if_unchanged(&record));
                assert!(matches!(outcome, Err(Outcome::Txn { .. })), "{outcome:?}");
            }
            Some(MoveStep::UpdateImage(write)) => drop(cluster.commit(*write).unwrap()),
            Some(MoveStep::Wait(_) | MoveStep::ChooseTarget) | None => return,
        }
    }
}

fn finish_snapshots(cluster: &mut TestRegistry, phase: &str) {
    for snapshot in cluster.all::<StorageSnapshot>() {
        let record = cluster.record::<StorageSnapshot>(&snapshot.metadata.as_ref().unwrap().name);
        let status = Some(StorageSnapshotStatus {
            phase: phase.to_owned(),
            memory: true,
            ..Default::default()
        });
        cluster.commit(Write::status(&record, StorageSnapshot { status, ..snapshot })).unwrap();
    }
    settle(cluster);
}

/// Returns the pod's node, its run state, and the phase and reason of its move.
fn summary(cluster: &TestRegistry) -> String {
    let pod = cluster.get::<Pod>("p");
    let progress = hibernation::last_move(&pod).unwrap();
    let node = &pod.spec.as_ref().unwrap().node_name;
    format!(
        "{node} {} {} {}",
        hibernation::run_state(&pod).unwrap(),
        progress.phase,
        progress.reason
    )
    .trim()
    .to_owned()
}

fn transfer(cluster: &mut TestRegistry) {
    report(cluster, "Hibernated", "");
    settle(cluster);
    finish_snapshots(cluster, "Ready");
}

fn needed_snapshots(cluster: &TestRegistry) -> usize {
    let names = cluster
        .all::<StorageSnapshot>()
        .into_iter()
        .map(|snapshot| snapshot.metadata.unwrap().name);
    names
        .filter(|name| {
            copies::retention(&cluster.view(), &cluster.record::<StorageSnapshot>(name), 0)
                == Retention::Needed
        })
        .count()
}

#[test]
fn a_pod_is_replaced_only_after_its_node_has_reported_the_hibernation() {
    let mut cluster = moving_pod();
    let uid = cluster.record::<Pod>("p").uid();
    assert_eq!(summary(&cluster), "a Running Copying");
    finish_snapshots(&mut cluster, "Ready");
    assert_eq!(summary(&cluster), "a Hibernated Transferring");
    cluster.report_yaml("p", "{phase: Running, sandboxState: Hibernated, observedGeneration: 1}");
    settle(&mut cluster);
    assert_eq!(needed_snapshots(&cluster), 1, "the report is about an earlier spec");
    report(&mut cluster, "Hibernated", "");
    assert!(!is_halted(&cluster.get::<Pod>("p")), "the pod keeps its resources");
    transfer(&mut cluster);
    assert_eq!((&*summary(&cluster), needed_snapshots(&cluster)), ("b Running Restoring", 2));
    assert_eq!(lifetime::sandbox_uid(&cluster.get::<Pod>("p")), uid.as_str());
    report(&mut cluster, "Running", "");
    settle(&mut cluster);
    assert_eq!((&*summary(&cluster), needed_snapshots(&cluster)), ("b Running Succeeded", 0));
}

#[test]
fn a_move_under_memory_pressure_frees_the_memory_before_it_copies_anything() {
    let mut cluster = pod_with_move(super::memory_pressure::MOVE_ID_PREFIX);
    assert_eq!((&*summary(&cluster), needed_snapshots(&cluster)), ("a Hibernated Transferring", 0));
    transfer(&mut cluster);
    assert_eq!(summary(&cluster), "b Running Restoring");
}

#[test]
fn a_failure_during_the_pause_wakes_the_source() {
    type Fault = fn(&mut TestRegistry);
    let faults: [(Fault, &str); 3] = [
        (
            |cluster| report(cluster, "Running", "{type: Hibernated, status: 'False'}"),
            "CheckpointFailed",
        ),
        (|cluster| cluster.delete::<boss_proto::v1::Node>("b"), "NodeNotReady"),
        (
            |cluster| {
                report(cluster, "Hibernated", "");
                settle(cluster);
                finish_snapshots(cluster, "Failed");
            },
            "TransferFailed",
        ),
    ];
    for (fault, reason) in faults {
        let mut cluster = moving_pod();
        finish_snapshots(&mut cluster, "Ready");
        fault(&mut cluster);
        settle(&mut cluster);
        assert_eq!(summary(&cluster), format!("a Running Failed {reason}"));
        assert_eq!(needed_snapshots(&cluster), 0);
    }
}

#[test]
fn a_checkpoint_is_not_used_after_the_pod_has_run_again() {
    let mut cluster = moving_pod();
    finish_snapshots(&mut cluster, "Ready");
    report(&mut cluster, "Hibernated", "");
    settle(&mut cluster);
    for state in ["Running", "Hibernated"] {
        cluster.edit::<Pod>("p", |pod| state.clone_into(&mut pod.spec.as_mut().unwrap().run_state));
    }
    report(&mut cluster, "Hibernated", "");
    finish_snapshots(&mut cluster, "Ready");
    assert_eq!((&*summary(&cluster), needed_snapshots(&cluster)), ("a Hibernated Transferring", 3));
}

#[test]
fn a_pod_that_the_target_cannot_restore_returns_to_the_source() {
    let mut cluster = moving_pod();
    finish_snapshots(&mut cluster, "Ready");
    transfer(&mut cluster);
    report(&mut cluster, "Hibernated", "{type: Resumed, status: 'False'}");
    settle(&mut cluster);
    transfer(&mut cluster);
    report(&mut cluster, "Running", "");
    settle(&mut cluster);
    assert_eq!(summary(&cluster), "a Running Failed RestoreFailed");
}

#[test]
fn a_queued_resume_stays_when_the_pod_leaves_for_the_bucket() {
    let mut cluster = pod_changed_by(|pod| {
        let spec = pod.spec.as_mut().unwrap();
        spec.run_state = "Hibernated".to_owned();
        spec.hibernation.get_or_insert_default().location = "Bucket".to_owned();
    });
    let request = QueueRequest { resume: true, timeout_seconds: 60, ..QueueRequest::default() };
    cluster.edit::<Pod>("p", |pod| pod.spec.as_mut().unwrap().queue = Some(request.clone()));
    let queued = queue::request(&cluster.get::<Pod>("p")).cloned();
    assert!(queued.is_some());
    transfer(&mut cluster);
    let stored = cluster.get::<Pod>("p");
    assert!(hibernation::is_in_bucket(&stored));
    assert_eq!(queue::request(&stored), queued.as_ref());
}
