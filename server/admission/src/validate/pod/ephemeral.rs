//! Validation of ephemeral containers.

use boss_proto::{
    intent::SandboxClass,
    references::container_lists,
    snapshots,
    v1::{Container, PodSpec, Resources},
};

use super::Report;

const LIST: &str = "spec.ephemeralContainers";

/// Checks the containers and their changes. `stored` is `None` for a new pod and for a template.
pub(super) fn check(stored: Option<&PodSpec>, spec: &PodSpec, report: &mut Report) {
    for (list, containers) in container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            if list == "ephemeralContainers" {
                check_container(&format!("{LIST}[{index}]"), spec, container, report);
            } else if !container.target_container_name.is_empty() {
                let field = format!("spec.{list}[{index}].targetContainerName");
                report.add(field, "is for ephemeral containers only", "use shareProcessNamespace");
            }
        }
    }
    if spec.ephemeral_containers.is_empty() {
        return;
    }
    let Some(stored) = stored else {
        report.add(LIST, "cannot be set in a new pod or a template", "add them with kubectl debug");
        return;
    };
    if SandboxClass::resolve(spec) != Ok(SandboxClass::Container) {
        report.add(LIST, "need a pod of the class container", "use exec instead");
    }
    for old in
        stored.ephemeral_containers.iter().filter(|old| !spec.ephemeral_containers.contains(old))
    {
        report.add(
            LIST,
            format!("cannot change or remove container {:?}", old.name),
            "add another one",
        );
    }
}

fn check_container(field: &str, spec: &PodSpec, container: &Container, report: &mut Report) {
    let has_sub_path = container
        .volume_mounts
        .iter()
        .any(|mount| !mount.sub_path.is_empty() || !mount.sub_path_expr.is_empty());
    for (name, is_set) in [
        ("ports", !container.ports.is_empty()),
        (
            "resources",
            container.resources.iter().any(|resources| *resources != Resources::default()),
        ),
        ("startupProbe", container.startup_probe.is_some()),
        ("readinessProbe", container.readiness_probe.is_some()),
        ("livenessProbe", container.liveness_probe.is_some()),
        ("lifecycle", container.lifecycle.is_some()),
        ("restartPolicy", !container.restart_policy.is_empty()),
        ("volumeMounts.subPath", has_sub_path),
    ] {
        if is_set {
            report.add(
                format!("{field}.{name}"),
                "cannot be set for an ephemeral container",
                "remove the field",
            );
        }
    }
    if container.image.is_empty() || snapshots::name_of(&container.image).is_some() {
        report.add(
            format!("{field}.image"),
            "is missing or a snapshot",
            "use an image such as debian:12",
        );
    }
    let target = &container.target_container_name;
    if !target.is_empty()
        && spec.containers.iter().chain(&spec.init_containers).all(|other| other.name != *target)
    {
        report.add(
            format!("{field}.targetContainerName"),
            format!("{target:?} is not found"),
            "name a container or an init container of the pod",
        );
    }
}
