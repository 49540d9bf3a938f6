//! Tests of each history limit, at the limit and one above it. Only the oldest events are evicted,
//! and no more than necessary.

use boss_proto::{object::Resource, v1};

use super::*;

const TIME_MS: u64 = 1_000;

fn event(number: u64) -> Arc<Event> {
    let metadata = v1::ObjectMeta { name: format!("n{number:04}"), ..Default::default() };
    let namespace = v1::Namespace { metadata: Some(metadata), ..Default::default() };
    Arc::new(Event {
        revision: Revision(number),
        ordinal: 0,
        kind: EventKind::Added,
        record: Arc::new(Record::new(namespace.into_object()).unwrap()),
        previous: None,
        time_ms: TIME_MS,
    })
}

fn history(events: u64) -> History {
    let mut history = History::default();
    (1..=events).for_each(|number| history.push(event(number)));
    history
}

/// Evicts everything that is due at `now_ms`, and returns the floor and the number of remaining
/// events.
fn evict(history: &mut History, now_ms: u64, limits: Limits) -> (Revision, usize) {
    while history.evict(now_ms, &limits).is_some() {}
    (history.floor(), history.len())
}

#[test]
fn one_event_over_the_limit_evicts_the_oldest() {
    let limits = Limits { history_events_max: 5, ..Limits::default() };
    assert_eq!(evict(&mut history(5), TIME_MS, limits), (Revision(0), 5));
    assert_eq!(evict(&mut history(6), TIME_MS, limits), (Revision(1), 5));
}

#[test]
fn one_byte_over_the_limit_evicts_the_oldest() {
    let bytes = event(1).bytes() * 5;
    let limits = |history_bytes_max| Limits { history_bytes_max, ..Limits::default() };
    assert_eq!(evict(&mut history(5), TIME_MS, limits(bytes)), (Revision(0), 5));
    assert_eq!(evict(&mut history(5), TIME_MS, limits(bytes - 1)), (Revision(1), 4));
}

#[test]
fn one_millisecond_over_the_age_limit_evicts_all_events_of_that_age() {
    let limits = Limits { history_age_max_ms: 50, ..Limits::default() };
    assert_eq!(evict(&mut history(5), TIME_MS + 50, limits), (Revision(0), 5));
    assert_eq!(evict(&mut history(5), TIME_MS + 51, limits), (Revision(5), 0));
}
