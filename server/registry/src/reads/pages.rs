//! Pins the views of paginated lists for a while, so that a list started on this server can
//! continue after the history has been compacted past it. Views share their structure, so a pinned
//! view costs only the objects that have changed since.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    ids::Revision,
    limits::{LARGE_OBJECT_BYTES_MAX, OBJECT_BYTES_MAX},
};
use boss_raft_state::View;

/// The maximum number of pinned views. The least recently used is dropped first.
const VIEWS_MAX: usize = 64;
/// The view of a list that is idle for this long is dropped.
const AGE_MAX: Duration = Duration::from_secs(5 * 60);
/// The limit on memory that only pinned views hold: objects that have since been changed or
/// deleted. Under heavy load it is reached quickly; a slower list then continues from the history,
/// as far as that reaches.
const HELD_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// The memory overhead of an object besides its encoding, including trees and indexes.
const OBJECT_OVERHEAD_BYTES: u64 = 512;
/// Events that were compacted before they were measured count as maximum-size objects. Their number
/// is capped at this, which is far above the memory limit.
const UNMEASURED_EVENTS_MAX: u64 = 1 << 20;

struct PinnedView {
    view: View,
    used_at: Duration,
    /// The value of `replaced` when the view was pinned.
    replaced_bytes_at_pin: u64,
}

#[derive(Default)]
struct PinnedViews {
    views: VecDeque<PinnedView>,
    /// The total size of all objects that were replaced while any view was pinned.
    replaced: u64,
    /// The revision up to which `replaced` is computed.
    measured_revision: Revision,
}

/// The views that lists in progress read from.
pub(super) struct Pages {
    pinned: Mutex<PinnedViews>,
    held_bytes_max: u64,
    clock: Arc<dyn Clock>,
}

