//! Tests of large objects: their limits by apply version, their retention in the history, and
//! reloading a state that contains them.

use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    limits::{
        ANNOTATIONS_BYTES_MAX, LARGE_OBJECT_BYTES_MAX, OBJECT_BYTES_MAX, TXN_STORED_BYTES_MAX,
    },
    raft::v1::{Operation, Read, Txn, operation::Action},
    selector::Selector,
    v1,
};
use proptest::prelude::*;

use crate::{
    ApplyVersion, Expired, HistoricalReadError, Limits, Outcome, Position, Rejection, State,
    WatchFilter, apply,
    rows::{self, Row, changelog},
    testing::*,
};

const LARGE_BYTES: usize = 200_000;

fn map_key(namespace: &str, name: &str) -> Key {
    Key::new(Kind::ConfigMap, namespace, name)
}

fn map(key: &Key, bytes: usize) -> v1::Object {
    let data = [("value".to_owned(), "x".repeat(bytes))].into();
    v1::ConfigMap { metadata: meta(&key.namespace, &key.name), data, ..Default::default() }.into()
}

/// Creates or replaces a config map.
fn put(cluster: &mut Cluster, key: &Key, bytes: usize) -> Revision {
    let write = if cluster.state.get(key).is_some() { update } else { create };
    cluster.must_write(admin(), write(map(key, bytes))).revision
}

/// A cluster with two namespaces, whose history holds 5 updates of a large object, plus 10 in the
/// separate budget for large objects.
fn two_tenants() -> Cluster {
    let limits = Limits {
        history_bytes_max: 10 * LARGE_BYTES,
        history_large_bytes_max: 20 * LARGE_BYTES + 10_000,
        ..Limits::default()
    };
    let mut cluster = Cluster::with_limits(limits);
    cluster.must_write(admin(), create(namespace("noisy")));
    cluster
}

/// The sizes of the values that a watch on the namespace's ConfigMaps receives.
fn watched_sizes(
    cluster: &Cluster,
    namespace: &str,
    mut from: Revision,
) -> Result<Vec<usize>, Expired> {
    let filter = WatchFilter {
        namespace: Some(namespace.to_owned()),
        ..WatchFilter::in_kind(Kind::ConfigMap)
    };
    let mut sizes = Vec::new();
    while from < cluster.state.revision() {
        let page = cluster.state.events_after(from, &filter, 100)?;
        sizes.extend(page.events.iter().map(|event| value_len(&event.record.object)));
        from = page.position;
    }
    Ok(sizes)
}

fn value_len(object: &v1::Object) -> usize {
    let Some(v1::object::Body::ConfigMap(map)) = &object.body else {
        panic!("the object must be a config map")
    };
    map.data["value"].len()
}

#[test]
fn the_limit_of_an_object_rises_with_version_9_and_one_byte_more_is_rejected() {
    let config_map = |bytes| map(&map_key("default", "a"), bytes);
    let annotated = |bytes| {
        let mut object = pod("a");
        object.metadata_mut().unwrap().annotations.insert("a".to_owned(), "x".repeat(bytes));
        object
    };
    let with_argument = |bytes| {
        let mut object = pod("a");
        if let Some(v1::object::Body::Pod(pod)) = &mut object.body {
            pod.spec.as_mut().unwrap().containers[0].args = vec!["x".repeat(bytes)];
        }
        object
    };
    /// Creates an object with a value of the given length.
    type ObjectBuilder = fn(usize) -> v1::Object;
    let cases: [(ApplyVersion, ObjectBuilder, usize); 5] = [
        (ApplyVersion::WITH_DRAINS, with_argument, OBJECT_BYTES_MAX),
        (ApplyVersion::NEWEST, with_argument, OBJECT_BYTES_MAX + ANNOTATIONS_BYTES_MAX),
        (ApplyVersion::WITH_DISRUPTION_BUDGETS, config_map, OBJECT_BYTES_MAX),
        (ApplyVersion::WITH_LARGE_OBJECTS, config_map, LARGE_OBJECT_BYTES_MAX),
        (ApplyVersion::WITH_LARGE_OBJECTS, annotated, OBJECT_BYTES_MAX + ANNOTATIONS_BYTES_MAX),
    ];
    for (version, make, max) in cases {
        let cluster = || Cluster::with_version(version, Limits::default());
        let overhead = cluster().must_write(admin(), create(make(max - 1_000))).encoded().len()
            - (max - 1_000);
        assert_eq!(
            cluster().must_write(admin(), create(make(max - overhead))).encoded().len(),
            max
        );
        let oversized = cluster().submit(admin(), create(make(max - overhead + 1)));
        let expected = Rejection::TooLarge { bytes: max + 1, max };
        assert!(
            matches!(oversized, Outcome::Rejected(rejection) if rejection == expected),
            "{max}"
        );
    }
}

