//! Shrinks a non-linearizable history of one object to a minimal counterexample. Each shrinking
//! step keeps a valid history valid, so the remainder of an invalid one shows a real violation.

use super::search::{self, Budget};
use crate::{
    history::{Action, Completion, Operation, RegisterResponse},
    shrink::{self, minimize},
};

/// The budget of one search. A history that cannot be decided within it counts as valid.
const BUDGET: Budget = Budget { steps: 2_000_000 };
/// The number of searches spent on removing single operations.
const SHRINK_BUDGET: shrink::Budget = shrink::Budget(2_000);

/// Returns a small non-linearizable part of one object's operations, or nothing if the budget does
/// not suffice to find the violation.
#[must_use]
pub fn shortest(operations: &[Operation]) -> Vec<Operation> {
    if !fails(operations) {
        return Vec::new();
    }
    let prefix = shortest_failing_prefix(operations);
    let short = shortest_failing_suffix(&prefix);
    let indexes: Vec<usize> = (0..short.len()).collect();
    let select = |retained: &[usize]| {
        retained.iter().map(|index| short[*index].clone()).collect::<Vec<Operation>>()
    };
    let retained = minimize(&indexes, &mut SHRINK_BUDGET.clone(), |retained| {
        let rest = select(retained);
        let mut left_out =
            short.iter().enumerate().filter(|(index, _)| retained.binary_search(index).is_err());
        left_out.all(|(_, operation)| is_removable(operation, &rest)) && fails(&rest)
    });
    select(&retained)
}

fn fails(operations: &[Operation]) -> bool {
    matches!(search::check(operations, BUDGET), super::Verdict::Invalid(_))
}

/// Truncates the history at the first response that cannot be explained. Operations still pending
/// then get an unknown outcome.
fn shortest_failing_prefix(operations: &[Operation]) -> Vec<Operation> {
    let mut ends: Vec<u64> = operations
        .iter()
        .filter(|operation| operation.response().is_some())
        .map(Operation::end_ns)
        .collect();
    ends.sort_unstable();
    let first = ends.partition_point(|end_ns| !fails(&truncate_at(operations, *end_ns)));
    truncate_at(operations, ends.get(first).copied().unwrap_or(u64::MAX))
}

fn truncate_at(operations: &[Operation], end_ns: u64) -> Vec<Operation> {
    let started = operations.iter().filter(|operation| operation.start_ns <= end_ns);
    let truncated = started.map(|operation| {
        let end = if operation.end_ns() > end_ns {
            Completion::Unknown
        } else {
            operation.completion.clone()
        };
        Operation { completion: end, ..operation.clone() }
    });
    truncated
        .filter(|operation| operation.response().is_some() || operation.action != Action::Read)
        .collect()
}

/// Drops everything before the last isolated change from which the history still fails. The state
/// after such a change is known, so it is replaced by a create.
fn shortest_failing_suffix(operations: &[Operation]) -> Vec<Operation> {
    let isolated = isolated_changes(operations);
    // A suffix that starts earlier contains the later ones, so binary search applies.
    let later = isolated.partition_point(|change| fails(&suffix_from(operations, change)));
    later
        .checked_sub(1)
        .map_or_else(|| operations.to_vec(), |last| suffix_from(operations, isolated[last]))
}

/// Returns the changes that overlap no other change, in order.
fn isolated_changes(operations: &[Operation]) -> Vec<&Operation> {
    let is_change = |operation: &&Operation| {
        matches!(operation.response(), Some(RegisterResponse::Changed { .. }))
    };
    let mut changes: Vec<&Operation> = operations.iter().filter(is_change).collect();
    changes.sort_by_key(|change| change.start_ns);
    let mut isolated = Vec::new();
    let mut latest_end_ns = 0;
    for (index, change) in changes.iter().enumerate() {
        let next = changes.get(index + 1).map_or(u64::MAX, |next| next.start_ns);
        if change.start_ns > latest_end_ns && next > change.end_ns() {
            isolated.push(*change);
        }
        latest_end_ns = latest_end_ns.max(change.end_ns());
    }
    isolated
}

fn suffix_from(operations: &[Operation], change: &Operation) -> Vec<Operation> {
    let value = match change.action {
        Action::Create { value } | Action::Cas { value, .. } | Action::Write { value } => {
            Some(value)
        }
        Action::Delete | Action::Read => None,
    };
    let first = value.map(|value| Operation { action: Action::Create { value }, ..change.clone() });
    // An operation of unknown outcome may take effect at any later time.
    let is_retained = |operation: &&Operation| {
        operation.start_ns > change.end_ns() || operation.response().is_none()
    };
    first.into_iter().chain(operations.iter().filter(is_retained).cloned()).collect()
}

