//! Validates owner references. The garbage collector deletes an object whose owners are all gone, so
//! changing an object's owners can delete it.

use std::collections::BTreeSet;

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{Object, OwnerReference},
};
use boss_raft_state::{ApplyVersion, rbac::Attributes};
use boss_server_access::error::Refusal;

use super::{AdmissionContext, built_in, checks::Report};

/// Checks new references only. Those that the stored object already has are accepted.
pub(super) fn check(
    context: &AdmissionContext<'_>,
    stored: Option<&Object>,
    object: &Object,
    report: &mut Report,
) -> Result<(), Refusal> {
    let (Some(key), Some(metadata)) = (object.key(), object.metadata()) else { return Ok(()) };
    let before =
        stored.and_then(Object::metadata).map_or(&[][..], |metadata| &metadata.owner_references);
    built_in::check_owners(&key, !metadata.owner_references.is_empty(), report);
    if stored.is_some() {
        check_owner_change(context, &key, before, &metadata.owner_references)?;
    }
    // As in Kubernetes, references to deleted owners are accepted, but only beside a live one.
    let has_live_owner = metadata.owner_references.iter().any(|owner| exists(context, &key, owner));
    for (index, owner) in
        metadata.owner_references.iter().enumerate().filter(|(_, owner)| !before.contains(owner))
    {
        let field = format!("metadata.ownerReferences[{index}]");
        let Some(kind) = context.view.catalog().owner_kind(&owner.kind) else {
            report.add(
                format!("{field}.kind"),
                "is not a kind of this cluster",
                "create its CustomResourceDefinition first",
            );
            continue;
        };
        let Some(owner_key) = owner_key_of(&key, kind, owner) else {
            // The collector ignores such a reference. That of an older server would delete the object.
            if context.view.apply_version() < ApplyVersion::WITH_STORAGE_LEDGER {
                let feature = "a namespaced owner of a cluster-scoped object".to_owned();
                return Err(Refusal::NotYetSupported { feature });
            }
            continue;
        };
        let was_owner = before.iter().any(|other| other.uid == owner.uid);
        if !has_live_owner && !was_owner {
            let problem = format!("{owner_key} with this uid does not exist");
            report.add(
                format!("{field}.uid"),
                problem,
                "an owner must be in the same namespace, or cluster-scoped",
            );
        }
        if owner_key.kind == Kind::SandboxPool && !was_owner && !context.is_server() {
            let problem = "is SandboxPool: a pool can only own pods that it created";
            report.add(format!("{field}.kind"), problem, "remove the reference");
        }
        if owner.block_owner_deletion {
            // Blocking the owner's deletion requires a permission on the owner.
            context.authorize(
                &Attributes::for_object("update", &owner_key).with_subresource("finalizers"),
            )?;
        }
    }
    Ok(())
}

fn exists(context: &AdmissionContext<'_>, dependent: &Key, owner: &OwnerReference) -> bool {
    let kind = context.view.catalog().owner_kind(&owner.kind);
    let key = kind.and_then(|kind| owner_key_of(dependent, kind, owner));
    let record = key.and_then(|key| context.view.get(&key));
    record.is_some_and(|record| record.metadata().uid == owner.uid)
}

/// Rejects a change of owners unless the caller may delete the object. Removing all owners is
/// allowed, because the object is then never collected; removing only some may delete it sooner.
fn check_owner_change(
    context: &AdmissionContext<'_>,
    key: &Key,
    before: &[OwnerReference],
    after: &[OwnerReference],
) -> Result<(), Refusal> {
    if after.is_empty() || owner_ids(before) == owner_ids(after) {
        return Ok(());
    }
    let decision = context.view.authorize(context.caller, &Attributes::for_object("delete", key));
    if decision.allowed {
        return Ok(());
    }
    Err(Refusal::Forbidden {
        reason: format!("changing the owners could delete the object: {}", decision.reason),
    })
}

/// Returns the kind, name and uid of each owner, ignoring the flags of the references.
fn owner_ids(owners: &[OwnerReference]) -> BTreeSet<[&str; 3]> {
    owners.iter().map(|owner| [&*owner.kind, &*owner.name, &*owner.uid]).collect()
}

/// Returns the owner's key, in the object's namespace or cluster-scoped. Returns `None` for a
/// namespaced owner of a cluster-scoped object.
fn owner_key_of(object: &Key, kind: Kind, owner: &OwnerReference) -> Option<Key> {
    match (kind.is_namespaced(), object.namespace.is_empty()) {
        (true, true) => None,
        (true, false) => Some(Key::new(kind, &*object.namespace, &*owner.name)),
        (false, _) => Some(Key::cluster(kind, &*owner.name)),
    }
}
