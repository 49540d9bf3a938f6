//! Decides transactions. All permissions are checked before anything is compared, every operation
//! is decided against the state before the transaction, and one rejection rejects all. No list may
//! name an object twice, so the order cannot matter.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::{
    ids::Revision,
    key::Key,
    limits::{COMMAND_BYTES_MAX, TXN_OPERATIONS_MAX, TXN_STORED_BYTES_MAX},
    raft::v1::{Caller, Operation, Txn, operation::Action},
    snapshots::FORKS_MAX,
    v1::{self, compare::Condition},
};

use super::{
    DecideResult, OperationContext, Verdict, authorize_operation, control_plane, fields, forbidden,
    invalid, key_of, previous_effect,
};
use crate::{
    history::EventKind,
    outcome::{Outcome, Rejection, TxnOpResult},
    quota,
    rbac::Attributes,
    record::Record,
    registry::Registry,
    requests::{Effect, EffectKind},
    services,
};

/// A decided transaction, ready to be committed.
pub(crate) struct Plan {
    pub(crate) succeeded: bool,
    /// One step for each operation of the chosen branch.
    pub(crate) steps: Vec<Step>,
    /// The key under which the transaction's request id is recorded.
    pub(crate) key: Key,
}

pub(crate) enum Step {
    /// Store the object.
    Put(Record, super::PutKind),
    /// Delete the object. The record is its final state.
    Remove(Record),
    /// Change nothing, and return this result.
    Done(TxnOpResult),
}

pub(super) fn evaluate(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    txn: &Txn,
) -> DecideResult<Verdict> {
    let key = first_key(txn)?;
    authorize_all(registry, caller, txn)?;
    if let Some(effect) = previous_effect(registry, operation, caller, &key)? {
        return Ok(Verdict::NoChange(replay_outcome(registry, &effect, txn)));
    }
    for list in [&txn.success, &txn.failure] {
        check_unique_keys(list)?;
    }
    let succeeded = evaluate_comparisons(registry, &txn.compare)?;
    let list = if succeeded { &txn.success } else { &txn.failure };
    let bytes = stored_bytes(registry, list);
    if bytes > TXN_STORED_BYTES_MAX {
        let problem =
            format!("names objects of {bytes} bytes, the limit is {TXN_STORED_BYTES_MAX}");
        return Err(invalid("txn", &problem, "split it into several transactions"));
    }
    let steps = list.iter().enumerate().map(|(index, inner)| {
        step(registry, operation, inner, caller)
            .map_err(|rejected| wrap_rejection(rejected, index, inner))
    });
    let steps = steps.collect::<DecideResult<Vec<_>>>()?;
    check_quota(registry, list, &steps)?;
    let written = steps.iter().filter_map(|step| match step {
        Step::Put(record, _) => Some(record),
        Step::Remove(_) | Step::Done(_) => None,
    });
    if services::has_conflict(registry, written) {
        return Err(Outcome::Readmit);
    }
    Ok(Verdict::Txn(Plan { succeeded, steps, key }))
}

/// The total size of the stored objects that the operations name. Only large objects can exceed the
/// limit on this size, so the check need not be gated on an apply version.
fn stored_bytes(registry: &Registry, list: &[Operation]) -> usize {
    let stored = list.iter().filter_map(|inner| registry.get(&key_of(inner).ok()?));
    stored.map(|record| record.encoded().len()).sum()
}

/// Checks each namespace's quotas against the net effect of the transaction, so that freed
/// resources offset new ones.
fn check_quota(registry: &Registry, list: &[Operation], steps: &[Step]) -> DecideResult<()> {
    let mut changes: BTreeMap<&str, Vec<quota::ObjectChange<'_>>> = BTreeMap::new();
    for (inner, step) in list.iter().zip(steps) {
        let (record, after) = match step {
            Step::Put(record, _) => (record, Some(&*record.object)),
            Step::Remove(record) => (record, None),
            Step::Done(_) => continue,
        };
        let before = registry.get(&record.key).map(|stored| &*stored.object);
        let is_enforced = matches!(inner.action, Some(Action::Create(_) | Action::Update(_)));
        changes.entry(&record.key.namespace).or_default().push(quota::ObjectChange {
            before,
            after,
            is_enforced,
        });
    }
    for (namespace, changes) in changes {
        registry.check_quota(namespace, changes.into_iter()).map_err(Outcome::Rejected)?;
    }
    Ok(())
}

