//! A controller's work queue: objects that have changed, and objects whose timer has fired. Pure:
//! no clock and no registry access.

use std::collections::{HashSet, VecDeque};

use boss_proto::key::Key;
use boss_server_controller::Timers;

/// A FIFO queue of objects to reconcile, without duplicates.
#[derive(Debug, Default)]
pub(super) struct Worklist {
    waiting: VecDeque<(Key, u64)>,
    queued: HashSet<Key>,
    /// Objects to requeue at a given time, even without an event.
    delayed: Timers,
}

impl Worklist {
    /// Queues the object unless it is already queued.
    pub(super) fn add(&mut self, key: Key, now_ms: u64) {
        self.delayed.set(&key, None);
        if self.queued.insert(key.clone()) {
            self.waiting.push_back((key, now_ms));
        }
    }

    /// Schedules the object for `at_ms`, replacing any earlier schedule.
    pub(super) fn add_later(&mut self, key: Key, at_ms: u64) {
        self.delayed.set(&key, Some(at_ms));
    }

    /// Removes and returns up to `max` distinct objects.
    pub(super) fn take(&mut self, now_ms: u64, max: usize) -> Vec<Key> {
        let due: Vec<(u64, Key)> = self.delayed.due(now_ms).cloned().collect();
        due.into_iter().for_each(|(at, key)| self.add(key, at));
        let keys = self.waiting.drain(..max.min(self.waiting.len())).map(|(key, _)| key);
        let keys: Vec<Key> = keys.collect();
        for key in &keys {
            self.queued.remove(key);
        }
        keys
    }

    /// Returns the number of queued objects.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the time at which the oldest queued object was added.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.waiting.front().map(|(_, since)| *since)
    }

    /// Returns the time of the next scheduled object.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.delayed.next_ms()
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::kind::Kind;

    use super::*;

    fn key(name: &str) -> Key {
        Key::new(Kind::Job, "n", name)
    }

    #[test]
    fn objects_are_queued_once_and_taken_in_order() {
        let mut list = Worklist::default();
        ["a", "b", "a", "c"].into_iter().zip(1..).for_each(|(name, now)| list.add(key(name), now));
        assert_eq!((list.len(), list.oldest_ms()), (3, Some(1)));
        assert_eq!(list.take(9, 2), [key("a"), key("b")]);
        list.add(key("a"), 9);
        assert_eq!(list.take(9, 5), [key("c"), key("a")]);
        assert_eq!((list.len(), list.oldest_ms()), (0, None));
    }

    #[test]
    fn a_delayed_object_is_queued_at_its_time_or_on_an_event() {
        let mut list = Worklist::default();
        list.add_later(key("a"), 50);
        list.add_later(key("a"), 20);
        list.add_later(key("b"), 30);
        assert_eq!((list.take(19, 9), list.next_ms()), (vec![], Some(20)));
        assert_eq!(list.take(20, 9), [key("a")]);
        list.add(key("b"), 21);
        assert_eq!((list.take(21, 9), list.next_ms()), (vec![key("b")], None));
    }
}
