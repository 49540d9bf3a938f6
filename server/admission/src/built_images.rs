//! Resolves the names of built images in pods. A pod keeps the image that the name had when the pod
//! was created, and validating policies see the snapshot, never a registry's name.

use std::collections::BTreeMap;

use boss_proto::{
    annotations::MUTATED_BY,
    builds::{
        BUILD_LABEL, BUILT_IMAGES_ANNOTATION, MOUNT_VOLUME_PREFIX, STEP_ANNOTATION, STEP_CONTAINER,
    },
    features::Feature,
    intent::{RestartPolicy, SandboxClass},
    kind::Kind,
    references, snapshots,
    v1::{Container, Pod, PodSpec},
};
use boss_server_access::auth::Identity;
use boss_server_objects::builds;

use super::{AdmissionContext, Report};

impl AdmissionContext<'_> {
    /// Replaces tagged image names by their snapshots, and protects the pods of build steps.
    pub(super) fn fill_built_images(&self, old: Option<&Pod>, pod: &mut Pod, report: &mut Report) {
        if annotation(pod, STEP_ANNOTATION) != old.and_then(|old| annotation(old, STEP_ANNOTATION))
            && *self.identity != Identity::for_controller(builds::CONTROLLER)
        {
            let field = format!("metadata.annotations[{STEP_ANNOTATION:?}]");
            report.add(field, "is set by the build controller only", "use `bossctl build`");
        } else if annotation(pod, STEP_ANNOTATION).is_some() {
            self.admit_step(old.is_none(), pod, report);
        }
        match old {
            Some(old) => keep_images(old, pod),
            None => self.resolve_tags(pod),
        }
    }

    /// Turns injected containers into sidecar containers, which start before the step and end with it.
    fn admit_step(&self, is_new: bool, pod: &mut Pod, report: &mut Report) {
        let (Some(metadata), Some(spec)) = (&pod.metadata, &mut pod.spec) else { return };
        if !spec.ephemeral_containers.is_empty() {
            report.add(
                "spec",
                "a build step cannot have ephemeral containers",
                "debug it with exec",
            );
        }
        if !is_new {
            return;
        }
        for injected in spec.containers.extract_if(.., |container| container.name != STEP_CONTAINER)
        {
            let restart_policy = RestartPolicy::Always.to_string();
            spec.init_containers.push(Container { restart_policy, ..injected });
        }
        let mut mounts = spec.init_containers.iter().flat_map(|container| &container.volume_mounts);
        let problem = if spec.init_containers.is_empty() {
            return;
        } else if mounts.any(|mount| mount.name.starts_with(MOUNT_VOLUME_PREFIX)) {
            // The agent writes into these volumes by path, so no running container may share them.
            "it cannot share the volumes of RUN --mount"
        } else if !super::image_keys::required(self.view, &metadata.namespace).is_empty() {
            "its signature cannot be verified in a build step"
        } else if matches!(SandboxClass::resolve(spec), Ok(SandboxClass::Microvm)) {
            "a step in a microVM has only one"
        } else if self.has_older_agent() {
            "a node's agent must be upgraded to tell it from the step"
        } else {
            return;
        };
        let webhooks = metadata.annotations.get(MUTATED_BY).map_or("", String::as_str);
        report.add(
            "spec",
            format!("a webhook has added a container ({webhooks}), but {problem}"),
            format!("exclude the label {BUILD_LABEL} in the webhook's objectSelector"),
        );
    }

    /// Agents support sidecars of steps since their built-in provider shares networks.
    fn has_older_agent(&self) -> bool {
        self.view
            .list(Kind::Node, None)
            .filter_map(|record| record.node()?.status.as_ref()?.runtime_capabilities.as_ref())
            .flat_map(|capabilities| &capabilities.providers)
            .filter(|provider| {
                provider.name == SandboxClass::Container.as_str() && provider.healthy
            })
            .any(|provider| !Feature::SharedNetwork.is_offered_by(provider))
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

fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a String> {
    pod.metadata.as_ref()?.annotations.get(name)
}
