//! The audit records of requests and log entries, and their serialization as one JSON object each.

use std::{
    borrow::Cow,
    sync::{Arc, LazyLock},
};

use boss_proto::{
    hibernation,
    key::Key,
    kind::Kind,
    manifest,
    object::Resource,
    raft::v1::{Caller, Command, Operation, Txn, operation::Action},
    snapshots,
    v1::{Object, ObjectKey, Pod},
};
use boss_raft::LoggedCommand;
use boss_raft_state::{Outcome, Position};
use boss_server_objects::snapshots::rollback::ROLLBACK;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Level, lines::Lines, refusals::CallerRejections};

/// The estimated memory of an operation beyond its encoded size.
const OPERATION_OVERHEAD_BYTES: usize = 1_536;

/// The placeholder for an operation without a caller.
static NO_CALLER: LazyLock<Caller> = LazyLock::new(Caller::default);

/// A request, as the middleware observed it.
#[derive(Debug, Clone, Default)]
pub struct Call {
    /// The time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The caller's name; empty when unknown.
    pub user: String,
    /// The caller's uid.
    pub uid: String,
    /// The caller's groups.
    pub groups: Vec<String>,
    /// The source address; empty for a write inside a stream.
    pub from: String,
    /// The gRPC method.
    pub method: String,
    /// The object that the request refers to.
    pub object: String,
    /// The gRPC status code of the response.
    pub code: &'static str,
    /// The error message of a rejection.
    pub message: String,
}

/// An item in the writer's queue.
#[derive(Debug)]
pub(super) enum Item {
    Call(Box<Call>),
    Entry(Box<Entry>),
    /// The entries up to this position were not observed by this server.
    Gap(Position),
}

/// An applied log entry.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) position: Position,
    command: Option<Arc<Command>>,
    results: Vec<OperationResult>,
    level: Level,
    /// The estimated memory of the command.
    bytes: usize,
}

#[derive(Debug)]
struct OperationResult {
    result: Cow<'static, str>,
    revision: u64,
}

impl Item {
    pub(super) fn entry(
        position: Position,
        logged: Option<LoggedCommand<'_>>,
        outcomes: &[Outcome],
        level: Level,
    ) -> Self {
        let results = outcomes.iter().map(OperationResult::from_outcome).collect();
        let estimated_bytes = |logged: LoggedCommand<'_>| {
            logged.bytes + logged.command.operations.len() * OPERATION_OVERHEAD_BYTES
        };
        let command = logged.map(|logged| Arc::clone(logged.command));
        let bytes = logged.map_or(0, estimated_bytes);
        Self::Entry(Box::new(Entry { position, command, results, level, bytes }))
    }

    /// Returns the item's estimated memory while it is queued.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Call(call) => call.bytes(),
            Self::Entry(entry) => entry.bytes,
            Self::Gap(_) => 0,
        }
    }
}

impl OperationResult {
    fn from_outcome(outcome: &Outcome) -> Self {
        let (result, revision) = match outcome {
            Outcome::Written { revision, .. }
            | Outcome::Deleted { revision, .. }
            | Outcome::Txn { revision, .. } => (Cow::Borrowed("done"), revision.0),
            Outcome::Readmit => (Cow::Borrowed("readmit"), 0),
            Outcome::Rejected(rejection) => (Cow::Owned(format!("refused: {rejection}")), 0),
        };
        Self { result, revision }
    }
}

impl Call {
    fn bytes(&self) -> usize {
        let texts = [&self.user, &self.uid, &self.from, &self.method, &self.object, &self.message];
        size_of::<Self>() + texts.into_iter().chain(&self.groups).map(String::len).sum::<usize>()
    }

    pub(super) fn write(&self, position: Position) -> String {
        json!({
            "time": self.time_ms, "index": position.index, "term": position.term, "type": "call",
            "user": self.user, "uid": self.uid, "groups": self.groups, "from": self.from, "method": self.method,
            "object": self.object, "code": self.code, "message": self.message,
        })
        .to_string()
    }
}