#[test]
fn one_tenants_large_objects_do_not_expire_the_watches_of_another() {
    let mut cluster = two_tenants();
    let from = cluster.state.revision();
    let release = map_key("default", "release");
    let first = put(&mut cluster, &release, LARGE_BYTES);
    put(&mut cluster, &release, 7);
    let noise = map_key("noisy", "noise");
    let noisy: Vec<_> =
        (0..40).map(|round| put(&mut cluster, &noise, LARGE_BYTES + round)).collect();

    assert_eq!(watched_sizes(&cluster, "default", from), Ok(vec![LARGE_BYTES, 7]));
    let earlier = cluster.state.get_at(&release, first).unwrap().unwrap();
    assert_eq!(value_len(&earlier.object), LARGE_BYTES);

    // The noisy tenant still gets its newest events. For older ones it gets an error, never a
    // trimmed object.
    let current = cluster.state.revision();
    assert_eq!(
        watched_sizes(&cluster, "noisy", noisy[37]),
        Ok(vec![LARGE_BYTES + 38, LARGE_BYTES + 39])
    );
    assert_eq!(watched_sizes(&cluster, "noisy", from), Err(Expired { current }));
    assert_eq!(
        cluster.state.get_at(&noise, noisy[0]).err(),
        Some(HistoricalReadError::Expired { current })
    );
    let listed = |namespace| {
        let all = Selector::default();
        let listed =
            cluster.state.candidates_at(noisy[0], Kind::ConfigMap, Some(namespace), &all, None);
        listed.map(Iterator::count)
    };
    assert_eq!(
        (listed("default"), listed("noisy")),
        (Ok(1), Err(HistoricalReadError::Expired { current }))
    );
}

#[test]
fn a_retried_write_never_returns_a_trimmed_object() {
    let mut cluster = two_tenants();
    let key = map_key("noisy", "noise");
    let first = Operation {
        request_id: request(0, 1),
        ..cluster.admit(admin(), create(map(&key, LARGE_BYTES)))
    };
    cluster.apply(first.clone());
    for (updates, expected) in [(1, LARGE_BYTES), (40, LARGE_BYTES + 40)] {
        for round in 1..=updates {
            put(&mut cluster, &key, LARGE_BYTES + round);
        }
        let Outcome::Written { record, .. } = cluster.apply(first.clone()) else {
            panic!("the write must succeed")
        };
        assert_eq!(value_len(&record.object), expected);
    }
}

#[test]
fn a_transaction_whose_response_would_not_fit_into_a_message_is_rejected() {
    let mut cluster = Cluster::new();
    let keys: Vec<_> = (0..13).map(|number| map_key("default", &format!("m{number:02}"))).collect();
    let bytes_per_object = TXN_STORED_BYTES_MAX / keys.len();
    let overhead =
        cluster.must_write(admin(), create(map(&keys[0], bytes_per_object))).encoded().len()
            - bytes_per_object;
    for key in &keys {
        put(&mut cluster, key, bytes_per_object - overhead);
    }
    let read_all = |cluster: &mut Cluster| {
        let read = |key: &Key| Action::Read(Read { key: Some(key.to_proto()) });
        let success =
            keys.iter().map(|key| Operation { action: Some(read(key)), ..Operation::default() });
        cluster.submit(admin(), Action::Txn(Txn { success: success.collect(), ..Txn::default() }))
    };
    assert!(matches!(read_all(&mut cluster), Outcome::Txn { .. }));
    put(&mut cluster, &keys[0], bytes_per_object - overhead + 1);
    let Outcome::Rejected(rejection) = read_all(&mut cluster) else {
        panic!("the response must be too large")
    };
    assert!(rejection.to_string().contains(&TXN_STORED_BYTES_MAX.to_string()), "{rejection}");
}

fn read_back(state: &State, from_end: impl Iterator<Item = Row>) -> State {
    let mut reader = changelog::Reader::new(&rows::header(state), *state.limits()).unwrap();
    from_end.for_each(|row| reader.row(&row.key, row.value.as_deref()).unwrap());
    reader.finish().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The reader compares the hash, which covers the whole objects and the trimmed events.
    #[test]
    fn snapshots_and_stores_restore_a_state_with_large_objects(
        steps in proptest::collection::vec((0..2_usize, 0..4_usize), 1..12),
        rewritten_after in 0..12_usize,
        history_events_max in 1..12_usize,
    ) {
        let limits = Limits { history_events_max, ..Limits::default() };
        let mut cluster = Cluster::with_limits(limits);
        let rewritten_at = cluster.index + rewritten_after as u64;
        for (round, (name, step)) in steps.into_iter().enumerate() {
            let key = map_key("default", ["a", "b"][name]);
            match step {
                0 => drop(cluster.submit(admin(), delete(&key))),
                _ => drop(put(&mut cluster, &key, if step == 1 { round } else { LARGE_BYTES + round })),
            }
        }
        let mut state = State::with_limits(limits);
        let mut store = Vec::new();
        for (index, command) in (1..).zip(&cluster.log) {
            let changes = apply(&mut state, Position { term: 1, index }, command).changes;
            store.extend(changes.iter().map(changelog::change_row));
            if index == rewritten_at {
                store = changelog::rows(&state).collect();
            }
        }
        let from_store = read_back(&state, store.into_iter().rev());
        let from_snapshot = read_back(&state, changelog::rows_from_end(&from_store));
        prop_assert!(from_snapshot.iter().eq(state.iter()));
    }
}
