//! Checks that clients got any responses at all. Requests that always failed are no evidence that a
//! guarantee holds.

use std::collections::BTreeSet;

use super::Verdict;
use crate::history::{Event, EventData, Process};

/// Returns an unknown verdict, with the last error, if matching requests were sent but none got a
/// response. If none was sent, the verdict is valid.
#[must_use]
pub fn check(events: &[Event], is_relevant: impl Fn(&EventData) -> bool) -> Verdict {
    let mut pending: BTreeSet<Process> = BTreeSet::new();
    let mut sent = 0;
    let mut last_error = "the request was still pending at the end";
    for Event { process, what, .. } in events {
        match what {
            EventData::Invoke { .. } | EventData::Call { .. } if is_relevant(what) => {
                pending.insert(*process);
                sent += 1;
            }
            EventData::Ok { .. } | EventData::Reply { .. } if pending.contains(process) => {
                return Verdict::Valid;
            }
            EventData::Fail { why: reason } | EventData::Info { why: reason }
                if pending.remove(process) =>
            {
                last_error = reason
            }
            _ => {}
        }
    }
    if sent == 0 {
        return Verdict::Valid;
    }
    Verdict::Unknown(format!(
        "none of {sent} requests got a response; the last error was: {last_error}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Reply};

    fn verdict_of(kinds: impl IntoIterator<Item = (Process, EventData)>) -> Verdict {
        let events = kinds.into_iter().zip(1..).map(|((process, what), at_ns)| Event {
            at_ns,
            process,
            what,
        });
        check(&events.collect::<Vec<_>>(), |what| {
            matches!(what, EventData::Call { call: Call::Look, .. })
        })
    }

    fn invoke(call: Call) -> EventData {
        EventData::Call { call, request: None }
    }

    #[test]
    fn one_response_is_evidence_but_failures_and_other_calls_are_not() {
        let reply = || EventData::Reply { reply: Reply::Seen { revision: 1 } };
        let fail = || EventData::Fail { why: "no leader".into() };
        assert_eq!(
            verdict_of([
                (1, invoke(Call::Look)),
                (1, fail()),
                (1, invoke(Call::Look)),
                (1, reply())
            ]),
            Verdict::Valid
        );
        let others = [
            (1, invoke(Call::Look)),
            (2, invoke(Call::List)),
            (2, reply()),
            (1, fail()),
            (1, invoke(Call::List)),
        ];
        match verdict_of(others.into_iter().chain([(1, reply())])) {
            Verdict::Unknown(why) => {
                assert!(why.contains("none of 1 requests") && why.ends_with("no leader"), "{why}")
            }
            other => panic!("{other:?}"),
        }
        assert!(!verdict_of([(1, invoke(Call::Look))]).is_valid());
        assert_eq!(
            verdict_of([(1, invoke(Call::List)), (1, fail())]),
            Verdict::Valid,
            "no matching request was sent"
        );
    }
}
