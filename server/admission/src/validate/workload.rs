//! Validation of workloads: pod templates, selectors, update strategies and schedules.

mod failure_policy;

use boss_proto::{
    intent::RestartPolicy,
    labels,
    limits::{COMPLETIONS_MAX, INDEXED_COMPLETIONS_MAX, NAME_LEN_MAX, REPLICAS_MAX},
    percent::Count,
    scheduling::with_directives_of,
    selector,
    v1::{
        self, CronJobSpec, DaemonSetSpec, DeploymentSpec, JobSpec, LabelRequirement, LabelSelector,
        PodTemplateSpec, ReplicaSetSpec, RollingUpdate,
    },
};
use boss_server_objects::schedule::{BadSchedule, Schedule};

use super::{Report, pod};

pub(super) const TEMPLATE: &str = "spec.template";

pub(crate) fn check_replica_set(spec: Option<&ReplicaSetSpec>, report: &mut Report) {
    let Some(spec) = require_spec(spec, report) else { return };
    check_max("spec.replicas", spec.replicas, REPLICAS_MAX, report);
    check_template(TEMPLATE, spec.template.as_ref(), &[RestartPolicy::Always], report);
    check_selector(spec.selector.as_ref(), spec.template.as_ref(), report);
}

pub(crate) fn check_deployment(spec: Option<&DeploymentSpec>, report: &mut Report) {
    let Some(spec) = require_spec(spec, report) else { return };
    check_max("spec.replicas", spec.replicas, REPLICAS_MAX, report);
    check_template(TEMPLATE, spec.template.as_ref(), &[RestartPolicy::Always], report);
    check_selector(spec.selector.as_ref(), spec.template.as_ref(), report);
    let strategy = spec.strategy.clone().unwrap_or_default();
    match (strategy.r#type.as_str(), &strategy.rolling_update) {
        ("RollingUpdate", rolling_update) => {
            check_rolling_update("spec.strategy.rollingUpdate", rolling_update.as_ref(), report);
        }
        ("Recreate", None) => {}
        ("Recreate", Some(_)) => report.add(
            "spec.strategy.rollingUpdate",
            "is set, but the strategy type is Recreate",
            "remove the field, or use type RollingUpdate",
        ),
        (other, _) => report.add(
            "spec.strategy.type",
            format!("is {other:?}"),
            "use RollingUpdate or Recreate",
        ),
    }
    if spec.progress_deadline_seconds.is_some_and(|deadline| deadline <= spec.min_ready_seconds) {
        report.add(
            "spec.progressDeadlineSeconds",
            "expires before the first pod can be available",
            "make it longer than minReadySeconds",
        );
    }
}

pub(crate) fn check_daemon_set(spec: Option<&DaemonSetSpec>, report: &mut Report) {
    let Some(spec) = require_spec(spec, report) else { return };
    check_template(TEMPLATE, spec.template.as_ref(), &[RestartPolicy::Always], report);
    check_selector(spec.selector.as_ref(), spec.template.as_ref(), report);
    check_no_node_name(spec.template.as_ref(), report);
    let strategy = spec.update_strategy.clone().unwrap_or_default();
    match (strategy.r#type.as_str(), &strategy.rolling_update) {
        ("RollingUpdate", rolling_update) => {
            let field = "spec.updateStrategy.rollingUpdate";
            check_rolling_update(field, rolling_update.as_ref(), report);
            let is_set = |count: &str| count.parse().is_ok_and(|count: Count| !count.is_zero());
            let has_both =
                |steps: &RollingUpdate| is_set(&steps.max_surge) && is_set(&steps.max_unavailable);
            if rolling_update.as_ref().is_some_and(has_both) {
                report.add(
                    format!("{field}.maxSurge"),
                    "is not 0, and neither is maxUnavailable",
                    "set one of them to 0",
                );
            }
        }
        ("OnDelete", _) => {}
        (other, _) => report.add(
            "spec.updateStrategy.type",
            format!("is {other:?}"),
            "use RollingUpdate or OnDelete",
        ),
    }
}

pub(crate) fn check_job(spec: Option<&JobSpec>, report: &mut Report) {
    if let Some(spec) = require_spec(spec, report) {
        check_job_spec("spec", spec, report);
    }
}

pub(crate) fn check_cron_job(spec: Option<&CronJobSpec>, report: &mut Report) {
    let Some(spec) = require_spec(spec, report) else { return };
    match Schedule::parse(&spec.schedule, &spec.time_zone) {
        Ok(_) => {}
        Err(BadSchedule::Zone) => report.add(
            "spec.timeZone",
            format!("{:?} {}", spec.time_zone, BadSchedule::Zone),
            "use a name like Europe/Berlin",
        ),
        Err(error) => report.add(
            "spec.schedule",
            format!("{:?} {error}", spec.schedule),
            "specify minute, hour, day, month and weekday, such as '30 8 * * 1-5'",
        ),
    }
    if !["Allow", "Forbid", "Replace"].contains(&&*spec.concurrency_policy) {
        report.add(
            "spec.concurrencyPolicy",
            format!("is {:?}", spec.concurrency_policy),
            "use Allow, Forbid or Replace",
        );
    }
    match spec.job_template.as_ref().and_then(|template| template.spec.as_ref()) {
        Some(job) => check_job_spec("spec.jobTemplate.spec", job, report),
        None => report.add("spec.jobTemplate.spec", "is missing", "set the spec of the jobs"),
    }
}

