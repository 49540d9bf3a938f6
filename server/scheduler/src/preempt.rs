//! Preempts pods to make room for one with a higher priority. Finds the node on which that causes
//! the least disruption, by the criteria of Kubernetes. Deletes nothing itself.

mod budgets;
mod reclaim;
mod warm;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashSet},
    fmt,
    sync::Arc,
};

use boss_proto::{ids::NodeName, v1::PodSpec};
use boss_raft_state::{
    Record,
    feasible::{Rejected, ResourceAmounts},
};

pub(super) use self::{
    reclaim::{may_reclaim, reclaim, reclaimable},
    warm::{is_warm, preempt_warm},
};
use super::{
    Cluster, Evaluator, NoFit,
    cluster::{AssignedPod, priority_of},
    inter_pod::InterPodConstraints,
};

/// The maximum number of nodes tried for one pod. Each costs a pass over all of its pods.
const NODES_MAX: usize = 100;

/// A planned preemption on one node.
#[derive(Debug, Clone, PartialEq)]
pub struct Preemption {
    /// The node.
    pub node: NodeName,
    /// The provider that could run the pod there.
    pub provider: String,
    /// The pods that still have to be deleted. Empty if the pods that are already terminating free
    /// enough.
    pub victims: Vec<Arc<Record>>,
    /// Why the victims yield.
    pub cause: Cause,
}

/// The reason why the victims of a preemption yield.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// They have a lower priority.
    Priority,
    /// They return borrowed capacity.
    Reclaim,
    /// They are unclaimed warm sandboxes.
    Warm,
}

impl fmt::Display for Preemption {
    /// The text stays the same during the preemption, so that the status is not rewritten.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.cause == Cause::Reclaim {
            return write!(f, "reclaiming borrowed capacity on node {}", self.node);
        }
        write!(f, "preempting pods of lower priority on node {}", self.node)
    }
}

/// Finds a preemption for a pod that fits nowhere, given the reasons in `no_fit`.
pub(super) fn preempt(
    cluster: &mut Cluster,
    pod: &Arc<Record>,
    no_fit: &NoFit,
    budgets: &[Arc<Record>],
) -> Option<Preemption> {
    let spec = pod.pod()?.spec.as_ref()?;
    let priority = priority_of(pod);
    if spec.preemption_policy == "Never" || !cluster.has_lower_priority(priority) {
        return None;
    }
    let full = no_fit
        .rejected
        .iter()
        .filter(|(_, reasons)| reasons.iter().all(is_resolvable_by_preemption));
    let full: HashSet<&NodeName> = full.take(NODES_MAX).map(|(name, _)| name).collect();
    let mut by_node: BTreeMap<NodeName, Vec<Arc<Record>>> = BTreeMap::new();
    for (other, node) in cluster.pods().filter(|(_, node)| full.contains(node)) {
        // A pod that is only assumed cannot be preempted.
        let has_lower_priority = other.bound_to().is_some() && priority_of(other) < priority;
        let is_candidate = has_lower_priority && !cluster.protected.contains(&other.key);
        if is_candidate || cluster.is_terminating_or_preempted(other) {
            by_node.entry(node.clone()).or_default().push(other.clone());
        }
    }
    let mut simulation = Simulation { cluster, pod, spec, budgets };
    let options =
        by_node.into_iter().filter_map(|(node, others)| simulation.select_victims(node, &others));
    options.min_by_key(|preemption| (cost(&preemption.victims, budgets), preemption.node.clone()))
}

/// The cost of a preemption, compared in order: violated budgets, the highest priority, the sum of
/// the priorities, the number of victims, and how long the highest-priority victims have run. Lower
/// is better.
fn cost(victims: &[Arc<Record>], budgets: &[Arc<Record>]) -> impl Ord + use<> {
    let violations = budgets::violating(budgets, victims.iter().map(|victim| &**victim)).len();
    let priorities = || victims.iter().map(|victim| priority_of(victim));
    let highest = priorities().max();
    // Offset from the lowest possible priority, so that each further victim raises the sum.
    let sum: u64 = priorities().map(|priority| u64::from(priority.abs_diff(i32::MIN))).sum();
    let highest_priority_victims =
        victims.iter().filter(|victim| Some(priority_of(victim)) == highest);
    let oldest = highest_priority_victims.map(|victim| start_time(victim)).min();
    (violations, highest, sum, victims.len(), Reverse(oldest))
}

