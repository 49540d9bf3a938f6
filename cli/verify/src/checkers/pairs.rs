//! Checks that transactions are atomic and isolated: both objects of a pair always hold the same
//! value, each change starts from the previous one's result, and a read returns the value at its
//! revision. [`super::stale_reads`] checks that this revision is not stale.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, violation};
use crate::history::{Call, CallRecord, Reply};

/// The value recorded for an object that is missing or holds no value. No client writes it, and
/// pairs exist from the start.
pub const MISSING: u64 = u64::MAX;
/// A client tries to change a pair after each read, so after this many reads at least one change
/// must have succeeded.
const READS_REQUIRING_A_CHANGE: usize = 20;

/// Checks all calls on pairs, each of which initially holds 0. The verdict is unknown if no read
/// succeeded, or if many changes were attempted and none succeeded.
#[must_use]
pub fn check(calls: &[CallRecord]) -> Verdict {
    let checked = check_atomicity(calls)
        .and_then(|()| check_change_chains(calls))
        .and_then(|()| check_conflicts(calls));
    let read_count = reads(calls).count();
    let any_update_succeeded = || updates(calls).any(|(record, ..)| record.revision().is_some());
    match checked {
        Err(problem) => violation(problem),
        Ok(()) if read_count == 0 => Verdict::Unknown("no read of the pairs succeeded".to_owned()),
        Ok(()) if read_count < READS_REQUIRING_A_CHANGE || any_update_succeeded() => Verdict::Valid,
        Ok(()) => Verdict::Unknown(format!(
            "the pairs were read {read_count} times, but no transaction succeeded"
        )),
    }
}

/// Returns the attempts to change a pair, each with the pair and the expected old value.
fn updates(calls: &[CallRecord]) -> impl Iterator<Item = (&CallRecord, u64, u64)> {
    calls.iter().filter_map(|record| match record.call {
        Call::Set { pair, from, .. } => Some((record, pair, from)),
        _ => None,
    })
}

fn reads(calls: &[CallRecord]) -> impl Iterator<Item = (&CallRecord, u64, &[(u64, u64)])> {
    calls.iter().filter_map(|record| match &record.reply {
        Some((_, Reply::Pairs { revision, values })) => {
            Some((record, *revision, values.as_slice()))
        }
        _ => None,
    })
}

fn check_atomicity(calls: &[CallRecord]) -> Result<(), String> {
    for (record, revision, values) in reads(calls) {
        if let Some((pair, (left, right))) =
            values.iter().enumerate().find(|(_, (left, right))| left != right)
        {
            let process = record.process;
            let left = format_value(*left);
            let right = format_value(*right);
            return Err(format!(
                "pair {pair} is {left} and {right} at revision {revision}, seen by process {process}"
            ));
        }
    }
    Ok(())
}

fn format_value(value: u64) -> String {
    if value == MISSING { "missing".to_owned() } else { value.to_string() }
}

/// The known value of a pair at one revision.
struct PairState {
    revision: u64,
    /// The value that it was changed from, or `None` if it was only read.
    from: Option<u64>,
    value: u64,
}

/// Changes of unknown outcome, as a map from the new value to the old one.
type UnknownChanges = BTreeMap<u64, u64>;

fn check_change_chains(calls: &[CallRecord]) -> Result<(), String> {
    let mut states: BTreeMap<u64, Vec<PairState>> = BTreeMap::new();
    let mut unknown: BTreeMap<u64, UnknownChanges> = BTreeMap::new();
    for record in calls {
        let Call::Set { pair, from, value } = record.call else { continue };
        match (record.revision(), &record.reply) {
            (Some(revision), _) => states.entry(pair).or_default().push(PairState {
                revision,
                from: Some(from),
                value,
            }),
            (None, None) => drop(unknown.entry(pair).or_default().insert(value, from)),
            (None, Some((_, reply @ (Reply::Absent | Reply::Exists)))) => {
                return Err(format!(
                    "no client creates or deletes pairs, but an update of pair {pair} returned {reply:?}"
                ));
            }
            (None, Some(_)) => {}
        }
    }
    for (_, revision, values) in reads(calls) {
        for ((value, _), pair) in values.iter().zip(0..) {
            states.entry(pair).or_default().push(PairState { revision, from: None, value: *value });
        }
    }
    let no_changes = UnknownChanges::new();
    states.into_iter().try_for_each(|(pair, states)| {
        check_chain(states, unknown.get(&pair).unwrap_or(&no_changes))
            .map_err(|problem| format!("pair {pair} was {problem}"))
    })
}

