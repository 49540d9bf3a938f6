//! Decides a deletion: immediate if nothing has to happen first, and otherwise by setting the
//! deletion timestamp.

use std::sync::Arc;

use boss_proto::{
    claims::PROTECTION_FINALIZER,
    ids::Uid,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    raft::v1::Delete,
    v1::{self, object::Body},
};

use super::{DecideResult, OperationContext, Verdict, failure, fields, forbidden, invalid};
use crate::{
    annotations, disruption,
    feasible::claims::only_copy,
    finalizers,
    outcome::Outcome,
    rbac::SERVERS_GROUP,
    record::Record,
    registry::Registry,
    version::{ApplyVersion, STORED_CLAIM_PROTECTION},
};

pub(super) fn decide(context: &OperationContext<'_>, delete: &Delete) -> DecideResult<Verdict> {
    let stored = context.stored()?;
    if delete.absence_proven {
        check_absence_proof(context, stored)?;
    }
    let mut object = stored.object.clone();
    if delete.evict && context.registry.apply_version() >= ApplyVersion::WITH_DISRUPTION_BUDGETS {
        evict(context, stored, &mut object)?;
    }
    mark_for_deletion(context, delete, &mut object);
    failure::derive(context.registry, &mut object);
    if can_be_removed(context.registry, &object) {
        return context.remove(object);
    }
    if object == *stored.object {
        let record = stored.clone();
        return Ok(Verdict::NoChange(Outcome::Deleted {
            revision: record.revision,
            record,
            gone: false,
        }));
    }
    context.put_marked(object)
}

/// Checks the pod's disruption budgets, and records why it is deleted.
fn evict(
    context: &OperationContext<'_>,
    stored: &Record,
    object: &mut v1::Object,
) -> DecideResult<()> {
    let Some(Body::Pod(pod)) = object.body.as_mut() else {
        return Err(invalid("evict", "is for pods", "delete the object"));
    };
    // All operations of a transaction see the same initial state, so two evictions could both use
    // the last allowed disruption.
    if context.in_txn {
        return Err(invalid(
            "evict",
            "is not possible in a transaction",
            "evict each pod by itself",
        ));
    }
    disruption::check_eviction(context.registry, stored).map_err(Outcome::Rejected)?;
    if !stored.is_terminating() && !PodPhase::of(pod).is_terminal() {
        let conditions = &mut pod.status.get_or_insert_default().conditions;
        conditions.retain(|condition| condition.r#type != "DisruptionTarget");
        conditions.push(v1::Condition {
            r#type: "DisruptionTarget".to_owned(),
            status: "True".to_owned(),
            reason: "EvictionByEvictionAPI".to_owned(),
            message: "the pod was evicted".to_owned(),
            last_transition_time: Some(fields::timestamp(context.registry.object_time_ms())),
            observed_generation: 0,
        });
    }
    Ok(())
}

/// Validates `absenceProven`, which confirms that a terminating pod's sandbox, or a claim's volume,
/// has been removed from its node. Only that node's agent or a server may confirm this.
fn check_absence_proof(context: &OperationContext<'_>, stored: &Arc<Record>) -> DecideResult<()> {
    let Some(node) = stored.assigned_node() else {
        return Err(invalid("absenceProven", "is for pods that are bound to a node", ""));
    };
    let agent = format!("system:node:{node}");
    if context.caller.username != agent && !context.caller_is_in(SERVERS_GROUP) {
        return Err(forbidden(&format!(
            "only {agent} may confirm that the object is removed from its node"
        )));
    }
    let has_uid_precondition =
        context.operation.preconditions.as_ref().is_some_and(|required| required.uid.is_some());
    if !has_uid_precondition {
        return Err(invalid("preconditions.uid", "is missing", "set it to the UID of the pod"));
    }
    if !stored.is_terminating() {
        return Err(invalid("absenceProven", "the object is not being deleted", ""));
    }
    if let Some(pod) = context.registry.pods_using(stored).next() {
        let problem = format!("pod {} still has the files", pod.key.name);
        return Err(invalid("absenceProven", &problem, "remove them after the pod"));
    }
    Ok(())
}

/// Marks the object for deletion.
fn mark_for_deletion(context: &OperationContext<'_>, delete: &Delete, object: &mut v1::Object) {
    let is_pod = context.key.kind == Kind::Pod;
    let finalizer = propagation_finalizer(context.registry, delete, object);
    protect_claim(context, object);
    if let Some(metadata) = object.metadata_mut() {
        if let Some(finalizer) = finalizer {
            // The latest propagation policy replaces an earlier one.
            metadata
                .finalizers
                .retain(|other| ![finalizers::FOREGROUND, finalizers::ORPHAN].contains(&&**other));
            metadata.finalizers.push(finalizer.to_owned());
        }
        if metadata.deletion_timestamp.is_none() {
            // Operators that watch only the generation must still run their finalizers.
            if context.key.kind.is_custom() && !metadata.finalizers.is_empty() {
                metadata.generation = metadata.generation.saturating_add(1);
            }
            metadata.deletion_timestamp =
                Some(fields::timestamp(context.registry.object_time_ms()));
        }
        if delete.absence_proven {
            metadata.annotations.insert(annotations::ABSENCE_PROVEN.to_owned(), "true".to_owned());
        }
        if let Some(seconds) =
            delete.grace_period_seconds.filter(|_| is_pod && !delete.absence_proven)
        {
            shorten_grace(metadata, seconds);
        }
    }
    // Record the reclaim policy now, because the agent may reclaim the volume before the controller
    // has seen a new StorageClass.
    if let Some(Body::PersistentVolumeClaim(claim)) = object.body.as_mut() {
        context.registry.complete_claim_status(claim);
    }
    if let Some(Body::Namespace(namespace)) = object.body.as_mut() {
        "Terminating".clone_into(&mut namespace.status.get_or_insert_default().phase);
    }
}

/// A node holds back the deletion only of its own claims, and only for its own pods. The claim's
/// controller has to do that if a snapshot has the files, and for pods in the bucket.
fn protect_claim(context: &OperationContext<'_>, object: &mut v1::Object) {
    let Some(Body::PersistentVolumeClaim(claim)) = object.body.as_mut() else { return };
    let registry = context.registry;
    let is_needed = || {
        registry.apply_version() >= ApplyVersion::WITH_USED_CLAIM_PROTECTION
            && registry.get(&context.key).is_some_and(|record| registry.is_claim_needed(record))
    };
    let is_stored = registry.apply_version() >= STORED_CLAIM_PROTECTION
        && only_copy(claim).is_some()
        && claim.status.iter().all(|status| status.node_name.is_empty());
    let metadata = claim.metadata.get_or_insert_default();
    if metadata.deletion_timestamp.is_none()
        && (is_stored || is_needed())
        && !metadata.finalizers.iter().any(|name| name == PROTECTION_FINALIZER)
    {
        metadata.finalizers.push(PROTECTION_FINALIZER.to_owned());
    }
}

/// The finalizer for the propagation policy, or `None` if the object has no dependents.
fn propagation_finalizer(
    registry: &Registry,
    delete: &Delete,
    object: &v1::Object,
) -> Option<&'static str> {
    let finalizer = match delete.propagation() {
        v1::Propagation::Background => return None,
        v1::Propagation::Foreground => finalizers::FOREGROUND,
        v1::Propagation::Orphan => finalizers::ORPHAN,
    };
    let uid = Uid::new(&*object.metadata()?.uid);
    registry.owners().dependents(&uid).next().map(|_| finalizer)
}

