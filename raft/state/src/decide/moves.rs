//! Completes a move. In the operation that removes the old pod, its successor is bound to the target
//! and its claims follow it, so that no failure can separate them.

use boss_proto::{
    claims::{self, RestoreReason},
    hibernation,
    key::Key,
    kind::Kind,
    object::Resource,
    raft::v1::Bind,
    storage_snapshots,
    v1::{Node, Object, PodMove, StorageSnapshot},
};

use super::{
    DecideResult, OperationContext, anti_affinity,
    bind::{check_fit, infeasible, write_binding},
};
use crate::{
    feasible::{
        self,
        claims::{Claim, ClaimAvailability, requested_bytes},
    },
    record::Record,
};

/// Returns the objects to store when `new` replaces `old`. Unless that ends a move, it is only `new`.
pub(super) fn decide(
    context: &OperationContext<'_>,
    old: &Record,
    new: &Record,
) -> DecideResult<Vec<Object>> {
    let mut successor: Object = new.object.clone();
    let Some((pod, progress)) = new.pod().and_then(|pod| Some((pod, hibernation::last_move(pod)?)))
    else {
        return Ok(vec![successor]);
    };
    if !old.pod().is_some_and(hibernation::is_hibernated) {
        return Err(infeasible("the pod that it replaces may still run".to_owned()));
    }
    let target = &progress.target_node;
    if target.is_empty() {
        let mut objects = rebind_claims(context, progress, None)?;
        objects.push(successor);
        return Ok(objects);
    }
    let node =
        context.registry.get(&Key::cluster(Kind::Node, &**target)).and_then(|record| record.node());
    let node = node.ok_or_else(|| infeasible(format!("node {target} does not exist")))?;
    let mut spec = pod.spec.clone().unwrap_or_default();
    if hibernation::is_requested(pod) {
        spec = hibernation::without_compute(&spec);
    }
    let bind = Bind {
        node_name: target.clone(),
        provider: pod.status.as_ref().map(|status| status.provider.clone()).unwrap_or_default(),
        reason: format!("moved from node {}", progress.source_node),
        ..Bind::default()
    };
    let provider = check_fit(context, &spec, node, &bind)?;
    anti_affinity::check(context.registry, new, node).map_err(infeasible)?;
    let volumes = progress.claims.keys().map(|name| {
        let claim =
            context.registry.claim(&context.key.namespace, name).and_then(|record| record.claim());
        let availability = ClaimAvailability::Unbound { bytes: claim.map_or(0, requested_bytes) };
        Claim { name: name.clone(), availability }
    });
    let used = context.registry.used_on(&target.as_str().into());
    let rejected = feasible::claims::check(&volumes.collect::<Vec<_>>(), &spec, node, &used);
    if !rejected.is_empty() {
        return Err(infeasible(feasible::explain(&rejected)));
    }
    write_binding(context, &bind, &spec, provider, &mut successor);
    let mut objects = rebind_claims(context, progress, Some(node))?;
    objects.push(successor);
    Ok(objects)
}

fn rebind_claims(
    context: &OperationContext<'_>,
    progress: &PodMove,
    node: Option<&Node>,
) -> DecideResult<Vec<Object>> {
    let registry = context.registry;
    let namespace = &*context.key.namespace;
    let rebind = |(name, snapshot): (&String, &String)| {
        let problem = |problem: &str| infeasible(format!("PersistentVolumeClaim {name} {problem}"));
        let record = registry.claim(namespace, name).filter(|record| !record.is_terminating());
        let record = record.ok_or_else(|| problem("was deleted"))?;
        if let Some(other) = registry.pods_using(record).find(|other| other.key != context.key) {
            return Err(problem(&format!("is also used by pod {}", other.key.name)));
        }
        let snapshot = registry
            .get(&Key::new(Kind::StorageSnapshot, namespace, &**snapshot))
            .and_then(|snapshot| StorageSnapshot::from_object(&snapshot.object))
            .filter(|snapshot| storage_snapshots::obstacle(snapshot).is_none())
            .filter(|snapshot| storage_snapshots::source(snapshot).uid == record.metadata().uid)
            .ok_or_else(|| problem("has no usable snapshot"))?;
        let mut claim = record.claim().cloned().unwrap_or_default();
        claims::rebind(&mut claim, node, snapshot, RestoreReason::Moved);
        Ok(Object::from(claim))
    };
    progress.claims.iter().map(rebind).collect()
}
