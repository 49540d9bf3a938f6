//! Tracks the progress of watches and the revision up to which the watch history is compacted.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_proto::ids::Revision;

/// The part of the history that a watch needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// The watch needs every revision that it has not received yet.
    Everything,
    /// The watch needs no history, because it may relist.
    Nothing,
}

/// The compaction horizon, shared by a run's watches and by the tasks that compact.
#[derive(Debug, Default)]
pub struct Horizon(Mutex<HorizonState>);

#[derive(Debug, Default)]
struct HorizonState {
    /// The highest revision for which compaction was requested.
    compacted: Revision,
    /// The revision up to which each watch has received everything.
    readers: BTreeMap<u64, (Retention, Revision)>,
    next: u64,
}

impl Horizon {
    /// Registers a watch that starts after `from`.
    #[must_use]
    pub fn register(&self, retention: Retention, from: Revision) -> Reader<'_> {
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.readers.insert(number, (retention, from));
        Reader { horizon: self, number }
    }

    /// Advances the horizon to the position of the slowest watch that needs history, and returns
    /// that revision for compaction. Returns `None` if the horizon cannot advance.
    #[must_use]
    pub fn advance(&self) -> Option<Revision> {
        let mut state = self.state();
        let needed =
            state.readers.values().filter(|(retention, _)| *retention == Retention::Everything);
        let lowest = needed.map(|(_, position)| *position).min()?;
        if lowest <= state.compacted {
            return None;
        }
        state.compacted = lowest;
        Some(lowest)
    }

    /// Returns the highest revision for which compaction was requested. It may not have been
    /// applied.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.state().compacted
    }

    /// Returns the number of watches that would have to relist if they were interrupted now.
    #[must_use]
    pub fn lagging_watches(&self) -> usize {
        let state = self.state();
        state.readers.values().filter(|(_, position)| *position < state.compacted).count()
    }

    fn state(&self) -> MutexGuard<'_, HorizonState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The registration of one watch, which ends when it is dropped.
#[derive(Debug)]
pub struct Reader<'a> {
    horizon: &'a Horizon,
    number: u64,
}

impl Reader<'_> {
    /// Records that the watch has received everything up to this revision.
    pub fn advance_to(&self, revision: Revision) {
        if let Some((_, position)) = self.horizon.state().readers.get_mut(&self.number) {
            *position = revision;
        }
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        self.horizon.state().readers.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_watches_that_need_the_history_hold_back_compaction() {
        let horizon = Horizon::default();
        assert_eq!(horizon.advance(), None, "there is no watch yet");
        let late = horizon.register(Retention::Nothing, Revision(3));
        assert_eq!(horizon.advance(), None, "no watch needs the history yet");
        let [first, other] =
            [5, 5].map(|from| horizon.register(Retention::Everything, Revision(from)));
        first.advance_to(Revision(9));
        assert_eq!(horizon.advance(), Some(Revision(5)));
        assert_eq!((horizon.advance(), horizon.compacted()), (None, Revision(5)));
        other.advance_to(Revision(8));
        assert_eq!((horizon.advance(), horizon.lagging_watches()), (Some(Revision(8)), 1));
        late.advance_to(Revision(8));
        assert_eq!(horizon.lagging_watches(), 0);
    }

    #[test]
    fn a_dropped_watch_is_no_longer_tracked() {
        let horizon = Horizon::default();
        let complete = horizon.register(Retention::Everything, Revision(7));
        let late = horizon.register(Retention::Nothing, Revision(2));
        assert_eq!((horizon.advance(), horizon.lagging_watches()), (Some(Revision(7)), 1));
        drop(late);
        assert_eq!(horizon.lagging_watches(), 0);
        drop(complete);
        assert_eq!(horizon.advance(), None);
    }
}