/// Returns whether removing the operation cannot make the others unexplainable.
fn is_removable(operation: &Operation, others: &[Operation]) -> bool {
    let (value, revision) = match (&operation.action, operation.response()) {
        (
            Action::Cas { value, .. } | Action::Write { value },
            Some(RegisterResponse::Changed { revision }),
        ) => (value, revision),
        // The operation creates or deletes the object, or its revision is unknown.
        (_, Some(RegisterResponse::Changed { .. }) | None) => return false,
        (_, Some(RegisterResponse::Read { found: Some(version), .. })) => {
            return !is_only_source_of(version.revision, others);
        }
        // The operation changed nothing.
        _ => return true,
    };
    !others.iter().any(|other| {
        let depends = matches!(other.action, Action::Cas { from, .. } if from == *revision);
        depends
            || match other.response() {
                Some(RegisterResponse::Read { found, .. }) => {
                    found.is_some_and(|version| version.value == *value)
                }
                Some(
                    RegisterResponse::Exists { current } | RegisterResponse::Conflict { current },
                ) => current == revision,
                _ => false,
            }
    })
}

/// Returns whether a read of `revision` must be kept: a compare-and-set in `others` expects that
/// revision, but no response in `others` reports it, because its writer got no response.
fn is_only_source_of(revision: u64, others: &[Operation]) -> bool {
    let reveals = |other: &Operation| match other.response() {
        Some(RegisterResponse::Changed { revision: changed_at }) => *changed_at == revision,
        Some(RegisterResponse::Read { found, .. }) => {
            found.is_some_and(|version| version.revision == revision)
        }
        _ => false,
    };
    others.iter().any(|other| matches!(other.action, Action::Cas { from, .. } if from == revision))
        && !others.iter().any(reveals)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        super::generate::{HistoryParams, Random, linearizable},
        *,
    };
    use crate::history::Version;

    const SHAPE: HistoryParams =
        HistoryParams { operations: 300, clients: 4, keys: 1, unknown_per_mille: 20 };

    fn operation(index: u64, action: Action, response: RegisterResponse) -> Operation {
        let end = Completion::Ok { response, at_ns: index + 1 };
        Operation { process: 1, key: "k".into(), action, start_ns: index, completion: end }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn shrinking_keeps_a_valid_history_valid(seed in any::<u64>(), keep in any::<u64>()) {
            let history = linearizable(seed, SHAPE);
            let mut random = Random(keep);
            let ends: Vec<u64> = history.iter().filter_map(|operation| operation.response().map(|_| operation.end_ns())).collect();
            let prefix = truncate_at(&history, ends[random.below(ends.len())]);
            prop_assert!(!fails(&prefix));
            let known = isolated_changes(&prefix);
            let mut rest = if known.is_empty() { prefix } else { suffix_from(&prefix, known[random.below(known.len())]) };
            prop_assert!(!fails(&rest));
            for _ in 0..40 {
                if rest.len() < 2 {
                    break;
                }
                let mut without = rest.clone();
                let left_out = without.swap_remove(random.below(rest.len()));
                if is_removable(&left_out, &without) {
                    prop_assert!(!fails(&without), "without {:?}", left_out);
                    rest = without;
                }
            }
        }
    }

    #[test]
    fn a_stale_read_shrinks_to_itself_and_the_last_change_before_it() {
        let changed = |revision| RegisterResponse::Changed { revision };
        let mut history = vec![operation(0, Action::Create { value: 1 }, changed(1))];
        for value in 2..200 {
            history.push(operation(value * 10, Action::Write { value }, changed(value)));
            let found = Some(Version { value, revision: value });
            history.push(operation(
                value * 10 + 5,
                Action::Read,
                RegisterResponse::Read { found, at: value },
            ));
        }
        let read = |index, value| {
            let found = Some(Version { value, revision: value });
            operation(index, Action::Read, RegisterResponse::Read { found, at: 199 })
        };
        history.extend([read(3_000, 50), read(3_010, 199), read(3_020, 60)]);
        let counterexample = shortest(&history);
        let times: Vec<u64> = counterexample.iter().map(|operation| operation.start_ns).collect();
        assert_eq!(times, [1_990, 3_000], "{counterexample:?}");
    }

    #[test]
    fn a_valid_history_has_no_counterexample() {
        assert_eq!(shortest(&linearizable(3, SHAPE)), []);
    }
}
