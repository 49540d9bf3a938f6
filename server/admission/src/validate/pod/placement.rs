//! Validation of a pod's placement: node selector, tolerations, affinity and topology spread.

use std::collections::BTreeSet;

use boss_proto::{
    intent::TaintEffect,
    labels,
    scheduling::SchedulerProfile,
    v1::{
        self, NodeAffinity, NodeSelectorTerm, PodAffinity, PodAffinityTerm, PodSpec,
        TopologySpreadConstraint,
    },
};

use super::Report;
use crate::validate::workload::check_labels;

pub(in crate::validate) fn check(spec: &PodSpec, report: &mut Report) {
    for (key, value) in &spec.node_selector {
        let result = labels::check_key(key).and(labels::check_value(value));
        report.check(format!("spec.nodeSelector[{key:?}]"), result);
    }
    report.check_value::<SchedulerProfile>("spec.schedulerName", &spec.scheduler_name);
    report.check("spec.region", labels::check_value(&spec.region));
    for (index, toleration) in spec.tolerations.iter().enumerate() {
        check_toleration(index, toleration, report);
    }
    if let Some(affinity) = &spec.affinity {
        check_affinity(affinity, report);
        for (name, pods) in [
            ("podAffinity", &affinity.pod_affinity),
            ("podAntiAffinity", &affinity.pod_anti_affinity),
        ] {
            let field = format!("spec.affinity.{name}");
            pods.iter().for_each(|pods| check_pod_affinity(&field, pods, report));
        }
    }
    let mut spreads = BTreeSet::new();
    for (index, constraint) in spec.topology_spread_constraints.iter().enumerate() {
        let field = format!("spec.topologySpreadConstraints[{index}]");
        check_spread(&field, constraint, report);
        if !spreads.insert((&constraint.topology_key, &constraint.when_unsatisfiable)) {
            report.add(field, "is listed twice for the same topologyKey", "keep one of them");
        }
    }
}

fn check_toleration(index: usize, toleration: &v1::Toleration, report: &mut Report) {
    let field = |name: &str| format!("spec.tolerations[{index}].{name}");
    if toleration.toleration_seconds.is_some() && toleration.effect != "NoExecute" {
        report.add(field("tolerationSeconds"), "is ignored without effect NoExecute", "");
    }
    report.check_value::<TaintEffect>(field("effect"), &toleration.effect);
    match toleration.operator.as_str() {
        "Equal" => {
            report.check(field("key"), labels::check_key(&toleration.key));
            report.check(field("value"), labels::check_value(&toleration.value));
        }
        "Exists" => {
            if !toleration.key.is_empty() {
                report.check(field("key"), labels::check_key(&toleration.key));
            }
            if !toleration.value.is_empty() {
                report.add(
                    field("value"),
                    "is set, but Exists matches any value",
                    "remove the field",
                );
            }
        }
        other => report.add(field("operator"), format!("is {other:?}"), "use Equal or Exists"),
    }
}

fn check_affinity(affinity: &NodeAffinity, report: &mut Report) {
    for (index, term) in affinity.required.iter().enumerate() {
        check_term(&format!("spec.affinity.required[{index}]"), term, report);
    }
    for (index, preferred) in affinity.preferred.iter().enumerate() {
        let field = format!("spec.affinity.preferred[{index}]");
        if !(1..=100).contains(&preferred.weight) {
            report.add(
                format!("{field}.weight"),
                format!("is {}", preferred.weight),
                "use 1 to 100",
            );
        }
        match &preferred.preference {
            Some(term) => check_term(&format!("{field}.preference"), term, report),
            None => report.add(format!("{field}.preference"), "is missing", ""),
        }
    }
}

