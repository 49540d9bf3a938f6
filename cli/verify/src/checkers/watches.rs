//! Checks that a watch is ordered, free of duplicates and complete: it delivers exactly the writes,
//! in revision order.

use std::collections::{BTreeMap, HashMap};

use crate::history::{Action, Operation, RegisterResponse, Version};

/// One change that a watch delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchEvent {
    /// The revision of the change.
    pub revision: u64,
    /// The name of the object.
    pub key: String,
    /// The new value, or `None` for a deletion.
    pub value: Option<u64>,
}

/// A violation of the watch guarantees.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchViolation {
    /// An event was delivered out of order or twice.
    #[error("the watch delivered revision {revision} after {before}")]
    Order {
        /// The revision that was delivered first.
        before: u64,
        /// The revision that was delivered next.
        revision: u64,
    },
    /// An acknowledged change was not delivered, or was delivered incorrectly.
    #[error("{key} was changed at {revision}, but the watch delivered {delivered:?}")]
    Missing {
        /// The revision of the change.
        revision: u64,
        /// The name of the object.
        key: String,
        /// The event that the watch delivered for that revision.
        delivered: Option<WatchEvent>,
    },
    /// The watch delivered a change that no client made.
    #[error("the watch delivered a change that no client made: {0:?}")]
    Invented(WatchEvent),
    /// A read observed a change that the watch did not deliver. The change itself may have an
    /// unknown outcome.
    #[error("{key} was read at {at} as {found:?}, but its last watch event was {delivered:?}")]
    Unseen {
        /// The registry revision of the read.
        at: u64,
        /// The name of the object.
        key: String,
        /// The version that was read.
        found: Option<Version>,
        /// The object's last watch event up to that revision.
        delivered: Option<WatchEvent>,
    },
}

/// Checks one watch of all objects, from before the first operation until after the last.
pub fn check(operations: &[Operation], events: &[WatchEvent]) -> Result<(), WatchViolation> {
    for pair in events.windows(2) {
        if pair[0].revision >= pair[1].revision {
            return Err(WatchViolation::Order {
                before: pair[0].revision,
                revision: pair[1].revision,
            });
        }
    }
    let by_revision: BTreeMap<u64, &WatchEvent> =
        events.iter().map(|event| (event.revision, event)).collect();
    let mut acknowledged = BTreeMap::new();
    let mut writers = BTreeMap::new();
    let mut unknown_deletes: BTreeMap<&str, usize> = BTreeMap::new();
    for operation in operations {
        let value = match operation.action {
            Action::Read => continue,
            Action::Delete => None,
            Action::Create { value } | Action::Cas { value, .. } | Action::Write { value } => {
                Some(value)
            }
        };
        match (operation.response(), value) {
            (Some(RegisterResponse::Changed { revision }), _) => {
                acknowledged.insert(*revision, ());
                let expected =
                    WatchEvent { revision: *revision, key: operation.key.clone(), value };
                let delivered = by_revision.get(revision).copied();
                if delivered != Some(&expected) {
                    let revision = *revision;
                    let key = operation.key.clone();
                    return Err(WatchViolation::Missing {
                        revision,
                        key,
                        delivered: delivered.cloned(),
                    });
                }
            }
            (None, Some(value)) => drop(writers.insert((operation.key.as_str(), value), ())),
            (None, None) => *unknown_deletes.entry(&operation.key).or_default() += 1,
            (Some(_), _) => {}
        }
    }
    for event in events.iter().filter(|event| !acknowledged.contains_key(&event.revision)) {
        let explained = match event.value {
            Some(value) => writers.remove(&(event.key.as_str(), value)).is_some(),
            None => unknown_deletes.get_mut(event.key.as_str()).is_some_and(|remaining| {
                let is_available = *remaining > 0;
                *remaining = remaining.saturating_sub(1);
                is_available
            }),
        };
        if !explained {
            return Err(WatchViolation::Invented(event.clone()));
        }
    }
    check_reads(operations, events)
}

