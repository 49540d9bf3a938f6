//! The calls of the workloads other than registers (sets, pairs, tokens, permissions and quotas),
//! and their extraction from events.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Event, EventData, MalformedHistory, Process,
    policy::{AccessRequest, PolicyChange},
};

/// A request of a client. Names and values are unique in their history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
pub enum Call {
    /// Adds a member to the set. It is retried with the same request ID until it gets a response.
    Add {
        /// The member's name.
        name: String,
    },
    /// Removes a member, with the same retries as `Add`.
    Remove {
        /// The member's name.
        name: String,
    },
    /// Lists all members, in pages.
    List,
    /// Writes a value to both objects of a pair, if neither has changed since it was read.
    Set {
        /// The index of the pair.
        pair: u64,
        /// The value that the client read from both, which is 0 before the first change.
        from: u64,
        /// The new value.
        value: u64,
    },
    /// Reads both objects of all pairs at one revision.
    Look,
    /// Creates a pod, with the same retries as `Add`.
    Run {
        /// The pod's name.
        name: String,
    },
    /// Deletes a pod.
    End {
        /// The pod's name.
        name: String,
    },
    /// Sends a request that is authenticated with a token.
    Show {
        /// The token's number.
        token: u64,
        /// Whether the request is a write.
        writes: bool,
    },
    /// Revokes a token.
    Revoke {
        /// The token's number.
        token: u64,
    },
    /// Changes a tenant's permissions, as an administrator.
    #[serde(rename = "decree")]
    ChangePolicy {
        /// The tenant's number.
        tenant: u64,
        /// The change.
        #[serde(rename = "law")]
        change: PolicyChange,
    },
    /// Sends a request that needs a permission, as a tenant.
    #[serde(rename = "act")]
    Access {
        /// The tenant's number.
        tenant: u64,
        /// The request.
        #[serde(rename = "question")]
        access: AccessRequest,
    },
    /// Creates an object that counts against the quota, with the same retries as `Add`.
    #[serde(rename = "take")]
    ConsumeQuota {
        /// The object's name.
        name: String,
    },
    /// Deletes an object that counts against the quota.
    #[serde(rename = "free")]
    ReleaseQuota {
        /// The object's name.
        name: String,
    },
    /// Lists all objects that count against the quota.
    Count,
}

impl Call {
    /// Returns whether the call carries a request ID. A revocation needs none, because it is
    /// idempotent.
    #[must_use]
    pub fn has_request_id(&self) -> bool {
        !self.is_read()
            && !matches!(
                self,
                Self::Revoke { .. } | Self::ChangePolicy { change: PolicyChange::Revoked, .. }
            )
    }

    /// Returns whether the call is read-only.
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Self::List | Self::Look | Self::Count | Self::Show { writes: false, .. } => true,
            Self::Access { access, .. } => access.verb.is_read(),
            _ => false,
        }
    }
}

/// The response to a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "told", rename_all = "lowercase")]
pub enum Reply {
    /// The write was applied.
    Done {
        /// The revision of the write.
        revision: u64,
    },
    /// The object already exists.
    Exists,
    /// The object does not exist.
    Absent,
    /// A comparison failed, because an object changed after the caller read it.
    Changed,
    /// The result of a list.
    Members {
        /// The revision of the list.
        revision: u64,
        /// The names, in the order in which they were returned.
        names: Vec<String>,
    },
    /// The read succeeded.
    Seen {
        /// The registry revision of the read.
        revision: u64,
    },
    /// The caller is unauthenticated or lacks permission.
    Denied,
    /// The quota is exhausted.
    Full,
    /// Both values of each pair.
    Pairs {
        /// The revision of the read.
        revision: u64,
        /// The values of each pair, with [`MISSING`](crate::checkers::pairs::MISSING) for an absent
        /// object.
        values: Vec<(u64, u64)>,
    },
}

/// A call and its completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallRecord {
    /// The client that sent the call.
    pub process: Process,
    /// The request.
    pub call: Call,
    /// The start time, in nanoseconds.
    pub start_ns: u64,
    /// The time and content of the reply, or `None` if the outcome is unknown.
    pub reply: Option<(u64, Reply)>,
}

impl CallRecord {
    /// Returns the end time in nanoseconds, or `u64::MAX` if the outcome is unknown.
    #[must_use]
    pub fn end_ns(&self) -> u64 {
        self.reply.as_ref().map_or(u64::MAX, |(at, _)| *at)
    }

    /// Returns the revision of an acknowledged write.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        match self.reply {
            Some((_, Reply::Done { revision })) => Some(revision),
            _ => None,
        }
    }
}

/// Returns the calls of a history in start order, without those that definitely had no effect.
pub fn calls(events: &[Event]) -> Result<Vec<CallRecord>, MalformedHistory> {
    let mut records: Vec<Option<CallRecord>> = Vec::new();
    let mut pending: BTreeMap<Process, usize> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        match &event.what {
            EventData::Call { call, .. } => {
                let process = event.process;
                let call = call.clone();
                records.push(Some(CallRecord {
                    process,
                    call,
                    start_ns: event.at_ns,
                    reply: None,
                }));
                if pending.insert(process, records.len() - 1).is_some() {
                    return Err(MalformedHistory {
                        index,
                        problem: "the process already has a pending operation".to_owned(),
                    });
                }
            }
            EventData::Reply { reply } => {
                let position = pending.remove(&event.process);
                let Some(call) = position.and_then(|position| records[position].as_mut()) else {
                    return Err(MalformedHistory {
                        index,
                        problem: "a completion without a pending operation".to_owned(),
                    });
                };
                call.reply = Some((event.at_ns, reply.clone()));
            }
            // This may complete a call or a register operation.
            EventData::Fail { .. } => {
                if let Some(position) = pending.remove(&event.process) {
                    records[position] = None;
                }
            }
            EventData::Info { .. } => {
                pending.remove(&event.process);
            }
            EventData::Invoke { .. } | EventData::Ok { .. } | EventData::Fault { .. } => {}
        }
    }
    Ok(records.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_ns: u64, process: Process, data: EventData) -> Event {
        Event { at_ns, process, what: data }
    }

    fn add(name: &str) -> EventData {
        EventData::Call { call: Call::Add { name: name.into() }, request: None }
    }

    #[test]
    fn calls_are_paired_with_replies_and_are_not_register_operations() {
        let done = EventData::Reply { reply: Reply::Done { revision: 4 } };
        let events = [
            event(1, 1, add("a")),
            event(2, 2, add("b")),
            event(3, 3, add("c")),
            event(4, 1, done.clone()),
            event(5, 2, EventData::Fail { why: "no leader".into() }),
            event(6, 3, EventData::Info { why: "timeout".into() }),
        ];
        let found = calls(&events).unwrap();
        let revisions: Vec<(u64, Option<u64>)> =
            found.iter().map(|call| (call.process, call.revision())).collect();
        assert_eq!(revisions, [(1, Some(4)), (3, None)]);
        assert_eq!(super::super::operations(&events), Ok(vec![]));
        assert!(calls(&[event(1, 1, done)]).is_err());
    }
}
