//! Validation of roles and role bindings.

use std::collections::BTreeSet;

use boss_proto::{
    custom, kind, labels,
    selector::LabelSelector,
    v1::{AggregationRule, PolicyRule, RoleRef, Subject},
};

use super::Report;

/// The maximum number of rules in a role.
const RULES_MAX: usize = 256;
/// The maximum number of custom API groups in a rule.
const CUSTOM_GROUPS_MAX: usize = 128;
/// The maximum product of custom API groups and resources in a rule. Each pair is kept in memory.
const CUSTOM_RESOURCES_MAX: usize = 1_024;
/// The maximum number of subjects in a binding.
const SUBJECTS_MAX: usize = 256;

/// The maximum number of selectors in an aggregation rule.
const SELECTORS_MAX: usize = 16;
/// The API group of priority classes.
const SCHEDULING_GROUP: &str = "scheduling.k8s.io";
/// The API group of roles and their subjects.
pub(crate) const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The scope in which a role or binding applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Namespace,
    Cluster,
}

pub(crate) fn check_role(rules: &[PolicyRule], scope: Scope, report: &mut Report) {
    if rules.len() > RULES_MAX {
        report.add("rules", format!("has {} entries, the limit is {RULES_MAX}", rules.len()), "");
    }
    for (index, rule) in rules.iter().enumerate() {
        check_rule(&format!("rules[{index}]"), rule, scope, report);
    }
}

pub(crate) fn check_aggregation(aggregation: &AggregationRule, report: &mut Report) {
    let field = "aggregationRule.clusterRoleSelectors";
    let selectors = &aggregation.cluster_role_selectors;
    if selectors.is_empty() || selectors.len() > SELECTORS_MAX {
        let problem =
            format!("has {} entries, but must have 1 to {SELECTORS_MAX}", selectors.len());
        report.add(field, problem, "omit aggregationRule to aggregate no roles");
    }
    for (index, text) in selectors.iter().enumerate() {
        let field = format!("{field}[{index}]");
        if text.trim().is_empty() {
            report.add(
                &field,
                "is empty, which would aggregate every role",
                "specify a label, such as area=apps",
            );
        }
        report.check(field, text.parse::<LabelSelector>().map(|_| ()));
    }
}

fn check_rule(field: &str, rule: &PolicyRule, scope: Scope, report: &mut Report) {
    if rule.verbs.is_empty() {
        report.add(
            format!("{field}.verbs"),
            "is empty",
            "list the allowed verbs: get, list, watch, create, ... or *",
        );
    }
    for (index, verb) in rule.verbs.iter().enumerate() {
        let is_verb = verb.starts_with(|first: char| first.is_ascii_lowercase())
            && verb.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-:".contains(&byte));
        if verb != "*" && !is_verb {
            report.add(
                format!("{field}.verbs[{index}]"),
                format!("{verb:?} is not a verb"),
                "verbs are lower-case words, or *",
            );
        }
    }
    if rule.resources.is_empty() && rule.non_resource_paths.is_empty() {
        report.add(format!("{field}.resources"), "is empty", "use plural resource names, or *");
    }
    if scope == Scope::Namespace && !rule.non_resource_paths.is_empty() {
        report.add(
            format!("{field}.nonResourcePaths"),
            "has no effect in a namespace",
            "use a ClusterRole",
        );
    }
    for (index, group) in rule.api_groups.iter().enumerate() {
        check_group(&format!("{field}.apiGroups[{index}]"), group, report);
    }
    // A role may be written before the definitions of its custom resources.
    let custom_groups =
        rule.api_groups.iter().filter(|group| *group == "*" || custom::is_group(group)).count();
    if custom_groups > CUSTOM_GROUPS_MAX
        || custom_groups * rule.resources.len() > CUSTOM_RESOURCES_MAX
    {
        let problem = format!(
            "has more than {CUSTOM_GROUPS_MAX} custom API groups, or more than {CUSTOM_RESOURCES_MAX} pairs of a group and a resource"
        );
        report.add(field, problem, "write one rule for each API group");
    }
    for (index, resource) in rule.resources.iter().enumerate() {
        check_resource(&format!("{field}.resources[{index}]"), resource, custom_groups > 0, report);
    }
    // The empty name is reserved: list requests, and checks for a permission on all names, use it.
    for (index, _) in rule.resource_names.iter().enumerate().filter(|(_, name)| name.is_empty()) {
        report.add(
            format!("{field}.resourceNames[{index}]"),
            "is empty",
            "omit resourceNames to match all names",
        );
    }
    for (index, path) in rule.non_resource_paths.iter().enumerate() {
        check_path(&format!("{field}.nonResourcePaths[{index}]"), path, report);
    }
}

