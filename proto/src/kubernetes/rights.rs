//! Roles and quotas of Kubernetes, which name kinds and resources by words that we may not have.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{Found, rename};
use crate::{
    kind::{self, Kind},
    selector::{self, LabelSelector},
    v1,
};

/// What it counts by words that differ from ours.
const COUNTED: [(&str, &str); 10] = [
    ("cpu", "requests.cpu"),
    ("memory", "requests.memory"),
    ("ephemeral-storage", "requests.ephemeralStorage"),
    ("requests.ephemeral-storage", "requests.ephemeralStorage"),
    ("limits.ephemeral-storage", "limits.ephemeralStorage"),
    ("requests.nvidia.com/gpu", "requests.gpu"),
    ("configmaps", "count/configmaps"),
    ("persistentvolumeclaims", "count/persistentvolumeclaims"),
    ("secrets", "count/secrets"),
    ("services", "count/services"),
];

/// Rules for kinds that we do not have give nobody anything: they are left out.
pub(super) fn adapt_role(role: &mut Map<String, Value>, found: &mut Found) {
    if let Some(Value::Object(rule)) = role.get_mut("aggregationRule") {
        adapt_aggregation(rule, found);
    }
    let Some(Value::Array(rules)) = role.get_mut("rules") else { return };
    let all = std::mem::take(rules).into_iter().enumerate();
    rules.extend(
        all.filter_map(|(index, rule)| adapt_rule(rule, &format!("rules[{index}]"), found)),
    );
}

fn adapt_rule(rule: Value, path: &str, found: &mut Found) -> Option<Value> {
    let Value::Object(mut rule) = rule else { return Some(rule) };
    rename(&mut rule, "nonResourceURLs", "nonResourcePaths");
    let groups: BTreeSet<&str> = kind::resources().flat_map(kind::api_groups_of).copied().collect();
    let is_group = |group: &str| group == "*" || groups.contains(group);
    let is_resource = |resource: &str| {
        let plural = resource.split('/').next().unwrap_or_default();
        plural == "*" || kind::resources().any(|known| known == plural)
    };
    let has = |rule: &Map<String, Value>, name: &str| {
        rule.get(name).and_then(Value::as_array).is_some_and(|list| !list.is_empty())
    };
    // To us no group means all of them, to Kubernetes none.
    if has(&rule, "resources") && !has(&rule, "apiGroups") {
        found.refuse(
            format!("{path}.apiGroups"),
            "is missing: say in which groups the resources are",
        );
    }
    keep(&mut rule, "apiGroups", is_group, path, found);
    keep(&mut rule, "resources", is_resource, path, found);
    let gives_kinds = has(&rule, "resources") && has(&rule, "apiGroups");
    (gives_kinds || has(&rule, "nonResourcePaths")).then_some(Value::Object(rule))
}

/// Leaves only the words of a list that mean something here.
fn keep(
    rule: &mut Map<String, Value>,
    name: &str,
    is_known: impl Fn(&str) -> bool,
    path: &str,
    found: &mut Found,
) {
    let Some(Value::Array(words)) = rule.get_mut(name) else { return };
    words.retain(|word| {
        let known = word.as_str().is_none_or(&is_known);
        if !known {
            found.ignore(format!("{path}.{name} {word}"));
        }
        known
    });
}

/// Selectors of labels are texts here.
fn adapt_aggregation(rule: &mut Map<String, Value>, found: &mut Found) {
    let Some(Value::Array(selectors)) = rule.get_mut("clusterRoleSelectors") else { return };
    for (index, selector) in selectors.iter_mut().enumerate() {
        if !selector.is_object() {
            continue;
        }
        let text = selector_text(selector.take());
        if text.is_none() {
            let path = format!("aggregationRule.clusterRoleSelectors[{index}]");
            found.refuse(path, "is no valid label selector");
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
    let read: LabelSelector = text.parse().ok()?;
    let words = |it: &LabelSelector| -> Vec<(String, BTreeSet<String>)> {
        let requirements = it.requirements.iter().cloned();
        requirements.map(|it| (it.key, it.values.into_iter().collect())).collect()
    };
    (words(&read) == words(&selector)).then_some(text)
}

/// Kubernetes' name of what a quota counts.
#[must_use]
pub fn quota_name(ours: &str) -> String {
    let is_long = |theirs: &str| theirs.starts_with("requests.") || theirs.starts_with("limits.");
    if let Some((theirs, _)) = COUNTED.iter().find(|(theirs, it)| *it == ours && is_long(theirs)) {
        return (*theirs).to_owned();
    }
    let plural = ours.strip_prefix("count/");
    let kind = Kind::ALL.into_iter().find(|kind| Some(kind.plural()) == plural);
    match kind.and_then(|kind| kind.api_groups().first()).filter(|group| !group.is_empty()) {
        Some(group) => format!("{ours}.{group}"),
        None => ours.to_owned(),
    }
}

pub(super) fn adapt_quota(spec: &mut Map<String, Value>, path: &str, found: &mut Found) {
    let Some(Value::Object(hard)) = spec.get_mut("hard") else { return };
    let all = std::mem::take(hard);
    for (name, amount) in all {
        let ours = COUNTED.iter().find(|(theirs, _)| *theirs == name).map(|(_, ours)| *ours);
        // With the group of the kind: count/deployments.apps.
        let plain = name.strip_prefix("count/").and_then(|rest| rest.split_once('.'));
        let ours = match (ours, plain) {
            (Some(ours), _) => ours.to_owned(),
            (None, Some((plural, _))) => format!("count/{plural}"),
            (None, None) => name,
        };
        let counts = matches!(
            &*ours,
            "pods" | "services.nodeports" | "services.loadbalancers" | "snapshots.storage"
        ) || ["requests.", "limits."].iter().any(|prefix| ours.starts_with(prefix))
            || ours
                .strip_prefix("count/")
                .is_some_and(|plural| kind::resources().any(|it| it == plural));
        if counts {
            hard.insert(ours, amount);
        } else {
            found.ignore(format!("{path}.hard[{ours:?}]"));
        }
    }
}
