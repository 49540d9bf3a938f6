//! Recreating a pod under its name. One operation removes the old pod and creates the new one, so that no crash or refusal in
//! between can lose both.

use super::{
    Case, Refused, Verdict, invalid,
    txn::{Plan, Step},
};
use crate::state::{rbac::SERVERS_GROUP, record::Record, version::POD_LIFETIMES};

/// Whether a create is a server's, and names the stored pod, as it is now, in its preconditions.
pub(super) fn is_asked(case: &Case<'_>, stored: &Record) -> bool {
    let names_it = case.operation.preconditions.as_ref().is_some_and(|wanted| {
        wanted.uid.as_ref() == Some(&stored.metadata().uid)
            && wanted.resource_version == Some(stored.revision.0)
    });
    names_it
        && case.registry.apply_version() >= POD_LIFETIMES
        && case.leader_term.is_some()
        && case.caller_is_in(SERVERS_GROUP)
        && stored.pod().is_some()
        && !stored.is_terminating()
}

/// Puts the removal of the stored pod before the verdict of a create. Each gets a revision of its own, as watchers expect of one key.
pub(super) fn decide(case: &Case<'_>, stored: &Record, created: Verdict) -> Refused<Verdict> {
    let Verdict::Put(new, answer) = created else { return Ok(created) };
    let old = case.next_record(stored.object.clone())?;
    let mut object = new.object.clone();
    if let Some(metadata) = object.metadata_mut() {
        metadata.resource_version = old.revision.next().0;
    }
    let new = Record::new(object).ok_or_else(|| invalid("object", "is empty", ""))?;
    let steps = vec![Step::Remove(old), Step::Put(new, answer)];
    Ok(Verdict::Txn(Plan { succeeded: true, steps, key: case.key.clone() }))
}
