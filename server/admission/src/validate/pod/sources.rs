//! Validation of container references to Secrets and ConfigMaps. The author's permission to use
//! them is checked by `escalation`.

use std::collections::BTreeSet;

use boss_proto::{
    labels,
    limits::ENV_SOURCES_MAX,
    references,
    v1::{Container, EnvFromSource, EnvVar, EnvVarSource, KeyReference, PodSpec},
};

use super::{Report, container, downward};
use crate::validate::basic_kinds::config_key_problem;

pub(super) fn check(spec: &PodSpec, report: &mut Report) {
    let allowed: &BTreeSet<&str> =
        &spec.security.iter().flat_map(|security| &security.secrets).map(String::as_str).collect();
    for (list, containers) in boss_proto::references::container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            check_container(&format!("spec.{list}[{index}]"), container, allowed, report);
        }
    }
    for (index, volume) in spec.volumes.iter().enumerate() {
        let field = format!("spec.volumes[{index}]");
        if let Some(secret) = &volume.secret {
            let field_path = format!("{field}.secret.secretName");
            check_allowed(&field_path, &secret.secret_name, allowed, report);
        }
        let parts = volume.projected.iter().flat_map(|projected| &projected.sources).enumerate();
        for (number, secret) in
            parts.filter_map(|(position, part)| Some((position, part.secret.as_ref()?)))
        {
            let field_path = format!("{field}.projected.sources[{number}].secret.name");
            check_allowed(&field_path, &secret.name, allowed, report);
        }
    }
    downward::check_containers(spec, report);
    let count = references::of("", spec).len();
    if count > ENV_SOURCES_MAX {
        let problem =
            format!("reference {count} secrets and config maps, the limit is {ENV_SOURCES_MAX}");
        report.add("spec.containers", problem, "combine related values into one object");
    }
}

fn check_container(
    field: &str,
    container: &Container,
    allowed: &BTreeSet<&str>,
    report: &mut Report,
) {
    for (index, variable) in container.env.iter().enumerate() {
        if let Some(source) = &variable.value_from {
            check_variable(&format!("{field}.env[{index}]"), variable, source, allowed, report);
        }
    }
    for (index, source) in container.env_from.iter().enumerate() {
        check_env_from(&format!("{field}.envFrom[{index}]"), source, allowed, report);
    }
}

fn check_variable(
    field: &str,
    variable: &EnvVar,
    source: &EnvVarSource,
    allowed: &BTreeSet<&str>,
    report: &mut Report,
) {
    if !variable.value.is_empty() {
        report.add(format!("{field}.value"), "is set together with valueFrom", "keep one of them");
    }
    let field_path = format!("{field}.valueFrom");
    let EnvVarSource { secret_key_ref, config_map_key_ref, field_ref, resource_field_ref } = source;
    match (secret_key_ref, config_map_key_ref, field_ref, resource_field_ref) {
        (Some(reference), None, None, None) => {
            check_key(&format!("{field_path}.secretKeyRef"), reference, report);
            check_allowed(
                &format!("{field_path}.secretKeyRef.name"),
                &reference.name,
                allowed,
                report,
            );
        }
        (None, Some(reference), None, None) => {
            check_key(&format!("{field_path}.configMapKeyRef"), reference, report);
        }
        (None, None, Some(reference), None) => {
            downward::check_variable(&format!("{field_path}.fieldRef"), reference, report);
        }
        (None, None, None, Some(reference)) => {
            let field_path = format!("{field_path}.resourceFieldRef");
            downward::check_resource(
                &field_path,
                reference,
                downward::DefaultContainer::Enclosing,
                report,
            );
        }
        _ => {
            let hint = "use secretKeyRef, configMapKeyRef, fieldRef or resourceFieldRef";
            report.add(field_path, "must have exactly one source", hint);
        }
    }
}

fn check_env_from(
    field: &str,
    source: &EnvFromSource,
    allowed: &BTreeSet<&str>,
    report: &mut Report,
) {
    container::check_variable_name(&format!("{field}.prefix"), &source.prefix, report);
    match (&source.secret_ref, &source.config_map_ref) {
        (Some(reference), None) => {
            let field_path = format!("{field}.secretRef.name");
            report.check(&*field_path, labels::check_dns_name(&reference.name));
            check_allowed(&field_path, &reference.name, allowed, report);
        }
        (None, Some(reference)) => {
            report.check(
                format!("{field}.configMapRef.name"),
                labels::check_dns_name(&reference.name),
            );
        }
        _ => report.add(field, "must have exactly one source", "use secretRef or configMapRef"),
    }
}

fn check_key(field: &str, reference: &KeyReference, report: &mut Report) {
    report.check(format!("{field}.name"), labels::check_dns_name(&reference.name));
    if let Some((problem, hint)) = config_key_problem(&reference.key) {
        report.add(format!("{field}.key"), problem, hint);
    }
}

/// Enforces the pod's optional allowlist of Secrets, which catches references added by mistake even
/// if the author may read them.
pub(super) fn check_allowed(
    field: &str,
    name: &str,
    allowed: &BTreeSet<&str>,
    report: &mut Report,
) {
    if !allowed.is_empty() && !allowed.contains(name) {
        report.add(
            field,
            format!("{name:?} is not among spec.security.secrets"),
            "add it to that list",
        );
    }
}
