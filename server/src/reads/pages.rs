//! The views that long lists read from, kept for a while so that a list that was begun here goes on even when the
//! history no longer reaches back to it. Views share almost everything, so that keeping one costs what has changed since.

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
use boss_raft::state::View;

/// Views kept at most; the one that was asked for longest ago goes first.
const VIEWS_MAX: usize = 64;
/// A list that pauses for so long begins again.
const AGE_MAX: Duration = Duration::from_secs(5 * 60);
/// What the kept views may hold that nobody else does: objects that were changed or deleted since. Under a heavy load that is
/// soon much; a list that takes longer goes on from the history, as far as that reaches back.
const HELD_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// What an object takes beside its encoding, in the trees and indexes too.
const AROUND_OBJECT_BYTES: u64 = 512;
/// Events that the history has forgotten before they were weighed count as the largest, and no more of them than this: it is
/// far above the bound.
const FORGOTTEN_MAX: u64 = 1 << 20;

struct AuditedCall {
    view: View,
    used_at: Duration,
    /// What had been replaced by then.
    replaced_before: u64,
}

#[derive(Default)]
struct Shelf {
    views: VecDeque<AuditedCall>,
    /// Bytes of all objects that were replaced while there was a view that could hold them.
    replaced: u64,
    /// Events up to here are in it.
    weighed: Revision,
}

/// The views that lists in progress read from.
pub(super) struct Pages {
    shelf: Mutex<Shelf>,
    held_bytes_max: u64,
    clock: Arc<dyn Clock>,
}

impl Pages {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { shelf: Mutex::default(), held_bytes_max: HELD_BYTES_MAX, clock }
    }

    /// Keeps the view of a list that is not finished.
    pub(super) fn keep(&self, view: &View) {
        let used_at = self.clock.monotonic();
        let mut shelf = self.shelf();
        if shelf.views.is_empty() {
            // Nobody holds what was replaced before.
            shelf.weighed = view.revision();
        }
        let known = shelf.views.iter().position(|kept| kept.view.revision() == view.revision());
        let kept = match known.and_then(|at| shelf.views.remove(at)) {
            Some(kept) => AuditedCall { used_at, ..kept },
            None => {
                AuditedCall { view: view.without_past(), used_at, replaced_before: shelf.replaced }
            }
        };
        if shelf.views.len() >= VIEWS_MAX {
            shelf.views.pop_front();
        }
        shelf.views.push_back(kept);
    }

    /// Lets go of lists that nobody has gone on with, and of those whose views hold too much by `now`.
    pub(super) fn forget_old(&self, now: &View) {
        let time = self.clock.monotonic();
        let mut shelf = self.shelf();
        if shelf.views.is_empty() {
            return;
        }
        shelf.weigh(now);
        let replaced = shelf.replaced;
        shelf.views.retain(|kept| {
            let held = replaced - kept.replaced_before;
            time.saturating_sub(kept.used_at) < AGE_MAX && held <= self.held_bytes_max
        });
    }

    /// The view of an unfinished list, if it is still there.
    pub(super) fn find(&self, revision: Revision) -> Option<View> {
        let shelf = self.shelf();
        shelf
            .views
            .iter()
            .find(|kept| kept.view.revision() == revision)
            .map(|kept| kept.view.clone())
    }

    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        self.shelf.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shelf {
    /// Adds what was replaced since the last time.
    fn weigh(&mut self, now: &View) {
        let from = std::mem::replace(&mut self.weighed, now.revision());
        let forgotten = now.history().floor().0.saturating_sub(from.0).min(FORGOTTEN_MAX);
        let replaced = now.history().all_after(from).filter_map(|event| event.previous.as_ref());
        let bytes = replaced.map(|object| {
            if object.is_trimmed() { LARGE_OBJECT_BYTES_MAX } else { object.encoded().len() }
        });
        let weight: u64 = bytes.map(|bytes| bytes as u64 + AROUND_OBJECT_BYTES).sum();
        self.replaced += forgotten * OBJECT_BYTES_MAX as u64 + weight;
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::testing::ManualClock;
    use boss_proto::{
        raft::v1::{Caller, Command, Create, Operation, Update, operation::Action},
        v1::{self, ObjectMeta},
    };
    use boss_raft::{
        ApplyVersion,
        state::{Outcome, Position, State, apply, rbac::SERVERS_GROUP},
    };

    use super::*;

    /// Of each object here.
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
            let object = Some(registry.map());
            registry.write(Action::Create(Create { object }));
            registry
        }

        fn map(&self) -> v1::Object {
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

        /// Writes the one object again and again.
        fn after(&mut self, updates: usize) -> View {
            for _ in 0..updates {
                let object = Some(self.map());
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
        pages.keep(&view);
        assert!(pages.find(Revision(0)).is_some());
        assert!(pages.find(Revision(1)).is_none());
        clock.advance(AGE_MAX / 2);
        pages.forget_old(&view);
        assert!(pages.find(Revision(0)).is_some());
        clock.advance(AGE_MAX / 2);
        pages.forget_old(&view);
        assert!(pages.find(Revision(0)).is_none());
    }

    #[test]
    fn a_view_is_let_go_when_much_was_written_since_and_a_later_one_is_kept() {
        let pages = Pages {
            held_bytes_max: 50 * BYTES as u64,
            ..Pages::new(Arc::new(ManualClock::new(0, 1)))
        };
        let mut registry = Registry::new();
        let first = registry.after(20);
        pages.keep(&first);
        pages.forget_old(&registry.after(20));
        let second = registry.after(0);
        pages.keep(&second);
        // Each page of its list has the view kept anew, which makes it no lighter.
        pages.keep(&first);
        assert!(
            pages.find(first.revision()).is_some(),
            "what was written before it weighs nothing"
        );
        pages.forget_old(&registry.after(20));
        assert!(pages.find(first.revision()).is_none(), "it holds forty objects of others");
        assert!(pages.find(second.revision()).is_some());
    }

    #[test]
    fn a_kept_view_holds_no_history() {
        let pages = Pages::new(Arc::new(ManualClock::new(0, 1)));
        let mut registry = Registry::new();
        let view = registry.after(3);
        assert!(!view.history().is_empty());
        pages.keep(&view);
        assert!(pages.find(view.revision()).unwrap().history().is_empty());
    }
}