/// Serializes a range of entries that this server did not observe being applied.
pub(super) fn write_gap(from: Position, to: Position, time_ms: u64) -> String {
    json!({
        "time": time_ms, "index": to.index, "term": to.term, "type": "gap", "after": from.index,
        "message": "these entries arrived in a snapshot or predate the audit log; see the audit logs of other servers",
    })
    .to_string()
}

/// Serializes the count of one caller's rejections that were not recorded individually.
pub(super) fn write_suppressed(
    position: Position,
    rejections: &CallerRejections,
    time_ms: u64,
) -> String {
    json!({
        "time": time_ms, "index": position.index, "term": position.term, "type": "refusals",
        "user": rejections.user, "uid": rejections.uid, "from": rejections.from, "count": rejections.suppressed,
        "result": "refused", "message": "further rejections exceeded the rate limit and were only counted",
    })
    .to_string()
}

/// Serializes the count of records dropped because the queue was full or a write failed.
pub(super) fn write_dropped(position: Position, count: u64, time_ms: u64) -> String {
    json!({ "time": time_ms, "index": position.index, "term": position.term, "type": "dropped", "count": count }).to_string()
}

impl Entry {
    /// Adds one line for each operation.
    pub(super) fn write<'a>(&'a self, redact: &[Kind], lines: &mut Lines<'a>) {
        let Some(command) = &self.command else { return };
        for (ordinal, (operation, result)) in
            command.operations.iter().zip(&self.results).enumerate()
        {
            // The leader admits the write again, and that attempt is recorded.
            if result.result == "readmit" {
                continue;
            }
            let caller = operation.caller.as_ref().unwrap_or(&NO_CALLER);
            lines.push_write(
                &self.header(ordinal),
                caller,
                &self.details(result, operation, redact),
            );
        }
    }

    fn header(&self, ordinal: usize) -> WriteHeader {
        let time = self.command.as_ref().map_or(0, |command| command.proposed_at_ms);
        WriteHeader {
            time,
            index: self.position.index,
            term: self.position.term,
            r#type: "write",
            ordinal,
        }
    }

    fn details<'a>(
        &self,
        result: &'a OperationResult,
        operation: &'a Operation,
        redact: &[Kind],
    ) -> WriteDetails<'a> {
        let (verb, object, body) = describe(operation);
        let admitted = operation.admitted.as_ref();
        let default_grant =
            if operation.leader_term.is_some() { "internal write by the leader" } else { "" };
        WriteDetails {
            verb,
            object,
            pod_state: requested_pod_state(operation),
            allowed_by: admitted.map_or(default_grant, |admitted| &admitted.allowed_by),
            policies: policies(operation),
            result: &result.result,
            revision: result.revision,
            operations: match &operation.action {
                Some(Action::Txn(txn)) => self.txn_operations(txn, redact),
                _ => Vec::new(),
            },
            request: self.request(body, redact),
        }
    }

    /// Describes each operation of a transaction.
    fn txn_operations<'a>(&self, txn: &'a Txn, redact: &[Kind]) -> Vec<TxnOperationDetails<'a>> {
        let record = |list: &'static str, operation: &'a Operation| {
            let (verb, object, body) = describe(operation);
            TxnOperationDetails {
                list,
                verb,
                object,
                allowed_by: operation.admitted.as_ref().map_or("", |admitted| &admitted.allowed_by),
                policies: policies(operation),
                request: self.request(body, redact),
            }
        };
        let success = txn.success.iter().map(|operation| record("success", operation));
        success.chain(txn.failure.iter().map(|operation| record("failure", operation))).collect()
    }

    /// Returns the submitted object if it is to be recorded. Audit heads always are, so that each
    /// server's log records the progress of the others, and no server can rewrite its own log
    /// undetected.
    fn request(&self, body: Option<&Object>, redact: &[Kind]) -> Option<Value> {
        let is_recorded =
            |body: &&Object| self.level == Level::Request || body.kind() == Some(Kind::AuditHead);
        body.filter(is_recorded).map(|body| to_json_or_redacted(body, redact))
    }
}

/// The fields that identify a write. A line has these, then the caller, then the details, each in
/// declaration order.
#[derive(Serialize)]
struct WriteHeader {
    time: u64,
    index: u64,
    term: u64,
    r#type: &'static str,
    ordinal: usize,
}