/// Rejects changes to the fields by which a Job counts its pods.
pub(crate) fn check_job_change(stored: &v1::Job, new: &v1::Job, report: &mut Report) {
    let has_started = stored.status.as_ref().is_some_and(|status| status.start_time.is_some());
    let stored = stored.spec.clone().unwrap_or_default();
    let new = new.spec.clone().unwrap_or_default();
    let is_template_kept = stored.template == new.template
        || (stored.suspend && !has_started && differ_only_in_scheduling(&stored, &new));
    let is_scaled = new.completion_mode == "Indexed" && new.completions == new.parallelism;
    let hint = "delete the job and create another one";
    for (field, changed) in [
        ("spec.template", !is_template_kept),
        ("spec.managedBy", stored.managed_by != new.managed_by),
        ("spec.completions", stored.completions != new.completions && !is_scaled),
        ("spec.completionMode", stored.completion_mode != new.completion_mode),
        // The policy may be added later: older servers dropped the field, and reapplying
        // the same manifest must succeed.
        (
            "spec.podFailurePolicy",
            stored.pod_failure_policy.is_some()
                && stored.pod_failure_policy != new.pod_failure_policy,
        ),
    ] {
        if changed {
            report.add(field, "cannot change", hint);
        }
    }
}

/// A queue sets the labels, annotations and scheduling directives of a suspended Job's pods.
fn differ_only_in_scheduling(stored: &JobSpec, new: &JobSpec) -> bool {
    let [stored, new] = [stored, new].map(|job| job.template.as_ref()?.spec.as_ref());
    stored.zip(new).is_some_and(|(stored, new)| with_directives_of(stored, new) == *stored)
}

fn is_controller_name(name: &str) -> bool {
    let is_path = |path: &str| !path.is_empty() && path.chars().all(|c| c.is_ascii_graphic());
    name.len() <= NAME_LEN_MAX
        && name
            .split_once('/')
            .is_some_and(|(domain, path)| labels::check_dns_name(domain).is_ok() && is_path(path))
}

/// Rejects changes to a selector, which determines the workload's pods.
pub(crate) fn check_selector_unchanged(
    stored: Option<&Option<LabelSelector>>,
    new: Option<&Option<LabelSelector>>,
    report: &mut Report,
) {
    if stored != new {
        let hint =
            "delete the workload and create another one; with --cascade orphan its pods stay";
        report.add("spec.selector", "cannot change", hint);
    }
}

pub(super) fn require_spec<'s, T>(spec: Option<&'s T>, report: &mut Report) -> Option<&'s T> {
    if spec.is_none() {
        report.add("spec", "is missing", "set at least the pod template");
    }
    spec
}

pub(super) fn check_max(field: &str, number: Option<u32>, max: u32, report: &mut Report) {
    if let Some(number) = number.filter(|number| *number > max) {
        report.add(
            field,
            format!("is {number}, the limit is {max}"),
            "split it into several objects",
        );
    }
}

pub(super) fn check_template(
    field: &str,
    template: Option<&PodTemplateSpec>,
    restart_policies: &[RestartPolicy],
    report: &mut Report,
) {
    let Some(template) = template else {
        return report.add(field, "is missing", "set the pod template");
    };
    if let Some(metadata) = &template.metadata {
        for (key, value) in &metadata.labels {
            let result = labels::check_key(key).and(labels::check_value(value));
            report.check(format!("{field}.metadata.labels[{key:?}]"), result);
        }
        for key in metadata.annotations.keys() {
            let result = labels::check_key(key);
            report.check(format!("{field}.metadata.annotations[{key:?}]"), result);
        }
    }
    pod::check_disk_speed(&format!("{field}.metadata"), template.metadata.as_ref(), report);
    let Some(spec) = &template.spec else {
        return report.add(format!("{field}.spec"), "is missing", "list the containers to run");
    };
    pod::check_template(&format!("{field}.spec"), spec, report);
    let parsed = spec.restart_policy.parse::<RestartPolicy>();
    if let Ok(policy) = parsed
        && !restart_policies.contains(&policy)
    {
        let allowed: Vec<_> = restart_policies.iter().map(|policy| policy.as_str()).collect();
        report.add(
            format!("{field}.spec.restartPolicy"),
            format!("is {policy}, which pods of this kind cannot have"),
            format!("use {}", allowed.join(" or ")),
        );
    }
}

