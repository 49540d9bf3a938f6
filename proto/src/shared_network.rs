//! `spec.network.owner`, read the same way by servers, nodes and gateways.

use crate::v1::{NetworkOwner, PodSpec};

/// Returns the pod whose network namespace a pod with this spec joins.
#[must_use]
pub fn owner(spec: &PodSpec) -> Option<&NetworkOwner> {
    spec.network.as_ref()?.owner.as_ref()
}