fn check_pod_affinity(field: &str, pods: &PodAffinity, report: &mut Report) {
    for (index, term) in pods.required.iter().enumerate() {
        check_pod_term(&format!("{field}.required[{index}]"), term, report);
    }
    for (index, preferred) in pods.preferred.iter().enumerate() {
        let field = format!("{field}.preferred[{index}]");
        if !(1..=100).contains(&preferred.weight) {
            let problem = format!("is {}", preferred.weight);
            report.add(format!("{field}.weight"), problem, "use 1 to 100");
        }
        let field = format!("{field}.podAffinityTerm");
        match &preferred.pod_affinity_term {
            Some(term) => check_pod_term(&field, term, report),
            None => report.add(field, "is missing", ""),
        }
    }
}

fn check_pod_term(field: &str, term: &PodAffinityTerm, report: &mut Report) {
    check_topology_key(field, &term.topology_key, report);
    if let Some(selector) = &term.label_selector {
        check_labels(&format!("{field}.labelSelector"), selector, report);
    }
    if let Some(selector) = &term.namespace_selector {
        check_labels(&format!("{field}.namespaceSelector"), selector, report);
    }
    for (index, namespace) in term.namespaces.iter().enumerate() {
        report.check(format!("{field}.namespaces[{index}]"), labels::check_name(namespace));
    }
}

fn check_spread(field: &str, constraint: &TopologySpreadConstraint, report: &mut Report) {
    check_topology_key(field, &constraint.topology_key, report);
    if constraint.max_skew == 0 {
        report.add(format!("{field}.maxSkew"), "is 0 or missing", "use 1 or more");
    }
    let when_unsatisfiable = &constraint.when_unsatisfiable;
    if !matches!(when_unsatisfiable.as_str(), "DoNotSchedule" | "ScheduleAnyway") {
        let hint = "use DoNotSchedule or ScheduleAnyway";
        report.add(
            format!("{field}.whenUnsatisfiable"),
            format!("is {when_unsatisfiable:?}"),
            hint,
        );
    }
    match constraint.min_domains {
        Some(0) => report.add(format!("{field}.minDomains"), "is 0", "use 1 or more"),
        Some(_) if when_unsatisfiable != "DoNotSchedule" => {
            let problem = format!("has no effect with {when_unsatisfiable}");
            report.add(format!("{field}.minDomains"), problem, "remove the field");
        }
        _ => {}
    }
    if let Some(selector) = &constraint.label_selector {
        check_labels(&format!("{field}.labelSelector"), selector, report);
    }
}

fn check_topology_key(field: &str, key: &str, report: &mut Report) {
    if key.is_empty() {
        let hint = "specify a node label, such as kubernetes.io/hostname";
        return report.add(format!("{field}.topologyKey"), "is missing", hint);
    }
    report.check(format!("{field}.topologyKey"), labels::check_key(key));
}

fn check_term(field: &str, term: &NodeSelectorTerm, report: &mut Report) {
    if term.match_expressions.is_empty() {
        report.add(
            format!("{field}.matchExpressions"),
            "is empty",
            "a term needs at least one requirement",
        );
    }
    for (index, requirement) in term.match_expressions.iter().enumerate() {
        let field = |name: &str| format!("{field}.matchExpressions[{index}].{name}");
        report.check(field("key"), labels::check_key(&requirement.key));
        let takes_values = match requirement.operator.as_str() {
            "In" | "NotIn" => true,
            "Exists" | "DoesNotExist" => false,
            "Gt" | "Lt" => {
                if !matches!(&*requirement.values, [value] if value.parse::<i64>().is_ok()) {
                    let problem = format!("must be one integer with {}", requirement.operator);
                    report.add(field("values"), problem, "");
                }
                continue;
            }
            other => {
                report.add(
                    field("operator"),
                    format!("is {other:?}"),
                    "use In, NotIn, Exists, DoesNotExist, Gt or Lt",
                );
                continue;
            }
        };
        if takes_values == requirement.values.is_empty() {
            let problem = if takes_values { "is empty" } else { "must be empty" };
            report.add(field("values"), format!("{problem} with {}", requirement.operator), "");
        }
        for value in &requirement.values {
            report.check(field("values"), labels::check_value(value));
        }
    }
}
