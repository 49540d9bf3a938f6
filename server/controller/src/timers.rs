//! One deadline for each of many objects, ordered by time. Reads no clock.

use std::collections::{BTreeSet, HashMap};

use boss_proto::key::Key;

/// A set of deadlines, keyed by object.
#[derive(Debug, Default)]
pub struct Timers {
    ordered: BTreeSet<(u64, Key)>,
    times: HashMap<Key, u64>,
}

impl Timers {
    /// Replaces the object's time; `None` removes it.
    pub fn set(&mut self, key: &Key, at_ms: Option<u64>) {
        if let Some((key, before)) = self.times.remove_entry(key) {
            self.ordered.remove(&(before, key));
        }
        if let Some(at_ms) = at_ms {
            self.ordered.insert((at_ms, key.clone()));
            self.times.insert(key.clone(), at_ms);
        }
    }

    /// Returns all deadlines, earliest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &(u64, Key)> {
        self.ordered.iter()
    }

    /// Returns the deadlines that have passed, earliest first.
    pub fn due(&self, now_ms: u64) -> impl Iterator<Item = &(u64, Key)> {
        self.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms)
    }

    /// Returns the earliest deadline.
    pub fn next_ms(&self) -> Option<u64> {
        self.ordered.first().map(|(at_ms, _)| *at_ms)
    }
}
