//! Validates webhook configurations and APIServices.

use std::{collections::BTreeSet, ops::RangeInclusive};

use boss_proto::{
    labels,
    v1::{ApiService, MatchCondition, Webhook, WebhookEndpoint, WebhookRule, WebhookService},
};
use boss_schema::Expression;
use http::Uri;

use super::workload::check_labels;
use crate::{Report, webhooks::VARIABLES};

/// The maximum number of webhooks in one configuration.
const WEBHOOKS_MAX: usize = 256;
/// The maximum number of match conditions of one webhook, and of one configuration.
pub(super) const CONDITIONS_MAX: usize = 64;
const ALL_CONDITIONS_MAX: usize = 256;

pub(crate) fn check(webhooks: &[Webhook], is_mutating: bool, report: &mut Report) {
    let conditions: usize = webhooks.iter().map(|webhook| webhook.match_conditions.len()).sum();
    if webhooks.len() > WEBHOOKS_MAX || conditions > ALL_CONDITIONS_MAX {
        let problem =
            format!("has over {WEBHOOKS_MAX} webhooks or {ALL_CONDITIONS_MAX} match conditions");
        return report.add("webhooks", problem, "use several configurations");
    }
    let mut names = BTreeSet::new();
    for (index, webhook) in webhooks.iter().enumerate() {
        let mut inner = Report::default();
        if !names.insert(&webhook.name) {
            inner.add("name", "is listed twice", "");
        }
        if is_mutating {
            check_choice(
                "reinvocationPolicy",
                &webhook.reinvocation_policy,
                &["Never", "IfNeeded"],
                &mut inner,
            );
        } else if !webhook.reinvocation_policy.is_empty() {
            inner.add(
                "reinvocationPolicy",
                "applies only to mutating webhooks",
                "remove the field",
            );
        }
        check_webhook(webhook, &mut inner);
        report.merge(inner, "", &format!("webhooks[{index}]."));
    }
}

fn check_webhook(webhook: &Webhook, report: &mut Report) {
    if webhook.name.split('.').count() < 3 {
        report.add("name", "has fewer than three labels", "use a name such as pods.example.com");
    } else {
        report.check("name", labels::check_dns_name(&webhook.name));
    }
    for (index, rule) in webhook.rules.iter().enumerate() {
        check_rule(&format!("rules[{index}]"), rule, report);
    }
    check_choice("failurePolicy", &webhook.failure_policy, &["Fail", "Ignore"], report);
    check_choice("matchPolicy", &webhook.match_policy, &["Equivalent", "Exact"], report);
    check_choice("sideEffects", &webhook.side_effects, &["None", "NoneOnDryRun"], report);
    check_range("timeoutSeconds", webhook.timeout_seconds(), 1..=30, report);
    if let Some(selector) = &webhook.namespace_selector {
        check_labels("namespaceSelector", selector, report);
    }
    if let Some(selector) = &webhook.object_selector {
        check_labels("objectSelector", selector, report);
    }
    check_endpoint("clientConfig", &webhook.client_config.clone().unwrap_or_default(), report);
    if !webhook
        .admission_review_versions
        .iter()
        .any(|version| version == "v1" || version == "v1beta1")
    {
        report.add("admissionReviewVersions", "has no supported version", "list v1 or v1beta1");
    }
    check_conditions(&webhook.match_conditions, report);
}

pub(super) fn check_rule(field: &str, rule: &WebhookRule, report: &mut Report) {
    for (name, values, wildcard) in [
        ("operations", &rule.operations, "*"),
        ("apiGroups", &rule.api_groups, "*"),
        ("apiVersions", &rule.api_versions, "*"),
        ("resources", &rule.resources, "*/*"),
    ] {
        if values.is_empty() {
            report.add(format!("{field}.{name}"), "is empty", "list at least one value");
        } else if values.len() > 1 && values.iter().any(|value| value == wildcard) {
            report.add(
                format!("{field}.{name}"),
                format!("has other values beside {wildcard}"),
                "",
            );
        } else if let Some(index) =
            values.iter().position(String::is_empty).filter(|_| name != "apiGroups")
        {
            report.add(format!("{field}.{name}[{index}]"), "is empty", "");
        }
    }
    for (index, operation) in rule.operations.iter().enumerate() {
        let operations = ["CREATE", "UPDATE", "DELETE", "CONNECT", "*"];
        check_choice(&format!("{field}.operations[{index}]"), operation, &operations, report);
    }
    check_choice(&format!("{field}.scope"), &rule.scope, &["Cluster", "Namespaced", "*"], report);
}

