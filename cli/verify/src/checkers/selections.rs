//! Checks that a filtered watch delivers exactly the changes of its selection: an object that
//! enters it is added, and one that leaves it is deleted. The reference is an unfiltered watch,
//! which [`super::watches`] checks.

use std::collections::HashMap;

use boss_client::watch::EventKind;

use super::{
    Verdict,
    relists::{self, WatchLog},
    violation,
    watches::WatchEvent,
};

/// The registers that a filtered watch selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    /// Registers with an even value, selected by a label in one namespace.
    Even,
    /// Registers with an odd value, selected by labels and a field in all namespaces.
    Odd,
    /// All registers but the first, selected by fields.
    NotFirst,
}

/// The register that [`Selection::NotFirst`] leaves out.
pub const FIRST_REGISTER: &str = "register-0";

/// An event of a filtered watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilteredEvent {
    /// The revision of the change.
    pub revision: u64,
    /// The name of the object.
    pub key: String,
    /// The type of the change, relative to the selection.
    pub kind: EventKind,
    /// The new value, or for a deletion the last selected value.
    pub value: Option<u64>,
}

impl Selection {
    /// All selections.
    pub const ALL: [Self; 3] = [Self::Even, Self::Odd, Self::NotFirst];

    fn matches(self, key: &str, value: u64) -> bool {
        match self {
            Self::Even => value.is_multiple_of(2),
            Self::Odd => !value.is_multiple_of(2),
            Self::NotFirst => key != FIRST_REGISTER,
        }
    }

    /// Returns the events that a watch of this selection must deliver, given all events since the
    /// empty state.
    #[must_use]
    pub fn expected_events(self, reference: &[WatchEvent]) -> Vec<FilteredEvent> {
        let mut selected: HashMap<&str, u64> = HashMap::new();
        let mut expected = Vec::new();
        for WatchEvent { revision, key, value } in reference {
            let before = match value.filter(|value| self.matches(key, *value)) {
                Some(value) => selected.insert(key, value),
                None => selected.remove(key.as_str()),
            };
            let after = selected.get(key.as_str()).copied();
            let kind = match (before, after) {
                (None, None) => continue,
                (None, Some(_)) => EventKind::Added,
                (Some(_), Some(_)) => EventKind::Modified,
                (Some(_), None) => EventKind::Deleted,
            };
            expected.push(FilteredEvent {
                revision: *revision,
                key: key.clone(),
                kind,
                value: after.or(before),
            });
        }
        expected
    }

    /// Returns the objects that a watch of this selection must relist at a revision.
    fn objects_at(self, reference: &[WatchEvent], revision: u64) -> Vec<WatchEvent> {
        let mut objects = relists::state_at(reference, revision);
        objects.retain(|event| event.value.is_some_and(|value| self.matches(&event.key, value)));
        objects
    }
}

/// Checks filtered watches against the reference watch. The verdict is unknown if there is no
/// reference, or if no object entered and left a selection.
#[must_use]
pub fn check(
    reference: Option<&[WatchEvent]>,
    selected: &[(Selection, WatchLog<FilteredEvent>)],
) -> Verdict {
    let Some(reference) = reference else {
        return Verdict::Unknown("there is no complete reference watch".to_owned());
    };
    let mut exercised = 0;
    for (selection, log) in selected {
        let expected = selection.expected_events(reference);
        let checked = match log {
            Ok(items) => relists::check(
                &expected,
                items,
                |event| event.revision,
                |revision| selection.objects_at(reference, revision),
            ),
            Err(problem) => Err(problem.clone()),
        };
        if let Err(problem) = checked {
            return violation(format!("the watch of {selection:?}: {problem}"));
        }
        exercised += usize::from(has_added_and_deleted(&expected));
    }
    if exercised == 0 {
        Verdict::Unknown("no object entered and left a selection".to_owned())
    } else {
        Verdict::Valid
    }
}

fn has_added_and_deleted(events: &[FilteredEvent]) -> bool {
    let has = |kind| events.iter().any(|event| event.kind == kind);
    has(EventKind::Added) && has(EventKind::Deleted)
}

