//! Tests that a claim is bound once, with its first pod, and is deleted only after its last pod.

use boss_proto::{
    claims::{MOVE_TO, PROTECTION_FINALIZER, RESTORE_ON_NODE, RestoreReason, rebind},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{
        PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus,
        PersistentVolumeClaimVolume, Pod, StorageClass, Volume, object::Body,
    },
};

use crate::{
    ApplyVersion, EventKind, Limits, Outcome, Rejection,
    testing::{
        Cluster, admin, agent, bind, create, delete, delete_with_proven_absence, key, meta, node,
        pod, servers, uid_precondition, update, update_status,
    },
    version::RECLAIM_POLICIES,
};

fn claim(mode: &str) -> PersistentVolumeClaim {
    let spec = PersistentVolumeClaimSpec {
        access_modes: vec![mode.to_owned()],
        ..PersistentVolumeClaimSpec::default()
    };
    let metadata = meta("default", "data");
    PersistentVolumeClaim { metadata, spec: Some(spec), ..PersistentVolumeClaim::default() }
}

fn claim_key() -> Key {
    Key::new(Kind::PersistentVolumeClaim, "default", "data")
}

/// A cluster with two nodes, and pods `a` and `b` that share one claim.
fn cluster(mode: &str) -> Cluster {
    with_pods(Cluster::new(), mode)
}

fn with_pods(mut cluster: Cluster, mode: &str) -> Cluster {
    cluster.must_write(servers(), create(node("n2")));
    cluster.must_write(admin(), create(claim(mode).into_object()));
    for name in ["a", "b"] {
        let mut object = pod(name);
        let Some(Body::Pod(pod)) = object.body.as_mut() else {
            unreachable!("the object must be a pod")
        };
        let volume =
            PersistentVolumeClaimVolume { claim_name: "data".to_owned(), read_only: false };
        pod.spec.as_mut().unwrap().volumes = vec![Volume {
            name: "data".to_owned(),
            persistent_volume_claim: Some(volume),
            ..Volume::default()
        }];
        cluster.must_write(admin(), create(object));
    }
    cluster
}

