//! What containers are told of their own pod, in variables and in files.

use std::collections::BTreeSet;

use boss_proto::{
    labels,
    quantity::Bytes,
    v1::{DownwardApiFile, FieldReference, PodSpec, ResourceFieldReference},
};

use super::{Report, volumes};

/// What both variables and files can show.
const FIELDS: [&str; 3] = ["metadata.name", "metadata.namespace", "metadata.uid"];
/// What only variables can show, because it never changes while a program runs.
const FIELDS_OF_VARIABLES: [&str; 6] = [
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// What only files can show, because it has several lines.
const FIELDS_OF_FILES: [&str; 2] = ["metadata.labels", "metadata.annotations"];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
];

/// Of which container an amount is when nothing is said.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Own {
    /// Of the container itself.
    Container,
    /// Of none: a volume belongs to the pod.
    Nothing,
}

pub(super) fn check_files(field: &str, items: &[DownwardApiFile], report: &mut Report) {
    let mut paths = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let at = format!("{field}.items[{index}]");
        volumes::check_file(&format!("{at}.path"), &item.path, report);
        volumes::check_mode(&format!("{at}.mode"), item.mode, report);
        if !paths.insert(&item.path) {
            report.add(format!("{at}.path"), format!("{:?} is there twice", item.path), "");
        }
        match (&item.field_ref, &item.resource_field_ref) {
            (Some(reference), None) => {
                check_field(&format!("{at}.fieldRef"), reference, &FIELDS_OF_FILES, report);
            }
            (None, Some(reference)) => {
                check_resource(&format!("{at}.resourceFieldRef"), reference, Own::Nothing, report);
            }
            _ => {
                report.add(at, "names not exactly one source", "use fieldRef or resourceFieldRef");
            }
        }
    }
}

pub(super) fn check_variable(field: &str, reference: &FieldReference, report: &mut Report) {
    check_field(field, reference, &FIELDS_OF_VARIABLES, report);
}

/// Containers that amounts are asked of must be there.
pub(super) fn check_containers(spec: &PodSpec, report: &mut Report) {
    let is_there = |name: &str| {
        let all = spec.containers.iter().chain(&spec.init_containers);
        name.is_empty() || all.into_iter().any(|container| container.name == name)
    };
    for (list, containers) in
        [("containers", &spec.containers), ("initContainers", &spec.init_containers)]
    {
        for (index, container) in containers.iter().enumerate() {
            for (number, variable) in container.env.iter().enumerate() {
                let from = variable.value_from.as_ref();
                let reference = from.and_then(|from| from.resource_field_ref.as_ref());
                if let Some(name) =
                    reference.map(|it| &it.container_name).filter(|it| !is_there(it))
                {
                    let field = format!(
                        "spec.{list}[{index}].env[{number}].valueFrom.resourceFieldRef.containerName"
                    );
                    report.add(field, format!("{name:?} is no container of the pod"), "");
                }
            }
        }
    }
}

pub(super) fn check_resource(
    field: &str,
    reference: &ResourceFieldReference,
    own: Own,
    report: &mut Report,
) {
    if !RESOURCES.contains(&reference.resource.as_str()) {
        let hint = format!("use one of {}", RESOURCES.join(", "));
        report.add(format!("{field}.resource"), format!("is {:?}", reference.resource), hint);
    }
    if reference.container_name.is_empty() && own == Own::Nothing {
        let hint = "say which container's amount is meant";
        report.add(format!("{field}.containerName"), "is missing", hint);
    }
    // The same units count thousandths of cores and bytes.
    let divisor = reference.divisor.trim_end_matches('m');
    if !reference.divisor.is_empty() {
        report.check(format!("{field}.divisor"), divisor.parse::<Bytes>().map(|_| ()));
    }
}

fn check_field(field: &str, reference: &FieldReference, more: &[&str], report: &mut Report) {
    if !matches!(reference.api_version.as_str(), "" | "v1") {
        report.add(
            format!("{field}.apiVersion"),
            format!("is {:?}", reference.api_version),
            "use v1",
        );
    }
    let path = reference.field_path.as_str();
    let at = format!("{field}.fieldPath");
    if FIELDS.contains(&path) || more.contains(&path) {
        return;
    }
    match one_of_map(path) {
        Some(key) => report.check(at, labels::check_key(key)),
        None => {
            let known: Vec<_> = FIELDS.iter().chain(more).copied().collect();
            let hint = format!(
                "use {}, metadata.labels['KEY'] or metadata.annotations['KEY']",
                known.join(", ")
            );
            report.add(at, format!("{path:?} is no field that a container can be told"), hint);
        }
    }
}

/// The key of `metadata.labels['KEY']`, and of annotations.
fn one_of_map(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("metadata.labels[");
    let rest = rest.or_else(|| path.strip_prefix("metadata.annotations["))?;
    rest.strip_suffix(']')?.strip_prefix('\'')?.strip_suffix('\'')
}