/// Checks the known states of one pair in log order.
fn check_chain(mut states: Vec<PairState>, unknown: &UnknownChanges) -> Result<(), String> {
    // A read at the revision of a change sees that change.
    states.sort_by_key(|state| (state.revision, state.from.is_none()));
    let mut current = PairState { revision: 0, from: None, value: 0 };
    for next in states {
        let PairState { revision, from, value } = next;
        let is_consistent = match from {
            Some(from) => revision > current.revision && leads_to(unknown, current.value, from),
            // A revision has exactly one state, even if unknown changes precede it.
            None if revision == current.revision => value == current.value,
            None => leads_to(unknown, current.value, value),
        };
        if !is_consistent {
            let description = from.map_or_else(
                || format!("seen as {}", format_value(value)),
                |from| format!("changed from {} to {value}", format_value(from)),
            );
            return Err(format!(
                "{description} at revision {revision}, when it held {}",
                format_value(current.value)
            ));
        }
        current = next;
    }
    Ok(())
}

/// Returns whether changes of unknown outcome can lead from `current` to `to`.
fn leads_to(unknown: &UnknownChanges, current: u64, to: u64) -> bool {
    let mut cursor = to;
    let mut visited = BTreeSet::new();
    while cursor != current {
        match unknown.get(&cursor) {
            Some(from) if visited.insert(cursor) => cursor = *from,
            _ => return false,
        }
    }
    true
}

