//! Tests of event retention by age and by count.

use boss_proto::v1::{Namespace, Object, ObjectMeta};
use boss_server_controller::conditions::timestamp;
use boss_server_fixtures::registry_of;

use super::*;

fn event(namespace: &str, number: usize, seen_seconds: u64) -> Object {
    let metadata = ObjectMeta {
        name: format!("e{number}"),
        namespace: namespace.into(),
        ..Default::default()
    };
    let last_timestamp = Some(timestamp(seen_seconds * 1_000));
    Event { metadata: Some(metadata), last_timestamp, ..Default::default() }.into_object()
}

fn registry(events: Vec<Object>) -> View {
    let namespace = |name: &str| {
        let metadata = Some(ObjectMeta { name: name.into(), ..Default::default() });
        Namespace { metadata, ..Default::default() }.into_object()
    };
    registry_of([namespace("a"), namespace("b")].into_iter().chain(events).collect())
}

#[test]
fn old_events_are_deleted_and_recent_ones_are_kept() {
    let view = registry(vec![event("a", 1, 1_000), event("a", 2, 4_000), event("b", 3, 399)]);
    let deleted: Vec<_> =
        excess_events(&view, 4_000).iter().map(|record| record.key.name.clone()).collect();
    assert_eq!(deleted, ["e3"]);
    assert_eq!(excess_events(&view, 10_000).len(), 3);
}

#[test]
fn above_the_limit_the_newest_events_are_kept() {
    let extra = 3;
    let many =
        (0..PER_NAMESPACE_MAX + extra).map(|number| event("a", number, 5_000 + number as u64));
    let view = registry(many.chain([event("b", 1, 5_000)]).collect());
    let mut deleted: Vec<_> =
        excess_events(&view, 5_000).iter().map(|record| record.key.name.clone()).collect();
    deleted.sort();
    assert_eq!(deleted, ["e0", "e1", "e2"]);
}
