//! Validation of the downward API, which exposes pod fields to containers as variables and files.

use std::collections::BTreeSet;

use boss_proto::{
    labels,
    quantity::Bytes,
    v1::{DownwardApiFile, FieldReference, PodSpec, ResourceFieldReference},
};

use super::{Report, volumes};

/// The fields available to both variables and files.
const FIELDS: [&str; 3] = ["metadata.name", "metadata.namespace", "metadata.uid"];
/// The fields available only to variables. They never change while a container runs.
const VARIABLE_FIELDS: [&str; 6] = [
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// The fields available only to files, because they have several lines.
const FILE_FIELDS: [&str; 2] = ["metadata.labels", "metadata.annotations"];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
];

/// The container that a resource reference defaults to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DefaultContainer {
    /// The container that has the variable.
    Enclosing,
    /// No default, because a volume belongs to the pod.
    Absent,
}

pub(super) fn check_files(field: &str, items: &[DownwardApiFile], report: &mut Report) {
    let mut paths = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let field_path = format!("{field}.items[{index}]");
        volumes::check_file(&format!("{field_path}.path"), &item.path, report);
        volumes::check_mode(&format!("{field_path}.mode"), item.mode, report);
        if !paths.insert(&item.path) {
            report.add(
                format!("{field_path}.path"),
                format!("{:?} is listed twice", item.path),
                "",
            );
        }
        match (&item.field_ref, &item.resource_field_ref) {
            (Some(reference), None) => {
                check_field(&format!("{field_path}.fieldRef"), reference, &FILE_FIELDS, report);
            }
            (None, Some(reference)) => {
                check_resource(
                    &format!("{field_path}.resourceFieldRef"),
                    reference,
                    DefaultContainer::Absent,
                    report,
                );
            }
            _ => {
                report.add(
                    field_path,
                    "must have exactly one source",
                    "use fieldRef or resourceFieldRef",
                );
            }
        }
    }
}

pub(super) fn check_variable(field: &str, reference: &FieldReference, report: &mut Report) {
    check_field(field, reference, &VARIABLE_FIELDS, report);
}

/// Checks that resource references name containers of the pod.
pub(super) fn check_containers(spec: &PodSpec, report: &mut Report) {
    let exists = |name: &str| {
        let all = spec.containers.iter().chain(&spec.init_containers);
        name.is_empty() || all.into_iter().any(|container| container.name == name)
    };
    for (list, containers) in boss_proto::references::container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            for (number, variable) in container.env.iter().enumerate() {
                let source = variable.value_from.as_ref();
                let reference = source.and_then(|source| source.resource_field_ref.as_ref());
                if let Some(name) = reference
                    .map(|reference| &reference.container_name)
                    .filter(|name| !exists(name))
                {
                    let field = format!(
                        "spec.{list}[{index}].env[{number}].valueFrom.resourceFieldRef.containerName"
                    );
                    report.add(field, format!("{name:?} is not a container of the pod"), "");
                }
            }
        }
    }
}

pub(super) fn check_resource(
    field: &str,
    reference: &ResourceFieldReference,
    default_container: DefaultContainer,
    report: &mut Report,
) {
    if !RESOURCES.contains(&reference.resource.as_str()) {
        let hint = format!("use one of {}", RESOURCES.join(", "));
        report.add(format!("{field}.resource"), format!("is {:?}", reference.resource), hint);
    }
    if reference.container_name.is_empty() && default_container == DefaultContainer::Absent {
        let hint = "specify the container whose resource to expose";
        report.add(format!("{field}.containerName"), "is missing", hint);
    }
    // The divisor may be in millicores or in bytes.
    let divisor = reference.divisor.trim_end_matches('m');
    if !reference.divisor.is_empty() {
        report.check(format!("{field}.divisor"), divisor.parse::<Bytes>().map(|_| ()));
    }
}

fn check_field(
    field: &str,
    reference: &FieldReference,
    extra_fields: &[&str],
    report: &mut Report,
) {
    if !matches!(reference.api_version.as_str(), "" | "v1") {
        report.add(
            format!("{field}.apiVersion"),
            format!("is {:?}", reference.api_version),
            "use v1",
        );
    }
    let path = reference.field_path.as_str();
    let field_path = format!("{field}.fieldPath");
    if FIELDS.contains(&path) || extra_fields.contains(&path) {
        return;
    }
    match map_key(path) {
        Some(key) => report.check(field_path, labels::check_key(key)),
        None => {
            let supported: Vec<_> = FIELDS.iter().chain(extra_fields).copied().collect();
            let hint = format!(
                "use {}, metadata.labels['KEY'] or metadata.annotations['KEY']",
                supported.join(", ")
            );
            report.add(field_path, format!("{path:?} is not a field of the downward API"), hint);
        }
    }
}

/// Extracts the key from `metadata.labels['KEY']` or `metadata.annotations['KEY']`.
fn map_key(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("metadata.labels[");
    let rest = rest.or_else(|| path.strip_prefix("metadata.annotations["))?;
    rest.strip_suffix(']')?.strip_prefix('\'')?.strip_suffix('\'')
}
