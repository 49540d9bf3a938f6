//! Converts Kubernetes pod specs, including their affinity, environment and resources.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{ConversionReport, rename, table};
use crate::{
    extended_resources,
    intent::{NetworkMode, RestartPolicy, SandboxClass},
    scheduling::SchedulerProfile,
    schema,
    v1::Network,
};

const TOKEN_SECONDS_MAX: u64 = 3_600;

/// Defaults the restart policy of a standalone pod to Always, as Kubernetes does. Pod templates
/// have the same defaults in both systems.
pub(super) fn default_restart_policy(spec: &mut Value) {
    if let Value::Object(spec) = spec {
        spec.entry("restartPolicy").or_insert_with(|| RestartPolicy::Always.as_str().into());
    }
}

/// Marks the object so that the leader fills in the defaults that depend on the stored object.
/// Malformed metadata is left for the parser to report.
pub(super) fn mark_for_defaulting(manifest: &mut Value) {
    let Some(Value::Object(metadata)) = manifest.get_mut("metadata") else { return };
    if let Value::Object(annotations) = metadata.entry("annotations").or_insert_with(|| json!({})) {
        annotations.insert(
            crate::annotations::DEFAULTS.to_owned(),
            crate::defaults::kubernetes::MARK.into(),
        );
    }
}

/// Returns the network of a Kubernetes pod, which has its own address and can reach everything
/// unless a policy forbids it.
#[must_use]
pub fn open_network() -> Network {
    let egress = ["0.0.0.0/0", "::/0"].map(str::to_owned).to_vec();
    Network { mode: NetworkMode::Nat.as_str().to_owned(), egress, ..Default::default() }
}

pub(super) fn adapt_spec(spec: &mut Map<String, Value>, path: &str, report: &mut ConversionReport) {
    adapt_scheduler_name(spec, path, report);
    drop_unnamed_pull_secrets(spec);
    // If an isolation level is set, defaulting derives the class from it.
    if !spec.contains_key("isolation") {
        spec.entry("sandboxClass").or_insert_with(|| SandboxClass::Container.as_str().into());
    }
    if spec.get("hostNetwork") != Some(&Value::Bool(true)) {
        spec.entry("network").or_insert_with(|| json!(open_network()));
    }
    if let Some(original) = spec.remove("affinity") {
        spec.extend(adapt_affinity(original).map(|affinity| ("affinity".to_owned(), affinity)));
    }
}

/// Keeps `schedulerName` only if it changes the scheduling. Earlier releases stored no name, so
/// storing the others would roll out every workload whose manifest is applied again.
fn adapt_scheduler_name(spec: &mut Map<String, Value>, path: &str, report: &mut ConversionReport) {
    let Some(name) = spec.get("schedulerName").and_then(Value::as_str) else { return };
    match name.parse::<SchedulerProfile>() {
        Ok(SchedulerProfile::MostAllocated | SchedulerProfile::LeastAllocated) => return,
        Err(_) if !name.is_empty() => report.ignore(format!("{path}.schedulerName")),
        Ok(SchedulerProfile::Default) | Err(_) => {}
    }
    spec.remove("schedulerName");
}

/// Drops the entries that charts render when no pull secret is configured.
pub(super) fn drop_unnamed_pull_secrets(fields: &mut Map<String, Value>) {
    if let Some(Value::Array(secrets)) = fields.get_mut("imagePullSecrets") {
        let is_unnamed =
            |secret: &Map<String, Value>| secret.values().all(|name| name.is_null() || name == "");
        secrets.retain(|secret| !secret.as_object().is_some_and(is_unnamed));
    }
}

/// Makes a relative mount path absolute, as the kubelet does.
pub(super) fn adapt_mount(
    mount: &mut Map<String, Value>,
    path: &str,
    report: &mut ConversionReport,
) {
    let is_optional = mount.get("recursiveReadOnly").is_some_and(|mode| mode == "IfPossible");
    if is_optional {
        report.ignore(format!("{path}.recursiveReadOnly"));
    }
    mount.retain(|name, mode| name != "recursiveReadOnly" || !(is_optional || *mode == "Disabled"));
    if let Some(Value::String(path)) = mount.get_mut("mountPath")
        && !path.is_empty()
        && !path.starts_with('/')
    {
        path.insert(0, '/');
    }
}

/// Container runtimes ignore the case of capability names.
pub(super) fn capitalize_capabilities(lists: &mut Map<String, Value>) {
    for name in lists.values_mut().filter_map(Value::as_array_mut).flatten() {
        if let Value::String(name) = name {
            name.make_ascii_uppercase();
        }
    }
}

/// Returns the Kubernetes and Boss field names of the required and preferred scheduling terms.
fn term_field_names() -> impl Iterator<Item = (&'static str, &'static str)> {
    table::rules("PodAffinity").renamed.iter().copied()
}