/// Validates the size of the transaction, and returns the key of the first object that it names.
fn first_key(txn: &Txn) -> DecideResult<Key> {
    let count = txn.compare.len() + txn.success.len() + txn.failure.len();
    let max = TXN_OPERATIONS_MAX + if txn.is_fork { FORKS_MAX } else { 0 };
    if count > max {
        let problem = format!("has {count} comparisons and operations, the limit is {max}");
        return Err(invalid("txn", &problem, "split it into several transactions"));
    }
    let compared = txn.compare.first().map(compared_key);
    let written = || txn.success.iter().chain(&txn.failure).next().map(key_of);
    compared
        .or_else(written)
        .unwrap_or_else(|| Err(invalid("txn", "is empty", "name at least one operation")))
}

fn compared_key(compare: &v1::Compare) -> DecideResult<Key> {
    let key = compare.key.as_ref().ok_or_else(|| invalid("compare.key", "is missing", ""))?;
    Key::try_from(key)
        .map_err(|error| invalid(&format!("compare.key.{}", error.field), &error.problem, ""))
}

/// Authorizes the comparisons and both branches up front, because the choice of branch could reveal
/// data that the caller may not read.
fn authorize_all(registry: &Registry, caller: &Caller, txn: &Txn) -> DecideResult<()> {
    for compare in &txn.compare {
        let key = compared_key(compare)?;
        let decision = registry.authorize(caller, &Attributes::for_object("get", &key));
        if !decision.allowed {
            return Err(forbidden(&decision.reason));
        }
    }
    for inner in txn.success.iter().chain(&txn.failure) {
        match &inner.action {
            Some(
                Action::Create(_)
                | Action::Update(_)
                | Action::UpdateStatus(_)
                | Action::Delete(_)
                | Action::Read(_),
            ) => authorize_operation(registry, inner, caller, &key_of(inner)?)?,
            _ => {
                return Err(invalid(
                    "txn",
                    "contains an operation that a transaction does not support",
                    "",
                ));
            }
        }
        // The response contains the deleted object, so a delete also needs read permission.
        if let Some(Action::Delete(_)) = &inner.action {
            let key = key_of(inner)?;
            let decision = registry.authorize(caller, &Attributes::for_object("get", &key));
            if !decision.allowed {
                return Err(forbidden(&decision.reason));
            }
        }
    }
    Ok(())
}

fn check_unique_keys(list: &[Operation]) -> DecideResult<()> {
    let mut keys = BTreeSet::new();
    for inner in list {
        let key = key_of(inner)?;
        if keys.contains(&key) {
            return Err(invalid(
                "txn",
                &format!("names {key} twice in one list"),
                "name each object once",
            ));
        }
        keys.insert(key);
    }
    Ok(())
}

