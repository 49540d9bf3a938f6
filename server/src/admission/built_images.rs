//! Resolves the names of built images in pods. A pod keeps the image that the name had when the pod
//! was created, and validating policies see the snapshot, never a registry's name.

use std::collections::BTreeMap;

use boss_proto::{
    annotations::MUTATED_BY,
    builds::{BUILD_LABEL, BUILT_IMAGES_ANNOTATION, STEP_ANNOTATION},
    intent::SandboxClass,
    references, snapshots,
    v1::{Container, Pod, PodSpec},
};

use super::{AdmissionContext, Report};
use crate::{auth::Identity, builds};

impl AdmissionContext<'_> {
    /// Replaces tagged image names by their snapshots, and protects the pods of build steps.
    pub(super) fn fill_built_images(&self, old: Option<&Pod>, pod: &mut Pod, report: &mut Report) {
        if annotation(pod, STEP_ANNOTATION) != old.and_then(|old| annotation(old, STEP_ANNOTATION))
            && *self.identity != Identity::for_controller(builds::CONTROLLER)
        {
            let field = format!("metadata.annotations[{STEP_ANNOTATION:?}]");
            report.add(field, "is set by the build controller only", "use `bossctl build`");
        }
        // The agent writes into a step's volumes by path, so no running container may share them.
        let has_others =
            |spec: &PodSpec| containers(spec).count() + spec.ephemeral_containers.len() > 1;
        if annotation(pod, STEP_ANNOTATION).is_some() && pod.spec.as_ref().is_some_and(has_others) {
            let problem = "a build step has only one container";
            match annotation(pod, MUTATED_BY).filter(|_| old.is_none()) {
                Some(webhooks) => report.add(
                    "spec",
                    format!("{problem}, but a webhook has added another ({webhooks})"),
                    format!("exclude the label {BUILD_LABEL} in the webhook's objectSelector"),
                ),
                None => report.add("spec", problem, "debug it with exec"),
            }
        }
        match old {
            Some(old) => keep_images(old, pod),
            None => self.resolve_tags(pod),
        }
    }

    fn resolve_tags(&self, pod: &mut Pod) {
        let (Some(metadata), Some(spec)) = (&mut pod.metadata, &mut pod.spec) else { return };
        let resolve = |image: &str| {
            let tag = builds::find_tag(self.view, &metadata.namespace, image)?;
            builds::tagged_snapshot(tag).map(snapshots::image)
        };
        let class = SandboxClass::resolve(spec);
        if !matches!(class, Ok(SandboxClass::Container | SandboxClass::Microvm)) {
            return;
        }
        let Some(first) = references::images(spec).find_map(resolve) else { return };
        if !super::image_keys::required(self.view, &metadata.namespace).is_empty() {
            let message = "the namespace requires signed images, so they come from registries: push the built image, and sign it";
            return self.warn("built-images", message.to_owned());
        }
        if !builds::uses_tags(spec) {
            let message = format!(
                "the pod has access to its node, so its images come from registries: to run the built image, name it as {first}"
            );
            return self.warn("built-images", message);
        }
        let mut names = BTreeMap::new();
        for (key, image) in images_mut(spec) {
            if let Some(snapshot) = resolve(image.as_str()) {
                names.insert(key, std::mem::replace(image, snapshot));
            }
        }
        let names = serde_json::json!(names).to_string();
        metadata.annotations.insert(BUILT_IMAGES_ANNOTATION.to_owned(), names);
    }
}

/// Lets the manifest that created a pod be applied again.
fn keep_images(old: &Pod, pod: &mut Pod) {
    let Some(recorded) = annotation(old, BUILT_IMAGES_ANNOTATION) else { return };
    let (Some(stored), Some(spec)) = (&old.spec, &mut pod.spec) else { return };
    let names: BTreeMap<String, String> = serde_json::from_str(recorded).unwrap_or_default();
    let mut stored = stored.clone();
    for ((key, image), (stored_key, stored_image)) in images_mut(spec).zip(images_mut(&mut stored))
    {
        if key == stored_key && names.get(&key) == Some(&*image) {
            *image = std::mem::take(stored_image);
        }
    }
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    annotations.insert(BUILT_IMAGES_ANNOTATION.to_owned(), recorded.clone());
}

/// Returns the image of each container and image volume, with its key in the annotation.
fn images_mut(spec: &mut PodSpec) -> impl Iterator<Item = (String, &mut String)> {
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    let volumes = spec.volumes.iter_mut().filter_map(|volume| {
        let source = volume.image.as_mut()?;
        Some((format!("volumes/{}", volume.name), &mut source.reference))
    });
    containers.map(|container| (container.name.clone(), &mut container.image)).chain(volumes)
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().chain(&spec.init_containers)
}

fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a String> {
    pod.metadata.as_ref()?.annotations.get(name)
}
