//! Converts Kubernetes roles, quotas and LimitRanges, which may name kinds and resources that Boss
//! lacks or names differently.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{ConversionReport, rename};
use crate::{
    custom,
    kind::{self, Kind},
    selector::{self, LabelSelector},
    v1,
};

/// The quota resources whose names differ: the Kubernetes name, then the Boss name.
const QUOTA_RESOURCE_NAMES: [(&str, &str); 11] = [
    ("cpu", "requests.cpu"),
    ("memory", "requests.memory"),
    ("ephemeral-storage", "requests.ephemeralStorage"),
    ("requests.ephemeral-storage", "requests.ephemeralStorage"),
    ("limits.ephemeral-storage", "limits.ephemeralStorage"),
    ("requests.nvidia.com/gpu", "requests.gpu"),
    ("configmaps", "count/configmaps"),
    ("persistentvolumeclaims", "count/persistentvolumeclaims"),
    ("resourcequotas", "count/resourcequotas"),
    ("secrets", "count/secrets"),
    ("services", "count/services"),
];

/// Converts a role. Rules for built-in kinds that Boss lacks grant nothing, so they are dropped.
pub(super) fn adapt_role(role: &mut Map<String, Value>, report: &mut ConversionReport) {
    if let Some(Value::Object(rule)) = role.get_mut("aggregationRule") {
        adapt_aggregation(rule, report);
    }
    let Some(Value::Array(rules)) = role.get_mut("rules") else { return };
    let all = std::mem::take(rules).into_iter().enumerate();
    rules.extend(
        all.filter_map(|(index, rule)| adapt_rule(rule, &format!("rules[{index}]"), report)),
    );
}

fn adapt_rule(rule: Value, path: &str, report: &mut ConversionReport) -> Option<Value> {
    let Value::Object(mut rule) = rule else { return Some(rule) };
    rename(&mut rule, "nonResourceURLs", "nonResourcePaths");
    let groups: BTreeSet<&str> = kind::resources().flat_map(kind::api_groups_of).copied().collect();
    let is_group = |group: &str| group == "*" || groups.contains(group) || custom::is_group(group);
    let may_be_custom = rule
        .get("apiGroups")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .any(|group| group == "*" || custom::is_group(group));
    let is_resource = |resource: &str| {
        let plural = resource.split('/').next().unwrap_or_default();
        may_be_custom || plural == "*" || kind::resources().any(|candidate| candidate == plural)
    };
    let has_entries = |rule: &Map<String, Value>, name: &str| {
        rule.get(name).and_then(Value::as_array).is_some_and(|list| !list.is_empty())
    };
    // An empty list of groups means all groups in Boss, but none in Kubernetes.
    if has_entries(&rule, "resources") && !has_entries(&rule, "apiGroups") {
        report.reject(
            format!("{path}.apiGroups"),
            "is missing: list the API groups of the resources",
        );
    }
    retain_known(&mut rule, "apiGroups", is_group, path, report);
    retain_known(&mut rule, "resources", is_resource, path, report);
    let grants_resources = has_entries(&rule, "resources") && has_entries(&rule, "apiGroups");
    (grants_resources || has_entries(&rule, "nonResourcePaths")).then_some(Value::Object(rule))
}

/// Removes the entries of a list that Boss does not know, and reports them as ignored.
fn retain_known(
    rule: &mut Map<String, Value>,
    name: &str,
    is_known: impl Fn(&str) -> bool,
    path: &str,
    report: &mut ConversionReport,
) {
    let Some(Value::Array(entries)) = rule.get_mut(name) else { return };
    entries.retain(|entry| {
        let should_keep = entry.as_str().is_none_or(&is_known);
        if !should_keep {
            report.ignore(format!("{path}.{name} {entry}"));
        }
        should_keep
    });
}

/// Converts the label selectors of an aggregation rule to strings, the form that Boss stores.
fn adapt_aggregation(rule: &mut Map<String, Value>, report: &mut ConversionReport) {
    let Some(Value::Array(selectors)) = rule.get_mut("clusterRoleSelectors") else { return };
    for (index, selector) in selectors.iter_mut().enumerate() {
        if !selector.is_object() {
            continue;
        }
        let text = selector_text(selector.take());
        if text.is_none() {
            let path = format!("aggregationRule.clusterRoleSelectors[{index}]");
            report.reject(path, "is not a valid label selector");
        }
        *selector = text.unwrap_or_default().into();
    }
}

