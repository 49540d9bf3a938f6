//! Checks watches that fall behind a compaction: such a watch must relist the current objects and
//! continue from there. The reference is a complete watch, which [`super::watches`] checks.

use std::{collections::BTreeMap, fmt::Debug};

use super::watches::WatchEvent;

/// Everything that a watch delivered, or the reason why it ended early.
pub type WatchLog<T> = Result<Vec<WatchItem<T>>, String>;

/// An item that a watch delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchItem<T> {
    /// A change of an object.
    Change(T),
    /// The watch's position was compacted, so it restarted with a list.
    Relist(Relist),
}

/// The list with which a watch restarted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relist {
    /// All changes up to this revision were delivered before the relist.
    pub after: u64,
    /// The highest revision for which compaction was requested, or 0 if there was none.
    pub compacted: u64,
    /// The revision of the list.
    pub revision: u64,
    /// The last change of each listed object, ordered by revision.
    pub objects: Vec<WatchEvent>,
}

impl<T> WatchItem<T> {
    /// Converts the change, and leaves a relist as it is.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> WatchItem<U> {
        match self {
            Self::Change(event) => WatchItem::Change(change(event)),
            Self::Relist(list) => WatchItem::Relist(list),
        }
    }
}

/// Returns the events of a watch that must not have relisted, because its position was never
/// compacted.
pub fn reference_events(log: &WatchLog<WatchEvent>) -> Result<Vec<WatchEvent>, String> {
    let to_event = |item: &WatchItem<WatchEvent>| match item {
        WatchItem::Change(event) => Ok(event.clone()),
        WatchItem::Relist(Relist { after, .. }) => {
            Err(format!("a watch relisted after {after}, although that revision was not compacted"))
        }
    };
    log.as_ref().map_err(Clone::clone)?.iter().map(to_event).collect()
}

/// Returns the objects that existed at a revision, given all events since the empty state.
#[must_use]
pub fn state_at(complete: &[WatchEvent], revision: u64) -> Vec<WatchEvent> {
    let mut last: BTreeMap<&str, &WatchEvent> = BTreeMap::new();
    for event in complete.iter().take_while(|event| event.revision <= revision) {
        last.insert(&event.key, event);
    }
    let mut objects: Vec<WatchEvent> =
        last.into_values().filter(|event| event.value.is_some()).cloned().collect();
    objects.sort_unstable_by_key(|event| event.revision);
    objects
}

/// Checks that a watch delivered exactly the expected changes in order. A gap is allowed only
/// before a necessary relist that shows the correct state.
pub fn check<T: Debug + PartialEq>(
    expected: &[T],
    items: &[WatchItem<T>],
    revision_of: impl Fn(&T) -> u64,
    objects_at: impl Fn(u64) -> Vec<WatchEvent>,
) -> Result<(), String> {
    let mut next = 0;
    for item in items {
        match item {
            WatchItem::Change(event) if expected.get(next) == Some(event) => next += 1,
            WatchItem::Change(event) => {
                return Err(format!(
                    "the watch delivered {event:?}, expected {:?}",
                    expected.get(next)
                ));
            }
            WatchItem::Relist(list) => {
                let before = expected[..next].last().map_or(0, &revision_of);
                list.check(before, &objects_at(list.revision))?;
                if let Some(missed) =
                    expected.get(next).filter(|change| revision_of(change) <= list.after)
                {
                    return Err(format!(
                        "the watch skipped {missed:?} and continued after {}",
                        list.after
                    ));
                }
                next = expected.partition_point(|change| revision_of(change) <= list.revision);
            }
        }
    }
    expected.get(next).map_or(Ok(()), |missed| Err(format!("the watch never delivered {missed:?}")))
}

