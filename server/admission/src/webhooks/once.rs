//! Lets each mutating webhook inject into a pod only once. A fork or a successor is a copy of a pod
//! that webhooks have already changed, and most webhooks do not expect their own output.

use std::collections::BTreeSet;

use boss_proto::{
    annotations::{DEFAULT_CONTAINER, MUTATED_BY},
    object::Resource,
    v1::{Container, Object, Pod, object::Body},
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

/// Returns the pod with the values that a webhook has set in its second change: labels, annotations,
/// variables, and new versions of the volumes and containers that it has added before.
pub(super) fn with_new_values(object: &Object, patched: &Object) -> Object {
    let (Some(mut pod), Some(patched)) =
        (Pod::from_object(object).cloned(), Pod::from_object(patched))
    else {
        return object.clone();
    };
    if let Some((metadata, new)) = pod.metadata.as_mut().zip(patched.metadata.as_ref()) {
        metadata.labels.clone_from(&new.labels);
        metadata.annotations.clone_from(&new.annotations);
    }
    if let Some((spec, new)) = pod.spec.as_mut().zip(patched.spec.as_ref()) {
        for volume in &mut spec.volumes {
            take_changed(volume, &new.volumes, |volume| &volume.name);
        }
        spec.containers.iter_mut().for_each(|old| update_container(old, &new.containers));
        spec.init_containers.iter_mut().for_each(|old| update_container(old, &new.init_containers));
    }
    pod.into()
}

/// A container that was added again is replaced. Any other gets only variables, since a command or
/// a mount that is changed twice would be wrong.
fn update_container(container: &mut Container, patched: &[Container]) {
    let versions: Vec<_> = patched.iter().filter(|new| new.name == container.name).collect();
    let [only] = versions[..] else {
        return take_changed(container, patched, |container| &container.name);
    };
    for variable in &mut container.env {
        take_changed(variable, &only.env, |variable| &variable.name);
    }
    for variable in &only.env {
        if container.env.iter().all(|known| known.name != variable.name) {
            container.env.push(variable.clone());
        }
    }
}

/// Replaces an item with one of the same name that differs from it.
fn take_changed<T: Clone + PartialEq>(item: &mut T, patched: &[T], name: fn(&T) -> &String) {
    if let Some(new) = patched.iter().rfind(|new| name(new) == name(item) && *new != item) {
        item.clone_from(new);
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
