//! Derives a pod's `status.infrastructureFailure` and `status.startFailure` in apply, so that they
//! are consistent with the rest of the pod regardless of the writer.

use boss_proto::{
    lifetime::InfrastructureFailure,
    start_failure,
    v1::{Object, object::Body},
};

use crate::{
    registry::Registry,
    version::{POD_LIFETIMES, QUEUES, SANDBOX_API},
};

/// Sets both fields on a pod. Other objects are unchanged.
pub(super) fn derive(registry: &Registry, object: &mut Object) {
    derive_start_failure(registry, object);
    if let Some(Body::Pod(pod)) = &mut object.body
        && registry.apply_version() >= POD_LIFETIMES
    {
        let failure = InfrastructureFailure::of_image(pod)
            .filter(|_| registry.apply_version() >= QUEUES)
            .or_else(|| InfrastructureFailure::derive(pod, registry.object_time_ms()));
        if let Some(status) = &mut pod.status {
            status.infrastructure_failure =
                failure.map(|failure| failure.to_string()).unwrap_or_default();
        }
    }
}

/// Sets `status.startFailure` on a pod. Other objects are unchanged.
pub(super) fn derive_start_failure(registry: &Registry, object: &mut Object) {
    if let Some(Body::Pod(pod)) = &mut object.body
        && registry.apply_version() >= SANDBOX_API
    {
        let reason = start_failure::derive(pod).map(|(reason, _)| reason.to_owned());
        if let Some(status) = &mut pod.status {
            status.start_failure = reason.unwrap_or_default();
        }
    }
}