fn check_conditions(conditions: &[MatchCondition], report: &mut Report) {
    if conditions.len() > CONDITIONS_MAX {
        let problem = format!("has {} entries, the limit is {CONDITIONS_MAX}", conditions.len());
        return report.add("matchConditions", problem, "combine them with &&");
    }
    let mut names = BTreeSet::new();
    for (index, MatchCondition { name, expression }) in conditions.iter().enumerate() {
        let field = |name: &str| format!("matchConditions[{index}].{name}");
        report.check(field("name"), labels::check_key(name));
        if !names.insert(name) {
            report.add(field("name"), "is listed twice", "");
        }
        report.check(field("expression"), Expression::compile(expression, &VARIABLES).map(drop));
    }
}

/// Validates a `clientConfig`. The CA bundle may be a placeholder that a controller replaces later.
pub(crate) fn check_endpoint(field: &str, endpoint: &WebhookEndpoint, report: &mut Report) {
    match (&endpoint.service, endpoint.url.as_str()) {
        (Some(service), "") => check_service(&format!("{field}.service"), service, report),
        (None, "") | (Some(_), _) => report.add(field, "needs exactly one of url and service", ""),
        (None, url) => {
            let is_https = url.parse::<Uri>().is_ok_and(|url| {
                url.scheme_str() == Some("https")
                    && url.authority().is_some_and(|host| !host.as_str().contains('@'))
            });
            if !is_https || url.contains(['?', '#']) {
                let hint = "use https://host[:port][/path], without a user, a query or a fragment";
                report.add(format!("{field}.url"), "is not a valid webhook URL", hint);
            }
        }
    }
}

fn check_service(field: &str, service: &WebhookService, report: &mut Report) {
    for (name, value) in [("namespace", &service.namespace), ("name", &service.name)] {
        if value.is_empty() {
            report.add(format!("{field}.{name}"), "is empty", "");
        }
    }
    check_range(&format!("{field}.port"), service.port.unwrap_or(443), 1..=65_535, report);
    let mut segments = service.path.strip_suffix('/').unwrap_or(&service.path).split('/');
    if segments.next() != Some("")
        || segments.any(|segment| labels::check_dns_name(segment).is_err())
    {
        let hint = "begin with a slash, and use lowercase letters, digits, dashes and dots";
        report.add(format!("{field}.path"), "is not a valid path", hint);
    }
}

pub(crate) fn check_api_service(name: &str, api: &ApiService, report: &mut Report) {
    let spec = api.spec.clone().unwrap_or_default();
    let expected = format!("{}.{}", spec.version, spec.group);
    if name != expected {
        report.add(
            "metadata.name",
            "differs from spec.version and spec.group",
            format!("use {expected:?}"),
        );
    }
    report.check("spec.group", labels::check_dns_name(&spec.group));
    report.check("spec.version", labels::check_name(&spec.version));
    check_range("spec.groupPriorityMinimum", spec.group_priority_minimum, 1..=20_000, report);
    check_range("spec.versionPriority", spec.version_priority, 1..=1_000, report);
    if let Some(service) = &spec.service {
        check_service("spec.service", service, report);
    }
    if spec.insecure_skip_tls_verify && !spec.ca_bundle.is_empty() {
        report.add(
            "spec.insecureSkipTLSVerify",
            "is set together with caBundle",
            "set only one of them",
        );
    }
}

pub(super) fn check_choice(field: &str, value: &str, choices: &[&str], report: &mut Report) {
    if !choices.contains(&value) {
        let problem = if value.is_empty() {
            "is missing".to_owned()
        } else {
            format!("Unsupported value: {value:?}")
        };
        report.add(field, problem, format!("use one of {}", choices.join(", ")));
    }
}

fn check_range(field: &str, value: i32, range: RangeInclusive<i32>, report: &mut Report) {
    if !range.contains(&value) {
        report.add(
            field,
            format!("is {value}"),
            format!("use {} to {}", range.start(), range.end()),
        );
    }
}
