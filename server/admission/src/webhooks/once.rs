//! Gives a pod each mutating webhook's change exactly once. A fork or a successor is a copy of a
//! pod that webhooks have already changed, and most webhooks do not expect their own output.

use std::collections::BTreeSet;

use boss_proto::{
    annotations::{DEFAULT_CONTAINER, MUTATED_BY},
    object::Resource,
    v1::{Object, Pod, object::Body},
};

/// Returns the webhooks that have changed a pod.
pub(super) fn recorded(object: &Object) -> BTreeSet<String> {
    let annotation = |pod: &Pod| pod.metadata.as_ref()?.annotations.get(MUTATED_BY).cloned();
    let list = Pod::from_object(object).and_then(annotation).unwrap_or_default();
    list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Replaces a pod's list, whatever the caller or a webhook has written there.
pub(super) fn record(object: &mut Object, webhooks: &BTreeSet<String>) {
    let Some(Body::Pod(pod)) = &mut object.body else { return };
    let Some(metadata) = &mut pod.metadata else { return };
    if webhooks.is_empty() {
        metadata.annotations.remove(MUTATED_BY);
    } else {
        let list = webhooks.iter().map(String::as_str).collect::<Vec<_>>().join(",");
        metadata.annotations.insert(MUTATED_BY.to_owned(), list);
    }
}

/// Returns the name of a pod's first container.
pub(crate) fn first_container(object: &Object) -> Option<String> {
    Some(Pod::from_object(object)?.spec.as_ref()?.containers.first()?.name.clone())
}

/// Keeps `submitted` the default container if a mutation has put another one before it.
pub(crate) fn keep_default_container(object: &mut Object, submitted: String) {
    let Some(Body::Pod(pod)) = &mut object.body else { return };
    let Pod { metadata: Some(metadata), spec: Some(spec), .. } = &mut **pod else { return };
    if spec.containers.iter().skip(1).any(|container| container.name == submitted) {
        metadata.annotations.entry(DEFAULT_CONTAINER.to_owned()).or_insert(submitted);
    }
}
