//! Converts Kubernetes manifests to Boss objects.
//!
//! The conversion translates field names and shapes, fills in Kubernetes' defaults, and reports
//! everything that cannot be kept. Optional hints are dropped with a warning. Fields whose omission
//! would weaken security or lose data are rejected, all in one error.
//!
//! The conversion works on the manifest as written and contacts no server. The reverse conversion
//! and the preserved fields are in the crate boss-kubernetes.

mod kinds;
mod pods;
mod reference;
mod roles_and_quotas;
pub mod table;

use std::fmt;

use serde_json::{Map, Value, json};

use self::table::Fate;
pub use self::{
    kinds::{LeftOut, left_out, versions, why_idle},
    pods::open_network,
    reference::{Becomes, Row, kinds, messages, rows, what_becomes},
    roles_and_quotas::quota_name,
};
use crate::{API_VERSION, custom, features, kind::Kind, manifest, references, schema};

/// An error that lists the fields of a manifest that are unsupported and cannot safely be dropped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unsupported Kubernetes manifest: {}", join_fields(.0))]
pub struct Refused(pub Vec<Field>);

/// A rejected field and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// The path of the field, such as `spec.volumes[0].nfs`.
    pub path: String,
    /// The reason why the field is rejected.
    pub problem: String,
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.path, self.problem)
    }
}

