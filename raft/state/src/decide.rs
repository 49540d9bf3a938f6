//! Decides one operation against the current registry, without changing it. The order of the checks
//! limits what a caller can learn: authorization comes before anything about the object.

mod anti_affinity;
mod bind;
mod claims;
mod control_plane;
mod create;
mod credentials;
mod custom;
mod delete;
mod failure;
mod fields;
mod forks;
mod hibernation;
mod moves;
mod pools;
pub(super) mod qos;
mod queue;
mod replace;
mod resize;
mod restart;
mod restore;
mod txn;
mod update;

use std::sync::Arc;

use boss_proto::{
    ids::{Revision, Uid},
    key::Key,
    raft::v1::{Caller, Operation, operation::Action},
    references, v1,
};

pub(super) use self::txn::{Plan, Step};
use super::{
    credentials::revokes_own_credential,
    outcome::{Outcome, Rejection},
    position::Position,
    quota,
    rbac::Attributes,
    record::Record,
    registry::Registry,
    requests::{Effect, EffectKind, RequestKey, RequestLookup},
    services,
    version::{ApplyVersion, DELETES_IGNORE_SIZE_LIMIT},
};
use crate::bugs::{self, Bug};

/// The decision on an operation.
pub(super) enum Verdict {
    /// Nothing changes.
    NoChange(Outcome),
    /// Store the object at the next revision.
    Put(Record, PutKind),
    /// Bind the pod to its node, and with it the volumes of these claims.
    Bind { pod: Record, claims: Vec<Record> },
    /// Delete the object. The record is its final state.
    Remove(Record),
    /// Several objects change in one revision.
    Txn(txn::Plan),
    /// Compact the history up to the revision. The object is unchanged.
    Compact(Revision, Arc<Record>),
}

/// The way in which a put is reported to the caller.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PutKind {
    Written,
    MarkedForDeletion,
}

/// An operation and the context needed to decide it.
struct OperationContext<'a> {
    registry: &'a Registry,
    operation: &'a Operation,
    /// The leader term of the operation, or of its enclosing transaction.
    leader_term: Option<u64>,
    caller: &'a Caller,
    key: Key,
    stored: Option<&'a Arc<Record>>,
    /// Whether the operation is part of a transaction, whose quota is checked as a whole.
    in_txn: bool,
}

type DecideResult<T> = Result<T, Outcome>;

pub(super) fn decide(registry: &Registry, position: Position, operation: &Operation) -> Verdict {
    evaluate(registry, position, operation).unwrap_or_else(Verdict::NoChange)
}

fn evaluate(
    registry: &Registry,
    position: Position,
    operation: &Operation,
) -> DecideResult<Verdict> {
    check_leader(operation, position)?;
    let caller = operation.caller.as_ref().ok_or_else(|| invalid("caller", "is missing", ""))?;
    #[cfg(test)]
    super::testing::panic_if_requested(caller);
    // Check this before authorization and before any object: a caller with an invalid credential is
    // unauthenticated.
    registry
        .check_credential(caller.into())
        .map_err(|reason| Outcome::Rejected(Rejection::InvalidCredential(reason)))?;
    if let Some(Action::Txn(txn)) = &operation.action {
        let txn = forks::expand(registry, txn)?;
        return txn::evaluate(registry, operation, caller, &txn);
    }
    if let Some(Action::Claim(claim)) = &operation.action {
        return pools::evaluate(registry, operation, caller, claim);
    }
    let key = key_of(operation)?;
    authorize_operation(registry, operation, caller, &key)?;
    if let Some(outcome) = previous_outcome(registry, operation, caller, &key)? {
        return Ok(Verdict::NoChange(outcome));
    }
    let stored = registry.get(&key);
    let context = OperationContext {
        registry,
        operation,
        leader_term: operation.leader_term,
        caller,
        key,
        stored,
        in_txn: false,
    };
    context.check_preconditions()?;
    context.check_admission()?;
    control_plane::check_writer(&context)?;
    credentials::check(&context)?;
    let verdict = decide_action(&context)?;
    match &verdict {
        Verdict::Put(record, _) if services::has_conflict(registry, std::iter::once(record)) => {
            Err(Outcome::Readmit)
        }
        _ => Ok(verdict),
    }
}

