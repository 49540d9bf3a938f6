//! Plans the changes to UsageRecords. Each plan must be written as one transaction, so that totals
//! change only together with the cursors that prevent counting the same usage again.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use boss_proto::{
    accounting::{self, BATCH_ENTRIES_MAX, HOUR_SECONDS, hour_start},
    ids::Uid,
    kind::Kind,
    labels,
    v1::{
        ObjectMeta, UsageAmounts, UsageBatch, UsageCursor, UsageRecord, UsageRecordSpec, UsageTotal,
    },
};
use boss_raft_state::{Record, View};

use super::{
    DAY_SECONDS, Table, created_at, cursors, day_start, hourly_since, namespace_record, spec,
    storage,
};
use crate::leader::Write;

/// With the longest names, a page stays below the size limit of an object.
const PAGE_ROWS_MAX: usize = 250;
/// The maximum number of namespaces in an hour or a day, so that it fits in one transaction.
pub(super) const NAMESPACES_MAX: usize = 8_000;
/// The maximum number of cursors. Those of the nodes that have been silent the longest are dropped.
const CURSORS_MAX: usize = 10_000;
/// Older usage is discarded, because the cursor that shows whether it was recorded has expired.
const LATE_SECONDS_MAX: u64 = 30 * DAY_SECONDS;
/// The number of days that are kept. It is a count, so that a wrong clock cannot expire them.
pub(super) const DAYS_MAX: usize = 400;
/// The number of totals above which the oldest are deleted.
const TOTALS_MAX: usize = 250_000;
/// The name of the cursor for storage.
const STORAGE: &str = "";

/// A change to one UsageRecord.
#[derive(Debug)]
pub enum Change {
    /// Creates the record with this name.
    Create(String, UsageRecordSpec),
    /// Replaces the spec of a record.
    Update(Arc<Record>, UsageRecordSpec),
    /// Deletes a record.
    Delete(Arc<Record>),
}

/// Returns the hour in which a batch is recorded, or `None` if it is empty.
pub fn hour_of(batch: &UsageBatch, now: u64) -> Option<u64> {
    Some(hour_start(batch.entries.first()?.unix_seconds.min(now)))
}

/// Adds batches, each with its node's name, to an hour. Skips those that are already recorded.
pub fn record_batches(
    view: &View,
    hour: u64,
    batches: &[(String, UsageBatch)],
    now: u64,
) -> Vec<Change> {
    let mut totals = Totals::read(view, Table::Hour(hour));
    let mut cursors = cursors(view);
    for (node, batch) in batches {
        if cursors.get(node).is_some_and(|cursor| cursor.batch_id == batch.id) {
            continue;
        }
        let cursor = UsageCursor { node_name: node.clone(), batch_id: batch.id, unix_seconds: now };
        cursors.insert(node.clone(), cursor);
        for entry in batch.entries.iter().take(BATCH_ENTRIES_MAX) {
            if hour + LATE_SECONDS_MAX >= now && labels::check_name(&entry.namespace).is_ok() {
                let uid = namespace_uid(view, &entry.namespace, entry.unix_seconds);
                totals.add(&entry.namespace, uid, entry.amounts.unwrap_or_default());
            }
        }
    }
    totals.write(view).into_iter().chain(write_cursors(view, cursors, now)).collect()
}

/// Adds storage from its cursor up to `now` or the end of that hour. Without a cursor it starts at
/// `first`. Returns no changes once it has caught up, or if nothing is stored.
pub fn record_storage(view: &View, first: u64, now: u64) -> Vec<Change> {
    let objects = storage::list(view, None);
    let oldest = objects.iter().map(|stored| stored.since).min().unwrap_or(now);
    let mut cursors = cursors(view);
    let recorded = cursors.get(STORAGE).map_or(first, |cursor| cursor.unix_seconds);
    let from = recorded.max(oldest).max(now.saturating_sub(LATE_SECONDS_MAX));
    let to = now.min(hour_start(from) + HOUR_SECONDS);
    if from >= to {
        return Vec::new();
    }
    let mut totals = Totals::read(view, Table::Hour(hour_start(from)));
    for storage::Stored { namespace, column, bytes, since } in objects {
        let mut amounts = UsageAmounts::default();
        *match column {
            storage::Column::Storage => &mut amounts.storage_kib_seconds,
            storage::Column::Checkpoints => &mut amounts.checkpoint_kib_seconds,
            storage::Column::CacheMounts => &mut amounts.cache_mount_kib_seconds,
        } = bytes.div_ceil(1024).saturating_mul(to.saturating_sub(from.max(since)));
        totals.add(namespace, namespace_uid(view, namespace, to), amounts);
    }
    cursors.insert(STORAGE.to_owned(), UsageCursor { unix_seconds: to, ..UsageCursor::default() });
    totals.write(view).into_iter().chain(write_cursors(view, cursors, now)).collect()
}

