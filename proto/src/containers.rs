//! Finds the container that a pod was created for. Admission may have added others before it.

use crate::{
    annotations::DEFAULT_CONTAINER,
    v1::{Container, ContainerStatus, Pod},
};

/// Returns the container that the default-container annotation names, or else the first one.
#[must_use]
pub fn default_container(pod: &Pod) -> Option<&Container> {
    let containers = &pod.spec.as_ref()?.containers;
    let name = default_name(pod);
    containers.iter().find(|container| Some(&container.name) == name).or(containers.first())
}

/// Returns the status of the [default container](default_container).
#[must_use]
pub fn default_status(pod: &Pod) -> Option<&ContainerStatus> {
    let statuses = &pod.status.as_ref()?.container_statuses;
    let name = default_name(pod);
    statuses.iter().find(|status| Some(&status.name) == name).or(statuses.first())
}

fn default_name(pod: &Pod) -> Option<&String> {
    pod.metadata.as_ref()?.annotations.get(DEFAULT_CONTAINER)
}
