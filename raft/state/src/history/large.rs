//! The untrimmed events of large objects. They have their own budget, so that they do not push
//! other events out of the history; the namespace that uses most of it loses its oldest events
//! first.
//!
//! This is not replicated: a server has only the events that it has applied since it started.

use std::{collections::BTreeMap, sync::Arc};

use rpds::RedBlackTreeMapSync;

use super::{Event, EventId};

/// The newest events are never evicted, because open watches have yet to deliver them.
const NEWEST_KEPT: usize = 8;

/// The untrimmed events of large objects, by id.
#[derive(Debug, Clone)]
pub(super) struct LargeEvents {
    events: RedBlackTreeMapSync<EventId, Arc<Event>>,
    bytes: usize,
}

impl Default for LargeEvents {
    fn default() -> Self {
        Self { events: RedBlackTreeMapSync::new_sync(), bytes: 0 }
    }
}

impl LargeEvents {
    pub(super) fn get(&self, id: EventId) -> Option<&Arc<Event>> {
        self.events.get(&id)
    }

    /// Adds the newest event, and evicts events until the budget is met.
    pub(super) fn push(&mut self, event: Arc<Event>, bytes_max: usize) {
        self.bytes += event.bytes();
        self.events.insert_mut(event.id(), event);
        while self.bytes > bytes_max
            && let Some(id) = self.next_to_evict()
        {
            self.remove(id);
        }
    }

    pub(super) fn remove(&mut self, id: EventId) {
        self.bytes -= self.get(id).map_or(0, |event| event.bytes());
        self.events.remove_mut(&id);
    }

    /// Scans all events, which is cheap because the budget holds only a few hundred.
    fn next_to_evict(&self) -> Option<EventId> {
        let mut used = BTreeMap::<&str, usize>::new();
        for event in self.events.values() {
            *used.entry(&event.key().namespace).or_default() += event.bytes();
        }
        // `max_by_key` returns the last of equal elements, which is the oldest here.
        let older = self.events.values().rev().skip(NEWEST_KEPT);
        older.max_by_key(|event| used[event.key().namespace.as_str()]).map(|event| event.id())
    }
}