/// Checks that each conflict is explained by another change from the same old value, which may have
/// an unknown outcome.
fn check_conflicts(calls: &[CallRecord]) -> Result<(), String> {
    let mut possible: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    for (record, pair, from) in updates(calls) {
        if record.reply.is_none() || record.revision().is_some() {
            let start_ns = possible.entry((pair, from)).or_insert(record.start_ns);
            *start_ns = record.start_ns.min(*start_ns);
        }
    }
    for (record, pair, from) in updates(calls) {
        let Some((ended_ns, Reply::Changed)) = record.reply else { continue };
        if possible.get(&(pair, from)).is_none_or(|start_ns| *start_ns > ended_ns) {
            let process = record.process;
            return Err(format!(
                "process {process} got a conflict changing pair {pair} from {from}, but no other client had changed it"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(at_ns: u64, from: u64, value: u64, revision: Option<u64>) -> CallRecord {
        let reply = revision.map(|revision| (at_ns + 1, Reply::Done { revision }));
        CallRecord { process: 1, call: Call::Set { pair: 0, from, value }, start_ns: at_ns, reply }
    }

    fn read(at_ns: u64, revision: u64, left: u64, right: u64) -> CallRecord {
        let reply = Reply::Pairs { revision, values: vec![(left, right)] };
        CallRecord {
            process: 2,
            call: Call::Look,
            start_ns: at_ns,
            reply: Some((at_ns + 1, reply)),
        }
    }

    #[test]
    fn a_chain_of_changes_is_valid_even_with_unknown_outcomes() {
        let calls = [
            set(1, 0, 1, Some(5)),
            set(3, 1, 2, None),
            set(5, 2, 3, None),
            set(7, 3, 4, Some(9)),
            read(9, 9, 4, 4),
        ];
        assert_eq!(check(&calls), Verdict::Valid);
    }

    #[test]
    fn a_read_returns_the_value_at_its_revision() {
        let changed = [
            set(1, 0, 1, Some(5)),
            set(3, 1, 2, Some(8)),
            set(5, 2, 3, None),
            set(7, 3, 4, Some(20)),
        ];
        let check_reads = |observed: &[(u64, u64)]| {
            // All reads are concurrent with the changes, so only the revision order (`check_chain`)
            // can reveal a violation.
            let read_calls =
                observed.iter().map(|(revision, value)| read(1, *revision, *value, *value));
            check(&changed.iter().cloned().chain(read_calls).collect::<Vec<_>>())
        };
        for good in [
            [(4, 0), (5, 1)],
            [(7, 1), (8, 2)],
            [(9, 2), (10, 3)],
            [(10, 3), (19, 3)],
            [(20, 4), (30, 4)],
        ] {
            assert_eq!(check_reads(&good), Verdict::Valid, "{good:?}");
        }
        // In order: a stale read, a read of a future value, a lost object, a reverted change, and
        // two values at one revision.
        let bad = [
            [(8, 1), (9, 2)],
            [(4, 1), (5, 1)],
            [(9, MISSING), (20, 4)],
            [(9, 3), (10, 2)],
            [(9, 2), (9, 3)],
        ];
        for bad in bad {
            assert!(matches!(check_reads(&bad), Verdict::Invalid(_)), "{bad:?}");
        }
    }

    fn conflict(at_ns: u64, from: u64, value: u64) -> CallRecord {
        CallRecord { reply: Some((at_ns + 1, Reply::Changed)), ..set(at_ns, from, value, None) }
    }

    #[test]
    fn a_conflict_is_explained_by_a_change_that_may_have_preceded_it() {
        let verdict = |calls: [CallRecord; 2]| check(&[&calls[..], &[read(9, 9, 1, 1)]].concat());
        assert_eq!(verdict([set(1, 0, 1, Some(5)), conflict(2, 0, 2)]), Verdict::Valid);
        assert_eq!(
            verdict([conflict(1, 0, 2), set(2, 0, 1, Some(5))]),
            Verdict::Valid,
            "at the same time"
        );
        assert_eq!(verdict([set(1, 0, 1, None), conflict(5, 0, 2)]), Verdict::Valid);
        let unexplained = [
            vec![conflict(1, 0, 1), conflict(3, 0, 2)],
            vec![set(1, 0, 1, Some(5)), conflict(3, 1, 2)],
            vec![conflict(1, 0, 2), set(9, 0, 1, Some(5))],
        ];
        for calls in unexplained {
            assert!(matches!(check(&calls), Verdict::Invalid(_)), "{calls:?}");
        }
    }

    #[test]
    fn a_run_without_reads_or_without_successful_changes_is_unknown() {
        assert!(matches!(check(&[set(1, 0, 1, Some(5))]), Verdict::Unknown(_)));
        let mut calls: Vec<CallRecord> = (1..=20).map(|at| read(at, 4, 0, 0)).collect();
        assert!(matches!(check(&calls), Verdict::Unknown(_)));
        calls.push(set(30, 0, 1, Some(5)));
        assert_eq!(check(&calls), Verdict::Valid);
    }

    #[test]
    fn a_partial_transaction_and_a_lost_update_are_detected() {
        let problem_of = |calls: &[CallRecord]| match check(calls) {
            Verdict::Invalid(explanation) => explanation.problem,
            other => panic!("{other:?}"),
        };
        assert!(problem_of(&[read(1, 5, 1, 2)]).contains("1 and 2"));
        assert!(problem_of(&[read(1, 5, 0, MISSING)]).contains("0 and missing"));
        assert!(
            problem_of(&[read(1, 5, MISSING, MISSING)])
                .contains("seen as missing at revision 5, when it held 0")
        );
        assert!(
            problem_of(&[set(1, 0, 1, Some(5)), set(3, 0, 2, Some(6))]).contains("when it held 1")
        );
        assert!(problem_of(&[set(1, 0, 1, Some(5)), set(3, 9, 2, Some(6))]).contains("from 9"));
    }
}
