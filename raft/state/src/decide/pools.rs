//! Decides a claim on a SandboxPool: hands over a ready pod, or creates a new one if there is none.

use std::sync::Arc;

use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    object::Resource,
    pools::{CLAIM_ANNOTATION, TEMPLATE_LABEL, WARM},
    raft::v1::{Caller, Claim, Create, Operation},
    references,
    v1::{self, Pod, SandboxPool, object::Body},
};

use super::{
    DecideResult, OperationContext, PutKind, Verdict, create, fields, forbidden, invalid, key_of,
    replay_outcome, request_id_reused,
};
use crate::{
    bugs::{self, Bug},
    outcome::{Outcome, Rejection},
    pools,
    rbac::Attributes,
    record::Record,
    registry::Registry,
    requests::{EffectKind, RequestKey, RequestLookup},
};

pub(super) fn evaluate(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    claim: &Claim,
) -> DecideResult<Verdict> {
    let key = key_of(operation)?;
    for attributes in Attributes::to_claim(&key) {
        let decision = registry.authorize(caller, &attributes);
        if !decision.allowed {
            return Err(forbidden(&decision.reason));
        }
    }
    if let Some(outcome) = previous_outcome(registry, operation, caller, &key)? {
        return Ok(Verdict::NoChange(outcome));
    }
    let pool = registry.get(&key).filter(|pool| !pool.is_terminating());
    let pool = pool.ok_or(Outcome::Rejected(Rejection::NotFound))?;
    // Admission has authorized the pod's references. Any change of those permissions advances the
    // admission epoch.
    let is_current = operation.admission_epoch == registry.admission_epoch(&key.namespace)
        && pool.metadata().uid == claim.pool_uid
        && pool.metadata().generation == claim.pool_generation;
    let desired = claim.pod.as_ref().filter(|_| is_current).ok_or(Outcome::Readmit)?;
    check_max(registry, pool)?;
    let context = |key: Key| OperationContext {
        registry,
        operation,
        leader_term: operation.leader_term,
        caller,
        stored: registry.get(&key),
        key,
        in_txn: false,
    };
    let is_reporting = |pod: &Record| {
        let node = references::spec_of(&pod.object).map(|spec| &spec.node_name);
        node.is_some_and(|node| !claim.silent_nodes.contains(node))
    };
    let is_claimable = |pod: &&Arc<Record>| pools::is_warm(registry, pod) && is_reporting(pod);
    match pools::pods_of_template(registry, pool, &claim.template_hash).find(is_claimable) {
        Some(warm) => {
            let desired =
                Pod::from_object(desired).ok_or_else(|| invalid("pod", "is no pod", ""))?;
            context(warm.key.clone()).put(claimed_pod(warm, desired.clone()), PutKind::Written)
        }
        None => {
            let key = desired.key().ok_or_else(|| invalid("pod", "has no metadata", ""))?;
            let context = context(key);
            if context.stored.is_some() {
                // The generated name is taken. The next admission generates another one.
                return Err(Outcome::Readmit);
            }
            create::decide(&context, &Create { object: Some(desired.clone()) })
        }
    }
}

/// The outcome of an earlier execution of the same claim.
fn previous_outcome(
    registry: &Registry,
    operation: &Operation,
    caller: &Caller,
    pool: &Key,
) -> DecideResult<Option<Outcome>> {
    let Some(id) = &operation.request_id else { return Ok(None) };
    match registry.requests().lookup(RequestKey::new(caller, id), Revision(id.seen_revision)) {
        RequestLookup::New => Ok(None),
        RequestLookup::Expired => {
            Err(Outcome::Rejected(Rejection::RequestExpired { floor: registry.requests().floor() }))
        }
        RequestLookup::Done(effect) => {
            let key = effect.key();
            let is_claim = matches!(effect.kind, EffectKind::Written)
                && key.kind == Kind::Pod
                && key.namespace == pool.namespace;
            if is_claim {
                Ok(Some(replay_outcome(registry, &effect)))
            } else {
                Err(request_id_reused())
            }
        }
    }
}

fn check_max(registry: &Registry, pool: &Record) -> DecideResult<()> {
    let spec = SandboxPool::from_object(&pool.object).and_then(|pool| pool.spec.as_ref());
    let max = spec.map_or(0, |spec| spec.max);
    if max == 0 || pools::count_claimed(registry, &pool.key) < max as usize {
        return Ok(());
    }
    Err(Outcome::Rejected(Rejection::PoolExhausted { max }))
}

/// Applies the claim's settings to a warm pod. Its name, uid, node and status are unchanged.
fn claimed_pod(warm: &Record, desired: Pod) -> v1::Object {
    let mut object = warm.object.clone();
    let Some(Body::Pod(pod)) = &mut object.body else { return object };
    let before = pod.spec.clone();
    if let (Some(source), Some(target)) = (&desired.spec, &mut pod.spec) {
        pools::copy_claimable(source, target);
    }
    let is_changed = pod.spec != before;
    let requested = desired.metadata.unwrap_or_default();
    let metadata = pod.metadata.get_or_insert_default();
    metadata.labels.extend(requested.labels);
    metadata.annotations.extend(requested.annotations);
    if !bugs::on(Bug::ClaimedPodStaysInPool) {
        metadata.labels.remove(TEMPLATE_LABEL);
        metadata.owner_references = requested.owner_references;
    }
    fields::keep_owned_metadata(warm.metadata(), metadata);
    metadata.annotations.insert(CLAIM_ANNOTATION.to_owned(), WARM.to_owned());
    metadata.generation = metadata.generation.saturating_add(u32::from(is_changed));
    object
}