/// The action and the outcome of a write.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WriteDetails<'a> {
    verb: &'static str,
    object: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pod_state: &'a str,
    allowed_by: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies: Vec<Policy<'a>>,
    result: &'a str,
    revision: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    operations: Vec<TxnOperationDetails<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<Value>,
}

/// One operation of a transaction.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TxnOperationDetails<'a> {
    list: &'static str,
    verb: &'static str,
    object: String,
    allowed_by: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies: Vec<Policy<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<Value>,
}

#[derive(Serialize)]
struct Policy<'a> {
    policy: &'a str,
    result: &'a str,
    message: &'a str,
}

/// Tells the updates of a pod apart by what the updated pod asks for; empty for other writes.
fn requested_pod_state(operation: &Operation) -> &str {
    let Some(Action::Update(update)) = &operation.action else { return "" };
    let Some(pod) = update.object.as_ref().and_then(Pod::from_object) else { return "" };
    let Some(spec) = &pod.spec else { return "" };
    match spec.recovery.as_ref().filter(|recovery| recovery.reset) {
        Some(recovery) => {
            let is_rollback = !recovery.storage_snapshot.is_empty()
                || hibernation::annotation(pod, ROLLBACK).is_some();
            if is_rollback || snapshots::is_restoring(pod) { "Restored" } else { "Reset" }
        }
        None if hibernation::move_request(pod).is_some() => "Moved",
        None => &spec.run_state,
    }
}

/// Returns the policy results of an operation.
fn policies(operation: &Operation) -> Vec<Policy<'_>> {
    let results = operation.admitted.iter().flat_map(|admitted| &admitted.policies);
    results
        .map(|result| Policy {
            policy: &result.policy,
            result: &result.result,
            message: &result.message,
        })
        .collect()
}

fn to_json_or_redacted(object: &Object, redact: &[Kind]) -> Value {
    if object.kind().is_none_or(|kind| redact.contains(&kind)) {
        return json!("redacted");
    }
    manifest::to_value(object)
}

fn key_name(key: &Key) -> String {
    object_name(key.kind.plural(), &key.namespace, &key.name)
}

/// Formats an object name as the command line does: `pods/default/web`.
pub fn object_name(kind: &str, namespace: &str, name: &str) -> String {
    // Every request needs this, and `format!` would cost more than the concatenation.
    match namespace {
        "" => [kind, "/", name].concat(),
        namespace => [kind, "/", namespace, "/", name].concat(),
    }
}

/// Formats the name of a submitted object without copying its key.
fn name_of(object: &Object) -> Option<String> {
    let metadata = object.metadata()?;
    Some(object_name(object.kind()?.plural(), &metadata.namespace, &metadata.name))
}

/// Returns an operation's verb, the name of its object, and the submitted object.
fn describe(operation: &Operation) -> (&'static str, String, Option<&Object>) {
    let key = |key: &Option<ObjectKey>| {
        key.as_ref()
            .and_then(|key| Key::try_from(key).ok())
            .as_ref()
            .map(key_name)
            .unwrap_or_default()
    };
    let name = |object: &Option<Object>| object.as_ref().and_then(name_of).unwrap_or_default();
    match &operation.action {
        Some(Action::Create(create)) => ("create", name(&create.object), create.object.as_ref()),
        Some(Action::Update(update)) => (
            if operation.patch { "patch" } else { "update" },
            name(&update.object),
            update.object.as_ref(),
        ),
        Some(Action::UpdateStatus(update)) => {
            ("update status", name(&update.object), update.object.as_ref())
        }
        Some(Action::Delete(delete)) => ("delete", key(&delete.key), None),
        Some(Action::Bind(bind)) => ("bind", key(&bind.pod), None),
        Some(Action::Claim(claim)) => ("claim", key(&claim.pool), None),
        Some(Action::Compact(_)) => ("compact", key_name(&Key::control_plane()), None),
        Some(Action::Txn(_)) => ("txn", String::new(), None),
        Some(Action::Read(read)) => ("get", key(&read.key), None),
        None => ("", String::new(), None),
    }
}

#[cfg(test)]
mod tests;