fn decide_action(context: &OperationContext<'_>) -> DecideResult<Verdict> {
    let action =
        context.operation.action.as_ref().ok_or_else(|| invalid("action", "is missing", ""))?;
    match action {
        Action::Create(create) => create::decide(context, create),
        Action::Update(update) => update::decide(context, update),
        Action::UpdateStatus(update) => update::decide_status(context, update),
        Action::Delete(delete) => delete::decide(context, delete),
        Action::Bind(bind) => bind::decide(context, bind),
        Action::Compact(compact) => control_plane::decide_compact(context, compact),
        Action::Claim(_) => Err(invalid("action", "is not possible in a transaction", "")),
        Action::Txn(_) | Action::Read(_) => {
            Err(invalid("action", "is possible in a transaction only", ""))
        }
    }
}

/// Compares with the term of the entry, never the current term, so that a replay reaches the same
/// decision.
fn check_leader(operation: &Operation, position: Position) -> DecideResult<()> {
    match operation.leader_term {
        Some(proposed) if proposed != position.term => {
            Err(Outcome::Rejected(Rejection::StaleLeader { proposed, entry: position.term }))
        }
        _ => Ok(()),
    }
}

/// The key of the object that an operation acts on. A transaction has none, and is rejected like an
/// invalid key.
pub fn key_of(operation: &Operation) -> DecideResult<Key> {
    let key_of_object =
        |object: &Option<v1::Object>| object.as_ref().and_then(v1::Object::key).map(Key::checked);
    let parse_key = |key: &Option<v1::ObjectKey>| key.as_ref().map(Key::try_from);
    let key = match &operation.action {
        Some(Action::Create(create)) => key_of_object(&create.object),
        Some(Action::Update(update)) => key_of_object(&update.object),
        Some(Action::UpdateStatus(update)) => key_of_object(&update.object),
        Some(Action::Delete(delete)) => parse_key(&delete.key),
        Some(Action::Bind(bind)) => parse_key(&bind.pod),
        Some(Action::Claim(claim)) => parse_key(&claim.pool),
        Some(Action::Compact(_)) => Some(Ok(Key::control_plane())),
        Some(Action::Read(read)) => parse_key(&read.key),
        Some(Action::Txn(_)) | None => None,
    };
    let key = key.ok_or_else(|| invalid("object", "is missing or has no metadata", ""))?;
    key.map_err(|error| invalid(&format!("metadata.{}", error.field), &error.problem, ""))
}

fn authorize_operation(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    key: &Key,
) -> DecideResult<()> {
    let Some(attributes) = Attributes::for_operation(operation, key) else {
        return Err(invalid("action", "is missing", ""));
    };
    if let Some(Action::Create(create)) = &operation.action
        && create.object.as_ref().is_some_and(|object| revokes_own_credential(caller, object))
    {
        return Ok(());
    }
    if matches!(&operation.action, Some(Action::Delete(delete)) if delete.evict)
        && registry.apply_version() >= super::version::EVICTION_PERMISSION
        && registry.authorize(caller, &Attributes::to_evict(key)).allowed
    {
        return Ok(());
    }
    let decision = registry.authorize(caller, &attributes);
    if !decision.allowed {
        return Err(forbidden(&decision.reason));
    }
    authorize_references(registry, operation, caller, key)
}

/// Checks that the caller may access everything that the pod references, because a sandbox can
/// expose and use it.
fn authorize_references(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    key: &Key,
) -> DecideResult<()> {
    let object = match &operation.action {
        Some(Action::Create(create)) => create.object.as_ref(),
        // A resize gives the caller no access to what the pod references.
        Some(Action::Update(update)) if !operation.resize => update.object.as_ref(),
        _ => None,
    };
    // Only pods and templates have references, so other kinds skip the lookup of the stored object.
    let Some(pod) = object.filter(|object| references::spec_of(object).is_some()) else {
        return Ok(());
    };
    let stored = registry.get(key).map(|record| &*record.object);
    if registry.apply_version() >= super::version::ADMISSION_POLICIES
        && boss_proto::scheduling::is_queue_update(stored, pod)
    {
        return Ok(());
    }
    let credentials = boss_proto::credentials::newly_used(stored, pod);
    for reference in references::newly_given(stored, pod).into_iter().chain(credentials) {
        let decision = registry.authorize(caller, &Attributes::to_reference(&reference));
        if !decision.allowed && !registry.is_free_to_reference(&reference) {
            return Err(forbidden(&format!("the pod is given {reference}: {}", decision.reason)));
        }
    }
    Ok(())
}

