//! Checks whether a pod can run on a node, using only committed fields. The scheduler and apply
//! share this code. It does no scoring, and ignores heartbeats and other nodes.

mod affinity;
mod amounts;
pub mod claims;
mod ports;
mod providers;
mod rejected;
mod selectors;

use boss_proto::{
    intent::TaintEffect,
    v1::{Node, PodSpec, Provider, Taint},
};

pub(crate) use self::amounts::free;
pub use self::{
    affinity::{
        AffinityTarget, HOSTNAME_LABEL, NamespaceLabels, matches_pod, required_anti_affinity,
        selects, topology_domain,
    },
    amounts::{NodeUsage, ResourceAmounts, frees_cpu, is_halted},
    ports::common_port,
    providers::class_for,
    rejected::Rejected,
    selectors::term_matches,
};

/// The node label that `spec.region` selects.
pub const REGION_LABEL: &str = "topology.boss.dev/region";

/// A pod that tolerates this taint by name may be placed on a cordoned node.
pub const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";

/// Checks that the pod fits the node, given its current usage. Returns every reason if it does not.
pub fn feasible(pod: &PodSpec, node: &Node, used: &NodeUsage) -> Result<(), Vec<Rejected>> {
    providers_for(pod, node, used).map(|_| ())
}

/// Returns the node's providers that could run the pod, in the node's order, or every reason if
/// there is none.
pub fn providers_for<'n>(
    pod: &PodSpec,
    node: &'n Node,
    used: &NodeUsage,
) -> Result<Vec<&'n Provider>, Vec<Rejected>> {
    let mut rejected = Vec::new();
    check_node(pod, node, &mut rejected);
    check_taints(pod, node, &mut rejected);
    selectors::check(pod, node, &mut rejected);
    amounts::check(pod, node, used, &mut rejected);
    used.ports.check(pod, &mut rejected);
    let providers = providers::feasible_providers(pod, node, used, &mut rejected);
    if rejected.is_empty() { Ok(providers) } else { Err(rejected) }
}

/// Checks that a pod already bound to the node can run again with this provider, given the current
/// usage.
pub fn check_capacity(
    pod: &PodSpec,
    node: &Node,
    used: &NodeUsage,
    provider: &str,
) -> Result<(), Vec<Rejected>> {
    let mut rejected = Vec::new();
    amounts::check(pod, node, used, &mut rejected);
    rejected.extend(providers::unavailability_of(provider, node, used));
    if rejected.is_empty() { Ok(()) } else { Err(rejected) }
}

/// Whether the node is eligible for the pod, regardless of its usage: it accepts new pods, the pod
/// tolerates its taints, and its labels match.
#[must_use]
pub fn is_eligible(pod: &PodSpec, node: &Node) -> bool {
    let mut rejected = Vec::new();
    check_node(pod, node, &mut rejected);
    check_taints(pod, node, &mut rejected);
    selectors::check(pod, node, &mut rejected);
    rejected.is_empty()
}

/// Formats the reasons as one line for users.
#[must_use]
pub fn explain(rejected: &[Rejected]) -> String {
    rejected.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Whether the node is cordoned, so that it accepts no new pods.
#[must_use]
pub fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable)
}

/// Whether a cordon does not apply to the pod. Tolerating every taint is not enough: such a pod would return to the node that
/// is being drained.
#[must_use]
pub fn tolerates_cordon(pod: &PodSpec) -> bool {
    pod.tolerations.iter().any(|toleration| {
        toleration.key == UNSCHEDULABLE_TAINT
            && ["", TaintEffect::NoSchedule.as_str()].contains(&&*toleration.effect)
    })
}

fn check_node(pod: &PodSpec, node: &Node, rejected: &mut Vec<Rejected>) {
    if is_cordoned(node) && !tolerates_cordon(pod) {
        rejected.push(Rejected::Unschedulable);
    }
    if node.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some()) {
        rejected.push(Rejected::Terminating);
    }
    let ready = node
        .status
        .iter()
        .flat_map(|status| &status.conditions)
        .find(|condition| condition.r#type == "Ready");
    if ready.is_none_or(|condition| condition.status != "True") {
        rejected.push(Rejected::NotReady);
    }
}

fn check_taints(pod: &PodSpec, node: &Node, rejected: &mut Vec<Rejected>) {
    let taints = node.spec.iter().flat_map(|spec| &spec.taints);
    let blocking_taints =
        taints.filter(|taint| taint.effect != TaintEffect::PreferNoSchedule.as_str());
    for taint in blocking_taints.filter(|taint| !tolerates(pod, taint)) {
        let label = if taint.value.is_empty() {
            taint.key.clone()
        } else {
            format!("{}={}", taint.key, taint.value)
        };
        rejected.push(Rejected::Taint { taint: format!("{label}:{}", taint.effect) });
    }
}

/// Whether the pod tolerates the taint.
#[must_use]
pub fn tolerates(pod: &PodSpec, taint: &Taint) -> bool {
    pod.tolerations.iter().any(|toleration| {
        let effect = toleration.effect.is_empty() || toleration.effect == taint.effect;
        let exists = toleration.operator == "Exists";
        let key = toleration.key == taint.key || (exists && toleration.key.is_empty());
        effect && key && (exists || toleration.value == taint.value)
    })
}

#[cfg(test)]
mod tests;