/// A later delete may shorten the grace period, but never extend it.
fn shorten_grace(metadata: &mut v1::ObjectMeta, seconds: u32) {
    let current = metadata
        .annotations
        .get(annotations::DELETION_GRACE_PERIOD)
        .and_then(|text| text.parse::<u32>().ok());
    if current.is_none_or(|before| seconds < before) {
        metadata
            .annotations
            .insert(annotations::DELETION_GRACE_PERIOD.to_owned(), seconds.to_string());
    }
}

/// Whether a terminating object has nothing left to wait for.
pub(super) fn can_be_removed(registry: &Registry, object: &v1::Object) -> bool {
    let Some(metadata) = object.metadata() else { return true };
    if !metadata.finalizers.is_empty() {
        return false;
    }
    match &object.body {
        Some(Body::Namespace(_)) => registry.namespace_is_empty(&metadata.name),
        Some(Body::Custom(_)) if object.kind() == Some(Kind::CRD) => {
            !super::custom::has_objects(registry, &metadata.name)
        }
        Some(Body::Pod(pod)) => {
            let node = pod.spec.as_ref().map_or("", |spec| &spec.node_name);
            is_cleaned_up(registry, metadata, node)
        }
        Some(Body::PersistentVolumeClaim(claim)) => {
            let node = claim.status.as_ref().map_or("", |status| &status.node_name);
            is_cleaned_up(registry, metadata, node)
        }
        _ => true,
    }
}

/// Whether the object's resources on its node were cleaned up, or that node was deleted.
fn is_cleaned_up(registry: &Registry, metadata: &v1::ObjectMeta, node: &str) -> bool {
    node.is_empty()
        || metadata.annotations.contains_key(annotations::ABSENCE_PROVEN)
        || registry.get(&Key::cluster(Kind::Node, node)).is_none()
}
