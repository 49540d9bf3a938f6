//! Tests that apply the same commands under older and newer apply versions.

use boss_proto::{kind::Kind, raft::v1::Command};

use super::reload;
use crate::{
    ApplyVersion, Digest, Limits, Position, State, apply,
    testing::*,
    version::{COMMAND_TIMESTAMPS, INCREMENTAL_EVICTION},
};

const OLDER: ApplyVersion = ApplyVersion::from_number(INCREMENTAL_EVICTION.number() - 1);
/// Exceeds the number of expired events that a single log entry may evict.
const WRITES: usize = 1_500;
const HOUR_MS: u64 = 3_600_000;

/// A cluster after many writes and an idle period long enough for all of them to expire.
fn cluster_with_expired_history(version: ApplyVersion) -> Cluster {
    let mut cluster = Cluster::with_version(version, Limits::default());
    for number in 0..WRITES {
        let mut operation = cluster.admit(admin(), create(namespace(&format!("n{number}"))));
        operation.request_id =
            request(cluster.state.revision().0, u8::try_from(number % 256).unwrap());
        cluster.apply(operation);
    }
    assert_eq!(cluster.state.requests().len(), WRITES);
    cluster.now_ms += 2 * HOUR_MS;
    cluster
}

fn retained_counts(cluster: &Cluster) -> (usize, usize) {
    (cluster.state.history().len(), cluster.state.requests().len())
}

#[test]
fn expired_items_are_evicted_at_once_by_older_versions_and_incrementally_by_newer_ones() {
    let mut older = cluster_with_expired_history(OLDER);
    let mut newer = cluster_with_expired_history(INCREMENTAL_EVICTION);
    let (events, requests) = retained_counts(&newer);
    older.apply_all(Vec::new());
    assert_eq!(retained_counts(&older), (0, 0));
    newer.apply_all(Vec::new());
    assert_eq!(retained_counts(&newer), (events - 1_024, requests - 1_024));
    newer.apply_all(Vec::new());
    assert_eq!(retained_counts(&newer), (0, 0));
    assert_eq!(newer.state.history().floor(), older.state.history().floor());
    assert_eq!(newer.state.requests().floor(), older.state.requests().floor());
}

#[test]
fn a_pod_that_tolerates_a_cordon_is_bound_to_a_cordoned_node_only_by_newer_versions() {
    use boss_proto::v1::{Toleration, object::Body};

    use crate::{Outcome, feasible::UNSCHEDULABLE_TAINT, version::CORDON_TOLERATED};

    let older = ApplyVersion::from_number(CORDON_TOLERATED.number() - 1);
    for (version, key, is_bound) in [
        (older, UNSCHEDULABLE_TAINT, false),
        (CORDON_TOLERATED, UNSCHEDULABLE_TAINT, true),
        (CORDON_TOLERATED, "", false),
    ] {
        let mut cluster = Cluster::with_version(version, Limits::default());
        let mut cordoned = node("n2");
        let mut daemon = pod("daemon");
        let (Some(Body::Node(node)), Some(Body::Pod(pod))) = (&mut cordoned.body, &mut daemon.body)
        else {
            panic!("expected a node and a pod");
        };
        node.spec.get_or_insert_default().unschedulable = true;
        let toleration =
            Toleration { key: key.into(), operator: "Exists".into(), ..Toleration::default() };
        pod.spec.get_or_insert_default().tolerations.push(toleration);
        cluster.must_write(servers(), create(cordoned));
        cluster.must_write(admin(), create(daemon));
        let outcome = cluster.submit(servers(), bind("daemon", "n2"));
        assert_eq!(matches!(outcome, Outcome::Written { .. }), is_bound, "{version}: {outcome:?}");
    }
}

#[test]
fn count_limits_are_enforced_at_once() {
    let limits = Limits { history_events_max: 10, requests_max: 5, ..Limits::default() };
    let mut cluster = cluster_with_expired_history(INCREMENTAL_EVICTION);
    // Simulate limits that were higher before.
    cluster.state = reload(&cluster.state, limits);
    cluster.apply_all(Vec::new());
    assert_eq!(retained_counts(&cluster), (10, 5));
}

