//! Restricts a rule's resources to its API groups, so that a role written for one group grants
//! nothing in another.

use std::borrow::Cow;

use boss_proto::{custom, kind, v1::PolicyRule};

/// The wildcard group.
const ALL: &str = "*";

/// Returns the rule with its resources expanded to those in its API groups. A rule without groups
/// applies to all of them, as every rule did before `apiGroups` existed.
#[must_use]
pub fn effective_rule(rule: &PolicyRule) -> Cow<'_, PolicyRule> {
    if rule.api_groups.is_empty() || rule.api_groups.iter().any(|group| group == ALL) {
        return Cow::Borrowed(rule);
    }
    let custom_groups: Vec<_> =
        rule.api_groups.iter().filter(|group| custom::is_group(group)).collect();
    let resources = rule
        .resources
        .iter()
        .flat_map(|pattern| {
            let custom_groups =
                custom_groups.iter().flat_map(move |group| qualify_pattern(pattern, group));
            expand_pattern(pattern, &rule.api_groups).into_iter().chain(custom_groups)
        })
        .collect();
    Cow::Owned(PolicyRule { resources, api_groups: Vec::new(), ..rule.clone() })
}

/// Adds a custom group to a resource pattern: `widgets.example.com/status`, or `*.example.com`.
fn qualify_pattern(pattern: &str, group: &str) -> Vec<String> {
    match pattern.split_once('/') {
        // A dot would move the resource into a subdomain of the group.
        _ if pattern.contains('.') => Vec::new(),
        None if pattern == ALL => vec![format!("*.{group}"), format!("*.{group}/*")],
        None => vec![format!("{pattern}.{group}")],
        Some((resource, subresource)) => vec![format!("{resource}.{group}/{subresource}")],
    }
}

/// Returns the names by which effective rules match a resource. A custom resource also matches the
/// wildcard of its group, and its bare plural unless that names a built-in resource.
pub(super) fn names_of(resource: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let others = resource.split_once('.').into_iter().flat_map(|(plural, group)| {
        let bare = kind::api_groups_of(plural).is_empty().then_some(Cow::Borrowed(plural));
        bare.into_iter().chain([Cow::Owned(format!("*.{group}"))])
    });
    std::iter::once(Cow::Borrowed(resource)).chain(others)
}

/// Expands one resource pattern to the resources in these groups.
fn expand_pattern(pattern: &str, groups: &[String]) -> Vec<String> {
    let is_in_groups = |resource: &str| {
        kind::api_groups_of(resource)
            .iter()
            .any(|resource_group| groups.iter().any(|group| group == resource_group))
    };
    let all = || kind::resources().filter(|resource| is_in_groups(resource));
    match pattern.split_once('/') {
        // A plain `*` includes subresources.
        None if pattern == ALL => {
            all().flat_map(|resource| [resource.to_owned(), format!("{resource}/*")]).collect()
        }
        Some((ALL, subresource)) => {
            all().map(|resource| format!("{resource}/{subresource}")).collect()
        }
        Some((resource, _)) if is_in_groups(resource) => vec![pattern.to_owned()],
        None if is_in_groups(pattern) => vec![pattern.to_owned()],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(groups: &[&str], resource: &str, expected: &[&str]) {
        let strings = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
        let rule = PolicyRule {
            resources: vec![resource.to_owned()],
            api_groups: strings(groups),
            ..Default::default()
        };
        assert_eq!(effective_rule(&rule).resources, expected, "{resource} of {groups:?}");
    }

    #[test]
    fn a_rule_grants_only_resources_in_its_groups() {
        check(&["batch"], "*", &["cronjobs", "cronjobs/*", "jobs", "jobs/*"]);
        check(&["batch"], "*/status", &["cronjobs/status", "jobs/status"]);
        check(&["batch"], "pods", &[]);
        check(&["batch"], "pods/log", &[]);
        check(&["batch", ""], "pods/log", &["pods/log"]);
        check(&["boss.dev"], "pods", &["pods"]);
        check(&["example.com"], "*", &["*.example.com", "*.example.com/*"]);
        check(&["example.com"], "pods/log", &["pods.example.com/log"]);
    }

    #[test]
    fn a_rule_without_groups_is_unchanged() {
        for groups in [&[][..], &["*"], &["apps", "*"]] {
            for pattern in ["*", "pods", "*/status", "unheard"] {
                check(groups, pattern, &[pattern]);
            }
        }
    }
}