/// Checks that each read matches the watch's events up to its revision, so that observed changes of
/// unknown outcome must be delivered too.
fn check_reads(operations: &[Operation], events: &[WatchEvent]) -> Result<(), WatchViolation> {
    let mut by_key: HashMap<&str, Vec<&WatchEvent>> = HashMap::new();
    for event in events {
        by_key.entry(&event.key).or_default().push(event);
    }
    for operation in operations {
        let Some(&RegisterResponse::Read { found, at }) = operation.response() else { continue };
        let changes = by_key.get(operation.key.as_str()).map_or(&[][..], Vec::as_slice);
        let last = changes[..changes.partition_point(|event| event.revision <= at)].last();
        let expected =
            last.and_then(|event| Some(Version { value: event.value?, revision: event.revision }));
        // A read that found nothing may not report its revision.
        if at > 0 && found != expected {
            let key = operation.key.clone();
            let delivered = last.copied().cloned();
            return Err(WatchViolation::Unseen { at, key, found, delivered });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Completion;

    fn operation(action: Action, response: Option<RegisterResponse>) -> Operation {
        let end =
            response.map_or(Completion::Unknown, |response| Completion::Ok { response, at_ns: 2 });
        Operation { process: 1, key: "k".into(), action, start_ns: 1, completion: end }
    }

    fn watch_event(revision: u64, value: Option<u64>) -> WatchEvent {
        WatchEvent { revision, key: "k".into(), value }
    }

    fn writes() -> Vec<Operation> {
        vec![
            operation(Action::Create { value: 1 }, Some(RegisterResponse::Changed { revision: 5 })),
            operation(Action::Write { value: 2 }, None),
            operation(Action::Delete, Some(RegisterResponse::Changed { revision: 9 })),
        ]
    }

    #[test]
    fn exactly_the_written_changes_are_valid() {
        let all_events = [watch_event(5, Some(1)), watch_event(7, Some(2)), watch_event(9, None)];
        assert_eq!(check(&writes(), &all_events), Ok(()));
        let without_unknown = [watch_event(5, Some(1)), watch_event(9, None)];
        assert_eq!(check(&writes(), &without_unknown), Ok(()));
    }

    #[test]
    fn an_observed_change_of_unknown_outcome_must_be_delivered() {
        let read = |found, at| operation(Action::Read, Some(RegisterResponse::Read { found, at }));
        let seen =
            [writes(), vec![read(Some(Version { value: 2, revision: 7 }), 8), read(None, 9)]]
                .concat();
        assert_eq!(
            check(&seen, &[watch_event(5, Some(1)), watch_event(7, Some(2)), watch_event(9, None)]),
            Ok(())
        );
        let missing = check(&seen, &[watch_event(5, Some(1)), watch_event(9, None)]);
        assert!(matches!(missing, Err(WatchViolation::Unseen { at: 8, .. })), "{missing:?}");
        let create =
            operation(Action::Create { value: 1 }, Some(RegisterResponse::Changed { revision: 5 }));
        let deleted = [create, operation(Action::Delete, None), read(None, 8)];
        assert_eq!(check(&deleted, &[watch_event(5, Some(1)), watch_event(7, None)]), Ok(()));
        assert!(matches!(
            check(&deleted, &[watch_event(5, Some(1))]),
            Err(WatchViolation::Unseen { found: None, .. })
        ));
        let unordered_read = [&deleted[..2], &[read(None, 0)]].concat();
        assert_eq!(
            check(&unordered_read, &[watch_event(5, Some(1))]),
            Ok(()),
            "the read may have preceded the create"
        );
    }

    #[test]
    fn gaps_duplicates_reordering_and_invented_events_are_detected() {
        let violation_of = |events: &[WatchEvent]| check(&writes(), events).unwrap_err();
        assert!(matches!(
            violation_of(&[watch_event(9, None)]),
            WatchViolation::Missing { revision: 5, .. }
        ));
        assert!(matches!(
            violation_of(&[watch_event(5, Some(3)), watch_event(9, None)]),
            WatchViolation::Missing { .. }
        ));
        assert!(matches!(
            violation_of(&[watch_event(5, Some(1)), watch_event(5, Some(1)), watch_event(9, None)]),
            WatchViolation::Order { .. }
        ));
        assert!(matches!(
            violation_of(&[watch_event(9, None), watch_event(5, Some(1))]),
            WatchViolation::Order { .. }
        ));
        assert!(matches!(
            violation_of(&[watch_event(5, Some(1)), watch_event(6, Some(8)), watch_event(9, None)]),
            WatchViolation::Invented(_)
        ));
        assert!(matches!(
            violation_of(&[watch_event(5, Some(1)), watch_event(6, None), watch_event(9, None)]),
            WatchViolation::Invented(_)
        ));
    }
}
