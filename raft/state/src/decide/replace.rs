//! Recreates a pod under the same name. One operation removes the old pod and creates the new one,
//! so that a crash or rejection in between cannot lose both.

use boss_proto::{hibernation, v1::object::Body};

use super::{
    DecideResult, OperationContext, Verdict, invalid, moves,
    txn::{Plan, Step},
};
use crate::{rbac::SERVERS_GROUP, record::Record, version::POD_LIFETIMES};

/// Whether a create is a replacement: it comes from a server, and its preconditions name the
/// current stored pod.
pub(super) fn is_requested(context: &OperationContext<'_>, stored: &Record) -> bool {
    let matches_stored = context.operation.preconditions.as_ref().is_some_and(|required| {
        required.uid.as_ref() == Some(&stored.metadata().uid)
            && required.resource_version == Some(stored.revision.0)
    });
    matches_stored
        && context.registry.apply_version() >= POD_LIFETIMES
        && context.leader_term.is_some()
        && context.caller_is_in(SERVERS_GROUP)
        && stored.pod().is_some()
        && !stored.is_terminating()
}

/// Prepends the removal of the stored pod to the verdict of a create. The removal gets its
/// own revision, as watchers expect for one key.
pub(super) fn decide(
    context: &OperationContext<'_>,
    stored: &Record,
    created: Verdict,
) -> DecideResult<Verdict> {
    let Verdict::Put(new, put_kind) = created else { return Ok(created) };
    let mut old = stored.object.clone();
    let is_restored = new.pod().and_then(hibernation::restored_from).is_some();
    if let Some(Body::Pod(pod)) = old.body.as_mut().filter(|_| is_restored) {
        // This tells watchers that the sandbox goes on in the next pod.
        super::restore::set_restoring(context.registry, pod, true);
    }
    let old = context.next_record(old)?;
    let revision = old.revision.next();
    let mut steps = vec![Step::Remove(old)];
    for mut object in moves::decide(context, stored, &new)? {
        if let Some(metadata) = object.metadata_mut() {
            metadata.resource_version = revision.0;
        }
        let record = Record::new(object).ok_or_else(|| invalid("object", "is empty", ""))?;
        steps.push(Step::Put(record, put_kind));
    }
    Ok(Verdict::Txn(Plan { succeeded: true, steps, key: context.key.clone() }))
}
