//! The discovery entries of custom resources.

use std::{cmp::Reverse, sync::Arc};

use boss_proto::custom::Definition;
use serde_json::{Value, json};

use super::CustomForm;

/// Returns the served versions of the definitions, ordered by group and then by preference.
#[must_use]
pub fn served_forms(definitions: &[Arc<Definition>]) -> Vec<CustomForm> {
    let mut forms: Vec<_> = definitions.iter().flat_map(CustomForm::served).collect();
    forms.sort_by_cached_key(|form| {
        let name = form.version().name.clone();
        (!form.is_definition(), form.definition.group.clone(), Reverse(priority(&name)), name)
    });
    forms
}

/// Ranks a version by stability, then by its numbers. Other names have the lowest rank.
fn priority(version: &str) -> Option<(u8, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    let (stability, (major, minor)) = match (rest.split_once("alpha"), rest.split_once("beta")) {
        (Some(numbers), _) => (0, numbers),
        (_, Some(numbers)) => (1, numbers),
        _ => (2, (rest, "0")),
    };
    Some((stability, major.parse().ok()?, minor.parse().ok()?))
}

/// Returns the entries of an APIGroupList for the result of [`served_forms`].
#[must_use]
pub fn groups(forms: &[CustomForm]) -> Vec<Value> {
    let group = |forms: &[CustomForm]| {
        let mut versions: Vec<_> = forms
            .iter()
            .map(|form| json!({"groupVersion": form.api_version(), "version": form.version().name}))
            .collect();
        versions.dedup();
        json!({"name": forms[0].definition.group, "preferredVersion": versions[0], "versions": versions})
    };
    forms
        .chunk_by(|left, right| left.definition.group == right.definition.group)
        .map(group)
        .collect()
}

/// Returns the entries of an APIResourceList for a resource and its subresources.
#[must_use]
pub fn resources(form: &CustomForm) -> Vec<Value> {
    let names = &form.definition.names;
    let namespaced = form.definition.is_namespaced();
    let mut resource = json!({
        "name": names.plural, "singularName": names.singular, "kind": names.kind, "namespaced": namespaced,
        "verbs": ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"],
    });
    for (field, values) in [("shortNames", &names.short_names), ("categories", &names.categories)] {
        if !values.is_empty() {
            resource[field] = json!(values);
        }
    }
    let subresource = |name: &str, kind: &str| {
        json!({
            "name": format!("{}/{name}", names.plural), "singularName": "", "kind": kind,
            "namespaced": namespaced, "verbs": ["get", "patch", "update"],
        })
    };
    let mut resources = vec![resource];
    if form.has_subresource("status") {
        resources.push(subresource("status", &names.kind));
    }
    if form.has_subresource("scale") {
        let mut scale = subresource("scale", "Scale");
        scale["group"] = "autoscaling".into();
        scale["version"] = "v1".into();
        resources.push(scale);
    }
    resources
}

/// Finds a definition by a name that users type: `widget`, `wd`, `Widget` or `widgets.example.com`.
pub fn find_by_name<'d>(
    definitions: &'d [Arc<Definition>],
    text: &str,
) -> impl Iterator<Item = &'d Arc<Definition>> {
    let (name, group) = text.split_once('.').unwrap_or((text, ""));
    definitions.iter().filter(move |definition| {
        let names = &definition.names;
        let mut known =
            [&names.plural, &names.singular, &names.kind].into_iter().chain(&names.short_names);
        (group.is_empty() || group == definition.group)
            && known.any(|known| known.eq_ignore_ascii_case(name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_versions_are_preferred_to_higher_numbers() {
        let rising = ["other", "v3alpha1", "v1beta2", "v1beta10", "v2beta1", "v1", "v10"];
        assert!(rising.map(priority).is_sorted_by(|left, right| left < right));
    }
}