/// Returns the pod's start time. A pod that has not started sorts as the newest.
fn start_time(pod: &Record) -> (i64, i32) {
    let time = pod.inspect_pod(|pod| pod.status.as_ref()?.start_time);
    time.map_or((i64::MAX, 0), |time| (time.seconds, time.nanos))
}

/// Whether deleting pods from the node could remove this reason.
fn is_resolvable_by_preemption(reason: &Rejected) -> bool {
    matches!(
        reason,
        Rejected::Resources { .. }
            | Rejected::ExtendedResource { .. }
            | Rejected::Full { .. }
            | Rejected::Addresses { .. }
            | Rejected::Port { .. }
            | Rejected::PodAntiAffinity { .. }
            | Rejected::ExistingPodAntiAffinity { .. }
            | Rejected::TopologySpread { .. }
    )
}

/// Simulates a preemption on the model, and leaves the model unchanged.
struct Simulation<'a> {
    cluster: &'a mut Cluster,
    pod: &'a Arc<Record>,
    spec: &'a PodSpec,
    budgets: &'a [Arc<Record>],
}

impl Simulation<'_> {
    fn select_victims(&mut self, node: NodeName, others: &[Arc<Record>]) -> Option<Preemption> {
        let assigned_pods: Vec<AssignedPod> =
            others.iter().filter_map(|other| self.cluster.take_pod(&other.key)).collect();
        let (mut removed, mut reprievable): (Vec<_>, Vec<_>) = assigned_pods
            .into_iter()
            .partition(|assigned| self.cluster.is_terminating_or_preempted(assigned.record()));
        let mut victims = Vec::new();
        let provider = self.provider(&node);
        if provider.is_some() {
            // Reprieve the highest priorities first, and the smallest pods among equals, to
            // minimize the victims.
            reprievable.sort_by_cached_key(|assigned| reprieve_order(assigned.record()));
            // Pods that a disruption budget protects are reprieved before all others.
            let protected = budgets::violating(
                self.budgets,
                reprievable.iter().map(|assigned| &**assigned.record()),
            );
            reprievable.sort_by_key(|assigned| !protected.contains(&assigned.record().key));
            for assigned in std::mem::take(&mut reprievable) {
                let other = assigned.record().clone();
                self.cluster.insert_pod(assigned);
                if self.provider(&node).is_none() {
                    removed.extend(self.cluster.take_pod(&other.key));
                    victims.push(other);
                }
            }
        }
        removed
            .into_iter()
            .chain(reprievable)
            .for_each(|assigned| self.cluster.insert_pod(assigned));
        Some(Preemption { node, provider: provider?, victims, cause: Cause::Priority })
    }

    /// Returns a provider that could run the pod on the node in the current model.
    fn provider(&mut self, node: &NodeName) -> Option<String> {
        let constraints = InterPodConstraints::for_pod(self.cluster, self.pod, self.spec);
        let evaluator = Evaluator::new(self.cluster, self.pod, self.spec, &constraints);
        let candidate = self.cluster.candidate(node)?;
        let providers = evaluator.providers(node, &candidate).ok()?;
        providers.first().map(|provider| provider.name.clone())
    }
}

fn reprieve_order(pod: &Record) -> (Reverse<i32>, u64, u64, (i64, i32), String) {
    let plain = pod.pod_summary().and_then(|pod| pod.resource_only_requests);
    let requested = || pod.inspect_pod(|pod| pod.spec.as_ref().map(ResourceAmounts::requested));
    let requests = plain.or_else(requested).unwrap_or_default();
    (
        Reverse(priority_of(pod)),
        requests.cpu_millis,
        requests.memory,
        start_time(pod),
        pod.key.name.clone(),
    )
}

#[cfg(test)]
mod tests;