impl Relist {
    /// Checks the relist against the last revision delivered before it and against the expected
    /// objects.
    fn check(&self, before: u64, expected: &[WatchEvent]) -> Result<(), String> {
        let Self { after, compacted, revision, .. } = self;
        if after >= compacted {
            return Err(format!(
                "the watch relisted after {after}, but the history was compacted only up to {compacted}"
            ));
        }
        if *revision < before {
            return Err(format!("the watch relisted at {revision} after delivering {before}"));
        }
        if self.objects != expected {
            return Err(format!(
                "the watch relisted at {revision} with {:?}, expected {expected:?}",
                self.objects
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch_event(revision: u64, key: &str, value: Option<u64>) -> WatchEvent {
        WatchEvent { revision, key: key.into(), value }
    }

    fn all_events() -> Vec<WatchEvent> {
        vec![
            watch_event(11, "a", Some(1)),
            watch_event(12, "b", Some(2)),
            watch_event(13, "a", Some(3)),
            watch_event(14, "b", None),
            watch_event(15, "a", Some(5)),
        ]
    }

    fn changes(revisions: impl IntoIterator<Item = u64>) -> Vec<WatchItem<WatchEvent>> {
        let event_at = |revision: u64| {
            all_events().into_iter().find(|event| event.revision == revision).unwrap()
        };
        revisions.into_iter().map(|revision| WatchItem::Change(event_at(revision))).collect()
    }

    /// The relist at revision 13 of a watch that had received everything up to 11.
    fn list() -> Relist {
        Relist {
            after: 11,
            compacted: 12,
            revision: 13,
            objects: vec![watch_event(12, "b", Some(2)), watch_event(13, "a", Some(3))],
        }
    }

    fn check_relist(
        before: Vec<WatchItem<WatchEvent>>,
        list: Relist,
        after_relist: Vec<WatchItem<WatchEvent>>,
    ) -> Result<(), String> {
        let items = [before, vec![WatchItem::Relist(list)], after_relist].concat();
        check(
            &all_events(),
            &items,
            |event| event.revision,
            |revision| state_at(&all_events(), revision),
        )
    }

    #[test]
    fn a_compacted_watch_relists_the_current_state_and_continues() {
        assert_eq!(check_relist(changes([11]), list(), changes([14, 15])), Ok(()));
        // The last revision may have been delivered only in part, so it does not count as
        // delivered.
        assert_eq!(check_relist(changes([11, 12]), list(), changes([14, 15])), Ok(()));
        let from_the_beginning = Relist { after: 10, ..list() };
        assert_eq!(check_relist(Vec::new(), from_the_beginning, changes([14, 15])), Ok(()));
        let at_the_end =
            Relist { revision: 20, objects: vec![watch_event(15, "a", Some(5))], ..list() };
        assert_eq!(check_relist(changes([11]), at_the_end, Vec::new()), Ok(()));
    }

    #[test]
    fn a_relist_cannot_hide_a_lost_change() {
        let good = || (changes([11]), changes([14, 15]));
        let lists = [
            ("an unnecessary relist", Relist { compacted: 11, ..list() }),
            ("nothing was compacted", Relist { compacted: 0, ..list() }),
            (
                "an object is missing",
                Relist { objects: vec![watch_event(13, "a", Some(3))], ..list() },
            ),
            (
                "an older state",
                Relist {
                    objects: vec![watch_event(11, "a", Some(1)), watch_event(12, "b", Some(2))],
                    ..list()
                },
            ),
            ("a deleted object", Relist { revision: 14, ..list() }),
        ];
        for (case, list) in lists {
            let (before, after_relist) = good();
            assert!(check_relist(before, list, after_relist).is_err(), "{case}");
        }
        assert!(
            check_relist(changes([11]), list(), changes([15])).is_err(),
            "an event is lost after the relist"
        );
        assert!(
            check_relist(changes([11]), list(), changes([13, 14, 15])).is_err(),
            "an event is delivered twice"
        );
        assert!(
            check_relist(Vec::new(), list(), changes([14, 15])).is_err(),
            "an event before the relist was never delivered"
        );
        let older = Relist { revision: 12, objects: state_at(&all_events(), 12), ..list() };
        assert!(
            check_relist(changes([11, 12, 13]), older, changes([13, 14, 15])).is_err(),
            "the relist is older than a delivered event"
        );
    }

    #[test]
    fn the_reference_watch_must_not_relist() {
        assert_eq!(reference_events(&Ok(changes(11..=15))), Ok(all_events()));
        assert!(
            reference_events(&Ok([changes([11]), vec![WatchItem::Relist(list())]].concat()))
                .is_err()
        );
        assert_eq!(reference_events(&Err("it ended".to_owned())), Err("it ended".to_owned()));
    }
}
