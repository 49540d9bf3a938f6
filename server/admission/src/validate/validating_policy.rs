//! Validates ValidatingAdmissionPolicies and their bindings.

use std::collections::BTreeSet;

use boss_proto::{
    labels,
    v1::{MatchResources, ValidatingAdmissionPolicyBindingSpec, ValidatingAdmissionPolicySpec},
};

use super::{
    webhook::{CONDITIONS_MAX, check_choice, check_rule},
    workload::check_labels,
};
use crate::{
    Report,
    webhooks::{bindings::without_names, program::Program},
};

/// The maximum number of validations, variables and audit annotations of one policy.
const ENTRIES_MAX: usize = 256;

pub(crate) fn check(spec: &ValidatingAdmissionPolicySpec, report: &mut Report) {
    let entries = spec.validations.len() + spec.variables.len() + spec.audit_annotations.len();
    if entries > ENTRIES_MAX || spec.match_conditions.len() > CONDITIONS_MAX {
        let problem = format!(
            "has over {ENTRIES_MAX} validations, variables and audit annotations, or over {CONDITIONS_MAX} match conditions"
        );
        return report.add("spec", problem, "use several policies");
    }
    check_choice("spec.failurePolicy", &spec.failure_policy, &["Fail", "Ignore"], report);
    if let Some(kind) = &spec.param_kind {
        for (name, value) in [("apiVersion", &kind.api_version), ("kind", &kind.kind)] {
            if value.is_empty() {
                report.add(format!("spec.paramKind.{name}"), "is missing", "");
            }
        }
    }
    let hint = "list the resources and operations to validate";
    match &spec.match_constraints {
        None => report.add("spec.matchConstraints", "is missing", hint),
        Some(resources) if resources.resource_rules.is_empty() => {
            report.add("spec.matchConstraints.resourceRules", "is missing", hint)
        }
        Some(resources) => check_match("spec.matchConstraints", resources, report),
    }
    check_names(
        "matchConditions",
        "name",
        spec.match_conditions.iter().map(|condition| &condition.name),
        report,
    );
    check_names(
        "auditAnnotations",
        "key",
        spec.audit_annotations.iter().map(|annotation| &annotation.key),
        report,
    );
    for (index, variable) in spec.variables.iter().enumerate() {
        let is_identifier = variable.name.starts_with(|c: char| !c.is_ascii_digit())
            && variable.name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_identifier {
            report.add(
                format!("spec.variables[{index}].name"),
                "is not a CEL identifier",
                "use letters, digits and underscores",
            );
        }
    }
    check_validations(spec, report);
    if let Err((field, error)) = Program::of(spec) {
        report.add(field, error, "");
    }
}

fn check_validations(spec: &ValidatingAdmissionPolicySpec, report: &mut Report) {
    if spec.validations.is_empty() && spec.audit_annotations.is_empty() {
        report.add("spec.validations", "is missing", "list a validation or an audit annotation");
    }
    for (index, validation) in spec.validations.iter().enumerate() {
        let field = |name: &str| format!("spec.validations[{index}].{name}");
        if !validation.message.is_empty() && validation.message.trim().lines().count() != 1 {
            report.add(field("message"), "is not one line of text", "");
        }
        if !validation.reason.is_empty() {
            check_choice(
                &field("reason"),
                &validation.reason,
                &["Forbidden", "Invalid", "RequestEntityTooLarge"],
                report,
            );
        }
    }
}

fn check_names<'a>(
    list: &str,
    key: &str,
    names: impl Iterator<Item = &'a String>,
    report: &mut Report,
) {
    let mut seen = BTreeSet::new();
    for (index, name) in names.enumerate() {
        let field = format!("spec.{list}[{index}].{key}");
        report.check(&field, labels::check_key(name));
        if !seen.insert(name) {
            report.add(field, "is listed twice", "");
        }
    }
}

pub(crate) fn check_binding(spec: &ValidatingAdmissionPolicyBindingSpec, report: &mut Report) {
    report.check("spec.policyName", labels::check_dns_name(&spec.policy_name));
    if let Some(params) = &spec.param_ref {
        match (&params.selector, params.name.as_str()) {
            (None, "") => report.add("spec.paramRef", "is empty", "set name or selector"),
            (None, name) => report.check("spec.paramRef.name", labels::check_path_segment(name)),
            (Some(selector), "") => check_labels("spec.paramRef.selector", selector, report),
            (Some(_), _) => report.add(
                "spec.paramRef.name",
                "is set together with selector",
                "set only one of them",
            ),
        }
        check_choice(
            "spec.paramRef.parameterNotFoundAction",
            &params.parameter_not_found_action,
            &["Allow", "Deny"],
            report,
        );
    }
    if let Some(resources) = &spec.match_resources {
        check_match("spec.matchResources", resources, report);
    }
    let mut actions = BTreeSet::new();
    for (index, action) in spec.validation_actions.iter().enumerate() {
        let field = format!("spec.validationActions[{index}]");
        check_choice(&field, action, &["Audit", "Deny", "Warn"], report);
        if !actions.insert(action.as_str()) {
            report.add(field, "is listed twice", "");
        }
    }
    if actions.is_empty() {
        report.add("spec.validationActions", "is missing", "list Deny, Warn or Audit");
    } else if actions.contains("Deny") && actions.contains("Warn") {
        report.add("spec.validationActions", "has both Deny and Warn", "keep one of them");
    }
}

fn check_match(field: &str, resources: &MatchResources, report: &mut Report) {
    check_choice(
        &format!("{field}.matchPolicy"),
        &resources.match_policy,
        &["Equivalent", "Exact"],
        report,
    );
    for (name, selector) in [
        ("namespaceSelector", &resources.namespace_selector),
        ("objectSelector", &resources.object_selector),
    ] {
        if let Some(selector) = selector {
            check_labels(&format!("{field}.{name}"), selector, report);
        }
    }
    for (name, rules) in [
        ("resourceRules", &resources.resource_rules),
        ("excludeResourceRules", &resources.exclude_resource_rules),
    ] {
        for (index, rule) in rules.iter().enumerate() {
            check_rule(&format!("{field}.{name}[{index}]"), &without_names(rule), report);
        }
    }
}
