//! Usage accounting on the servers: how totals are stored in UsageRecords, updated and reported.
//! Pure: no I/O and no clock. All times are Unix seconds.

pub mod disks;
pub mod report;
mod storage;
#[cfg(test)]
mod tests;
pub mod update;

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    v1::{UsageCursor, UsageRecord, UsageRecordSpec},
};
use boss_raft_state::{Record, View};

const DAY_SECONDS: u64 = 86_400;
/// The number of whole days before today that keep their hourly totals.
const HOURLY_DAYS: u64 = 3;

/// The contents of a set of UsageRecords, which are its pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Table {
    Cursors,
    /// The totals of the day that starts at this time.
    Day(u64),
    /// The totals of the hour that starts at this time.
    Hour(u64),
}

impl Table {
    fn of(record: &Record) -> Option<Self> {
        let mut parts = record.key.name.split('-');
        match (parts.next()?, parts.next()?.parse::<u64>().ok()?) {
            ("cursors", _) => Some(Self::Cursors),
            ("day", start) => Some(Self::Day(start)),
            ("hour", start) => Some(Self::Hour(start)),
            _ => None,
        }
    }

    fn page_name(self, page: usize) -> String {
        match self {
            Self::Cursors => format!("cursors-{page}"),
            Self::Day(start) => format!("day-{start}-{page}"),
            Self::Hour(start) => format!("hour-{start}-{page}"),
        }
    }

    fn pages(self, view: &View) -> impl Iterator<Item = &Arc<Record>> {
        (0..)
            .map_while(move |page| view.get(&Key::cluster(Kind::UsageRecord, self.page_name(page))))
    }
}

/// Returns the cursors by node name.
pub fn cursors(view: &View) -> BTreeMap<String, UsageCursor> {
    let pages = Table::Cursors.pages(view).filter_map(|page| spec(page));
    let cursors = pages.flat_map(|page| &page.cursors);
    cursors.map(|cursor| (cursor.node_name.clone(), cursor.clone())).collect()
}

fn spec(record: &Record) -> Option<&UsageRecordSpec> {
    UsageRecord::from_object(&record.object)?.spec.as_ref()
}

fn day_start(time: u64) -> u64 {
    time - time % DAY_SECONDS
}

/// Returns the time before which hours are merged into days.
fn hourly_since(now: u64) -> u64 {
    day_start(now).saturating_sub(HOURLY_DAYS * DAY_SECONDS)
}

fn created_at(record: &Record) -> u64 {
    record.metadata().creation_timestamp.as_ref().map_or(0, lifetime::unix_ms) / 1_000
}

fn namespace_record<'a>(view: &'a View, name: &str) -> Option<&'a Arc<Record>> {
    view.get(&Key::cluster(Kind::Namespace, name))
}