#[test]
fn the_first_newer_command_raises_the_version_permanently() {
    let mut cluster = Cluster::with_version(OLDER, Limits::default());
    assert_eq!(cluster.state.apply_version(), OLDER);
    let before = cluster.state.hash();
    cluster.version = INCREMENTAL_EVICTION;
    cluster.apply_all(Vec::new());
    assert_eq!(cluster.state.apply_version(), INCREMENTAL_EVICTION);
    assert_ne!(
        cluster.state.hash(),
        before,
        "the hash must reveal a server that missed the change"
    );
    // A command from a leader that has not applied the change yet.
    cluster.version = OLDER;
    cluster.must_write(admin(), create(namespace("late")));
    assert_eq!(cluster.state.apply_version(), INCREMENTAL_EVICTION);
    assert_eq!(reload(&cluster.state, Limits::default()).apply_version(), INCREMENTAL_EVICTION);
}

#[test]
fn the_first_version_has_the_hash_and_rows_of_builds_without_apply_versions() {
    let zero = 0_u64.to_le_bytes();
    let expected_hash = Digest::of(&[b"registry", &zero, &zero, &zero, &zero, &zero]);
    assert_eq!(State::default().hash(), expected_hash);
    let cluster = Cluster::with_version(ApplyVersion::FIRST, Limits::default());
    let mut header = crate::rows::header(&cluster.state);
    header.apply_version = 0;
    let mut loader = crate::rows::Loader::new(&header, Limits::default()).unwrap();
    for row in crate::rows::rows(&cluster.state) {
        loader.row(&row.key, row.value.as_deref().unwrap()).unwrap();
    }
    let mut loaded = loader.finish().unwrap();
    assert_eq!(loaded.apply_version(), ApplyVersion::FIRST);
    let position = Position { term: 2, index: 99 };
    let unversioned = Command::default();
    apply(&mut loaded, position, &unversioned);
    assert_eq!(
        loaded.apply_version(),
        ApplyVersion::FIRST,
        "commands without a version do not raise it"
    );
    assert_eq!(loaded.list(Kind::Node, None).count(), 1);
}

#[test]
fn creation_timestamps_recover_after_a_leader_with_a_clock_ahead() {
    let ten_days_ms = 240 * HOUR_MS;
    let has_correct_timestamp = |version: ApplyVersion| {
        let mut cluster = Cluster::with_version(version, Limits::default());
        let correct_ms = cluster.now_ms;
        cluster.now_ms += ten_days_ms;
        cluster.must_write(admin(), create(namespace("ahead")));
        cluster.now_ms = correct_ms;
        cluster.must_write(admin(), create(namespace("after")));
        assert!(
            cluster.state.time_ms() >= correct_ms + ten_days_ms,
            "the registry's time never goes back"
        );
        let after = cluster.state.get(&boss_proto::key::Key::cluster(Kind::Namespace, "after"));
        let seconds = after.unwrap().metadata().creation_timestamp.unwrap().seconds;
        u64::try_from(seconds).unwrap() * 1_000 < correct_ms + HOUR_MS
    };
    let before = ApplyVersion::from_number(COMMAND_TIMESTAMPS.number() - 1);
    assert_eq!([before, COMMAND_TIMESTAMPS].map(has_correct_timestamp), [false, true]);
}

#[test]
fn an_ingress_has_the_status_subresource_only_in_newer_versions() {
    use boss_proto::{
        object::Resource,
        v1::{Condition, Ingress, IngressStatus},
    };

    use crate::{Outcome, version::INGRESS_AND_AUTOSCALER_STATUS as NEWER};

    let metadata = pod("web").metadata().cloned();
    let bare = Ingress { metadata, ..Ingress::default() };
    let conditions = vec![Condition { r#type: "Ready".into(), ..Condition::default() }];
    let status = Some(IngressStatus { conditions, ..IngressStatus::default() });
    let with_status = Ingress { status, ..bare.clone() }.into_object();
    for version in [ApplyVersion::from_number(NEWER.number() - 1), NEWER] {
        let mut cluster = Cluster::with_version(version, Limits::default());
        let key = cluster.must_write(admin(), create(bare.clone().into_object())).key.clone();
        let has_status = |cluster: &Cluster| {
            Ingress::from_object(&cluster.state.get(&key).unwrap().object).unwrap().status.is_some()
        };
        let outcome = cluster.submit(servers(), update_status(with_status.clone()));
        assert_eq!(matches!(outcome, Outcome::Written { .. }), version == NEWER, "{outcome:?}");
        cluster.submit(admin(), update(bare.clone().into_object()));
        assert_eq!(has_status(&cluster), version == NEWER, "an update keeps it");
        cluster.submit(admin(), update(with_status.clone()));
        assert!(has_status(&cluster), "in older versions an update writes the status");
    }
}
