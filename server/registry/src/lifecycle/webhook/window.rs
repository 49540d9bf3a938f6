//! The undelivered events of a webhook. One event of each sandbox is in flight, so a sandbox whose
//! event fails delays no other. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use boss_proto::v1::LifecycleEvent;

#[derive(Default)]
pub(super) struct Window {
    /// The events behind the one in flight, by pod name, which a move and a reset keep.
    waiting: BTreeMap<String, VecDeque<LifecycleEvent>>,
    /// The revisions and ordinals of the events that are in flight or waiting.
    pending: BTreeSet<(u64, u32)>,
    loaded: u64,
    counted: u64,
    /// The number of events that were counted and not loaded.
    unloaded: usize,
}

impl Window {
    pub(super) fn new(delivered: u64) -> Self {
        Self { loaded: delivered, counted: delivered, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the revision up to which events were loaded.
    pub(super) fn loaded(&self) -> u64 {
        self.loaded
    }

    /// Returns the revision up to which events are part of the backlog.
    pub(super) fn counted(&self) -> u64 {
        self.counted
    }

    /// Returns the revision up to which every event was delivered.
    pub(super) fn delivered(&self) -> u64 {
        self.pending.first().map_or(self.loaded, |(revision, _)| revision - 1)
    }

    pub(super) fn backlog(&self) -> usize {
        self.len() + self.unloaded
    }

    /// Adds a page that ends at `through` to the backlog, unless it was counted before.
    pub(super) fn count(&mut self, events: &[LifecycleEvent], through: u64) {
        self.unloaded += events.iter().filter(|event| event.revision > self.counted).count();
        self.counted = self.counted.max(through);
    }

    /// Takes a page that was counted, and returns the events to send now.
    pub(super) fn load(
        &mut self,
        events: Vec<LifecycleEvent>,
        through: u64,
    ) -> Vec<LifecycleEvent> {
        self.loaded = through;
        // Events may expire between being counted and being loaded.
        self.unloaded =
            if through < self.counted { self.unloaded.saturating_sub(events.len()) } else { 0 };
        let mut ready = Vec::new();
        for event in events {
            self.pending.insert((event.revision, event.ordinal));
            if let Some(queue) = self.waiting.get_mut(&event.name) {
                queue.push_back(event);
            } else {
                self.waiting.insert(event.name.clone(), VecDeque::new());
                ready.push(event);
            }
        }
        ready
    }

    /// Records a delivery, and returns the sandbox's next event.
    pub(super) fn finish(&mut self, event: &LifecycleEvent) -> Option<LifecycleEvent> {
        self.pending.remove(&(event.revision, event.ordinal));
        let next = self.waiting.get_mut(&event.name)?.pop_front();
        if next.is_none() {
            self.waiting.remove(&event.name);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sandboxes_stay_in_order_and_the_cursor_never_passes_an_undelivered_event(
            steps in prop::collection::vec((0..4_u8, 0..8_usize), 1..60),
        ) {
            let event = |(revision, (name, _)): (u64, &(u8, usize))| {
                LifecycleEvent { revision, name: name.to_string(), ..Default::default() }
            };
            let all: Vec<_> = (1..).zip(&steps).map(event).collect();
            let mut left = all.clone();
            let mut window = Window::new(0);
            window.count(&all, all.len() as u64);
            let mut pages = all.chunks(3);
            let mut in_flight = Vec::new();
            for (_, choice) in &steps {
                if let Some(page) = pages.next() {
                    let through = page.last().unwrap().revision;
                    window.count(page, through);
                    in_flight.extend(window.load(page.to_vec(), through));
                }
                prop_assert_eq!(window.backlog(), left.len());
                prop_assert_eq!(window.delivered(), left[0].revision - 1);
                let done = in_flight.remove(choice % in_flight.len());
                let first = left.iter().position(|event| event.name == done.name).unwrap();
                prop_assert_eq!(&left.remove(first), &done);
                in_flight.extend(window.finish(&done));
            }
            prop_assert_eq!(window.delivered(), all.len() as u64);
            prop_assert!(window.waiting.is_empty());
        }
    }
}
