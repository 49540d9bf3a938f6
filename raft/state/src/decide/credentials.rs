//! Invariants of keys, Revocations and Secrets that apply enforces regardless of admission,
//! including who may write them.

use boss_proto::{
    kind::Kind,
    object::Resource,
    raft::v1::operation::Action,
    v1::{Object, Revocation, Secret},
};

use super::{DecideResult, OperationContext, fields, forbidden, invalid};
use crate::credentials::Target;

/// Checks the invariants that hold for every write of these kinds.
pub(super) fn check(context: &OperationContext<'_>) -> DecideResult<()> {
    let object = match &context.operation.action {
        Some(Action::Create(create)) => create.object.as_ref(),
        Some(Action::Update(update)) => update.object.as_ref(),
        _ => None,
    };
    match context.key.kind {
        Kind::SigningKey | Kind::SealingKey => check_writer(context, object),
        Kind::Revocation => object
            .and_then(Revocation::from_object)
            .map_or(Ok(()), |revocation| check_revocation(context, revocation)),
        Kind::Secret => object.and_then(Secret::from_object).map_or(Ok(()), check_sealed),
        _ => Ok(()),
    }
}

/// Only the leader writes keys. Other callers may request a rotation with an annotation, and may
/// delete a signing key.
fn check_writer(context: &OperationContext<'_>, object: Option<&Object>) -> DecideResult<()> {
    if context.leader_term.is_some() {
        return Ok(());
    }
    let allowed = match (&context.operation.action, object, context.stored) {
        (Some(Action::Update(_)), Some(object), Some(stored)) => {
            let mut object = object.clone();
            object.fill_type_meta();
            let metadata = object.metadata().cloned().unwrap_or_default();
            fields::same_spec(&mut object, &stored.object)
                && metadata.finalizers == stored.metadata().finalizers
                && metadata.owner_references == stored.metadata().owner_references
        }
        (Some(Action::Delete(_)), ..) => context.key.kind == Kind::SigningKey,
        _ => false,
    };
    if allowed {
        return Ok(());
    }
    Err(forbidden(&format!(
        "{} are written by the servers only; annotations ask for a rotation",
        context.key.kind.plural()
    )))
}

/// Requires the name to be derived from the target, so that each target has one Revocation.
/// Otherwise deleting one of two would lift both.
fn check_revocation(context: &OperationContext<'_>, revocation: &Revocation) -> DecideResult<()> {
    let target = revocation.spec.as_ref().and_then(Target::from_spec);
    let target = target.ok_or_else(|| {
        invalid("spec", "must name exactly one token, certificate or subject", "")
    })?;
    let name = target.revocation_name();
    if context.key.name != name {
        return Err(invalid("metadata.name", &format!("must be {name} for what is revoked"), ""));
    }
    if context.stored.is_none() && context.registry.revocations_are_full_for(target) {
        return Err(invalid(
            "spec",
            "exceeds the maximum number of revocations",
            "revoke all credentials of a subject instead",
        ));
    }
    Ok(())
}

/// The last line of defense that keeps clear text out of the state and out of snapshots.
fn check_sealed(secret: &Secret) -> DecideResult<()> {
    if secret.data.is_empty() && secret.string_data.is_empty() && secret.sealed.is_some() {
        return Ok(());
    }
    Err(invalid("data", "is not sealed", "check that all servers run the same version"))
}
