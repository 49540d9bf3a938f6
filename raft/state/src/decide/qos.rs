//! Computes the QoS class of a pod by Kubernetes' rules. Apply sets it, because an agent's report
//! replaces the whole status and older agents do not know the field.

use boss_proto::{
    quantity::{Bytes, MilliCpu},
    v1::{Object, PodSpec, ResourceList, Resources, object::Body},
};

use crate::{registry::Registry, version::QOS_CLASSES};

/// Sets `status.qosClass` on a pod. Other objects are unchanged.
pub(super) fn set_class(registry: &Registry, object: &mut Object) {
    if let Some(Body::Pod(pod)) = &mut object.body
        && let (Some(spec), Some(status)) = (&pod.spec, &mut pod.status)
        && registry.apply_version() >= QOS_CLASSES
    {
        class_of(spec).clone_into(&mut status.qos_class);
    }
}

/// The QoS class of a pod with this spec.
#[must_use]
pub fn class_of(spec: &PodSpec) -> &'static str {
    let is_unset = |pair: &(u64, u64)| *pair == (0, 0);
    let mut pairs = requests_and_limits(spec.resources.as_ref()).to_vec();
    // Pod-level resources take precedence, if there are any.
    if pairs.iter().all(is_unset) {
        let containers = spec.containers.iter().chain(&spec.init_containers);
        pairs = containers
            .flat_map(|container| requests_and_limits(container.resources.as_ref()))
            .collect();
    }
    if pairs.iter().all(is_unset) {
        "BestEffort"
    } else if pairs.iter().all(|(request, limit)| *limit > 0 && request == limit) {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// The (request, limit) pairs for CPU and memory. A missing request defaults to the limit, and a
/// missing limit is 0.
fn requests_and_limits(resources: Option<&Resources>) -> [(u64, u64); 2] {
    let pair = |read: fn(&ResourceList) -> Option<u64>| {
        let limit = resources.and_then(|resources| read(resources.limits.as_ref()?)).unwrap_or(0);
        (resources.and_then(|resources| read(resources.requests.as_ref()?)).unwrap_or(limit), limit)
    };
    [
        pair(|list| list.cpu.parse().ok().map(|MilliCpu(amount)| amount)),
        pair(|list| list.memory.parse().ok().map(|Bytes(amount)| amount)),
    ]
}
