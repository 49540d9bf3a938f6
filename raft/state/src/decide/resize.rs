//! Checks an update through the `resize` subresource, which exists since apply version 16.

use boss_proto::{key::Key, kind::Kind, object::Resource, resize, v1};

use super::{DecideResult, OperationContext, invalid};
use crate::{
    feasible::{self, NodeUsage, Rejected},
    record::Record,
};

/// Checks that only the size changes, and that the pod's node has room for any growth.
pub(super) fn check(
    context: &OperationContext<'_>,
    stored: &Record,
    object: &v1::Object,
) -> DecideResult<()> {
    let pods = stored.pod().zip(v1::Pod::from_object(object)).filter(|(before, after)| {
        let specs = before.spec.as_ref().zip(after.spec.as_ref());
        specs.is_some_and(|(before, after)| resize::changes_only_size(before, after))
    });
    let Some((before, after)) = pods else {
        return Err(invalid("resize", "can change only the CPU and memory of a pod", ""));
    };
    let Some(name) = stored.bound_to() else { return Ok(()) };
    let node = context.registry.get(&Key::cluster(Kind::Node, name.as_str()));
    let Some(node) = node.and_then(|record| record.node()) else { return Ok(()) };
    let reserved = |pod| {
        let mut usage = NodeUsage::default();
        usage.reserve(pod, "");
        usage.amounts
    };
    let available = feasible::free(node, &context.registry.used_on(&name)).plus(reserved(before));
    for ((resource, requested), (_, free)) in
        reserved(after).by_name().into_iter().zip(available.by_name())
    {
        if requested > free {
            let reason = Rejected::Resources { resource, requested, free };
            let problem = format!("cannot grow: node {name} has too little room ({reason})");
            let hint = "lower the request, or move the pod with bossctl move";
            return Err(invalid("spec.containers[].resources.requests", &problem, hint));
        }
    }
    Ok(())
}