fn selector_text(selector: Value) -> Option<String> {
    let selector: v1::LabelSelector = serde_json::from_value(selector).ok()?;
    if selector == v1::LabelSelector::default() {
        return Some(String::new());
    }
    let selector = selector::of_workload(Some(&selector))?;
    let text = selector.to_string();
    // A key or value with a comma in it would be read back as something else.
    let reparsed: LabelSelector = text.parse().ok()?;
    let keys_and_values = |selector: &LabelSelector| -> Vec<(String, BTreeSet<String>)> {
        let requirements = selector.requirements.iter().cloned();
        requirements
            .map(|requirement| (requirement.key, requirement.values.into_iter().collect()))
            .collect()
    };
    (keys_and_values(&reparsed) == keys_and_values(&selector)).then_some(text)
}

/// Returns the Kubernetes name of a quota resource.
#[must_use]
pub fn quota_name(name: &str) -> String {
    let is_qualified = |kubernetes_name: &str| {
        kubernetes_name.starts_with("requests.") || kubernetes_name.starts_with("limits.")
    };
    if let Some((kubernetes_name, _)) =
        QUOTA_RESOURCE_NAMES.iter().find(|(name_in_kubernetes, boss_name)| {
            *boss_name == name && is_qualified(name_in_kubernetes)
        })
    {
        return (*kubernetes_name).to_owned();
    }
    let plural = name.strip_prefix("count/");
    let kind = Kind::ALL.into_iter().find(|kind| Some(kind.plural()) == plural);
    match kind.and_then(|kind| kind.api_groups().first()).filter(|group| !group.is_empty()) {
        Some(group) => format!("{name}.{group}"),
        None => name.to_owned(),
    }
}

/// Moves the bounds of claims to their own fields. Kubernetes, too, gives a claim no default size.
pub(super) fn adapt_limit_item(
    item: &mut Map<String, Value>,
    path: &str,
    report: &mut ConversionReport,
) {
    if item.get("type").is_none_or(|limit_type| limit_type != "PersistentVolumeClaim") {
        return;
    }
    for list in ["min", "max", "defaultLimit", "defaultRequest", "maxLimitRequestRatio"] {
        let Some(Value::Object(amounts)) = item.get_mut(list) else { continue };
        let Some(size) = amounts.remove("storage") else { continue };
        if amounts.is_empty() {
            item.remove(list);
        }
        if matches!(list, "min" | "max") {
            let size = if size.is_number() { size.to_string().into() } else { size };
            item.insert(format!("{list}Storage"), size);
        } else {
            report.ignore(format!("{path}.{}.storage", list.trim_end_matches("Limit")));
        }
    }
}

pub(super) fn adapt_quota(
    spec: &mut Map<String, Value>,
    path: &str,
    report: &mut ConversionReport,
) {
    let Some(Value::Object(hard)) = spec.get_mut("hard") else { return };
    let all = std::mem::take(hard);
    for (name, amount) in all {
        let renamed = QUOTA_RESOURCE_NAMES
            .iter()
            .find(|(kubernetes_name, _)| *kubernetes_name == name)
            .map(|(_, translated)| *translated);
        // The name may include the kind's API group, as in count/deployments.apps.
        let plural_and_group = name.strip_prefix("count/").and_then(|rest| rest.split_once('.'));
        if plural_and_group.is_some_and(|(_, group)| custom::is_group(group)) {
            hard.insert(name, amount);
            continue;
        }
        let boss_name = match (renamed, plural_and_group) {
            (Some(renamed), _) => renamed.to_owned(),
            (None, Some((plural, _))) => format!("count/{plural}"),
            (None, None) => name,
        };
        let is_supported =
            matches!(
                &*boss_name,
                "pods" | "services.nodeports" | "services.loadbalancers" | "snapshots.storage"
            ) || ["requests.", "limits."].iter().any(|prefix| boss_name.starts_with(prefix))
                || boss_name
                    .strip_prefix("count/")
                    .is_some_and(|plural| kind::resources().any(|resource| resource == plural));
        if is_supported {
            hard.insert(boss_name, amount);
        } else {
            report.ignore(format!("{path}.hard[{boss_name:?}]"));
        }
    }
}
