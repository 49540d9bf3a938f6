//! Extracts register operations from events by pairing each invoke with its completion, and rejects
//! malformed histories.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Event, EventData, Process, RegisterResponse};

/// A register operation of one client, and its completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The client that sent the operation.
    pub process: Process,
    /// The name of the object.
    pub key: String,
    /// The requested action.
    pub action: Action,
    /// The start time, in nanoseconds.
    pub start_ns: u64,
    /// The completion.
    pub completion: Completion,
}

/// The way in which an operation completed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Completion {
    /// The operation got a response.
    Ok {
        /// The response.
        response: RegisterResponse,
        /// The time of the response, in nanoseconds.
        at_ns: u64,
    },
    /// The operation may have taken effect, or may do so at any later time.
    Unknown,
}

impl Operation {
    /// Returns the end time in nanoseconds, or `u64::MAX` if the outcome is unknown.
    #[must_use]
    pub fn end_ns(&self) -> u64 {
        match self.completion {
            Completion::Ok { at_ns, .. } => at_ns,
            Completion::Unknown => u64::MAX,
        }
    }

    /// Returns the response, if there is one.
    #[must_use]
    pub fn response(&self) -> Option<&RegisterResponse> {
        match &self.completion {
            Completion::Ok { response, .. } => Some(response),
            Completion::Unknown => None,
        }
    }
}

/// A history that sequential clients cannot have produced, which indicates a bug in the recorder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("event {index}: {problem}")]
pub struct MalformedHistory {
    /// The index of the offending event, starting at 0.
    pub index: usize,
    /// The description of the problem.
    pub problem: String,
}

/// Returns the register operations of a history in start order, without those that definitely had
/// no effect. An operation that never completed has an unknown outcome.
pub fn operations(events: &[Event]) -> Result<Vec<Operation>, MalformedHistory> {
    let mut operations: Vec<Option<Operation>> = Vec::new();
    let mut pending: BTreeMap<Process, usize> = BTreeMap::new();
    let mut retired = BTreeSet::new();
    let mut other_workloads = BTreeSet::new();
    let mut last_ns = 0;
    for (index, event) in events.iter().enumerate() {
        let malformed = |problem: &str| MalformedHistory { index, problem: problem.to_owned() };
        if event.at_ns < last_ns {
            return Err(malformed("time goes backwards"));
        }
        last_ns = event.at_ns;
        match &event.what {
            EventData::Fault { .. } => {}
            // The other workloads use their own processes.
            EventData::Call { .. } => {
                other_workloads.insert(event.process);
            }
            _ if other_workloads.contains(&event.process) => {}
            EventData::Reply { .. } => {
                return Err(malformed("a completion without a pending operation"));
            }
            EventData::Invoke { key, action, .. } => {
                if retired.contains(&event.process) {
                    return Err(malformed("the process was retired"));
                }
                let key = key.clone();
                let action = action.clone();
                let completion = Completion::Unknown;
                operations.push(Some(Operation {
                    process: event.process,
                    key,
                    action,
                    start_ns: event.at_ns,
                    completion,
                }));
                if pending.insert(event.process, operations.len() - 1).is_some() {
                    return Err(malformed("the process already has a pending operation"));
                }
            }
            completion_event @ (EventData::Ok { .. }
            | EventData::Fail { .. }
            | EventData::Info { .. }) => {
                let position = pending
                    .remove(&event.process)
                    .ok_or_else(|| malformed("a completion without a pending operation"))?;
                match (completion_event, &mut operations[position]) {
                    (EventData::Ok { answer }, Some(operation)) => {
                        operation.completion =
                            Completion::Ok { response: answer.clone(), at_ns: event.at_ns };
                    }
                    (EventData::Fail { .. }, operation) => *operation = None,
                    _ => {
                        retired.insert(event.process);
                    }
                }
            }
        }
    }
    Ok(operations.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_ns: u64, process: Process, data: EventData) -> Event {
        Event { at_ns, process, what: data }
    }

    fn read() -> EventData {
        EventData::Invoke { key: "k".into(), action: Action::Read, request: None }
    }

    #[test]
    fn invokes_are_paired_with_completions_and_failures_are_dropped() {
        let info = EventData::Info { why: "timeout".into() };
        let fail = EventData::Fail { why: "no leader".into() };
        let absent = EventData::Ok { answer: RegisterResponse::Absent };
        let events = [
            event(1, 1, read()),
            event(2, 2, read()),
            event(3, 3, read()),
            event(4, 2, fail),
            event(5, 1, absent),
            event(6, 3, info),
            event(7, 4, read()),
        ];
        let found = operations(&events).unwrap();
        let ends: Vec<(Process, u64)> =
            found.iter().map(|operation| (operation.process, operation.end_ns())).collect();
        assert_eq!(ends, [(1, 5), (3, u64::MAX), (4, u64::MAX)]);
    }

    #[test]
    fn a_malformed_history_is_rejected() {
        let info = EventData::Info { why: "timeout".into() };
        for (events, problem) in [
            (vec![event(1, 1, read()), event(2, 1, read())], "already has a pending operation"),
            (
                vec![event(1, 1, EventData::Ok { answer: RegisterResponse::Absent })],
                "without a pending operation",
            ),
            (vec![event(2, 1, read()), event(1, 2, read())], "time goes back"),
            (vec![event(1, 1, read()), event(2, 1, info), event(3, 1, read())], "retired"),
        ] {
            let error = operations(&events).unwrap_err();
            assert!(error.problem.contains(problem), "{error}");
        }
    }
}