/// The outcome of an earlier execution of the same request, if it had an effect.
fn previous_outcome(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    key: &Key,
) -> DecideResult<Option<Outcome>> {
    Ok(previous_effect(registry, operation, caller, key)?
        .map(|effect| replay_outcome(registry, &effect)))
}

/// The effect of the same request, if it had one.
fn previous_effect(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    key: &Key,
) -> DecideResult<Option<Arc<Effect>>> {
    let Some(id) = &operation.request_id else { return Ok(None) };
    if id.nonce.is_empty() {
        return Err(invalid(
            "requestId.nonce",
            "is empty",
            "send 16 random bytes, or no request id",
        ));
    }
    let is_txn = matches!(operation.action, Some(Action::Txn(_)));
    match registry.requests().lookup(RequestKey::new(caller, id), Revision(id.seen_revision)) {
        RequestLookup::New => Ok(None),
        RequestLookup::Expired => {
            Err(Outcome::Rejected(Rejection::RequestExpired { floor: registry.requests().floor() }))
        }
        RequestLookup::Done(effect) if effect.key() != *key => Err(request_id_reused()),
        RequestLookup::Done(effect)
            if is_txn != matches!(effect.kind, EffectKind::Success | EffectKind::Failure) =>
        {
            Err(request_id_reused())
        }
        RequestLookup::Done(effect) => Ok(Some(effect)),
    }
}

fn request_id_reused() -> Outcome {
    invalid("requestId", "was used for another object", "use a new ID for each call")
}

/// Rebuilds the original outcome: from the history, else from the current object, else from its
/// name and uid alone.
fn replay_outcome(registry: &Registry, effect: &Effect) -> Outcome {
    let key = effect.key();
    let history = registry.history();
    let original = history.at(effect.revision).find(|event| *event.key() == key);
    let original = original.and_then(|event| history.untrimmed(event)).map(|event| &event.record);
    let current = registry.get(&key).filter(|record| record.metadata().uid == effect.uid());
    let record = original.or(current).cloned().or_else(|| stub_record(effect));
    let Some(record) = record else {
        return Outcome::Rejected(Rejection::RequestExpired { floor: registry.requests().floor() });
    };
    let revision = effect.revision;
    match effect.kind {
        EffectKind::Written => Outcome::Written { record, revision },
        EffectKind::Marked => Outcome::Deleted { record, revision, gone: false },
        EffectKind::Deleted => Outcome::Deleted { record, revision, gone: true },
        EffectKind::Success | EffectKind::Failure => request_id_reused(),
    }
}

/// A stub for an object of which only the name and uid are known.
fn stub_record(effect: &Effect) -> Option<Arc<Record>> {
    let Key { kind, namespace, name } = effect.key();
    let mut object = fields::empty(kind);
    let metadata = object.metadata_mut()?;
    metadata.name = name;
    metadata.namespace = namespace;
    metadata.uid = effect.uid().to_owned();
    metadata.resource_version = effect.revision.0;
    Record::new(object).map(Arc::new)
}