fn evaluate_comparisons(registry: &Registry, compares: &[v1::Compare]) -> DecideResult<bool> {
    for compare in compares {
        let stored = registry.get(&compared_key(compare)?);
        let holds = match &compare.condition {
            Some(Condition::Exists(expected)) => stored.is_some() == *expected,
            Some(Condition::ResourceVersion(expected)) => {
                stored.map_or(0, |stored| stored.revision.0) == *expected
            }
            Some(Condition::Uid(expected)) => {
                stored.is_some_and(|stored| stored.metadata().uid == *expected)
            }
            None => {
                return Err(invalid(
                    "compare",
                    "names no condition",
                    "compare exists, resourceVersion or uid",
                ));
            }
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}

fn step(
    registry: &Registry,
    outer: &Operation,
    inner: &Operation,
    caller: &Caller,
) -> DecideResult<Step> {
    let key = key_of(inner)?;
    let stored = registry.get(&key);
    if let Some(Action::Read(_)) = &inner.action {
        return Ok(Step::Done(TxnOpResult::Read(stored.cloned())));
    }
    let context = OperationContext {
        registry,
        operation: inner,
        leader_term: outer.leader_term,
        caller,
        key,
        stored,
        in_txn: true,
    };
    context.check_preconditions()?;
    context.check_admission()?;
    control_plane::check_writer(&context)?;
    super::credentials::check(&context)?;
    Ok(match super::decide_action(&context)? {
        Verdict::Put(record, put_kind) => Step::Put(record, put_kind),
        Verdict::Remove(record) => Step::Remove(record),
        Verdict::NoChange(Outcome::Written { record, .. }) => {
            Step::Done(TxnOpResult::Written(record))
        }
        Verdict::NoChange(Outcome::Deleted { record, gone, .. }) => {
            Step::Done(TxnOpResult::Deleted { record, gone })
        }
        Verdict::NoChange(other) => return Err(other),
        Verdict::Bind { .. } | Verdict::Compact(..) | Verdict::Txn(_) => {
            return Err(invalid("txn", "cannot hold this operation", ""));
        }
    })
}

fn wrap_rejection(outcome: Outcome, index: usize, inner: &Operation) -> Outcome {
    match (outcome, key_of(inner)) {
        (Outcome::Rejected(rejection), Ok(key)) => {
            Outcome::Rejected(Rejection::InTxn { index, key, rejection: Box::new(rejection) })
        }
        (other, _) => other,
    }
}

/// Rebuilds the outcome of the first execution, as far as it is still known. Reads are executed
/// again.
fn replay_outcome(registry: &Registry, effect: &Effect, txn: &Txn) -> Outcome {
    let succeeded = effect.kind == EffectKind::Success;
    let list = if succeeded { &txn.success } else { &txn.failure };
    let results: Vec<TxnOpResult> =
        list.iter().filter_map(|inner| replay_operation(registry, effect, inner)).collect();
    let records = results.iter().filter_map(|part| match part {
        TxnOpResult::Written(record) | TxnOpResult::Deleted { record, .. } => Some(record),
        TxnOpResult::Read(record) => record.as_ref(),
    });
    // The objects may have grown since, beyond what a response holds.
    if records.map(|record| record.encoded().len()).sum::<usize>()
        > TXN_STORED_BYTES_MAX + COMMAND_BYTES_MAX
    {
        return Outcome::Rejected(Rejection::RequestExpired { floor: registry.requests().floor() });
    }
    Outcome::Txn { succeeded, revision: effect.revision, results }
}

fn replay_operation(
    registry: &Registry,
    effect: &Effect,
    inner: &Operation,
) -> Option<TxnOpResult> {
    let key = key_of(inner).ok()?;
    let stored = registry.get(&key);
    if let Some(Action::Read(_)) = &inner.action {
        return Some(TxnOpResult::Read(stored.cloned()));
    }
    let original = registry.history().at(effect.revision).find(|event| *event.key() == key);
    let untrimmed = original.and_then(|event| registry.history().untrimmed(event));
    let record = untrimmed.map(|event| event.record.clone()).or_else(|| stored.cloned());
    let record = match record {
        Some(record) => record,
        None => Arc::new(stub_record(&key, effect.revision)?),
    };
    let is_delete = matches!(inner.action, Some(Action::Delete(_)));
    let gone = original.map_or(stored.is_none(), |event| event.kind == EventKind::Deleted);
    Some(if is_delete {
        TxnOpResult::Deleted { record, gone }
    } else {
        TxnOpResult::Written(record)
    })
}

fn stub_record(key: &Key, revision: Revision) -> Option<Record> {
    let mut object = fields::empty(key.kind);
    let metadata = object.metadata_mut()?;
    metadata.name.clone_from(&key.name);
    metadata.namespace.clone_from(&key.namespace);
    metadata.resource_version = revision.0;
    Record::new(object)
}

#[cfg(test)]
mod tests;
