//! The defaults of Kubernetes manifests that only the leader can apply: the program is PID 1, and
//! gets service links. Objects stored by earlier releases lack them and must not change when their
//! manifest is reapplied, so the conversion only marks the object.

use super::spec_mut;
use crate::{
    annotations::DEFAULTS,
    intent::SandboxClass,
    references,
    v1::{Job, Object, object::Body},
};

/// The value of [`DEFAULTS`].
pub(crate) const MARK: &str = "kubernetes";

/// Marks the object as converted from a Kubernetes manifest.
pub fn mark(object: &mut Object) {
    if let Some(metadata) = object.metadata_mut() {
        metadata.annotations.insert(DEFAULTS.to_owned(), MARK.to_owned());
    }
}

/// Removes the mark, and returns whether it was present.
pub fn take_mark(object: &mut Object) -> bool {
    let mark = object.metadata_mut().and_then(|metadata| metadata.annotations.remove(DEFAULTS));
    mark.is_some_and(|mark| mark == MARK)
}

/// Sets `init: false` in new pods, and in templates that are new or are changing anyway. Also sets
/// `enableServiceLinks` if all servers support that field. `object` must already have all other
/// defaults.
pub fn fill(stored: Option<&Object>, object: &mut Object, has_service_links: bool) {
    if let (None, Some(Body::Job(job))) = (stored, &mut object.body) {
        inherit_labels(job);
    }
    let spec = match (stored, object.body.as_ref()) {
        (Some(stored), Some(Body::Pod(_))) => return keep_stored_default(stored, object),
        (Some(stored), _) if stored.template() == object.template() => return,
        _ => spec_mut(object),
    };
    let Some(spec) = spec.filter(|spec| spec.sandbox_class == SandboxClass::Container.as_str())
    else {
        return;
    };
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        container.init.get_or_insert(false);
    }
    let is_changed = stored.is_none_or(|stored| stored.template() != object.template());
    if let Some(spec) = spec_mut(object).filter(|_| has_service_links && is_changed) {
        spec.enable_service_links.get_or_insert(true);
    }
}

/// Gives a Job without labels those of its pod template.
fn inherit_labels(job: &mut Job) {
    let template = job.spec.as_ref().and_then(|spec| spec.template.as_ref()?.metadata.as_ref());
    if let (Some(metadata), Some(template)) = (&mut job.metadata, template)
        && metadata.labels.is_empty()
    {
        metadata.labels.clone_from(&template.labels);
    }
}

/// Defaults `init` to `false` in the containers that have this value in the stored pod.
fn keep_stored_default(stored: &Object, object: &mut Object) {
    let (Some(stored), Some(spec)) = (references::spec_of(stored), spec_mut(object)) else {
        return;
    };
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        let mut stored_containers = stored.containers.iter().chain(&stored.init_containers);
        if stored_containers.any(|stored_container| {
            stored_container.name == container.name && stored_container.init == Some(false)
        }) {
            container.init.get_or_insert(false);
        }
    }
}
