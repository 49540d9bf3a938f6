//! Tests the files of the life cycle log, and queries over them.

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::lifecycle::Query;

/// Returns a batch with two events for each revision, whose time is its last revision.
fn batch(after: u64, through: u64) -> Batch {
    let event = |revision: u64, ordinal| LifecycleEvent {
        revision,
        ordinal,
        namespace_uid: "n".to_owned(),
        name: format!("pod-{revision}"),
        message: "x".repeat(500),
        ..LifecycleEvent::default()
    };
    let events =
        (after + 1..=through).flat_map(|revision| [event(revision, 0), event(revision, 1)]);
    Batch { after, through, time_ms: through, events: events.collect() }
}

fn open(directory: &TempDir, ranges: &[(u64, u64)]) -> Store {
    let store = Store::open(directory.path().to_owned(), u64::MAX).unwrap();
    let mut appender = Appender::default();
    for (after, through) in ranges {
        appender.append(&store, batch(*after, *through)).unwrap();
    }
    store
}

fn everything() -> Query {
    Query { namespace_uid: "n".to_owned(), limit: usize::MAX, ..Query::default() }
}

fn read(store: &Store, mut query: Query) -> Vec<LifecycleEvent> {
    let mut events = Vec::new();
    loop {
        let page = query.run(store, u64::MAX).unwrap();
        events.extend(page.events);
        query.from_revision = page.next_revision;
        if page.next_revision == 0 {
            return events;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_replay_after_a_torn_write_stores_each_event_once(lost in 0..600_usize, zeros: bool) {
        let directory = TempDir::new().unwrap();
        let path = open(&directory, &[(0, 3), (3, 6), (6, 9)]).path(0);
        let mut content = fs::read(&path).unwrap();
        content.truncate(content.len() - lost);
        content.resize(content.len() + if zeros { lost } else { 0 }, 0);
        fs::write(path, content).unwrap();
        let store = open(&directory, &[(0, 5), (5, 12)]);
        prop_assert_eq!(read(&store, everything()), batch(0, 12).events);
    }
}

#[test]
fn gaps_are_filled_from_another_store_and_paged_in_both_orders() {
    let directories = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let complete = open(&directories[0], &[(0, 41)]);
    let every_other: Vec<_> = (1..40).step_by(2).map(|after| (after, after + 1)).collect();
    let store = open(&directories[1], &every_other);
    store.advance(41);
    for gap in store.gaps_after(0) {
        store.import(&complete.export(gap).unwrap()).unwrap();
    }
    let store = open(&directories[1], &[]);
    assert!(store.gaps_after(0).is_empty());
    for limit in [1, 3, 1_000] {
        let mut expected = batch(0, 41).events;
        assert_eq!(read(&store, Query { limit, ..everything() }), expected);
        expected.reverse();
        assert_eq!(read(&store, Query { limit, newest_first: true, ..everything() }), expected);
    }
}

#[test]
fn a_burst_is_split_into_segments_that_a_query_can_skip() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory, &[(0, 5_000)]);
    let all = RevisionRange { after: 0, through: u64::MAX };
    let segments = store.segments(all);
    assert_eq!(segments.len(), 3);
    let sandboxes = vec!["pod-3000".to_owned()];
    let skipped = store.events(segments[0], all, |filter| filter.may_contain("n", &sandboxes));
    assert!(skipped.unwrap().is_none());
    assert_eq!(read(&store, Query { sandboxes, ..everything() }), batch(2_999, 3_000).events);
    assert!(read(&store, Query { namespace_uid: "other".to_owned(), ..everything() }).is_empty());
}

#[test]
fn the_oldest_segments_are_deleted_by_age_and_by_size() {
    let directory = TempDir::new().unwrap();
    let mut store = open(&directory, &[(0, 1), (2, 3), (4, 5)]);
    store.prune(2);
    assert_eq!(store.floor(), 1);
    store.total_bytes = 2 * HEADER_BYTES as u64;
    store.prune(0);
    assert_eq!(read(&open(&directory, &[]), everything()), batch(4, 5).events);
}

#[test]
fn a_namespace_that_fills_the_log_loses_only_its_own_events() {
    let directory = TempDir::new().unwrap();
    let mut store = open(&directory, &[]);
    let mut first = batch(0, 10);
    first.events[0].namespace_uid = "quiet".to_owned();
    let mut appender = Appender::default();
    for batch in [first.clone(), batch(10, 8_000)] {
        appender.append(&store, batch).unwrap();
    }
    let bytes = |store: &Store| store.index().segments.values().map(|it| it.bytes).sum::<u64>();
    store.total_bytes = bytes(&store) * 3 / 4;
    store.prune(0);
    assert!(bytes(&store) <= store.total_bytes);
    let reopened = open(&directory, &[]);
    let quiet = Query { namespace_uid: "quiet".to_owned(), ..everything() };
    assert_eq!(read(&reopened, quiet), first.events[..1]);
    let rest = read(&reopened, everything());
    assert!(rest[0].revision > 10 && rest.last().unwrap().revision == 8_000);
    assert!(reopened.gaps_after(0).is_empty());
}

#[test]
fn a_damaged_segment_becomes_a_gap() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory, &[(0, 3)]);
    let mut content = fs::read(store.path(0)).unwrap();
    *content.last_mut().unwrap() ^= 1;
    fs::write(store.path(0), content).unwrap();
    assert!(everything().run(&store, u64::MAX).is_err());
    assert_eq!(store.gaps_after(0), [RevisionRange { after: 0, through: 3 }]);
}
