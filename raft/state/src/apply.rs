//! Applies one command: each operation is decided separately and then committed. This is the only
//! place that advances the revision, the time, the history and the request ids. The rules for
//! objects are in `decide`.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use boss_proto::{
    ids::Revision,
    kind::Kind,
    raft::v1::{Command, Operation},
};

use super::{
    decide::{Plan, PutKind, Step, Verdict, decide},
    history::{Event, EventId, EventKind},
    outcome::{Outcome, Rejection, TxnOpResult},
    position::Position,
    rbac,
    record::Record,
    registry::{Change, State, View},
    requests::{Effect, EffectKind, RequestKey},
    version::ApplyVersion,
};
use crate::bugs::{self, Bug};

/// The result of applying a command.
#[derive(Debug, Clone, Default)]
pub struct Applied {
    /// One outcome per operation, in order.
    pub outcomes: Vec<Outcome>,
    /// The changes to write to the state store, in order.
    pub changes: Vec<Change>,
}

/// Applies the command at the given log position. Deterministic: the result depends only on the state,
/// the position and the command. The first command with a newer apply version is itself applied
/// under that version.
pub fn apply(state: &mut State, position: Position, command: &Command) -> Applied {
    let mut changes = Vec::new();
    let outcomes = apply_next(state, position, command, &mut changes);
    Applied { outcomes, changes }
}

/// Like `apply`, but appends the changes to those of earlier commands.
pub fn apply_next(
    state: &mut State,
    position: Position,
    command: &Command,
    changes: &mut Vec<Change>,
) -> Vec<Outcome> {
    let version = ApplyVersion::from_number(command.format);
    state.registry.apply_version = state.registry.apply_version.max(version);
    state.registry.time_ms = state.registry.time_ms.max(command.proposed_at_ms);
    state.registry.proposed_at_ms = command.proposed_at_ms;
    let changes_before = changes.len();
    let outcomes = command
        .operations
        .iter()
        .map(|operation| apply_one(state, position, operation, changes))
        .collect();
    state.registry.evict_decoded_pods(changes.len() - changes_before);
    state.registry.evict(changes);
    state.registry.applied = position;
    outcomes
}

/// Returns the outcomes that the command would have at this view, without changing anything.
#[must_use]
pub fn preview(view: &View, term: u64, command: &Command) -> Vec<Outcome> {
    let position = Position { term, index: view.applied_index() + 1 };
    apply(&mut view.to_state(), position, command).outcomes
}

fn apply_one(
    state: &mut State,
    position: Position,
    operation: &Operation,
    changes: &mut Vec<Change>,
) -> Outcome {
    // Deciding only reads the state, so a panic in it leaves nothing half done.
    let registry = &state.registry;
    let Ok(verdict) = catch_unwind(AssertUnwindSafe(|| decide(registry, position, operation)))
    else {
        state.count_panic();
        return Outcome::Rejected(Rejection::Internal);
    };
    let revision = state.registry.revision.next();
    match verdict {
        Verdict::NoChange(outcome) => outcome,
        Verdict::Put(record, put_kind) => {
            let record = Arc::new(record);
            commit(state, &record, Presence::Exists, changes);
            record_write_effect(
                state,
                operation,
                &record,
                effect_kind(Presence::Exists, put_kind),
                changes,
            );
            match put_kind {
                PutKind::Written => Outcome::Written { record, revision },
                PutKind::MarkedForDeletion => Outcome::Deleted { record, revision, gone: false },
            }
        }
        Verdict::Bind { pod, claims } => {
            let exists = Presence::Exists;
            claims.into_iter().for_each(|claim| commit(state, &Arc::new(claim), exists, changes));
            let record = Arc::new(pod);
            commit(state, &record, exists, changes);
            record_write_effect(state, operation, &record, EffectKind::Written, changes);
            Outcome::Written { record, revision }
        }
        Verdict::Compact(up_to, record) => {
            state.registry.compact(up_to, changes);
            Outcome::Written { record, revision: up_to }
        }
        Verdict::Remove(record) => {
            let record = Arc::new(record);
            commit(state, &record, Presence::Deleted, changes);
            record_write_effect(state, operation, &record, EffectKind::Deleted, changes);
            Outcome::Deleted { record, revision, gone: true }
        }
        Verdict::Txn(plan) => apply_txn(state, operation, plan, changes),
    }
}

/// Commits a transaction in one revision. Readers see all of it or nothing, because views are
/// published only between entries.
fn apply_txn(
    state: &mut State,
    operation: &Operation,
    plan: Plan,
    changes: &mut Vec<Change>,
) -> Outcome {
    let before = state.registry.revision;
    let step_count = if bugs::on(Bug::HalfTxn) { 1 } else { plan.steps.len() };
    let steps = plan.steps.into_iter().take(step_count).map(|step| match step {
        Step::Done(part) => part,
        Step::Put(record, put_kind) => {
            let record = Arc::new(record);
            commit(state, &record, Presence::Exists, changes);
            match put_kind {
                PutKind::Written => TxnOpResult::Written(record),
                PutKind::MarkedForDeletion => TxnOpResult::Deleted { record, gone: false },
            }
        }
        Step::Remove(record) => {
            let record = Arc::new(record);
            commit(state, &record, Presence::Deleted, changes);
            TxnOpResult::Deleted { record, gone: true }
        }
    });
    let results: Vec<TxnOpResult> = steps.collect();
    let revision = state.registry.revision;
    if revision > before {
        let kind = if plan.succeeded { EffectKind::Success } else { EffectKind::Failure };
        let time_ms = state.registry.time_ms;
        record_effect(
            state,
            operation,
            Effect::new(&plan.key, "", revision, kind, time_ms),
            changes,
        );
    }
    Outcome::Txn { succeeded: plan.succeeded, revision, results }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Exists,
    Deleted,
}

