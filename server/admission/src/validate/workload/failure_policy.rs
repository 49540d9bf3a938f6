//! Validation of a Job's `podFailurePolicy` and `podReplacementPolicy`.

use boss_proto::{
    intent::RestartPolicy,
    labels,
    v1::{JobSpec, PodFailureExitCodes, PodFailurePolicyRule, PodSpec},
};

use super::Report;

/// This limit and the next two are the same as in Kubernetes.
const RULES_MAX: usize = 20;
const CONDITIONS_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;

pub(super) fn check(field: &str, spec: &JobSpec, report: &mut Report) {
    let replacement = format!("{field}.podReplacementPolicy");
    match (spec.pod_replacement_policy.as_str(), &spec.pod_failure_policy) {
        ("" | "Failed", _) | ("TerminatingOrFailed", None) => {}
        ("TerminatingOrFailed", Some(_)) => report.add(
            replacement,
            "is TerminatingOrFailed, but a podFailurePolicy evaluates pods only after they have stopped",
            "use Failed, or omit the field",
        ),
        (other, _) => {
            report.add(replacement, format!("is {other:?}"), "use TerminatingOrFailed or Failed");
        }
    }
    let pod = spec.template.as_ref().and_then(|template| template.spec.as_ref());
    let (Some(policy), Some(pod)) = (&spec.pod_failure_policy, pod) else { return };
    if pod.restart_policy == RestartPolicy::OnFailure.as_str() {
        report.add(
            format!("{field}.template.spec.restartPolicy"),
            "is OnFailure, so no pod would fail and trigger the podFailurePolicy",
            "use Never",
        );
    }
    let rules = format!("{field}.podFailurePolicy.rules");
    check_length(&rules, policy.rules.len(), RULES_MAX, report);
    for (index, rule) in policy.rules.iter().enumerate().take(RULES_MAX) {
        check_rule(&format!("{rules}[{index}]"), rule, pod, report);
    }
}

fn check_rule(field: &str, rule: &PodFailurePolicyRule, pod: &PodSpec, report: &mut Report) {
    let problem = match rule.action.as_str() {
        "FailJob" | "Ignore" | "Count" => None,
        "FailIndex" => {
            Some("is FailIndex, which needs the unsupported field backoffLimitPerIndex".to_owned())
        }
        other => Some(format!("is {other:?}")),
    };
    if let Some(problem) = problem {
        report.add(format!("{field}.action"), problem, "use FailJob, Ignore or Count");
    }
    if rule.on_exit_codes.is_some() != rule.on_pod_conditions.is_empty() {
        let problem = "needs exactly one of onExitCodes and onPodConditions";
        report.add(field, problem, "write one rule for each");
    }
    if let Some(codes) = &rule.on_exit_codes {
        check_exit_codes(&format!("{field}.onExitCodes"), codes, pod, report);
    }
    let conditions = format!("{field}.onPodConditions");
    check_length(&conditions, rule.on_pod_conditions.len(), CONDITIONS_MAX, report);
    for (index, condition) in rule.on_pod_conditions.iter().enumerate().take(CONDITIONS_MAX) {
        report.check(format!("{conditions}[{index}].type"), labels::check_key(&condition.r#type));
        if !["True", "False", "Unknown"].contains(&&*condition.status) {
            let problem = format!("is {:?}", condition.status);
            report.add(
                format!("{conditions}[{index}].status"),
                problem,
                "use True, False or Unknown",
            );
        }
    }
}

fn check_exit_codes(field: &str, codes: &PodFailureExitCodes, pod: &PodSpec, report: &mut Report) {
    let name = &codes.container_name;
    let mut containers = pod.containers.iter().chain(&pod.init_containers);
    if !name.is_empty() && !containers.any(|container| container.name == *name) {
        let problem = format!("is {name:?}, but the template has no such container");
        report.add(
            format!("{field}.containerName"),
            problem,
            "specify a container, or omit the field to match all",
        );
    }
    if !["In", "NotIn"].contains(&&*codes.operator) {
        let problem = format!("is {:?}", codes.operator);
        report.add(format!("{field}.operator"), problem, "use In or NotIn");
    }
    let values = format!("{field}.values");
    check_length(&values, codes.values.len(), EXIT_CODES_MAX, report);
    if codes.values.is_empty() {
        report.add(values, "is empty", "specify at least one exit code");
    } else if codes.operator == "In" && codes.values.contains(&0) {
        report.add(values, "has 0, which is not a failure", "remove 0 from the list");
    }
}

fn check_length(field: &str, length: usize, max: usize, report: &mut Report) {
    if length > max {
        report.add(field, format!("has {length} entries, the limit is {max}"), "remove some");
    }
}