impl<'a> OperationContext<'a> {
    /// Checks the uid and revision that the caller requires. A missing object is reported by the
    /// action.
    fn check_preconditions(&self) -> DecideResult<()> {
        let (Some(required), Some(stored)) = (&self.operation.preconditions, self.stored) else {
            return Ok(());
        };
        if self.is_create() {
            return Ok(());
        }
        if required.uid.as_ref().is_some_and(|uid| *uid != stored.metadata().uid) {
            return Err(Outcome::Rejected(Rejection::UidMismatch { current: stored.uid() }));
        }
        match required.resource_version {
            Some(revision)
                if revision != stored.revision.0 && !bugs::on(Bug::PreconditionIgnored) =>
            {
                Err(Outcome::Rejected(Rejection::Conflict { current: stored.revision }))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the inputs of admission are unchanged. Most writes of the leader's controllers
    /// skip admission, and rely on their term and their preconditions.
    fn check_admission(&self) -> DecideResult<()> {
        let was_admitted = self.registry.apply_version() >= ApplyVersion::WITH_CONTAINERS
            && self.operation.admission_epoch != 0;
        if self.leader_term.is_some() && !was_admitted {
            return Ok(());
        }
        if self.operation.admission_epoch != self.registry.admission_epoch(&self.key.namespace) {
            return Err(Outcome::Readmit);
        }
        // A revision precondition does not prove what admission saw, because the caller may have
        // guessed a future revision.
        let current = self.stored.map_or(0, |stored| stored.revision.0);
        // With `any_revision`, admission did not depend on the stored object, so a concurrent
        // change is harmless. The exception is managed fields, on which admission always depends.
        let independent = self.operation.any_revision
            && self.stored.is_none_or(|stored| stored.metadata().managed_fields.is_empty());
        if independent || self.is_create() || self.operation.admitted_revision == current {
            return Ok(());
        }
        Err(Outcome::Readmit)
    }

    /// Checks that the new object fits in the namespace's quotas.
    fn check_quota(&self, object: &v1::Object) -> DecideResult<()> {
        if self.in_txn || bugs::on(Bug::QuotaNotApplied) {
            return Ok(());
        }
        let before = self.stored.map(|stored| &*stored.object);
        let step = quota::ObjectChange { before, after: Some(object), is_enforced: true };
        self.registry
            .check_quota(&self.key.namespace, std::iter::once(step))
            .map_err(Outcome::Rejected)
    }

    fn is_create(&self) -> bool {
        matches!(self.operation.action, Some(Action::Create(_)))
    }

    fn stored(&self) -> DecideResult<&'a Arc<Record>> {
        self.stored.ok_or(Outcome::Rejected(Rejection::NotFound))
    }

    /// The verdict to store the object at the next revision.
    fn put(&self, object: v1::Object, put_kind: PutKind) -> DecideResult<Verdict> {
        Ok(Verdict::Put(self.record(object)?, put_kind))
    }

    /// The verdict to store the object as marked for deletion, even if that exceeds the size limit.
    fn put_marked(&self, object: v1::Object) -> DecideResult<Verdict> {
        if self.registry.apply_version() < DELETES_IGNORE_SIZE_LIMIT {
            return self.put(object, PutKind::MarkedForDeletion);
        }
        Ok(Verdict::Put(self.next_record(object)?, PutKind::MarkedForDeletion))
    }

    /// The verdict to delete the object. `object` is its final state.
    fn remove(&self, object: v1::Object) -> DecideResult<Verdict> {
        // No size limit: a delete always passes.
        let record = self.next_record(object)?;
        Ok(Verdict::Remove(record))
    }

    fn record(&self, object: v1::Object) -> DecideResult<Record> {
        let record = self.next_record(object)?;
        let bytes = record.encoded().len();
        let max = self.bytes_max(&record.object);
        if bytes > max {
            Err(Outcome::Rejected(Rejection::TooLarge { bytes, max }))
        } else {
            Ok(record)
        }
    }

    /// The size limit of the object. A terminating object may keep its current size, or its
    /// deletion could never finish.
    fn bytes_max(&self, object: &v1::Object) -> usize {
        let max = self.registry.limits().bytes_max_of(self.registry.apply_version(), object);
        match self.stored {
            Some(stored)
                if self.registry.apply_version() >= DELETES_IGNORE_SIZE_LIMIT
                    && stored.is_terminating() =>
            {
                max.max(stored.encoded().len())
            }
            _ => max,
        }
    }

    fn next_record(&self, mut object: v1::Object) -> DecideResult<Record> {
        if let Some(metadata) = object.metadata_mut() {
            metadata.resource_version = self.registry.revision().next().0;
        }
        Record::new(object).ok_or_else(|| invalid("object", "is empty", ""))
    }

    /// The verdict for a write that changes nothing: it returns the stored object.
    fn unchanged(stored: &Arc<Record>) -> Verdict {
        Verdict::NoChange(Outcome::Written { record: stored.clone(), revision: stored.revision })
    }

    /// Whether the operation comes from one of the leader's own loops.
    fn is_from_leader(&self) -> bool {
        self.leader_term.is_some() && self.caller_is_in(super::rbac::SERVERS_GROUP)
    }

    fn caller_is_in(&self, group: &str) -> bool {
        self.caller.groups.iter().any(|other| other == group)
    }
}

fn invalid(field: &str, problem: &str, hint: &str) -> Outcome {
    Outcome::Rejected(Rejection::invalid(field, problem, hint))
}

fn forbidden(reason: &str) -> Outcome {
    Outcome::Rejected(Rejection::Forbidden { reason: reason.to_owned() })
}

fn uid_mismatch(stored: &Record) -> Outcome {
    Outcome::Rejected(Rejection::UidMismatch { current: Uid::new(&*stored.metadata().uid) })
}

#[cfg(test)]
mod tests;
