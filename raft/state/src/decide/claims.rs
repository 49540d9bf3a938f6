//! Binds a pod's PersistentVolumeClaims to its node in the same write as the pod, so that two pods
//! can never use one claim on two nodes. A claim that is created for a restore is bound
//! immediately.

use boss_proto::{
    claims::{RESTORE_ON_NODE, RESTORE_RETAINED, RETAIN},
    key::Key,
    kind::Kind,
    v1::{Node, PersistentVolumeClaim, PersistentVolumeClaimStatus, PodSpec, object::Body},
};

use super::{DecideResult, OperationContext, bind::infeasible, invalid};
use crate::{
    feasible::{
        self,
        claims::{Claim, ClaimAvailability, requested_bytes},
    },
    record::Record,
    version::{ApplyVersion, RECLAIM_POLICIES},
};

/// Returns the updated records of the claims that are bound together with the pod.
pub(super) fn bind(
    context: &OperationContext<'_>,
    pod: &Record,
    node: &Node,
) -> DecideResult<Vec<Record>> {
    // Older servers would bind only the pod, and no claims exist at that version.
    if context.registry.apply_version() < ApplyVersion::WITH_SERVICES {
        return Ok(Vec::new());
    }
    let claims = context.registry.claims_of(pod);
    if claims.is_empty() {
        return Ok(Vec::new());
    }
    check(context, pod, &claims, node)?;
    let is_unbound =
        |claim: &&Claim| matches!(claim.availability, ClaimAvailability::Unbound { .. });
    claims.iter().filter(is_unbound).map(|claim| bound_claim(context, &claim.name, node)).collect()
}

fn check(
    context: &OperationContext<'_>,
    pod: &Record,
    claims: &[Claim],
    node: &Node,
) -> DecideResult<()> {
    let empty = PodSpec::default();
    let spec = pod.pod().and_then(|pod| pod.spec.as_ref()).unwrap_or(&empty);
    let name = node.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let used = context.registry.used_on(&name.into());
    let rejected = feasible::claims::check(claims, spec, node, &used);
    if rejected.is_empty() { Ok(()) } else { Err(infeasible(feasible::explain(&rejected))) }
}

fn bound_claim(context: &OperationContext<'_>, name: &str, node: &Node) -> DecideResult<Record> {
    let stored = context.registry.claim(&context.key.namespace, name);
    let mut object = stored.map(|record| record.object.clone()).unwrap_or_default();
    if let Some(Body::PersistentVolumeClaim(claim)) = object.body.as_mut() {
        // A claim that is to be restored must never get an empty directory.
        let provisioning = context.registry.apply_version() >= RECLAIM_POLICIES
            && boss_proto::claims::pending_restore(claim).is_none();
        claim.status =
            Some(PersistentVolumeClaimStatus { provisioning, ..bound_status(claim, node) });
        context.registry.complete_claim_status(claim);
    }
    context.next_record(object)
}

/// Sets the initial status of a claim: Pending, or, for a restore, bound without a directory. No
/// pod can then start on an empty volume before the data is restored.
pub(super) fn set_initial_status(
    context: &OperationContext<'_>,
    claim: &mut PersistentVolumeClaim,
) -> DecideResult<()> {
    let phase = "Pending".to_owned();
    claim.status = Some(PersistentVolumeClaimStatus { phase, ..Default::default() });
    if context.registry.apply_version() < RECLAIM_POLICIES {
        return Ok(());
    }
    if let Some(name) =
        claim.metadata.as_mut().and_then(|metadata| metadata.annotations.remove(RESTORE_ON_NODE))
    {
        let field = format!("metadata.annotations[{RESTORE_ON_NODE:?}]");
        let node = context
            .registry
            .get(&Key::cluster(Kind::Node, &*name))
            .and_then(|record| record.node());
        let Some(node) = node else {
            return Err(invalid(&field, "names no node", "use `bossctl volume restore`"));
        };
        let availability = ClaimAvailability::Unbound { bytes: requested_bytes(claim) };
        let claims = [Claim { name: context.key.name.clone(), availability }];
        let used = context.registry.used_on(&name.as_str().into());
        let rejected = feasible::claims::check(&claims, &PodSpec::default(), node, &used);
        if !rejected.is_empty() {
            let problem = format!("node {name} has no room: {}", feasible::explain(&rejected));
            return Err(invalid(&field, &problem, "delete other claims or pods there"));
        }
        let mut status = bound_status(claim, node);
        if claim
            .metadata
            .as_mut()
            .and_then(|metadata| metadata.annotations.remove(RESTORE_RETAINED))
            .is_some()
        {
            RETAIN.clone_into(&mut status.reclaim_policy);
        }
        claim.status = Some(status);
    }
    context.registry.complete_claim_status(claim);
    Ok(())
}

fn bound_status(claim: &PersistentVolumeClaim, node: &Node) -> PersistentVolumeClaimStatus {
    let spec = claim.spec.clone().unwrap_or_default();
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    PersistentVolumeClaimStatus {
        phase: "Bound".to_owned(),
        access_modes: spec.access_modes,
        capacity: spec.resources.and_then(|resources| resources.requests),
        node_name: node.metadata.as_ref().map_or("", |metadata| &metadata.name).to_owned(),
        state_id: info.map(|info| info.state_id.clone()).unwrap_or_default(),
        conditions: Vec::new(),
        ..claim.status.clone().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