#[cfg(test)]
mod tests {
    use super::{
        super::relists::{Relist, WatchItem},
        *,
    };

    fn watch_event(revision: u64, value: Option<u64>) -> WatchEvent {
        WatchEvent { revision, key: "k".into(), value }
    }

    fn filtered_event(revision: u64, kind: EventKind, value: u64) -> FilteredEvent {
        FilteredEvent { revision, key: "k".into(), kind, value: Some(value) }
    }

    /// An object enters the selection, stays, leaves, changes outside it, returns and is deleted.
    fn all_events() -> Vec<WatchEvent> {
        let values = [Some(2), Some(4), Some(5), Some(7), Some(8), None, Some(9), None];
        (1..).zip(values).map(|(revision, value)| watch_event(revision, value)).collect()
    }

    fn even() -> Vec<FilteredEvent> {
        vec![
            filtered_event(1, EventKind::Added, 2),
            filtered_event(2, EventKind::Modified, 4),
            filtered_event(3, EventKind::Deleted, 4),
            filtered_event(5, EventKind::Added, 8),
            filtered_event(6, EventKind::Deleted, 8),
        ]
    }

    #[test]
    fn entering_is_added_and_leaving_is_deleted_with_the_last_selected_value() {
        assert_eq!(Selection::Even.expected_events(&all_events()), even());
        let first = WatchEvent { key: FIRST_REGISTER.into(), ..watch_event(9, Some(3)) };
        assert_eq!(Selection::NotFirst.expected_events(std::slice::from_ref(&first)), []);
        assert_eq!(Selection::Odd.expected_events(&[first]).len(), 1);
    }

    #[test]
    fn only_the_exact_event_sequence_is_valid() {
        let check = |events: Vec<FilteredEvent>| {
            check(
                Some(&all_events()),
                &[(Selection::Even, Ok(events.into_iter().map(WatchItem::Change).collect()))],
            )
        };
        assert!(check(even()).is_valid());
        for index in 0..even().len() {
            let mut missing = even();
            missing.remove(index);
            assert!(matches!(check(missing), Verdict::Invalid(_)), "without {index}");
        }
        let mut with_current_value = even();
        with_current_value[2].value = Some(5);
        let mut changed = even();
        changed[2].kind = EventKind::Modified;
        let from_outside = [even(), vec![filtered_event(7, EventKind::Added, 9)]].concat();
        for wrong in [with_current_value, changed, from_outside] {
            assert!(matches!(check(wrong.clone()), Verdict::Invalid(_)), "{wrong:?}");
        }
    }

    #[test]
    fn a_compacted_filtered_watch_relists_exactly_the_selected_objects() {
        let check_relist = |revision, objects| {
            let first = WatchItem::Relist(Relist { after: 0, compacted: 1, revision, objects });
            let later_events =
                even().into_iter().filter(|event| event.revision > revision).map(WatchItem::Change);
            check(
                Some(&all_events()),
                &[(Selection::Even, Ok([first].into_iter().chain(later_events).collect()))],
            )
        };
        assert!(check_relist(2, vec![watch_event(2, Some(4))]).is_valid());
        assert!(check_relist(4, Vec::new()).is_valid());
        assert!(
            matches!(check_relist(4, vec![watch_event(4, Some(7))]), Verdict::Invalid(_)),
            "an odd value is listed"
        );
        assert!(
            matches!(check_relist(2, Vec::new()), Verdict::Invalid(_)),
            "an even value is missing"
        );
    }

    #[test]
    fn a_failed_watch_is_invalid_and_one_without_movement_is_unknown() {
        let nothing = [(Selection::Even, Ok(Vec::new()))];
        assert!(matches!(check(Some(&[]), &nothing), Verdict::Unknown(_)));
        assert!(matches!(check(None, &nothing), Verdict::Unknown(_)));
        let failed = [(Selection::Odd, Err("the watch relisted".to_owned()))];
        assert!(matches!(check(Some(&all_events()), &failed), Verdict::Invalid(_)));
    }
}
