//! Validation of pod disruption budgets.

use boss_proto::{percent::Count, v1::PodDisruptionBudget};

use super::{Report, workload::check_labels};

pub(crate) fn check(budget: &PodDisruptionBudget, report: &mut Report) {
    let Some(spec) = &budget.spec else { return };
    for (field, text) in
        [("spec.minAvailable", &spec.min_available), ("spec.maxUnavailable", &spec.max_unavailable)]
    {
        if !text.is_empty() {
            report.check(field, text.parse::<Count>().map(|_| ()));
        }
    }
    if !spec.min_available.is_empty() && !spec.max_unavailable.is_empty() {
        report.add("spec.maxUnavailable", "is set together with spec.minAvailable", "remove one");
    }
    if let Some(selector) = &spec.selector {
        check_labels("spec.selector", selector, report);
    }
    let policy = &spec.unhealthy_pod_eviction_policy;
    if !matches!(policy.as_str(), "" | "IfHealthyBudget" | "AlwaysAllow") {
        let hint = "use IfHealthyBudget or AlwaysAllow";
        report.add("spec.unhealthyPodEvictionPolicy", format!("is {policy:?}"), hint);
    }
}
