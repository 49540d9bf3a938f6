//! Applies planned changes to a registry, and checks the reports.

use boss_proto::{
    accounting::{BATCH_ENTRIES_MAX, HOUR_SECONDS},
    raft::v1::Caller,
    v1,
};
use boss_server_fixtures::{registry_at_version, view_after};
use serde_json::json;

use super::{update::Change, *};
use crate::accounting::update::usage_transaction;

const START: u64 = 20_000 * DAY_SECONDS;

fn registry(more: impl IntoIterator<Item = v1::Object>) -> View {
    let metadata = Some(v1::ObjectMeta { name: "a".to_owned(), ..Default::default() });
    let mut objects: Vec<v1::Object> =
        vec![v1::Namespace { metadata, ..Default::default() }.into()];
    objects.extend(more);
    registry_at_version(boss_proto::released::NEWEST, objects)
}

/// Applies plans until there is nothing left to change.
fn settle(view: &mut View, plan: impl Fn(&View) -> Vec<Change>) {
    for _ in 0..1_000 {
        let changes = plan(view);
        if changes.is_empty() {
            return;
        }
        let operation = usage_transaction(changes).operation(Caller::default(), 1);
        *view = view_after(view, operation.action.unwrap());
    }
    panic!("the plan is not idempotent");
}

/// Records one start in each namespace. The time is also the batch's ID.
fn record(view: &mut View, namespaces: &[impl AsRef<str>], time: u64, now: u64) {
    let entries = namespaces.iter().map(|namespace| v1::UsageBatchEntry {
        namespace: namespace.as_ref().to_owned(),
        unix_seconds: time,
        amounts: Some(v1::UsageAmounts { starts: 1, ..Default::default() }),
    });
    let entries: Vec<_> = entries.collect();
    let batches = entries.chunks(BATCH_ENTRIES_MAX).enumerate().map(|(node, entries)| {
        (node.to_string(), v1::UsageBatch { id: time, entries: entries.to_vec(), has_more: false })
    });
    let batches: Vec<_> = batches.collect();
    let hour = update::hour_of(&batches[0].1, now).unwrap();
    settle(view, |view| update::record_batches(view, hour, &batches, now));
}

fn items(view: &View, since: u64, until: Option<u64>, now: u64) -> Vec<v1::NamespaceUsage> {
    let request = v1::GetUsageRequest {
        namespace: String::new(),
        since: Some(lifetime::timestamp(since * 1_000)),
        until: until.map(|until| lifetime::timestamp(until * 1_000)),
    };
    report::report(view, &request, now).unwrap().items
}

fn starts(items: &[v1::NamespaceUsage]) -> u64 {
    items.iter().map(|item| item.starts).sum()
}

#[test]
fn a_repeated_batch_counts_once_and_invalid_or_expired_entries_do_not_count() {
    let mut view = registry(None);
    record(&mut view, &["a"], START - 31 * DAY_SECONDS, START);
    for now in [START, START + 2 * HOUR_SECONDS] {
        record(&mut view, &["a", "gone", "\u{1b}[2J", ""], START, now);
    }
    let items = items(&view, 0, None, START);
    let rows: Vec<_> =
        items.iter().map(|item| (item.namespace.as_str(), item.deleted, item.starts)).collect();
    assert_eq!(rows, [("a", false, 1), ("gone", true, 1)]);
}

#[test]
fn adjacent_periods_add_up_after_hours_are_merged_into_days() {
    let mut view = registry(None);
    let now = START + 6 * DAY_SECONDS;
    for step in 0..24 {
        record(&mut view, &["a"], START + step * 6 * HOUR_SECONDS, now);
    }
    settle(&mut view, |view| update::compact(view, now));
    assert_eq!(view.list(Kind::UsageRecord, None).count(), 1 + 3 + 12);
    for split in (START..now).step_by(5_000) {
        let before = starts(&items(&view, START, Some(split), now));
        assert_eq!(before + starts(&items(&view, split, None, now)), 24);
    }
    assert_eq!(starts(&items(&view, START, Some(START + DAY_SECONDS), now)), 4);
}

#[test]
fn only_the_newest_days_are_kept() {
    let mut view = registry(None);
    let days = update::DAYS_MAX as u64;
    for day in 0..days + 2 {
        record(&mut view, &["a"], START + day * DAY_SECONDS, START + day * DAY_SECONDS);
    }
    let now = 2 * START;
    settle(&mut view, |view| update::compact(view, now));
    assert_eq!(starts(&items(&view, 0, None, now)), days);
    assert_eq!(starts(&items(&view, START + 2 * DAY_SECONDS, None, now)), days);
}

#[test]
fn namespaces_above_the_limit_share_one_total() {
    let mut view = registry(None);
    let names: Vec<_> =
        (0..update::NAMESPACES_MAX + 5).map(|index| format!("n{index:062}")).collect();
    record(&mut view, &names, START, START);
    let items = items(&view, START, None, START);
    assert_eq!((items[0].namespace.as_str(), items[0].starts), ("", 5));
    assert_eq!(starts(&items), names.len() as u64);
}

#[test]
fn a_layer_of_both_an_image_and_the_build_cache_counts_once() {
    let layers = [("shared", "20Mi"), ("cached", "3Mi")]
        .map(|(digest, size)| json!({"digest": digest, "size": size}));
    let entry = |count: usize| {
        let entry = json!({
            "metadata": {"namespace": "a", "name": format!("step-{count}")},
            "spec": {"size": layers[count - 1]["size"], "content": {"layers": layers[..count]}},
        });
        serde_json::from_value::<v1::BuildCacheEntry>(entry).unwrap().into()
    };
    let image = json!({
        "metadata": {"namespace": "a", "name": "image"},
        "status": {"size": "20Mi", "content": {"layers": layers[..1]}},
    });
    let image: v1::PodSnapshot = serde_json::from_value(image).unwrap();
    for objects in [vec![entry(1), entry(2)], vec![entry(1), entry(2), image.into()]] {
        assert_eq!(items(&registry(objects), START, None, START + 1)[0].stored_bytes, 23 << 20);
    }
}

#[test]
fn a_new_leader_continues_storage_at_the_cursor() {
    let claim = json!({
        "metadata": {"namespace": "a", "name": "data"},
        "spec": {"resources": {"requests": {"storage": "2Gi"}}},
    });
    let claim: v1::PersistentVolumeClaim = serde_json::from_value(claim).unwrap();
    let mut view = registry(Some(claim.into()));
    settle(&mut view, |view| update::record_storage(view, START, START + 100));
    let now = START + 5 * HOUR_SECONDS / 2;
    settle(&mut view, |view| update::record_storage(view, now - 1, now));
    let all = &items(&view, START, None, now)[0];
    assert_eq!((all.storage_gib_hours, all.stored_bytes), (5.0, 2 << 30));
    assert_eq!(items(&view, now, None, now)[0].storage_gib_hours, 1.0);
}
