//! Tests the linearizability checkers: histories of a model are valid, the same histories with one
//! injected anomaly are not, and both checkers agree.

use proptest::prelude::*;

use super::{
    generate::{HistoryParams, Random, linearizable as generate},
    search::{self, Budget},
    witness,
};
use crate::history::{Action, Completion, Operation, RegisterResponse, Version};

const SHAPE: HistoryParams =
    HistoryParams { operations: 120, clients: 4, keys: 2, unknown_per_mille: 60 };

fn response_mut(operation: &mut Operation) -> &mut RegisterResponse {
    match &mut operation.completion {
        Completion::Ok { response, .. } => response,
        Completion::Unknown => panic!("only completed operations are modified"),
    }
}

fn read_of(operation: &Operation) -> Option<(Option<Version>, u64)> {
    match operation.response()? {
        RegisterResponse::Read { found, at } => Some((*found, *at)),
        _ => None,
    }
}

fn happens_before(first: &Operation, second: &Operation) -> bool {
    first.end_ns() < second.start_ns
}

/// Returns the index pairs of operations on the same object that satisfy the predicate.
fn pairs(
    history: &[Operation],
    predicate: impl Fn(&Operation, &Operation) -> bool,
) -> Vec<(usize, usize)> {
    let all = (0..history.len()).flat_map(|a| (0..history.len()).map(move |b| (a, b)));
    all.filter(|(a, b)| history[*a].key == history[*b].key && predicate(&history[*a], &history[*b]))
        .collect()
}

/// Makes a history non-linearizable. Returns false if the history offers no opportunity for it.
type Anomaly = fn(&mut [Operation], &mut Random) -> bool;

fn pick(found: &[(usize, usize)], random: &mut Random) -> Option<(usize, usize)> {
    (!found.is_empty()).then(|| found[random.below(found.len())])
}

/// Makes a read return what an earlier read returned, although another write was acknowledged in
/// between.
fn stale_read(history: &mut [Operation], random: &mut Random) -> bool {
    let changed = |history: &[Operation], old: &Operation, new: &Operation| {
        history.iter().any(|change| {
            change.key == old.key
                && matches!(change.response(), Some(RegisterResponse::Changed { .. }))
                && happens_before(old, change)
                && happens_before(change, new)
        })
    };
    let found = pairs(history, |old, new| {
        let differ = matches!((read_of(old), read_of(new)), (Some((Some(old_version), _)), Some((new_version, _))) if new_version != Some(old_version));
        differ && happens_before(old, new) && changed(history, old, new)
    });
    let Some((old, new)) = pick(&found, random) else { return false };
    let Some((version, at)) = read_of(&history[old]) else { return false };
    *response_mut(&mut history[new]) = RegisterResponse::Read { found: version, at };
    true
}

/// Makes a read return the value from before an acknowledged write.
fn lost_write(history: &mut [Operation], random: &mut Random) -> bool {
    let found = pairs(history, |write, read| {
        let value = match write.action {
            Action::Cas { value, .. } => value,
            _ => return false,
        };
        happens_before(write, read)
            && matches!(read_of(read), Some((Some(version), _)) if version.value == value)
    });
    let Some((write, read)) = pick(&found, random) else { return false };
    let Action::Cas { from, .. } = history[write].action else { return false };
    let writer =
        history.iter().find_map(|operation| match (operation.response(), &operation.action) {
            (
                Some(RegisterResponse::Changed { revision }),
                Action::Create { value } | Action::Cas { value, .. } | Action::Write { value },
            ) if *revision == from => Some(*value),
            _ => None,
        });
    let (Some(value), Some((_, at))) = (writer, read_of(&history[read])) else { return false };
    *response_mut(&mut history[read]) =
        RegisterResponse::Read { found: Some(Version { value, revision: from }), at };
    true
}

/// Makes two compare-and-sets from the same revision both succeed.
fn double_apply(history: &mut [Operation], random: &mut Random) -> bool {
    let found = pairs(history, |won, lost| match (&won.action, &lost.action) {
        (Action::Cas { from: a, .. }, Action::Cas { from: b, .. }) => {
            a == b
                && matches!(won.response(), Some(RegisterResponse::Changed { .. }))
                && matches!(lost.response(), Some(RegisterResponse::Conflict { .. }))
        }
        _ => false,
    });
    let Some((_, lost)) = pick(&found, random) else { return false };
    // Use a revision that no other operation has.
    *response_mut(&mut history[lost]) = RegisterResponse::Changed { revision: 1_000_000 };
    true
}

/// Makes two consecutive reads return two versions in the wrong order.
fn reordered(history: &mut [Operation], random: &mut Random) -> bool {
    let found = pairs(history, |first, second| {
        let (Some((Some(old), _)), Some((Some(new), _))) = (read_of(first), read_of(second)) else {
            return false;
        };
        let writer_is_between = history.iter().any(|write| {
            matches!(write.action, Action::Create { value } | Action::Cas { value, .. } | Action::Write { value }
                if value == new.value)
                && happens_before(first, write)
        });
        old != new && happens_before(first, second) && writer_is_between
    });
    let Some((first, second)) = pick(&found, random) else { return false };
    let first_response = response_mut(&mut history[first]).clone();
    let other = response_mut(&mut history[second]).clone();
    *response_mut(&mut history[first]) = other;
    *response_mut(&mut history[second]) = first_response;
    true
}