impl Pages {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { pinned: Mutex::default(), held_bytes_max: HELD_BYTES_MAX, clock }
    }

    /// Pins the view of an unfinished list.
    pub(super) fn pin(&self, view: &View) {
        let used_at = self.clock.monotonic();
        let mut pinned = self.pinned();
        if pinned.views.is_empty() {
            // No view holds the objects that were replaced earlier.
            pinned.measured_revision = view.revision();
        }
        let existing =
            pinned.views.iter().position(|entry| entry.view.revision() == view.revision());
        let entry = match existing.and_then(|index| pinned.views.remove(index)) {
            Some(entry) => PinnedView { used_at, ..entry },
            None => PinnedView {
                view: view.without_history(),
                used_at,
                replaced_bytes_at_pin: pinned.replaced,
            },
        };
        if pinned.views.len() >= VIEWS_MAX {
            pinned.views.pop_front();
        }
        pinned.views.push_back(entry);
    }

    /// Drops the views that are idle or that hold too much memory, given the current view.
    pub(super) fn evict_stale(&self, current: &View) {
        let now = self.clock.monotonic();
        let mut pinned = self.pinned();
        if pinned.views.is_empty() {
            return;
        }
        pinned.measure(current);
        let replaced = pinned.replaced;
        pinned.views.retain(|entry| {
            let held = replaced - entry.replaced_bytes_at_pin;
            now.saturating_sub(entry.used_at) < AGE_MAX && held <= self.held_bytes_max
        });
    }

    /// Returns the pinned view at this revision, if any.
    pub(super) fn find(&self, revision: Revision) -> Option<View> {
        let pinned = self.pinned();
        pinned
            .views
            .iter()
            .find(|entry| entry.view.revision() == revision)
            .map(|entry| entry.view.clone())
    }

    fn pinned(&self) -> MutexGuard<'_, PinnedViews> {
        self.pinned.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PinnedViews {
    /// Adds the size of the objects replaced since the last call.
    fn measure(&mut self, current: &View) {
        let from = std::mem::replace(&mut self.measured_revision, current.revision());
        let compacted =
            current.history().floor().0.saturating_sub(from.0).min(UNMEASURED_EVENTS_MAX);
        let replaced =
            current.history().all_after(from).filter_map(|event| event.previous.as_ref());
        let bytes = replaced.map(|object| {
            if object.is_trimmed() { LARGE_OBJECT_BYTES_MAX } else { object.encoded().len() }
        });
        let weight: u64 = bytes.map(|bytes| bytes as u64 + OBJECT_OVERHEAD_BYTES).sum();
        self.replaced += compacted * OBJECT_BYTES_MAX as u64 + weight;
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::testing::ManualClock;
    use boss_proto::{
        raft::v1::{Caller, Command, Create, Operation, Update, operation::Action},
        v1::{self, ObjectMeta},
    };
    use boss_raft_state::{ApplyVersion, Outcome, Position, State, apply, rbac::SERVERS_GROUP};

    use super::*;

    /// The size of each test object.
    const BYTES: usize = 1_000;

    #[derive(Default)]
    struct Registry {
        state: State,
        writes: u64,
    }

    impl Registry {
        fn new() -> Self {
            let mut registry = Self::default();
            let metadata = Some(ObjectMeta {
                name: "default".into(),
                uid: "u".into(),
                ..ObjectMeta::default()
            });
            let namespace = v1::Namespace { metadata, ..v1::Namespace::default() };
            registry.write(Action::Create(Create { object: Some(namespace.into()) }));
            let object = Some(registry.config_map());
            registry.write(Action::Create(Create { object }));
            registry
        }

        fn config_map(&self) -> v1::Object {
            let name = "m".into();
            let namespace = "default".into();
            let uid = "m".into();
            let metadata = Some(ObjectMeta { name, namespace, uid, ..ObjectMeta::default() });
            let data = [("text".to_owned(), format!("{:0>BYTES$}", self.writes))].into();
            v1::ConfigMap { metadata, data, ..v1::ConfigMap::default() }.into()
        }

        fn write(&mut self, action: Action) {
            self.writes += 1;
            let caller = Caller {
                uid: "server:1".into(),
                groups: vec![SERVERS_GROUP.into()],
                ..Caller::default()
            };
            let operation = Operation {
                caller: Some(caller),
                leader_term: Some(1),
                action: Some(action),
                ..Operation::default()
            };
            let format = ApplyVersion::NEWEST.number();
            let command =
                Command { format, proposed_at_ms: self.writes, operations: vec![operation] };
            let outcomes =
                apply(&mut self.state, Position { term: 1, index: self.writes }, &command).outcomes;
            assert!(matches!(outcomes[0], Outcome::Written { .. }), "{outcomes:?}");
        }

        /// Updates the object `updates` times and returns the view.
        fn view_after_updates(&mut self, updates: usize) -> View {
            for _ in 0..updates {
                let object = Some(self.config_map());
                self.write(Action::Update(Update { object }));
            }
            self.state.view()
        }
    }

    #[test]
    fn a_view_is_kept_until_it_is_too_old() {
        let clock = Arc::new(ManualClock::new(0, 1));
        let pages = Pages::new(clock.clone());
        let view = View::default();
        pages.pin(&view);
        assert!(pages.find(Revision(0)).is_some());
        assert!(pages.find(Revision(1)).is_none());
        clock.advance(AGE_MAX / 2);
        pages.evict_stale(&view);
        assert!(pages.find(Revision(0)).is_some());
        clock.advance(AGE_MAX / 2);
        pages.evict_stale(&view);
        assert!(pages.find(Revision(0)).is_none());
    }

    #[test]
    fn a_view_is_dropped_after_many_writes_while_a_later_one_stays() {
        let pages = Pages {
            held_bytes_max: 50 * BYTES as u64,
            ..Pages::new(Arc::new(ManualClock::new(0, 1)))
        };
        let mut registry = Registry::new();
        let first = registry.view_after_updates(20);
        pages.pin(&first);
        pages.evict_stale(&registry.view_after_updates(20));
        let second = registry.view_after_updates(0);
        pages.pin(&second);
        // Each page pins the view again, which does not reset the memory that it holds.
        pages.pin(&first);
        assert!(
            pages.find(first.revision()).is_some(),
            "earlier writes do not count against the view"
        );
        pages.evict_stale(&registry.view_after_updates(20));
        assert!(pages.find(first.revision()).is_none(), "the view holds forty replaced objects");
        assert!(pages.find(second.revision()).is_some());
    }

    #[test]
    fn a_pinned_view_holds_no_history() {
        let pages = Pages::new(Arc::new(ManualClock::new(0, 1)));
        let mut registry = Registry::new();
        let view = registry.view_after_updates(3);
        assert!(!view.history().is_empty());
        pages.pin(&view);
        assert!(pages.find(view.revision()).unwrap().history().is_empty());
    }
}