/// Merges one old hour into its day, or else deletes the oldest period if a limit is exceeded.
/// Returns no changes if neither is needed.
pub fn compact(view: &View, now: u64) -> Vec<Change> {
    let mut sizes: BTreeMap<Table, usize> = BTreeMap::new();
    for record in view.list(Kind::UsageRecord, None) {
        if let Some(table) = Table::of(record).filter(|table| *table != Table::Cursors) {
            *sizes.entry(table).or_default() += spec(record).map_or(0, |page| page.totals.len());
        }
    }
    let days = sizes.keys().filter(|table| matches!(table, Table::Day(_))).count();
    // Days sort before hours, so this is the oldest hour.
    if let Some(&Table::Hour(start)) = sizes.keys().nth(days)
        && start < hourly_since(now)
    {
        let mut day = Totals::read(view, Table::Day(day_start(start)));
        day.add_table(view, Table::Hour(start));
        let deletes = write_pages(view, Table::Hour(start), Vec::new());
        return day.write(view).into_iter().chain(deletes).collect();
    }
    let is_full = days > DAYS_MAX || sizes.values().sum::<usize>() > TOTALS_MAX;
    match sizes.keys().next() {
        Some(oldest) if is_full => write_pages(view, *oldest, Vec::new()),
        _ => Vec::new(),
    }
}

/// Returns the UID of the namespace, or an empty one if the usage at `time` was a deleted one's.
fn namespace_uid<'a>(view: &'a View, name: &str, time: u64) -> &'a str {
    let namespace = namespace_record(view, name).filter(|record| created_at(record) <= time);
    namespace.map_or("", |record| record.metadata().uid.as_str())
}

/// The totals of an hour or a day.
struct Totals {
    table: Table,
    /// The amounts by namespace name and UID.
    rows: BTreeMap<(String, String), UsageAmounts>,
}

impl Totals {
    fn read(view: &View, table: Table) -> Self {
        let rows = stored_totals(view, table).map(|total| {
            let key = (total.namespace.clone(), total.namespace_uid.clone());
            (key, total.amounts.unwrap_or_default())
        });
        Self { table, rows: rows.collect() }
    }

    fn add_table(&mut self, view: &View, table: Table) {
        for total in stored_totals(view, table) {
            self.add(&total.namespace, &total.namespace_uid, total.amounts.unwrap_or_default());
        }
    }

    fn add(&mut self, namespace: &str, uid: &str, amounts: UsageAmounts) {
        let mut key = (namespace.to_owned(), uid.to_owned());
        if self.rows.len() >= NAMESPACES_MAX && !self.rows.contains_key(&key) {
            key = (String::new(), String::new());
        }
        if amounts != UsageAmounts::default() {
            accounting::add(self.rows.entry(key).or_default(), amounts);
        }
    }

    fn write(self, view: &View) -> Vec<Change> {
        let totals = self.rows.into_iter().map(|((namespace, namespace_uid), amounts)| {
            UsageTotal { namespace, namespace_uid, amounts: Some(amounts) }
        });
        let totals: Vec<_> = totals.collect();
        let page =
            |rows: &[UsageTotal]| UsageRecordSpec { totals: rows.to_vec(), cursors: Vec::new() };
        write_pages(view, self.table, totals.chunks(PAGE_ROWS_MAX).map(page).collect())
    }
}

fn stored_totals(view: &View, table: Table) -> impl Iterator<Item = &UsageTotal> {
    table.pages(view).filter_map(|page| spec(page)).flat_map(|page| &page.totals)
}

fn write_cursors(view: &View, cursors: BTreeMap<String, UsageCursor>, now: u64) -> Vec<Change> {
    let mut cursors: Vec<_> = cursors.into_values().collect();
    cursors.retain(|cursor| cursor.unix_seconds + LATE_SECONDS_MAX >= now);
    if cursors.len() > CURSORS_MAX {
        cursors.sort_by_key(|cursor| (cursor.node_name != STORAGE, Reverse(cursor.unix_seconds)));
        cursors.truncate(CURSORS_MAX);
    }
    let page =
        |rows: &[UsageCursor]| UsageRecordSpec { totals: Vec::new(), cursors: rows.to_vec() };
    write_pages(view, Table::Cursors, cursors.chunks(PAGE_ROWS_MAX).map(page).collect())
}

/// Returns the changes after which the table consists of `pages`.
fn write_pages(view: &View, table: Table, pages: Vec<UsageRecordSpec>) -> Vec<Change> {
    let mut stored = table.pages(view).cloned().fuse();
    let mut changes = Vec::new();
    for (index, page) in pages.into_iter().enumerate() {
        match stored.next() {
            Some(record) if spec(&record) == Some(&page) => {}
            Some(record) => changes.push(Change::Update(record, page)),
            None => changes.push(Change::Create(table.page_name(index), page)),
        }
    }
    changes.extend(stored.map(Change::Delete));
    changes
}

/// Returns a write that makes all the changes, or none if one of the records has changed.
pub fn usage_transaction(changes: Vec<Change>) -> Write {
    let object = |metadata, spec| UsageRecord {
        metadata: Some(metadata),
        spec: Some(spec),
        ..UsageRecord::default()
    };
    Write::transaction(changes.into_iter().map(|change| match change {
        Change::Create(name, spec) => {
            let uid = Uid::random().to_string();
            Write::create(object(ObjectMeta { name, uid, ..ObjectMeta::default() }, spec))
        }
        Change::Update(record, spec) => {
            Write::update(&record, object(record.metadata().clone(), spec))
        }
        Change::Delete(record) => Write::delete_unchanged(&record),
    }))
}
