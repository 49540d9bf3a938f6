//! A cache of the newest pod events with decoded objects, shared by all controllers and watchers.
//! The history itself stores pods only in encoded form. The cache is not part of the state hash.

use std::sync::Arc;

use super::{Event, EventId};
use crate::queue::PersistentQueue;

/// The newest pod events, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentEvents(PersistentQueue<Arc<Event>>);

impl RecentEvents {
    /// Adds the newest event, and drops the oldest if there are more than `max`.
    pub(super) fn push(&mut self, event: Arc<Event>, max: usize) {
        self.0.push(event);
        if self.0.len() > max {
            self.0.pop();
        }
    }

    pub(super) fn get(&self, id: EventId) -> Option<&Arc<Event>> {
        let mut events = self.0.skip(move |event| event.id() < id);
        events.next().filter(|event| event.id() == id)
    }

    /// Drops the event that the history has just evicted, if it is cached.
    pub(super) fn remove(&mut self, oldest: EventId) {
        if self.0.first().is_some_and(|event| event.id() == oldest) {
            self.0.pop();
        }
    }
}