fn check_path(field: &str, path: &str, report: &mut Report) {
    if path != "*" && !path.starts_with('/') {
        report.add(field, format!("{path:?} does not start with /"), "");
    }
    // `/a**` would match paths that start with `/a*`, so its holder would appear to hold `/a*` and
    // could grant it.
    if path.strip_suffix('*').unwrap_or(path).contains('*') {
        report.add(
            field,
            format!("{path:?} has a * before its end"),
            "use one * at the end, or list each path",
        );
    }
}

/// Rejects an unknown API group, which would silently grant nothing.
fn check_group(field: &str, group: &str, report: &mut Report) {
    let groups: BTreeSet<&str> = kind::resources()
        .flat_map(kind::api_groups_of)
        .copied()
        .chain([SCHEDULING_GROUP])
        .collect();
    if group != "*" && !groups.contains(group) && !custom::is_group(group) {
        let groups: Vec<_> = groups.into_iter().map(|group| format!("{group:?}")).collect();
        let hint = format!("use one of {}, or *", groups.join(", "));
        report.add(field, format!("{group:?} is not an API group"), hint);
    }
}

fn check_resource(field: &str, resource: &str, may_be_custom: bool, report: &mut Report) {
    let (plural, subresource) = resource.split_once('/').unwrap_or((resource, "x"));
    let is_custom =
        may_be_custom || plural.split_once('.').is_some_and(|(_, group)| custom::is_group(group));
    if plural != "*" && !is_custom && !kind::resources().any(|name| name == plural) {
        let kinds = kind::resources().collect::<Vec<_>>().join(", ");
        report.add(
            field,
            format!("{resource:?} is not a resource"),
            format!("use one of {kinds}, or *"),
        );
    }
    if subresource != "*" && labels::check_name(subresource).is_err() {
        report.add(field, format!("{subresource:?} is not a subresource"), "");
    }
}

pub(crate) fn check_binding(
    role: Option<&RoleRef>,
    subjects: &[Subject],
    scope: Scope,
    report: &mut Report,
) {
    match role {
        None => report.add("roleRef", "is missing", "specify the role to grant"),
        Some(role) => check_role_ref(role, scope, report),
    }
    if subjects.len() > SUBJECTS_MAX {
        report.add(
            "subjects",
            format!("has {} entries, the limit is {SUBJECTS_MAX}", subjects.len()),
            "use a group",
        );
    }
    for (index, subject) in subjects.iter().enumerate() {
        check_subject(&format!("subjects[{index}]"), subject, scope, report);
    }
}

fn check_role_ref(role: &RoleRef, scope: Scope, report: &mut Report) {
    match (role.kind.as_str(), scope) {
        ("ClusterRole", _) | ("Role", Scope::Namespace) => {}
        ("Role", Scope::Cluster) => report.add(
            "roleRef.kind",
            "is Role, but the binding is cluster-wide",
            "use a ClusterRole",
        ),
        (other, _) => {
            report.add("roleRef.kind", format!("is {other:?}"), "use Role or ClusterRole")
        }
    }
    if role.name.is_empty() {
        report.add("roleRef.name", "is empty", "");
    }
    if !matches!(role.api_group.as_str(), "" | RBAC_GROUP) {
        let hint = format!("use {RBAC_GROUP}, or omit the field");
        report.add("roleRef.apiGroup", format!("is {:?}", role.api_group), hint);
    }
}

fn check_subject(field: &str, subject: &Subject, scope: Scope, report: &mut Report) {
    if !matches!(subject.api_group.as_str(), "" | RBAC_GROUP) {
        let hint = format!("use {RBAC_GROUP}, or omit the field");
        report.add(format!("{field}.apiGroup"), format!("is {:?}", subject.api_group), hint);
    }
    if subject.name.is_empty() {
        report.add(format!("{field}.name"), "is empty", "");
    }
    match subject.kind.as_str() {
        // Their namespace is ignored, as in Kubernetes. Terraform always sets one.
        "User" | "Group" => {}
        "ServiceAccount" if subject.namespace.is_empty() && scope == Scope::Cluster => {
            report.add(
                format!("{field}.namespace"),
                "is missing",
                "set the namespace of the service account",
            );
        }
        "ServiceAccount" => {}
        other => report.add(
            format!("{field}.kind"),
            format!("is {other:?}"),
            "use User, Group or ServiceAccount",
        ),
    }
}