/// Checks that the selector matches the template. Otherwise the workload would create pods forever.
pub(super) fn check_selector(
    selector: Option<&LabelSelector>,
    template: Option<&PodTemplateSpec>,
    report: &mut Report,
) {
    const FIELD: &str = "spec.selector";
    let Some(selector) = selector.filter(|selector| **selector != LabelSelector::default()) else {
        let hint = "add labels to the template: an omitted selector defaults to them";
        return report.add(FIELD, "is empty", hint);
    };
    check_labels(FIELD, selector, report);
    let labels = template.and_then(|template| template.metadata.clone()).unwrap_or_default().labels;
    if let Some(selector) = selector::of_workload(Some(selector))
        && !selector.matches(&labels)
    {
        let pairs: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let template_labels =
            if pairs.is_empty() { "no labels".to_owned() } else { pairs.join(",") };
        report.add(
            FIELD,
            format!("selects {selector}, but the pods of the template have {template_labels}"),
            "make spec.template.metadata.labels and the selector agree",
        );
    }
}

/// Validates the syntax of a label selector.
pub(super) fn check_labels(field: &str, selector: &LabelSelector, report: &mut Report) {
    for (key, value) in &selector.match_labels {
        let result = labels::check_key(key).and(labels::check_value(value));
        report.check(format!("{field}.matchLabels[{key:?}]"), result);
    }
    for (index, requirement) in selector.match_expressions.iter().enumerate() {
        check_requirement(&format!("{field}.matchExpressions[{index}]"), requirement, report);
    }
}

/// For the kinds whose controller chooses the nodes.
pub(super) fn check_no_node_name(template: Option<&PodTemplateSpec>, report: &mut Report) {
    let spec = template.and_then(|template| template.spec.as_ref());
    if spec.is_some_and(|spec| !spec.node_name.is_empty()) {
        let field = format!("{TEMPLATE}.spec.nodeName");
        report.add(field, "is not supported in this kind", "use nodeSelector");
    }
}

fn check_requirement(field: &str, requirement: &LabelRequirement, report: &mut Report) {
    report.check(format!("{field}.key"), labels::check_key(&requirement.key));
    for value in &requirement.values {
        report.check(format!("{field}.values"), labels::check_value(value));
    }
    match (requirement.operator.as_str(), requirement.values.is_empty()) {
        ("In" | "NotIn", false) | ("Exists" | "DoesNotExist", true) => {}
        ("In" | "NotIn", true) => {
            report.add(format!("{field}.values"), "is empty", "list at least one value")
        }
        ("Exists" | "DoesNotExist", false) => {
            report.add(
                format!("{field}.values"),
                "is set, but the operator takes no values",
                "remove the field",
            );
        }
        (other, _) => report.add(
            format!("{field}.operator"),
            format!("is {other:?}"),
            "use In, NotIn, Exists or DoesNotExist",
        ),
    }
}

/// Validates a rolling update. If neither surge nor unavailability is allowed, no pod can ever be
/// replaced.
fn check_rolling_update(field: &str, rolling_update: Option<&RollingUpdate>, report: &mut Report) {
    let rolling_update = rolling_update.cloned().unwrap_or_default();
    let mut parse = |name: &str, text: &str| {
        let parsed = text.parse::<Count>();
        report.check(format!("{field}.{name}"), parsed.clone().map(|_| ()));
        parsed.ok()
    };
    let surge = parse("maxSurge", &rolling_update.max_surge);
    let unavailable = parse("maxUnavailable", &rolling_update.max_unavailable);
    if surge.is_some_and(Count::is_zero) && unavailable.is_some_and(Count::is_zero) {
        report.add(
            format!("{field}.maxUnavailable"),
            "is 0 and so is maxSurge: no pod could ever be replaced",
            "make one of them at least 1",
        );
    }
}

fn check_job_spec(field: &str, spec: &JobSpec, report: &mut Report) {
    let restart_policies = [RestartPolicy::Never, RestartPolicy::OnFailure];
    check_template(&format!("{field}.template"), spec.template.as_ref(), &restart_policies, report);
    failure_policy::check(field, spec, report);
    if !spec.managed_by.is_empty() && !is_controller_name(&spec.managed_by) {
        let hint = format!("use up to {NAME_LEN_MAX} characters, such as example.com/controller");
        report.add(format!("{field}.managedBy"), "is not a domain with a path", hint);
    }
    check_max(&format!("{field}.parallelism"), spec.parallelism, REPLICAS_MAX, report);
    let completions = format!("{field}.completions");
    match spec.completion_mode.as_str() {
        "NonIndexed" => check_max(&completions, spec.completions, COMPLETIONS_MAX, report),
        "Indexed" if spec.completions.is_none() => {
            report.add(completions, "is missing", "set the number of indexes");
        }
        "Indexed" => check_max(&completions, spec.completions, INDEXED_COMPLETIONS_MAX, report),
        other => report.add(
            format!("{field}.completionMode"),
            format!("is {other:?}"),
            "use NonIndexed or Indexed",
        ),
    }
}
