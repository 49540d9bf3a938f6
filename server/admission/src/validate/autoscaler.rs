//! Validation of horizontal pod autoscalers.

use boss_proto::{
    autoscaling::{self, PERIOD_SECONDS_MAX, WINDOW_SECONDS_MAX},
    v1::{HorizontalPodAutoscaler, HpaScalingRules, MetricSpec, MetricTarget},
};

use super::Report;

pub(crate) fn check(scaler: &HorizontalPodAutoscaler, report: &mut Report) {
    let Some(spec) = &scaler.spec else { return report.add("spec", "is missing", "") };
    let target = spec.scale_target_ref.clone().unwrap_or_default();
    require("spec.scaleTargetRef.kind".to_owned(), &target.kind, report);
    require("spec.scaleTargetRef.name".to_owned(), &target.name, report);
    let min = autoscaling::min_replicas(spec);
    if min == 0 {
        report.add("spec.minReplicas", "is 0", "use at least 1: without pods there is no usage");
    }
    if spec.max_replicas < min.max(1) {
        let problem = format!("is {}", spec.max_replicas);
        report.add("spec.maxReplicas", problem, format!("use at least {}", min.max(1)));
    }
    for (index, metric) in spec.metrics.iter().enumerate() {
        check_metric(&format!("spec.metrics[{index}]"), metric, report);
    }
    let behavior = spec.behavior.clone().unwrap_or_default();
    for (name, rules) in [("scaleUp", behavior.scale_up), ("scaleDown", behavior.scale_down)] {
        check_rules(&format!("spec.behavior.{name}"), &rules.unwrap_or_default(), report);
    }
}

fn require(field: String, text: &str, report: &mut Report) {
    if text.is_empty() {
        report.add(field, "is missing", "");
    }
}

fn check_metric(field: &str, metric: &MetricSpec, report: &mut Report) {
    let sources = [
        ("Resource", "resource", metric.resource.as_ref().map(|source| &source.target)),
        (
            "ContainerResource",
            "containerResource",
            metric.container_resource.as_ref().map(|source| &source.target),
        ),
        ("Pods", "pods", metric.pods.as_ref().map(|source| &source.target)),
        ("Object", "object", metric.object.as_ref().map(|source| &source.target)),
        ("External", "external", metric.external.as_ref().map(|source| &source.target)),
    ];
    if !sources.iter().any(|(kind, ..)| *kind == metric.r#type) {
        let hint = "use Resource, ContainerResource, Pods, Object or External";
        return report.add(format!("{field}.type"), format!("is {:?}", metric.r#type), hint);
    }
    for (kind, name, target) in sources {
        let field = format!("{field}.{name}");
        match (kind == metric.r#type, target) {
            (true, Some(target)) => {
                let is_resource = kind.ends_with("Resource");
                let target = target.clone().unwrap_or_default();
                check_target(&format!("{field}.target"), &target, is_resource, report);
            }
            (false, Some(_)) => {
                report.add(field, format!("is set, but type is {}", metric.r#type), "remove it");
            }
            // Only a Resource source is required, because earlier releases of bossctl omit the
            // other metric sources.
            (true, None) if kind == "Resource" => report.add(field, "is missing", ""),
            (_, None) => {}
        }
    }
    if let Some(source) = &metric.resource {
        require(format!("{field}.resource.name"), &source.name, report);
    }
    if let Some(source) = &metric.container_resource {
        require(format!("{field}.containerResource.name"), &source.name, report);
        require(format!("{field}.containerResource.container"), &source.container, report);
    }
}

fn check_target(field: &str, target: &MetricTarget, is_resource: bool, report: &mut Report) {
    if !matches!(target.r#type.as_str(), "Utilization" | "Value" | "AverageValue") {
        let hint = "use Utilization, Value or AverageValue";
        report.add(format!("{field}.type"), format!("is {:?}", target.r#type), hint);
    }
    for (name, text) in [("value", &target.value), ("averageValue", &target.average_value)] {
        if !text.is_empty() && autoscaling::quantity(text).is_none_or(|value| value <= 0.0) {
            let hint = "use a positive quantity, like 500m or 200Mi";
            report.add(format!("{field}.{name}"), format!("is {text:?}"), hint);
        }
    }
    if is_resource && (target.average_utilization == 0) == target.average_value.is_empty() {
        let problem = "needs either averageUtilization or averageValue";
        report.add(field, problem, "set exactly one of them, above 0");
    }
}

fn check_rules(field: &str, rules: &HpaScalingRules, report: &mut Report) {
    if let Some(seconds) =
        rules.stabilization_window_seconds.filter(|seconds| *seconds > WINDOW_SECONDS_MAX)
    {
        let problem = format!("is {seconds}, the limit is {WINDOW_SECONDS_MAX}");
        report.add(format!("{field}.stabilizationWindowSeconds"), problem, "");
    }
    if !matches!(rules.select_policy.as_str(), "" | "Max" | "Min" | "Disabled") {
        let problem = format!("is {:?}", rules.select_policy);
        report.add(format!("{field}.selectPolicy"), problem, "use Max, Min or Disabled");
    }
    if !rules.tolerance.is_empty() && autoscaling::quantity(&rules.tolerance).is_none() {
        let problem = format!("is {:?}", rules.tolerance);
        report.add(format!("{field}.tolerance"), problem, "use a fraction like 0.05");
    }
    for (index, policy) in rules.policies.iter().enumerate() {
        let field_path = |name: &str| format!("{field}.policies[{index}].{name}");
        if !matches!(policy.r#type.as_str(), "Pods" | "Percent") {
            report.add(
                field_path("type"),
                format!("is {:?}", policy.r#type),
                "use Pods or Percent",
            );
        }
        if policy.value == 0 {
            report.add(field_path("value"), "is 0", "use at least 1");
        }
        if !(1..=PERIOD_SECONDS_MAX).contains(&policy.period_seconds) {
            let hint = format!("use 1 to {PERIOD_SECONDS_MAX}");
            report.add(field_path("periodSeconds"), format!("is {}", policy.period_seconds), hint);
        }
    }
}