fn commit(state: &mut State, record: &Arc<Record>, presence: Presence, changes: &mut Vec<Change>) {
    let registry = &mut state.registry;
    registry.revision = record.revision;
    // Keep a changed pod decoded, because controllers are about to read it.
    let for_storage = |record: &Arc<Record>| {
        if record.kind() == Kind::Pod { record.clone() } else { record.to_encoded_only() }
    };
    let stored = for_storage(record);
    let exists = presence == Presence::Exists;
    let previous = registry.replace_object(&record.key, exists.then(|| (record, stored.clone())));
    let current = exists.then_some(&**record);
    registry.change_rules(previous.as_deref(), current);
    registry.record_owner_change(previous.as_deref(), current, record.revision);
    changes.push(if exists {
        Change::Object(stored.clone())
    } else {
        Change::Deleted(record.key.clone())
    });
    advance_epoch(state, record, presence, changes);
    let kind = match (&previous, presence) {
        (_, Presence::Deleted) => EventKind::Deleted,
        (None, Presence::Exists) => EventKind::Added,
        (Some(_), Presence::Exists) => EventKind::Modified,
    };
    let time_ms = state.registry.time_ms;
    let EventId { revision, ordinal } = state.registry.history().next_id(record.revision);
    // Deciding the next write decodes the stored record, which then stays decoded. The history
    // therefore gets its own copies of modified objects, or it would keep every version of a
    // frequently written object decoded.
    let event_record = if kind == EventKind::Modified { for_storage(record) } else { stored };
    let previous = previous.as_ref().map(for_storage);
    let event = Event { revision, ordinal, kind, record: event_record, previous, time_ms };
    changes.push(Change::Event(state.registry.put_new_event(event)));
}

fn effect_kind(presence: Presence, put_kind: PutKind) -> EffectKind {
    match (presence, put_kind) {
        (Presence::Deleted, _) => EffectKind::Deleted,
        (Presence::Exists, PutKind::MarkedForDeletion) => EffectKind::Marked,
        (Presence::Exists, PutKind::Written) => EffectKind::Written,
    }
}

/// Advances the admission epoch. RBAC objects, policies and their parameters, LimitRanges and
/// Namespaces affect the admission of other objects, so a write admitted before their change is
/// admitted again.
fn advance_epoch(
    state: &mut State,
    record: &Record,
    presence: Presence,
    changes: &mut Vec<Change>,
) {
    let (namespace, revision) = match record.kind() {
        Kind::Namespace => {
            (record.key.name.clone(), (presence == Presence::Exists).then_some(record.revision))
        }
        // The namespace is empty for a cluster-scoped object.
        Kind::LimitRange | Kind::AdmissionPolicy => {
            (record.key.namespace.clone(), Some(record.revision))
        }
        Kind::MutatingWebhookConfiguration
        | Kind::ValidatingAdmissionPolicy
        | Kind::ValidatingAdmissionPolicyBinding
        | Kind::ValidatingWebhookConfiguration => (String::new(), Some(record.revision)),
        Kind::ConfigMap => match state.registry.params_scope(&record.key) {
            Some(namespace) => (namespace.to_owned(), Some(record.revision)),
            None => return,
        },
        kind if kind == Kind::CRD => (String::new(), Some(record.revision)),
        kind if rbac::is_rbac(kind) => (record.key.namespace.clone(), Some(record.revision)),
        _ => return,
    };
    state.registry.put_epoch(&namespace, revision);
    changes.push(Change::Epoch { namespace, revision });
}

fn record_write_effect(
    state: &mut State,
    operation: &Operation,
    record: &Record,
    kind: EffectKind,
    changes: &mut Vec<Change>,
) {
    // Most of the leader's own writes have no request id, so skip the cost of building an effect.
    if operation.request_id.is_none() {
        return;
    }
    let revision = Revision(record.revision.0);
    let time_ms = state.registry.time_ms;
    let effect = Effect::new(&record.key, &record.metadata().uid, revision, kind, time_ms);
    record_effect(state, operation, effect, changes);
}

fn record_effect(
    state: &mut State,
    operation: &Operation,
    effect: Effect,
    changes: &mut Vec<Change>,
) {
    let (Some(caller), Some(id)) = (&operation.caller, &operation.request_id) else { return };
    let effect = Arc::new(effect);
    let key = RequestKey::new(caller, id);
    state.registry.put_request(key, effect.clone());
    changes.push(Change::Request(key, effect));
}

#[cfg(test)]
mod tests;
