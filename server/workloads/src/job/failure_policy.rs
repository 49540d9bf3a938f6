//! Evaluates a Job's `podFailurePolicy` for a failed pod. Pure.

use boss_proto::v1::{Pod, PodFailureExitCodes, PodFailurePolicy, PodFailurePolicyRule, PodStatus};
use boss_server_controller::conditions;

/// The effect of a pod failure on the Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The failure counts against `backoffLimit`.
    Count,
    /// The pod is replaced, and nothing is counted.
    Ignore,
    /// The job fails, with this message.
    FailJob(String),
}

/// Returns the action of the first matching rule.
pub(super) fn evaluate(policy: Option<&PodFailurePolicy>, pod: &Pod) -> Verdict {
    let (Some(policy), Some(status)) = (policy, &pod.status) else { return Verdict::Count };
    let mut rules = policy.rules.iter().enumerate();
    let matched =
        rules.find_map(|(index, rule)| Some((index, &*rule.action, cause(rule, status)?)));
    match matched {
        Some((_, "Ignore", _)) => Verdict::Ignore,
        Some((index, "FailJob", cause)) => {
            let name = pod.metadata.as_ref().map_or("", |metadata| &metadata.name);
            Verdict::FailJob(format!(
                "pod {name} matches the FailJob rule at index {index}: {cause}"
            ))
        }
        _ => Verdict::Count,
    }
}

/// Describes why the rule matches, if it does.
fn cause(rule: &PodFailurePolicyRule, status: &PodStatus) -> Option<String> {
    if let Some(codes) = &rule.on_exit_codes {
        return matching_exit(codes, status);
    }
    let mut patterns = rule.on_pod_conditions.iter();
    let matched = patterns.find(|pattern| {
        conditions::status(&status.conditions, &pattern.r#type) == pattern.status
    })?;
    Some(format!("its condition {} is {}", matched.r#type, matched.status))
}

fn matching_exit(codes: &PodFailureExitCodes, status: &PodStatus) -> Option<String> {
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses);
    containers
        .filter(|container| {
            codes.container_name.is_empty() || container.name == codes.container_name
        })
        .find_map(|container| {
            let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
            let matches = code != 0 && codes.values.contains(&code) == (codes.operator == "In");
            matches.then(|| format!("container {} exited with code {code}", container.name))
        })
}
