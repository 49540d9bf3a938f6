//! Indexes the newer effects by request id, in immutable sorted lists that are merged as they age.
//! A clone costs one reference count, and the cost of an insert does not depend on the total size.

use std::sync::Arc;

use boss_proto::ids::Revision;

use super::{Effect, RequestEntry, RequestKey, filter::Filter};

/// The length of a new list. Until there are this many, effects are searched linearly.
pub(super) const MIN_LEN: usize = 64;
/// The number of lists of one level that are merged into one.
const MERGE_FACTOR: usize = 16;
/// The highest merge level. Its lists have `MIN_LEN * MERGE_FACTOR` effects, and are dropped whole
/// when they are old.
const LEVEL_MAX: u32 = 1;

/// The sorted lists, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Lists(Arc<Vec<Arc<List>>>);

#[derive(Debug)]
struct List {
    by_key: Vec<RequestEntry>,
    keys: Filter,
    /// The newest revision in the list.
    last_revision: Revision,
    /// The number of times that the list was merged.
    level: u32,
}

impl Lists {
    /// Adds effects that are newer than all existing ones.
    pub(super) fn add(&mut self, effects: Vec<RequestEntry>) {
        let lists = Arc::make_mut(&mut self.0);
        lists.push(Arc::new(List::new(effects, 0)));
        for level in 0..LEVEL_MAX {
            let same_level = lists.iter().rev().take_while(|list| list.level == level).count();
            if same_level < MERGE_FACTOR {
                return;
            }
            let merged = lists.split_off(lists.len() - same_level);
            let effects = merged.iter().flat_map(|list| list.by_key.iter().cloned()).collect();
            lists.push(Arc::new(List::new(effects, level + 1)));
        }
    }

    /// The effect of an id, if it is newer than a revision.
    pub(super) fn find(&self, key: RequestKey, after: Revision) -> Option<&Arc<Effect>> {
        self.0
            .iter()
            .rev()
            .take_while(|list| list.last_revision > after)
            .find_map(|list| list.find(key, after))
    }

    /// Drops the lists that contain only effects up to this revision.
    pub(super) fn drop_through(&mut self, revision: Revision) {
        let dropped = self.0.iter().take_while(|list| list.last_revision <= revision).count();
        if dropped > 0 {
            Arc::make_mut(&mut self.0).drain(..dropped);
        }
    }
}

impl List {
    fn new(mut by_key: Vec<RequestEntry>, level: u32) -> Self {
        let last_revision = by_key.iter().map(|entry| entry.revision).max().unwrap_or_default();
        // The stable sort exploits presorted runs. The newest effect of an id comes last.
        by_key.sort_by_key(|entry| (entry.key, entry.revision));
        let keys = Filter::new(by_key.iter().map(|entry| entry.key));
        Self { by_key, keys, last_revision, level }
    }

    fn find(&self, key: RequestKey, after: Revision) -> Option<&Arc<Effect>> {
        if !self.keys.may_contain(key) {
            return None;
        }
        let end = self.by_key.partition_point(|entry| entry.key <= key);
        let entry = &self.by_key[end.checked_sub(1)?];
        (entry.key == key && entry.revision > after).then_some(&entry.effect)
    }
}
