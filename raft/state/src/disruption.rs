//! Evaluates PodDisruptionBudgets, for both apply and the controller that reports their status.
//! Apply counts the pods itself, so two evictions can never both take the last allowed disruption.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    percent::Count,
    selector::{self, LabelSelector, Selector},
    v1::{self, PodDisruptionBudget, PodDisruptionBudgetSpec},
};

use super::{outcome::Rejection, record::Record, registry::Registry};

/// The pod counts of one budget.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BudgetHealth {
    /// Pods that are ready and not being deleted.
    pub current: u32,
    /// The minimum number of healthy pods.
    pub desired: u32,
    /// The total number of pods that the workloads should have.
    pub expected: u32,
    /// The reason `expected` is unknown. No eviction is allowed then.
    pub problem: Option<String>,
}

impl BudgetHealth {
    /// Counts the pods of a budget in `namespace`.
    #[must_use]
    pub fn compute(registry: &Registry, namespace: &str, spec: &PodDisruptionBudgetSpec) -> Self {
        let mut pods: Vec<&Record> = Vec::new();
        if let Some(labels) = selector_of(spec) {
            let selector = Selector { labels, ..Selector::default() };
            let candidates = registry.candidates(Kind::Pod, Some(namespace), &selector, None);
            pods.extend(
                candidates
                    .map(|pod| &**pod)
                    .filter(|pod| pod.matches_label_selector(&selector.labels)),
            );
        }
        let current = saturating_u32(pods.iter().filter(|pod| is_healthy(pod)).count());
        let targets = match (spec.max_unavailable.parse::<Count>(), spec.min_available.parse()) {
            (Ok(max), _) => desired_replicas(registry, &pods)
                .map(|total| (total.saturating_sub(max.of_rounded_up(total)), total)),
            (_, Ok(Count::Number(min))) => Ok((min, saturating_u32(pods.len()))),
            (_, Ok(min)) => {
                desired_replicas(registry, &pods).map(|total| (min.of_rounded_up(total), total))
            }
            (Err(_), Err(_)) => Ok((0, 0)),
        };
        match targets {
            Ok((desired, expected)) => Self { current, desired, expected, problem: None },
            Err(problem) => Self { current, problem: Some(problem), ..Self::default() },
        }
    }

    /// The number of healthy pods that may be evicted now.
    #[must_use]
    pub fn disruptions_allowed(&self) -> u32 {
        if self.expected == 0 { 0 } else { self.current.saturating_sub(self.desired) }
    }

    fn is_met(&self) -> bool {
        self.desired > 0 && self.current >= self.desired
    }

    fn explain(&self) -> String {
        match &self.problem {
            Some(problem) => problem.clone(),
            None if self.expected == 0 => "it expects no pods".to_owned(),
            None => format!("it needs {} healthy pods and has {}", self.desired, self.current),
        }
    }
}

/// Rejects the eviction of a pod if any budget that selects it forbids it.
pub(super) fn check_eviction(registry: &Registry, record: &Record) -> Result<(), Rejection> {
    let Some(pod) = record.pod() else { return Ok(()) };
    let phase = PodPhase::of(pod);
    // These pods serve no traffic, so evicting them disrupts nothing.
    if record.is_terminating() || phase.is_terminal() || phase == PodPhase::Pending {
        return Ok(());
    }
    let namespace = &record.key.namespace;
    for budget in registry.list(Kind::PodDisruptionBudget, Some(namespace)) {
        let spec = PodDisruptionBudget::from_object(&budget.object)
            .and_then(|budget| budget.spec.as_ref());
        let Some(spec) = spec else { continue };
        if !selector_of(spec).is_some_and(|selector| selector.matches(&record.metadata().labels)) {
            continue;
        }
        let health = BudgetHealth::compute(registry, namespace, spec);
        let may_evict_unhealthy =
            spec.unhealthy_pod_eviction_policy == "AlwaysAllow" || health.is_met();
        if health.disruptions_allowed() == 0 && (is_healthy(record) || !may_evict_unhealthy) {
            let budget = budget.key.name.clone();
            return Err(Rejection::DisruptionBudget { budget, reason: health.explain() });
        }
    }
    Ok(())
}

/// Whether the pod counts as available: ready, and not being deleted.
#[must_use]
pub fn is_healthy(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.reports_ready && !pod.is_terminating)
}

/// The budget's selector. Unlike a workload's, an empty one selects every pod.
#[must_use]
pub fn selector_of(spec: &PodDisruptionBudgetSpec) -> Option<LabelSelector> {
    let configured = spec.selector.as_ref()?;
    if *configured == v1::LabelSelector::default() {
        return Some(LabelSelector::default());
    }
    selector::of_workload(Some(configured))
}

/// The sum of `spec.replicas` of the pods' workloads. Pods without a controller add nothing, as in Kubernetes.
fn desired_replicas(registry: &Registry, pods: &[&Record]) -> Result<u32, String> {
    let mut workloads = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for pod in pods {
        // Decode only one pod per controller.
        if !seen.insert(pod.pod_summary().and_then(|pod| pod.controller.as_ref())) {
            continue;
        }
        let Some(reference) = controller_reference(pod) else { continue };
        let owner = resolve_owner(registry, pod, reference);
        // During a rollout the Deployment knows the total, and its ReplicaSets only their shares.
        let workload = owner.map(|owner| {
            let parent = controller_reference(owner)
                .and_then(|reference| resolve_owner(registry, owner, reference));
            parent.filter(|parent| parent.kind() == Kind::Deployment).unwrap_or(owner)
        });
        let Some((key, replicas)) =
            workload.and_then(|workload| Some((&workload.key, workload.object.replicas()?)))
        else {
            return Err(format!(
                "{} {} of pod {} has no number of replicas; set minAvailable to a number",
                reference.kind, reference.name, pod.key.name
            ));
        };
        workloads.insert(key, replicas);
    }
    Ok(workloads.into_values().fold(0, u32::saturating_add))
}

fn controller_reference(record: &Record) -> Option<&v1::OwnerReference> {
    record.metadata().owner_references.iter().find(|owner| owner.controller)
}

fn resolve_owner<'a>(
    registry: &'a Registry,
    dependent: &Record,
    reference: &v1::OwnerReference,
) -> Option<&'a Record> {
    let key = Key::new(reference.kind.parse().ok()?, &*dependent.key.namespace, &*reference.name);
    registry.get(&key).map(|owner| &**owner).filter(|owner| owner.metadata().uid == reference.uid)
}

fn saturating_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
