//! What containers may take from secrets and config maps, as far as the pod alone shows it. Whether its author may is a
//! question of rights.

use std::collections::BTreeSet;

use boss_proto::{
    labels,
    limits::ENV_SOURCES_MAX,
    references,
    v1::{Container, EnvFromSource, EnvVar, EnvVarSource, KeyReference, PodSpec},
};

use super::{Report, container, downward};
use crate::admission::validate::small::wrong_config_key;

pub(super) fn check(spec: &PodSpec, report: &mut Report) {
    let allowed: &BTreeSet<&str> =
        &spec.security.iter().flat_map(|it| &it.secrets).map(String::as_str).collect();
    for (list, containers) in
        [("containers", &spec.containers), ("initContainers", &spec.init_containers)]
    {
        for (index, container) in containers.iter().enumerate() {
            check_container(&format!("spec.{list}[{index}]"), container, allowed, report);
        }
    }
    for (index, volume) in spec.volumes.iter().enumerate() {
        let field = format!("spec.volumes[{index}]");
        if let Some(secret) = &volume.secret {
            let at = format!("{field}.secret.secretName");
            check_allowed(&at, &secret.secret_name, allowed, report);
        }
        let parts = volume.projected.iter().flat_map(|projected| &projected.sources).enumerate();
        for (number, secret) in parts.filter_map(|(at, part)| Some((at, part.secret.as_ref()?))) {
            let at = format!("{field}.projected.sources[{number}].secret.name");
            check_allowed(&at, &secret.name, allowed, report);
        }
    }
    downward::check_containers(spec, report);
    let count = references::of("", spec).len();
    if count > ENV_SOURCES_MAX {
        let problem =
            format!("name {count} secrets and config maps, the limit is {ENV_SOURCES_MAX}");
        report.add("spec.containers", problem, "put what belongs together into one object");
    }
}

fn check_container(
    field: &str,
    container: &Container,
    allowed: &BTreeSet<&str>,
    report: &mut Report,
) {
    for (index, variable) in container.env.iter().enumerate() {
        if let Some(from) = &variable.value_from {
            check_variable(&format!("{field}.env[{index}]"), variable, from, allowed, report);
        }
    }
    for (index, from) in container.env_from.iter().enumerate() {
        check_whole(&format!("{field}.envFrom[{index}]"), from, allowed, report);
    }
}

fn check_variable(
    field: &str,
    variable: &EnvVar,
    from: &EnvVarSource,
    allowed: &BTreeSet<&str>,
    report: &mut Report,
) {
    if !variable.value.is_empty() {
        report.add(format!("{field}.value"), "is set beside valueFrom", "keep one of them");
    }
    let at = format!("{field}.valueFrom");
    let EnvVarSource { secret_key_ref, config_map_key_ref, field_ref, resource_field_ref } = from;
    match (secret_key_ref, config_map_key_ref, field_ref, resource_field_ref) {
        (Some(reference), None, None, None) => {
            check_key(&format!("{at}.secretKeyRef"), reference, report);
            check_allowed(&format!("{at}.secretKeyRef.name"), &reference.name, allowed, report);
        }
        (None, Some(reference), None, None) => {
            check_key(&format!("{at}.configMapKeyRef"), reference, report);
        }
        (None, None, Some(reference), None) => {
            downward::check_variable(&format!("{at}.fieldRef"), reference, report);
        }
        (None, None, None, Some(reference)) => {
            let at = format!("{at}.resourceFieldRef");
            downward::check_resource(&at, reference, downward::Own::Container, report);
        }
        _ => {
            let hint = "use secretKeyRef, configMapKeyRef, fieldRef or resourceFieldRef";
            report.add(at, "names not exactly one source", hint);
        }
    }
}

fn check_whole(field: &str, from: &EnvFromSource, allowed: &BTreeSet<&str>, report: &mut Report) {
    container::check_variable_name(&format!("{field}.prefix"), &from.prefix, report);
    match (&from.secret_ref, &from.config_map_ref) {
        (Some(reference), None) => {
            let at = format!("{field}.secretRef.name");
            report.check(&*at, labels::check_dns_name(&reference.name));
            check_allowed(&at, &reference.name, allowed, report);
        }
        (None, Some(reference)) => {
            report.check(
                format!("{field}.configMapRef.name"),
                labels::check_dns_name(&reference.name),
            );
        }
        _ => report.add(field, "names not exactly one source", "use secretRef or configMapRef"),
    }
}

fn check_key(field: &str, reference: &KeyReference, report: &mut Report) {
    report.check(format!("{field}.name"), labels::check_dns_name(&reference.name));
    if let Some((problem, hint)) = wrong_config_key(&reference.key) {
        report.add(format!("{field}.key"), problem, hint);
    }
}

/// A pod can say which secrets it keeps to, whatever its author may read: what somebody adds by mistake is refused.
fn check_allowed(field: &str, name: &str, allowed: &BTreeSet<&str>, report: &mut Report) {
    if !allowed.is_empty() && !allowed.contains(name) {
        report.add(
            field,
            format!("{name:?} is not among spec.security.secrets"),
            "name it there, too",
        );
    }
}