/// Converts an affinity to the Boss shape, in which the node terms are siblings of the pod affinity
/// fields.
fn adapt_affinity(original: Value) -> Option<Value> {
    let Value::Object(mut original) = original else { return Some(original) };
    let mut converted = match original.remove("nodeAffinity") {
        Some(Value::Object(node)) => adapt_node_terms(node),
        _ => Map::new(),
    };
    for name in ["podAffinity", "podAntiAffinity"] {
        let Some(Value::Object(pods)) = original.remove(name) else { continue };
        if pods.values().any(|terms| terms.as_array().is_none_or(|terms| !terms.is_empty())) {
            converted.insert(name.to_owned(), pods.into());
        }
    }
    // Keep the remaining fields, so that they are reported by name.
    converted.extend(original);
    (!converted.is_empty()).then_some(Value::Object(converted))
}

fn adapt_node_terms(mut node: Map<String, Value>) -> Map<String, Value> {
    term_field_names()
        .for_each(|(kubernetes_name, boss_name)| rename(&mut node, kubernetes_name, boss_name));
    if let Some(required) = node.get_mut("required") {
        let terms = required.get_mut("nodeSelectorTerms").map(Value::take);
        *required = terms.unwrap_or_else(|| json!([]));
    }
    node
}

/// Translates the path of an affinity field back to the path in the user's manifest.
pub(super) fn original_path(path: &str) -> String {
    let translate = || {
        let (before, terms) = path.split_once(".affinity.")?;
        let (affinity_kind, terms) =
            if terms.starts_with("pod") { terms.split_once('.')? } else { ("nodeAffinity", terms) };
        let (kubernetes_name, boss_name) =
            term_field_names().find(|(_, name)| terms.starts_with(name))?;
        let inner = if affinity_kind == "nodeAffinity" && boss_name == "required" {
            ".nodeSelectorTerms"
        } else {
            ""
        };
        Some(format!(
            "{before}.affinity.{affinity_kind}.{kubernetes_name}{inner}{}",
            &terms[boss_name.len()..]
        ))
    };
    translate().unwrap_or_else(|| path.to_owned())
}

/// Drops environment variables that a later one with the same name overrides. In Kubernetes the
/// last one wins, and Helm charts rely on that. If a value refers to the earlier variable, it is
/// kept for validation to report.
pub(super) fn drop_overridden_variables(
    container: &mut Map<String, Value>,
    path: &str,
    report: &mut ConversionReport,
) {
    let Some(Value::Array(env)) = container.get_mut("env") else { return };
    // Names that are set again further down, before any value refers to them.
    let mut overridden = BTreeSet::new();
    let mut dropped = BTreeSet::new();
    for (index, variable) in env.iter().enumerate().rev() {
        if variable["name"].as_str().is_some_and(|name| !overridden.insert(name)) {
            dropped.insert(index);
            report.ignore(format!("{path}.env[{index}]"));
            continue;
        }
        let references = variable["value"].as_str().unwrap_or_default().split("$(").skip(1);
        for (name, _) in references.filter_map(|rest| rest.split_once(')')) {
            overridden.remove(name);
        }
    }
    let all = std::mem::take(env).into_iter().enumerate();
    env.extend(all.filter(|(index, _)| !dropped.contains(index)).map(|(_, variable)| variable));
}

/// Caps a projected token's lifetime at one hour, after which it is renewed. Pods exported from
/// Kubernetes request seven seconds more than that.
pub(super) fn cap_token_lifetime(projection: &mut Map<String, Value>) {
    let seconds = projection.get("expirationSeconds").and_then(Value::as_u64);
    if seconds.is_some_and(|seconds| seconds > TOKEN_SECONDS_MAX) {
        projection.insert("expirationSeconds".to_owned(), TOKEN_SECONDS_MAX.into());
    }
}

pub(super) fn adapt_resources(
    list: &mut Map<String, Value>,
    path: &str,
    report: &mut ConversionReport,
) {
    let known_fields = schema::message("ResourceList").into_iter().flat_map(|list| &list.fields);
    let is_supported =
        |name: &str| name != "extended" && known_fields.clone().any(|field| field.name == name);
    let (extended, built_in): (Map<_, _>, Map<_, _>) =
        std::mem::take(list).into_iter().partition(|(name, _)| extended_resources::is_name(name));
    *list = built_in;
    for name in list.keys().filter(|name| !is_supported(name)) {
        report.reject(format!("{path}[{name:?}]"), "is not a supported resource");
    }
    list.retain(|name, _| is_supported(name));
    if !extended.is_empty() {
        list.insert("extended".to_owned(), extended.into());
    }
}