/// Makes a read return a value that was never written.
fn invented_value(history: &mut [Operation], random: &mut Random) -> bool {
    let found =
        pairs(history, |a, b| std::ptr::eq(a, b) && matches!(read_of(a), Some((Some(_), _))));
    let Some((read, _)) = pick(&found, random) else { return false };
    let Some((Some(version), at)) = read_of(&history[read]) else { return false };
    *response_mut(&mut history[read]) =
        RegisterResponse::Read { found: Some(Version { value: 999_999, ..version }), at };
    true
}

/// Makes a read miss an existing object, although no delete was attempted.
fn missing_object(history: &mut [Operation], random: &mut Random) -> bool {
    let found = pairs(history, |create, read| {
        let deletes =
            history.iter().any(|other| other.key == read.key && other.action == Action::Delete);
        matches!(create.response(), Some(RegisterResponse::Changed { .. }))
            && happens_before(create, read)
            && read_of(read).is_some()
            && !deletes
    });
    let Some((_, read)) = pick(&found, random) else { return false };
    let Some((_, at)) = read_of(&history[read]) else { return false };
    *response_mut(&mut history[read]) = RegisterResponse::Read { found: None, at };
    true
}

const ANOMALIES: [(&str, Anomaly); 6] = [
    ("stale read", stale_read),
    ("lost write", lost_write),
    ("double apply", double_apply),
    ("reordered", reordered),
    ("invented value", invented_value),
    ("vanished", missing_object),
];

/// Returns the first history from `seed` on into which the anomaly can be injected, with the
/// anomaly in it.
fn with_anomaly(seed: u64, params: HistoryParams, anomaly: Anomaly) -> Vec<Operation> {
    for seed in seed.. {
        let mut history = generate(seed, params);
        if anomaly(&mut history, &mut Random(seed)) {
            return history;
        }
    }
    unreachable!("every anomaly can be injected into some history")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_generated_history_is_valid_for_both_checkers(seed in any::<u64>(), clients in 1..8_usize, keys in 1..4_usize) {
        let history = generate(seed, HistoryParams { clients, keys, ..SHAPE });
        prop_assert_eq!(witness::check(&history), super::Verdict::Valid);
        prop_assert_eq!(search::check(&history, Budget::default()), super::Verdict::Valid);
    }

    #[test]
    fn every_anomaly_is_caught_by_both_checkers(seed in any::<u32>(), anomaly_index in 0..ANOMALIES.len()) {
        let (name, anomaly) = ANOMALIES[anomaly_index];
        // Half of the histories have no unknown outcomes, which could otherwise mask an anomaly.
        let params = HistoryParams { unknown_per_mille: if seed % 2 == 0 { 0 } else { 20 }, ..SHAPE };
        let history = with_anomaly(seed.into(), params, anomaly);
        let by_witness = witness::check(&history);
        let by_search = search::check(&history, Budget::default());
        prop_assert!(matches!(by_witness, super::Verdict::Invalid(_)), "{} against the witness: {:?}", name, by_witness);
        prop_assert!(matches!(by_search, super::Verdict::Invalid(_)), "{} against the search: {:?}", name, by_search);
    }

    #[test]
    fn the_search_accepts_every_history_that_the_witness_accepts(seed in any::<u64>(), mutation_seed in any::<u64>()) {
        // Exclude unknown outcomes: with them, the witness checker accepts some conflicts that it
        // cannot verify.
        let mut history = generate(seed, HistoryParams { unknown_per_mille: 0, ..SHAPE });
        let mut random = Random(mutation_seed);
        let at = random.below(history.len());
        let other = random.below(history.len());
        if history[at].response().is_some() && history[other].response().is_some() {
            *response_mut(&mut history[at]) = response_mut(&mut history[other]).clone();
        }
        if witness::check(&history).is_valid() {
            prop_assert_eq!(search::check(&history, Budget::default()), super::Verdict::Valid);
        }
    }
}

#[test]
fn only_the_witness_detects_revisions_that_contradict_real_time_across_objects() {
    let change = |key: &str, value, start_ns, at_ns, revision| Operation {
        process: value,
        key: key.into(),
        action: Action::Create { value },
        start_ns,
        completion: Completion::Ok { response: RegisterResponse::Changed { revision }, at_ns },
    };
    let history = [change("a", 1, 1, 2, 9), change("b", 2, 3, 4, 5)];
    assert!(matches!(witness::check(&history), super::Verdict::Invalid(_)));
    assert!(search::check(&history, Budget::default()).is_valid());
    assert!(matches!(super::linearizable(&history), super::Verdict::Invalid(_)));
}

#[test]
fn an_explanation_ends_with_the_operation_that_cannot_follow() {
    let history = with_anomaly(1, HistoryParams { unknown_per_mille: 0, ..SHAPE }, stale_read);
    let super::Verdict::Invalid(explanation) = search::check(&history, Budget::default()) else {
        panic!("the history has an anomaly")
    };
    assert!(explanation.operations.len() >= 2, "{explanation}");
    assert!(explanation.problem.contains("can be explained"), "{explanation}");
}

#[test]
fn a_search_that_exhausts_its_budget_is_unknown() {
    let history = generate(3, SHAPE);
    assert!(matches!(search::check(&history, Budget { steps: 3 }), super::Verdict::Unknown(_)));
}

#[test]
fn both_checkers_handle_a_hundred_thousand_operations() {
    let history = generate(
        7,
        HistoryParams { operations: 100_000, clients: 64, keys: 100, unknown_per_mille: 5 },
    );
    assert!(witness::check(&history).is_valid());
    assert!(search::check(&history, Budget::default()).is_valid());
}
