//! Checks that, after a run, each server replays the same events as the reference watch. A watch
//! moves on when its server dies, so without this check the state of a restarted server would go
//! unobserved.

use super::{Verdict, violation, watches::WatchEvent};

/// The events that one server replayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replay {
    /// The server's ID.
    pub server: u64,
    /// The revision after which the replay started.
    pub after: u64,
    /// The events up to the last write, or the reason why the replay did not get that far.
    pub events: Result<Vec<WatchEvent>, String>,
}

/// Compares the replays with the reference watch. The verdict is unknown if there is no reference
/// or no replay.
#[must_use]
pub fn check(reference: Option<&[WatchEvent]>, replays: &[Replay]) -> Verdict {
    let Some(reference) = reference else {
        return Verdict::Unknown("there is no complete reference watch".to_owned());
    };
    if replays.is_empty() {
        return Verdict::Unknown("no server replayed its events".to_owned());
    }
    let problem = replays.iter().find_map(|replay| {
        Some(format!("server-{}: {}", replay.server, replay.problem(reference)?))
    });
    problem.map_or(Verdict::Valid, violation)
}

impl Replay {
    fn problem(&self, reference: &[WatchEvent]) -> Option<String> {
        let events = match &self.events {
            Ok(events) => events,
            Err(problem) => return Some(problem.clone()),
        };
        let expected =
            &reference[reference.partition_point(|event| event.revision <= self.after)..];
        let index = (0..events.len().max(expected.len()))
            .find(|index| events.get(*index) != expected.get(*index))?;
        let replayed = events.get(index);
        let original = expected.get(index);
        Some(format!(
            "replaying after revision {} gave {replayed:?}, but the reference watch delivered {original:?}",
            self.after
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_events() -> Vec<WatchEvent> {
        (1..=5)
            .map(|revision| WatchEvent { revision, key: "k".into(), value: Some(revision) })
            .collect()
    }

    fn verdict_of(after: u64, events: &[WatchEvent]) -> Verdict {
        let good = Replay { server: 1, after: 0, events: Ok(all_events()) };
        check(
            Some(&all_events()),
            &[good, Replay { server: 2, after, events: Ok(events.to_vec()) }],
        )
    }

    #[test]
    fn a_complete_replay_is_valid() {
        for after in 0..=5 {
            assert_eq!(
                verdict_of(after, &all_events()[after as usize..]),
                Verdict::Valid,
                "{after}"
            );
        }
    }

    #[test]
    fn a_server_with_missing_or_extra_events_is_named() {
        let reference = all_events();
        let with_another = [&reference[2..], &reference[..1]].concat();
        for events in [&reference[3..], &reference[2..4], &reference[1..], &with_another[..], &[]] {
            match verdict_of(2, events) {
                Verdict::Invalid(explanation) => {
                    assert!(explanation.problem.contains("server-2"), "{explanation}")
                }
                other => panic!("{events:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn an_incomplete_replay_is_invalid_and_a_missing_reference_is_unknown() {
        let failed = Replay { server: 3, after: 0, events: Err("nothing came".to_owned()) };
        assert_eq!(
            check(Some(&[]), std::slice::from_ref(&failed)),
            violation("server-3: nothing came")
        );
        assert!(matches!(check(Some(&[]), &[]), Verdict::Unknown(_)));
        assert!(matches!(check(None, &[failed]), Verdict::Unknown(_)));
    }
}