fn join_fields(fields: &[Field]) -> String {
    fields.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Whether `api_version` is a Kubernetes API version.
#[must_use]
pub fn is_version(api_version: &str) -> bool {
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    api_version == "v1"
        || matches!(group, "apps" | "autoscaling" | "batch" | "extensions" | "policy")
        || group.ends_with(".k8s.io")
}

/// Returns the reason of an event as Kubernetes' components spell it.
#[must_use]
pub fn event_reason(event: &crate::v1::Event) -> &str {
    match (&*event.source, &*event.reason) {
        ("scheduler", "Unschedulable") => "FailedScheduling",
        (_, reason) => reason,
    }
}

/// Converts a Kubernetes manifest in place and returns the paths of the fields that have no effect.
/// Other manifests are left unchanged.
pub fn adapt(manifest: &mut Value) -> Result<Vec<String>, Refused> {
    if manifest["apiVersion"].as_str().is_some_and(is_version)
        && let Value::Object(fields) = manifest
    {
        fields.remove("status");
    }
    adapt_with_status(manifest)
}

/// Like [`adapt`], but converts the status instead of dropping it.
pub fn adapt_with_status(manifest: &mut Value) -> Result<Vec<String>, Refused> {
    let Value::Object(fields) = manifest else { return Ok(Vec::new()) };
    if custom::has_custom_version(fields) {
        return fields.get_mut("metadata").map_or(Ok(()), adapt_metadata).map(|()| Vec::new());
    }
    let text = |name: &str| fields.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    let version = text("apiVersion");
    let kind = text("kind");
    if !is_version(&version) {
        return Ok(Vec::new());
    }
    let kind = kinds::find(&kind, &version)
        .map_err(|problem| Refused(vec![Field { path: "kind".to_owned(), problem }]))?;
    let mut report = ConversionReport::default();
    fields.insert("apiVersion".to_owned(), API_VERSION.into());
    if kind == Kind::Pod {
        let spec = fields.entry("spec").or_insert_with(|| Value::Object(Map::new()));
        pods::default_restart_policy(spec);
    }
    adapt_message(kind.as_str(), manifest, "", &mut report);
    if report.has_pods {
        pods::mark_for_defaulting(manifest);
    }
    if !report.refused.is_empty() {
        add_unsupported_features(kind, manifest, &mut report);
    }
    report.ignored.sort();
    report.refused.sort_by(|left, right| left.path.cmp(&right.path));
    if report.refused.is_empty() { Ok(report.ignored) } else { Err(Refused(report.refused)) }
}

/// Converts the metadata of a custom object, whose other fields are stored as they are.
pub fn adapt_metadata(metadata: &mut Value) -> Result<(), Refused> {
    let mut report = ConversionReport::default();
    adapt_message("ObjectMeta", metadata, "metadata", &mut report);
    if report.refused.is_empty() { Ok(()) } else { Err(Refused(report.refused)) }
}

/// Adds the remaining fields that the servers would reject, so that the user sees all problems at
/// once.
fn add_unsupported_features(kind: Kind, manifest: &Value, report: &mut ConversionReport) {
    let Ok(object) = manifest::from_value(manifest.clone()) else { return };
    let prefix: String = kind.template_path().map(|field| field + ".").collect();
    for needed in references::spec_of(&object).map(features::features_of).unwrap_or_default() {
        if features::NOT_YET.contains(&needed.feature) && !needed.feature.is_optional() {
            report.reject(format!("{prefix}{}", needed.field), table::NOT_YET);
        }
    }
}

/// The fields that a conversion ignored or rejected.
#[derive(Default)]
struct ConversionReport {
    ignored: Vec<String>,
    refused: Vec<Field>,
    /// Whether the object is a pod or has a pod template.
    has_pods: bool,
}

impl ConversionReport {
    fn ignore(&mut self, path: impl AsRef<str>) {
        self.ignored.push(pods::original_path(path.as_ref()));
    }

    fn reject(&mut self, path: impl AsRef<str>, problem: impl Into<String>) {
        let path = pods::original_path(path.as_ref());
        self.refused.push(Field { path, problem: problem.into() });
    }
}

/// Converts one message and its nested messages. `message` is the name in our .proto files.
fn adapt_message(message: &str, value: &mut Value, path: &str, report: &mut ConversionReport) {
    let Value::Object(fields) = value else { return };
    // A null field is the same as an absent one.
    fields.retain(|_, value| !value.is_null());
    report.has_pods |= message == "PodSpec";
    let rules = table::rules(message);
    rules
        .renamed
        .iter()
        .chain(rules.aliases)
        .for_each(|(name, boss_name)| rename(fields, name, boss_name));
    reshape(message, fields, path, report);
    fields.retain(|name, value| {
        let field_path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        match (rules.foreign.get(name), schema::message_of(message, name)) {
            (None, Some(Some(inner))) => adapt_value(inner, value, &field_path, report),
            (None, Some(None)) if value.is_number() && is_int_or_string(rules, name) => {
                *value = value.to_string().into();
            }
            (None, Some(None)) => {}
            (None, None) => {
                report.reject(field_path, "is unknown");
                return false;
            }
            (Some(handling), _) => {
                match handling {
                    Fate::Derived | Fate::Informative => {}
                    Fate::Ignored => report.ignore(field_path),
                    Fate::Refused(_) if is_empty_value(&rules.types[name], value) => {}
                    Fate::Refused(reason) => report.reject(field_path, *reason),
                }
                return false;
            }
        }
        true
    });
}

/// Converts the fields that differ in shape and not only in name.
fn reshape(
    message: &str,
    fields: &mut Map<String, Value>,
    path: &str,
    report: &mut ConversionReport,
) {
    match message {
        "ObjectMeta" => keep_own_preconditions(fields, path),
        "OwnerReference" if custom::has_custom_version(fields) => qualify_owner(fields),
        "PodSpec" => pods::adapt_spec(fields, path, report),
        "Container" => pods::drop_overridden_variables(fields, path, report),
        "HorizontalPodAutoscalerSpec" => adapt_v1_autoscaler(fields),
        "Capabilities" => pods::capitalize_capabilities(fields),
        "Volume" if fields.keys().all(|name| name == "name") => {
            fields.insert("emptyDir".to_owned(), json!({}));
        }
        "VolumeMount" => pods::adapt_mount(fields, path, report),
        "ServiceAccount" => pods::drop_unnamed_pull_secrets(fields),
        "ResourceList" => pods::adapt_resources(fields, path, report),
        "ServiceAccountTokenProjection" => pods::cap_token_lifetime(fields),
        "ResourceQuotaSpec" => roles_and_quotas::adapt_quota(fields, path, report),
        "LimitRangeItem" => roles_and_quotas::adapt_limit_item(fields, path, report),
        "PersistentVolumeClaimSpec" => drop_repeated_data_source(fields),
        "ServiceSpec" => drop_open_source_ranges(fields),
        "Role" | "ClusterRole" => roles_and_quotas::adapt_role(fields, report),
        "ControllerRevision" => adapt_revision(fields),
        "Event" => adapt_event(fields),
        "NodeStatus" => adapt_addresses(fields),
        _ => {}
    }
}

fn is_int_or_string(rules: &table::Rules, name: &str) -> bool {
    rules
        .types
        .get(name)
        .is_some_and(|field_type| field_type == "intOrString" || field_type == "quantity")
}

/// Whether a value is empty and can be dropped, such as the `seLinuxOptions: {}` that Helm charts
/// write. An empty object counts only if the table knows its fields, because otherwise it may have
/// a meaning.
fn is_empty_value(field_type: &Value, value: &Value) -> bool {
    value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || (field_type.is_object() && value.as_object().is_some_and(Map::is_empty))
}

fn qualify_owner(owner: &mut Map<String, Value>) {
    let text = |name: &str| owner.get(name).and_then(Value::as_str).unwrap_or_default();
    let kind = custom::owner_kind(text("apiVersion"), text("kind"));
    owner.insert("kind".to_owned(), kind.into());
}

/// Drops source ranges that allow every IPv4 client, the default of many charts.
fn drop_open_source_ranges(spec: &mut Map<String, Value>) {
    let is_open = |ranges: &Vec<Value>| ranges.iter().any(|range| range == "0.0.0.0/0");
    spec.retain(|name, value| {
        name != "loadBalancerSourceRanges" || !value.as_array().is_some_and(is_open)
    });
}

/// Kubernetes copies `dataSource` to `dataSourceRef`, so its exports have both.
fn drop_repeated_data_source(spec: &mut Map<String, Value>) {
    if spec.get("dataSourceRef") == spec.get("dataSource") {
        spec.remove("dataSourceRef");
    }
}

fn adapt_revision(revision: &mut Map<String, Value>) {
    let mut data = revision.remove("data").unwrap_or_default();
    if let Some(Value::Object(mut template)) = data.pointer_mut("/spec/template").map(Value::take) {
        template.remove("$patch");
        revision.insert("template".to_owned(), template.into());
    }
}

fn adapt_event(event: &mut Map<String, Value>) {
    if let Some(source) = event.get_mut("source").filter(|source| source.is_object()) {
        *source = source.get("component").cloned().unwrap_or_else(|| "".into());
    }
}

/// Reduces a node's addresses to plain IP addresses, which is all that Boss stores.
fn adapt_addresses(status: &mut Map<String, Value>) {
    if let Some(Value::Array(addresses)) = status.get_mut("addresses") {
        addresses
            .retain(|address| address["type"] == "InternalIP" || address["type"] == "ExternalIP");
        addresses.iter_mut().for_each(|address| *address = address["address"].clone());
    }
}

fn adapt_value(message: &str, value: &mut Value, path: &str, report: &mut ConversionReport) {
    match value {
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                adapt_message(message, item, &format!("{path}[{index}]"), report);
            }
        }
        value => adapt_message(message, value, path, report),
    }
}

/// Keeps `resourceVersion` and `uid` only in the object's own metadata, where they are
/// preconditions. They have no meaning in a template.
fn keep_own_preconditions(metadata: &mut Map<String, Value>, path: &str) {
    for name in ["resourceVersion", "uid"] {
        if path != "metadata" || metadata.get(name).is_some_and(|value| value == "") {
            metadata.remove(name);
        }
    }
}

/// Converts the CPU target of `autoscaling/v1`, its only metric, to a v2 metric.
fn adapt_v1_autoscaler(spec: &mut Map<String, Value>) {
    if let Some(percent) = spec.remove("targetCPUUtilizationPercentage") {
        let target = json!({ "type": "Utilization", "averageUtilization": percent });
        let metric = json!({ "type": "Resource", "resource": { "name": "cpu", "target": target } });
        spec.entry("metrics").or_insert_with(|| json!([metric]));
    }
}

fn rename(fields: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = fields.remove(from) {
        fields.entry(to).or_insert(value);
    }
}

#[cfg(test)]
mod tests;
