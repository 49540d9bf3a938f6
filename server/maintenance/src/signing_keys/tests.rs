//! Tests of when keys are created, retired and removed.

use boss_proto::v1::Object;
use boss_server_fixtures::registry_of;

use super::*;

const NOW: u64 = 1_800_000_000;
const DAY: u64 = 24 * 3_600;

fn key(name: &str, active_from: u64, removed_from: Option<u64>, is_requested: bool) -> Object {
    let annotations = if is_requested {
        [(ROTATE_ANNOTATION.to_owned(), "now".to_owned())].into()
    } else {
        Default::default()
    };
    let metadata = Some(ObjectMeta { name: name.to_owned(), annotations, ..ObjectMeta::default() });
    let spec = SigningKeySpec {
        active_from: Some(timestamp_at(active_from)),
        removed_from: removed_from.map(timestamp_at),
        ..SigningKeySpec::default()
    };
    SigningKey { metadata, spec: Some(spec), ..SigningKey::default() }.into_object()
}

fn planned(keys: Vec<Object>) -> (bool, Vec<String>, Vec<String>) {
    let plan = plan(&registry_of(keys), NOW);
    let names =
        |records: Vec<Arc<Record>>| records.iter().map(|record| record.key.name.clone()).collect();
    (plan.needs_successor, names(plan.retire), names(plan.remove))
}

#[test]
fn the_first_key_is_created_and_a_recent_one_is_kept() {
    assert_eq!(planned(vec![]), (true, vec![], vec![]));
    assert_eq!(planned(vec![key("a", NOW - DAY, None, false)]), (false, vec![], vec![]));
}

#[test]
fn an_old_key_and_one_with_a_rotation_request_get_a_successor() {
    let due = (true, vec!["a".to_owned()], vec![]);
    assert_eq!(planned(vec![key("a", NOW - 30 * DAY, None, false)]), due);
    assert_eq!(planned(vec![key("a", NOW - 1, None, true)]), due);
    // A key that is not yet in use has no tokens to protect.
    assert_eq!(planned(vec![key("a", NOW + 3, None, true)]), (false, vec![], vec![]));
}

#[test]
fn a_rotation_requested_before_the_newest_key_is_in_use_happens_as_soon_as_it_is() {
    let due_in = |key| plan(&registry_of(vec![key]), NOW).due_in;
    assert_eq!(due_in(key("a", NOW + 3, None, true)), Some(Duration::from_secs(3)));
    assert_eq!(due_in(key("a", NOW + 3, None, false)), None);
    assert_eq!(due_in(key("a", NOW, None, true)), None);
    assert_eq!(planned(vec![key("a", NOW, None, true)]), (true, vec!["a".to_owned()], vec![]));
}

#[test]
fn a_key_is_removed_only_when_its_last_token_has_expired() {
    let keys = vec![
        key("a", NOW - 90 * DAY, Some(NOW), false),
        key("b", NOW - 60 * DAY, Some(NOW + 1), false),
        key("c", NOW - DAY, None, false),
    ];
    assert_eq!(planned(keys), (false, vec![], vec!["a".to_owned()]));
}

#[test]
fn a_key_whose_successor_was_created_by_a_failed_leader_is_retired_by_the_next() {
    let keys = vec![key("a", NOW - 90, None, false), key("b", NOW - 60, None, false)];
    assert_eq!(planned(keys.clone()), (false, vec!["a".to_owned()], vec![]));
    assert_eq!(planned(keys.into_iter().rev().collect()), (false, vec!["a".to_owned()], vec![]));
}

#[test]
fn a_retired_key_is_kept_for_as_long_as_its_tokens_can_live() {
    let view = registry_of(vec![key("a", NOW - 90, None, true)]);
    let record = view.list(Kind::SigningKey, None).next().unwrap();
    let spec = retired_key(record, NOW).unwrap().spec.unwrap();
    assert_eq!(seconds(spec.retired_from), Some(NOW));
    assert!(seconds(spec.removed_from).unwrap() >= NOW + TOKEN_LIFETIME_MAX.as_secs());
}
