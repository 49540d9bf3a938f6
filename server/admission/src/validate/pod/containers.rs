//! Validation across the containers of a pod: unique names, and fields that are specific to init
//! containers.

use boss_proto::{
    intent::{ArtifactType, InitRestartPolicy, SandboxClass, UnknownWord},
    v1::{Artifact, Container, PodSpec},
};

use super::{Report, container, lifecycle, ports, security, volumes};

pub(super) fn check(spec: &PodSpec, class: Option<SandboxClass>, report: &mut Report) {
    if spec.containers.is_empty() {
        report.add("spec.containers", "is empty", "add a container");
    }
    for (list, containers) in boss_proto::references::container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            check_container(&format!("spec.{list}[{index}]"), spec, container, class, report);
        }
    }
    for (index, container) in spec.containers.iter().enumerate() {
        if !container.restart_policy.is_empty() {
            let field = format!("spec.containers[{index}].restartPolicy");
            report.add(field, "is for init containers only", "use spec.restartPolicy");
        }
    }
    for (index, container) in spec.init_containers.iter().enumerate() {
        check_init(&format!("spec.initContainers[{index}]"), container, report);
    }
    if class == Some(SandboxClass::Container) {
        check_images(spec, report);
    }
    check_names(spec, report);
    ports::check_pod(spec, report);
}

/// Requires an image for each container, unless the pod's artifact supplies one.
fn check_images(spec: &PodSpec, report: &mut Report) {
    if spec.artifact.as_ref().is_some_and(|artifact| !artifact.image.is_empty()) {
        return;
    }
    let is_root_fs = |artifact: &&Artifact| artifact.r#type == ArtifactType::RootFsImage.as_str();
    if let Some(artifact) = spec.artifact.as_ref().filter(is_root_fs) {
        if !artifact.path.starts_with('/') {
            let hint = "specify a directory on the node, such as /srv/rootfs";
            report.add("spec.artifact.path", "is not an absolute path", hint);
        }
        return;
    }
    for (field, containers) in
        [("spec.containers", &spec.containers), ("spec.initContainers", &spec.init_containers)]
    {
        for (index, _) in
            containers.iter().enumerate().filter(|(_, container)| container.image.is_empty())
        {
            let hint = "set the container's image, such as debian:12";
            report.add(format!("{field}[{index}].image"), "is missing", hint);
        }
    }
}

fn check_container(
    field: &str,
    spec: &PodSpec,
    this_container: &Container,
    class: Option<SandboxClass>,
    report: &mut Report,
) {
    container::check(field, this_container, class, report);
    ports::check(field, &this_container.ports, report);
    volumes::check_mounts(field, this_container, &spec.volumes, report);
    lifecycle::check(field, this_container, report);
    if let Some(context) = &this_container.security_context {
        security::check_container(&format!("{field}.securityContext"), spec, context, report);
    }
}

/// Rejects probes and hooks on an init container that runs to completion. A sidecar may have them
/// like any other container.
fn check_init(field: &str, container: &Container, report: &mut Report) {
    match container.restart_policy.parse() {
        Ok(InitRestartPolicy::Always) => return,
        Err(_) if container.restart_policy.is_empty() => {}
        Err(UnknownWord { text: other, .. }) => {
            let hint = "use Always for a sidecar container, or remove the field";
            report.add(format!("{field}.restartPolicy"), format!("is {other:?}"), hint);
            return;
        }
    }
    for (name, is_set) in [
        ("startupProbe", container.startup_probe.is_some()),
        ("readinessProbe", container.readiness_probe.is_some()),
        ("livenessProbe", container.liveness_probe.is_some()),
        ("lifecycle", container.lifecycle.is_some()),
    ] {
        if is_set {
            let problem = "has no effect on a container that runs to completion";
            report.add(
                format!("{field}.{name}"),
                problem,
                "remove the field, or set restartPolicy: Always",
            );
        }
    }
}

fn check_names(spec: &PodSpec, report: &mut Report) {
    let name_fields = |field: &'static str, list: &[Container]| -> Vec<(String, String)> {
        list.iter()
            .enumerate()
            .map(|(index, container)| (format!("{field}[{index}].name"), container.name.clone()))
            .collect()
    };
    let mut names = name_fields("spec.containers", &spec.containers);
    names.extend(name_fields("spec.initContainers", &spec.init_containers));
    names.extend(name_fields("spec.ephemeralContainers", &spec.ephemeral_containers));
    for (index, (field, name)) in names.iter().enumerate() {
        if names[..index].iter().any(|(_, other)| other == name) {
            report.add(
                field,
                format!("{name:?} is listed twice"),
                "give each container a unique name",
            );
        }
    }
}
