//! Runs all checkers on the clients' history and reports one result per guarantee. Pure.

use super::{
    Verdict, evidence, linearizable, pairs, permissions, quotas, rejections,
    relists::{self, WatchLog},
    revocations,
    selections::{self, FilteredEvent, Selection},
    sets, stale_reads, violation,
    watches::{self, WatchEvent},
};
use crate::history::{
    Call, CallRecord, Event, EventData, Operation, calls, check_request_ids, operations,
};

/// A guarantee and the verdict on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    /// The name of the guarantee.
    pub guarantee: &'static str,
    /// Whether the guarantee held.
    pub verdict: Verdict,
}

/// The logs of the register watches, each from before the first operation until after the last.
#[derive(Debug, Clone, Default)]
pub struct WatchLogs {
    /// The watches of all registers. The first is the complete reference; the others may relist
    /// after a compaction.
    pub unfiltered: Vec<WatchLog<WatchEvent>>,
    /// The filtered watches, which may relist too.
    pub filtered: Vec<(Selection, WatchLog<FilteredEvent>)>,
}

/// Checks the clients' history and their watches against every guarantee.
#[must_use]
pub fn check_all(events: &[Event], logs: &WatchLogs) -> Vec<CheckResult> {
    let (operations, calls) = match (operations(events), calls(events), check_request_ids(events)) {
        (Ok(operations), Ok(calls), Ok(())) => (operations, calls),
        (Err(error), ..) | (_, Err(error), _) | (.., Err(error)) => {
            return vec![CheckResult {
                guarantee: "the history has its form",
                verdict: Verdict::Unknown(error.to_string()),
            }];
        }
    };
    let result = |guarantee, verdict| CheckResult { guarantee, verdict };
    let [unfiltered, filtered] = check_watches(&operations, logs);
    let mut results = vec![
        result(
            "registers are linearizable",
            linearizable(&operations).and(evidence::check(events, is_register_operation)),
        ),
        unfiltered,
        filtered,
        result("sets are complete, and retries done once", check_set(events, &calls)),
        result("transactions are whole and alone", check_pairs(events, &calls)),
        result(
            "a read sees every write acknowledged before it",
            stale_reads::check(&operations, &calls),
        ),
        result("nothing is refused without reason", rejections::check(events)),
    ];
    results.extend(ACCESS_CHECKS.into_iter().filter_map(|(guarantee, is_workload_call, check)| {
        check_if_used(events, is_workload_call, || check(&calls))
            .map(|verdict| result(guarantee, verdict))
    }));
    results
}

fn is_register_operation(data: &EventData) -> bool {
    matches!(data, EventData::Invoke { .. })
}

fn check_set(events: &[Event], calls: &[CallRecord]) -> Verdict {
    sets::check(calls)
        .and(sets::check_list_coverage(events))
        .and(evidence::check(events, is_addition))
}

fn is_addition(data: &EventData) -> bool {
    matches!(data, EventData::Call { call: Call::Add { .. }, .. })
}

fn check_pairs(events: &[Event], calls: &[CallRecord]) -> Verdict {
    check_if_used(events, |call| matches!(call, Call::Look), || pairs::check(calls))
        .unwrap_or(Verdict::Valid)
}

/// Runs `check` if the history has such calls, since not every run has every workload. The verdict
/// is unknown if none of them got a response.
fn check_if_used(
    events: &[Event],
    is_workload_call: fn(&Call) -> bool,
    check: impl FnOnce() -> Verdict,
) -> Option<Verdict> {
    let is_relevant =
        |data: &EventData| matches!(data, EventData::Call { call, .. } if is_workload_call(call));
    let is_used = events.iter().any(|event| is_relevant(&event.what));
    is_used.then(|| evidence::check(events, is_relevant).and(check()))
}

type AccessCheck = (&'static str, fn(&Call) -> bool, fn(&[CallRecord]) -> Verdict);

/// The guarantees of authentication, authorization and admission, each with the calls that exercise
/// it and its checker.
const ACCESS_CHECKS: [AccessCheck; 3] = [
    (
        "a revoked credential counts nowhere",
        |call| matches!(call, Call::Show { .. }),
        revocations::check,
    ),
    (
        "nothing is done without permission at its own place in the log",
        |call| matches!(call, Call::Access { .. }),
        permissions::check,
    ),
    (
        "nobody gets above a quota, and deletes make room",
        |call| matches!(call, Call::ConsumeQuota { .. }),
        quotas::check,
    ),
];

/// Checks the unfiltered and the filtered watches.
#[must_use]
pub fn check_watches(operations: &[Operation], logs: &WatchLogs) -> [CheckResult; 2] {
    let first = logs.unfiltered.first().map(relists::reference_events);
    let unfiltered = match &first {
        None => Verdict::Unknown("no client watched the registers".to_owned()),
        Some(Err(problem)) => violation(problem.clone()),
        Some(Ok(complete)) => check_unfiltered(operations, complete, &logs.unfiltered)
            .map_or_else(violation, |()| Verdict::Valid),
    };
    let complete = first.and_then(Result::ok);
    let filtered = selections::check(complete.as_deref(), &logs.filtered);
    [
        CheckResult { guarantee: "watches are ordered, unique and complete", verdict: unfiltered },
        CheckResult { guarantee: "filtered watches tell what concerns them", verdict: filtered },
    ]
}

/// Checks the reference watch against the writes, and all watches against the reference.
fn check_unfiltered(
    operations: &[Operation],
    complete: &[WatchEvent],
    logs: &[WatchLog<WatchEvent>],
) -> Result<(), String> {
    watches::check(operations, complete).map_err(|error| error.to_string())?;
    for log in logs {
        let items = log.as_ref().map_err(Clone::clone)?;
        relists::check(
            complete,
            items,
            |event| event.revision,
            |revision| relists::state_at(complete, revision),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKENS: &str = "a revoked credential counts nowhere";
    const PAIRS: &str = "transactions are whole and alone";

    /// Returns the verdict on a guarantee when clients send these calls and all of them fail.
    fn verdict_of(guarantee: &str, sent: &[Call]) -> Option<Verdict> {
        let event_data = sent.iter().flat_map(|call| {
            [
                EventData::Call { call: call.clone(), request: None },
                EventData::Fail { why: "no key signs tokens yet".into() },
            ]
        });
        let events: Vec<Event> =
            event_data.zip(1..).map(|(what, at_ns)| Event { at_ns, process: 1, what }).collect();
        let results = check_all(&events, &WatchLogs::default());
        results
            .into_iter()
            .find(|result| result.guarantee == guarantee)
            .map(|result| result.verdict)
    }

    #[test]
    fn calls_without_responses_give_an_unknown_verdict_with_the_reason() {
        for (guarantee, call) in
            [(TOKENS, Call::Show { token: 1, writes: false }), (PAIRS, Call::Look)]
        {
            match verdict_of(guarantee, &[call]) {
                Some(Verdict::Unknown(why)) => {
                    assert!(why.contains("no key signs tokens yet"), "{guarantee}: {why}")
                }
                other => panic!("{guarantee}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_workload_that_did_not_run_is_not_checked() {
        assert_eq!([verdict_of(TOKENS, &[]), verdict_of(PAIRS, &[])], [None, Some(Verdict::Valid)]);
        assert_eq!(verdict_of(TOKENS, &[Call::Look]), None);
    }
}