#[track_caller]
fn assert_rejected(outcome: &Outcome, expected_message: &str) {
    match outcome {
        Outcome::Rejected(rejection) => {
            assert!(rejection.to_string().contains(expected_message), "{rejection}")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_claim_is_bound_with_its_first_pod_and_later_pods_follow_it() {
    let mut cluster = cluster("ReadWriteOnce");
    assert_eq!(cluster.state.get(&claim_key()).unwrap().assigned_node(), None);
    let bound = cluster.must_write(servers(), bind("a", "n1"));
    let stored = cluster.state.get(&claim_key()).unwrap().clone();
    assert_eq!((stored.assigned_node(), stored.revision), (Some("n1".into()), bound.revision));
    assert_eq!(stored.claim().unwrap().status.as_ref().unwrap().phase, "Bound");
    let events: Vec<_> = cluster.state.history().at(bound.revision).cloned().collect();
    let kinds: Vec<_> = events.iter().map(|event| (event.key().kind, event.kind)).collect();
    let changed = |kind| (kind, EventKind::Modified);
    assert_eq!(kinds, [changed(Kind::PersistentVolumeClaim), changed(Kind::Pod)]);
    let elsewhere = cluster.submit(servers(), bind("b", "n2"));
    assert_rejected(&elsewhere, "the files of PersistentVolumeClaim data are on node n1");
    cluster.must_write(servers(), bind("b", "n1"));
    assert_eq!(cluster.state.pods_using(&stored).count(), 2);
}

#[test]
fn a_pod_whose_claim_is_missing_is_not_bound() {
    let mut cluster = cluster("ReadWriteOnce");
    cluster.must_write(admin(), delete(&claim_key()));
    assert!(cluster.state.get(&claim_key()).is_none(), "an unbound claim is deleted immediately");
    assert_rejected(&cluster.submit(servers(), bind("a", "n1")), "data does not exist: create it");
}

#[test]
fn a_read_write_once_pod_claim_is_available_after_its_pod_terminates() {
    let mut cluster = cluster("ReadWriteOncePod");
    let first = cluster.must_write(servers(), bind("a", "n1"));
    assert_rejected(
        &cluster.submit(servers(), bind("b", "n1")),
        "one pod at a time, and pod a has it",
    );
    let mut finished: Pod = first.pod().unwrap().clone();
    finished.status.as_mut().unwrap().phase = "Succeeded".to_owned();
    cluster.must_write(agent(), update_status(finished.into_object()));
    cluster.must_write(servers(), bind("b", "n1"));
}

#[test]
fn a_claim_is_deleted_only_after_its_pods_and_its_files() {
    let mut cluster = cluster("ReadWriteOnce");
    cluster.must_write(servers(), bind("a", "n1"));
    let marked = cluster.must_write(admin(), delete(&claim_key()));
    assert!(marked.is_terminating() && cluster.state.get(&claim_key()).is_some());
    assert_rejected(&cluster.submit(servers(), bind("b", "n1")), "data is being deleted");
    let confirm_removed = |cluster: &mut Cluster, key: &Key| {
        let mut operation = cluster.admit(agent(), delete_with_proven_absence(key));
        operation.preconditions = uid_precondition(&format!("uid-default-{}", key.name));
        cluster.apply(operation)
    };
    assert_rejected(&confirm_removed(&mut cluster, &claim_key()), "pod a still has the files");
    cluster.must_write(admin(), delete(&key("a")));
    assert!(matches!(
        confirm_removed(&mut cluster, &key("a")),
        Outcome::Deleted { gone: true, .. }
    ));
    assert!(!cluster.state.is_claim_needed(&marked));
    let mut released = marked.claim().unwrap().clone();
    released.metadata.get_or_insert_default().finalizers.clear();
    cluster.must_write(servers(), update(released.into_object()));
    assert!(matches!(
        confirm_removed(&mut cluster, &claim_key()),
        Outcome::Deleted { gone: true, .. }
    ));
}

#[test]
fn a_deleted_claim_gets_the_finalizer_only_if_it_is_in_use_and_only_in_newer_versions() {
    let finalizers = |version, is_used: bool| {
        let mut cluster =
            with_pods(Cluster::with_version(version, Limits::default()), "ReadWriteOnce");
        let mut pod = cluster.must_write(servers(), bind("a", "n1")).pod().unwrap().clone();
        if !is_used {
            pod.status.as_mut().unwrap().phase = "Succeeded".to_owned();
            cluster.must_write(agent(), update_status(pod.into_object()));
        }
        cluster.must_write(admin(), delete(&claim_key())).metadata().finalizers.clone()
    };
    let version = ApplyVersion::WITH_USED_CLAIM_PROTECTION;
    assert_eq!(finalizers(version, true), [PROTECTION_FINALIZER]);
    assert!(finalizers(version, false).is_empty());
    assert!(finalizers(ApplyVersion::from_number(version.number() - 1), true).is_empty());
}

#[test]
fn a_claim_on_a_deleted_node_is_deleted_immediately() {
    let mut cluster = cluster("ReadWriteOnce");
    cluster.must_write(servers(), bind("a", "n1"));
    cluster.must_write(admin(), delete(&Key::cluster(Kind::Node, "n1")));
    let infeasible = cluster.submit(servers(), bind("b", "n2"));
    assert_rejected(&infeasible, "on node n1, which is gone");
    assert!(matches!(infeasible, Outcome::Rejected(Rejection::Infeasible { .. })));
    cluster.must_write(admin(), delete(&claim_key()));
    assert!(cluster.state.get(&claim_key()).is_none());
}

fn status(cluster: &Cluster) -> PersistentVolumeClaimStatus {
    cluster.state.get(&claim_key()).unwrap().claim().unwrap().status.clone().unwrap()
}

fn cluster_without_reclaim_support() -> Cluster {
    Cluster::with_version(
        ApplyVersion::from_number(RECLAIM_POLICIES.number() - 1),
        Limits::default(),
    )
}

#[test]
fn a_newly_bound_claim_is_provisioning_only_in_newer_versions() {
    let bound = |cluster| {
        let mut cluster = with_pods(cluster, "ReadWriteOnce");
        cluster.must_write(servers(), bind("a", "n1"));
        cluster.must_write(admin(), delete(&claim_key()));
        (status(&cluster).provisioning, status(&cluster).namespace_uid)
    };
    assert_eq!(bound(cluster_without_reclaim_support()), (false, String::new()));
    assert_eq!(bound(Cluster::new()), (true, "uid--default".to_owned()));
}

#[test]
fn a_retain_policy_applies_to_a_claim_that_is_deleted_right_after_creation() {
    let mut cluster = cluster("ReadWriteOnce");
    cluster.must_write(servers(), bind("a", "n1"));
    let mut metadata = meta("", "keep").unwrap();
    metadata
        .annotations
        .insert("storageclass.kubernetes.io/is-default-class".into(), "true".into());
    let reclaim_policy = "Retain".to_owned();
    let class = StorageClass { metadata: Some(metadata), reclaim_policy, ..Default::default() };
    cluster.must_write(admin(), create(class.into_object()));
    cluster.must_write(admin(), delete(&claim_key()));
    assert_eq!(status(&cluster).reclaim_policy, "Retain");
}

#[test]
fn a_claim_for_a_restore_is_bound_at_once_and_gets_no_empty_directory() {
    let restore_on = |node: &str| {
        let mut claim = claim("ReadWriteOnce");
        claim.metadata.as_mut().unwrap().annotations.insert(RESTORE_ON_NODE.into(), node.into());
        create(claim.into_object())
    };
    let mut cluster = Cluster::new();
    assert_rejected(&cluster.submit(admin(), restore_on("n9")), "names no node");
    let stored = cluster.must_write(admin(), restore_on("n1"));
    assert_eq!((stored.assigned_node(), status(&cluster).provisioning), (Some("n1".into()), false));
    assert!(stored.metadata().annotations.is_empty(), "a copy of it is an ordinary claim");
    assert_eq!(
        cluster_without_reclaim_support().must_write(admin(), restore_on("n1")).assigned_node(),
        None
    );
}

fn stored_claim(cluster: &Cluster) -> PersistentVolumeClaim {
    cluster.state.get(&claim_key()).unwrap().claim().unwrap().clone()
}

#[test]
fn a_moving_claim_gets_no_new_pod_only_in_newer_versions() {
    let moving = |cluster| {
        let mut cluster = with_pods(cluster, "ReadWriteOnce");
        cluster.must_write(servers(), bind("a", "n1"));
        let mut claim = stored_claim(&cluster);
        claim.metadata.as_mut().unwrap().annotations.insert(MOVE_TO.into(), "n2".into());
        cluster.must_write(admin(), update(claim.into_object()));
        cluster
    };
    assert_rejected(&moving(Cluster::new()).submit(servers(), bind("b", "n1")), "is being moved");
    let older = ApplyVersion::from_number(ApplyVersion::WITH_HIBERNATION.number() - 1);
    moving(Cluster::with_version(older, Limits::default())).must_write(servers(), bind("b", "n1"));
}

#[test]
fn a_claim_waits_for_its_data_source_and_gets_no_empty_directory() {
    let mut cluster = cluster("ReadWriteOnce");
    let mut claim = stored_claim(&cluster);
    claim.spec.as_mut().unwrap().data_source = Some(Default::default());
    cluster.must_write(admin(), update(claim.into_object()));
    assert_rejected(&cluster.submit(servers(), bind("a", "n1")), "waits for its dataSource");
    let mut claim = stored_claim(&cluster);
    rebind(&mut claim, None, &Default::default(), RestoreReason::DataSource);
    cluster.must_write(servers(), update_status(claim.into_object()));
    cluster.must_write(servers(), bind("a", "n1"));
    let status = status(&cluster);
    assert!(!status.provisioning && status.restored_from.unwrap().pending);
}
