//! The history of a run: the clients' requests and responses, as one JSON line per event, in the
//! order of one monotonic clock.
//!
//! An operation is an *invoke* and at most one completion: *ok* with its result, *fail* if it
//! definitely had no effect, or *info* if its outcome is unknown. After an *info* its process is
//! retired, because the operation may still take effect at any later time.

mod calls;
mod operations;
mod policy;
mod recorder;
mod requests;

use serde::{Deserialize, Serialize};

pub use self::{
    calls::{Call, CallRecord, Reply, calls},
    operations::{Completion, MalformedHistory, Operation, operations},
    policy::{AccessRequest, ObjectRef, PolicyChange, Role, Rule, Verb},
    recorder::{Invocation, Recorder},
    requests::{BadRequestId, RequestId, check_request_ids},
};

/// The prefix of a [`EventData::Fail`] reason for a rejection that the object's state does not
/// explain.
pub const REJECTION_PREFIX: &str = "refused: ";
/// The prefix of a failure reason for full disks, when a cluster rightly accepts no writes.
pub const DISK_FULL_PREFIX: &str = "no room: ";

/// The ID of a logical client that runs one operation at a time. It is never reused after an
/// *info*.
pub type Process = u64;

/// One line of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Nanoseconds since the start of the run. This never decreases.
    pub at_ns: u64,
    /// The client that the event belongs to.
    #[serde(default)]
    pub process: Process,
    /// The event's type and data.
    #[serde(flatten)]
    pub what: EventData,
}

/// The type and data of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum EventData {
    /// A client is about to send a register operation.
    Invoke {
        /// The name of the object.
        key: String,
        /// The requested action.
        action: Action,
        /// The request ID of a write, which all of its retries share.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        request: Option<RequestId>,
    },
    /// A register operation got a response.
    Ok {
        /// The response.
        answer: RegisterResponse,
    },
    /// The operation failed and definitely had no effect.
    Fail {
        /// The reason for the failure.
        why: String,
    },
    /// The operation may have taken effect, or may still do so.
    Info {
        /// The reason why the outcome is unknown.
        why: String,
    },
    /// A client of a workload other than registers is about to send a request. It completes with a
    /// reply, a fail or an info.
    Call {
        /// The request.
        call: Call,
        /// The request ID of a write, which all of its retries share.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        request: Option<RequestId>,
    },
    /// A call got a response.
    Reply {
        /// The response.
        reply: Reply,
    },
    /// A fault was injected or healed.
    Fault {
        /// The fault's description, like `kill server-2`.
        name: String,
        /// The state of the fault.
        outcome: FaultOutcome,
        /// The affected hosts.
        #[serde(default)]
        hosts: Vec<String>,
    },
}

impl EventData {
    /// Returns whether the event starts a write.
    #[must_use]
    pub fn starts_write(&self) -> bool {
        match self {
            Self::Invoke { action, .. } => *action != Action::Read,
            Self::Call { call, .. } => !call.is_read(),
            _ => false,
        }
    }

    /// Returns whether the event acknowledges a write. Rejections do not count, since a cluster
    /// that accepts no writes can still send them.
    #[must_use]
    pub fn is_acknowledged_write(&self) -> bool {
        matches!(
            self,
            Self::Ok { answer: RegisterResponse::Changed { .. } }
                | Self::Reply { reply: Reply::Done { .. } }
        )
    }
}

/// The state of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultOutcome {
    /// Injection has started and takes a while. A later event records the result.
    Begun,
    /// The fault took effect.
    Installed,
    /// The fault was removed.
    Healed,
    /// The fault could not be injected at this time.
    Skipped,
    /// It is unknown whether the fault took effect.
    Unclear,
    /// A marker rather than a fault: from now on these hosts, a majority of the servers, are
    /// unaffected by faults. An empty list means that no majority is unaffected any more.
    Spared,
}

/// An operation on one object, which acts as a compare-and-set register. Every written value is
/// unique in its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum Action {
    /// Reads the value linearizably.
    Read,
    /// Creates the object, which must not exist.
    Create {
        /// The initial value.
        value: u64,
    },
    /// Replaces the value, if the object is still at this revision.
    Cas {
        /// The revision at which the object was read.
        from: u64,
        /// The new value.
        value: u64,
    },
    /// Replaces the value unconditionally.
    Write {
        /// The new value.
        value: u64,
    },
    /// Deletes the object unconditionally.
    Delete,
}

/// The response to a register operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "lowercase")]
pub enum RegisterResponse {
    /// The result of a read.
    Read {
        /// The object's version, or `None` if it was absent.
        found: Option<Version>,
        /// The registry revision of the read. It is 0 for a not-found response, which carries none.
        at: u64,
    },
    /// A write succeeded.
    Changed {
        /// The revision of this change.
        revision: u64,
    },
    /// Rejected because the object exists.
    Exists {
        /// The object's current revision.
        current: u64,
    },
    /// Rejected because the object is at another revision.
    Conflict {
        /// The object's current revision.
        current: u64,
    },
    /// Rejected because the object does not exist.
    Absent,
}

impl RegisterResponse {
    /// Returns whether the action can produce this response at all.
    #[must_use]
    pub fn is_possible_for(&self, action: &Action) -> bool {
        match (self, action) {
            (Self::Read { .. }, Action::Read) | (Self::Exists { .. }, Action::Create { .. }) => {
                true
            }
            (Self::Conflict { current }, Action::Cas { from, .. }) => current != from,
            (Self::Changed { .. }, action) => *action != Action::Read,
            (Self::Absent, action) => {
                matches!(action, Action::Cas { .. } | Action::Write { .. } | Action::Delete)
            }
            (Self::Read { .. } | Self::Exists { .. } | Self::Conflict { .. }, _) => false,
        }
    }

    /// Returns the latest revision of the object whose value the client knows, or 0 if it is
    /// absent. `before` is the previous such revision. A rejection does not update it, because the
    /// client has not seen the value at that revision.
    #[must_use]
    pub fn known_revision(&self, before: u64) -> u64 {
        match *self {
            Self::Read { found, .. } => found.map_or(0, |version| version.revision),
            Self::Changed { revision } => revision,
            Self::Exists { .. } | Self::Conflict { .. } => before,
            Self::Absent => 0,
        }
    }
}

/// A version of an object that a client observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The object's value.
    pub value: u64,
    /// The revision of the object's last change.
    pub revision: u64,
}
