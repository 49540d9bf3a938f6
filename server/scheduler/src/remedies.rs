//! Suggests how to make an unschedulable pod fit: for the nodes with the fewest problems, a remedy
//! for each problem.

use std::collections::BTreeMap;

use boss_proto::{ids::NodeName, intent::Pressure};
use boss_raft_state::feasible::{REGION_LABEL, Rejected, ResourceAmounts};

use super::{Cluster, NoFit, explain::format_amount};

/// The maximum number of suggestions.
const REMEDIES_MAX: usize = 3;

/// Returns each node's allocatable resources.
pub(super) fn allocatable_by_node(cluster: &Cluster) -> BTreeMap<NodeName, ResourceAmounts> {
    let entries = cluster.candidates().map(|(name, candidate)| {
        let status = candidate.node.status.as_ref();
        let allocatable =
            status.and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
        (name.clone(), allocatable.map(ResourceAmounts::from_list).unwrap_or_default())
    });
    entries.collect()
}

/// Returns alternative remedies. Each is sufficient by itself, as far as is known.
pub(super) fn remedies(
    no_fit: &NoFit,
    allocatable: &BTreeMap<NodeName, ResourceAmounts>,
) -> Vec<String> {
    // Prefer other nodes to one that is too small or lacks the pod's volume.
    let distance = |(node, reasons): &(NodeName, Vec<Rejected>)| {
        (reasons.iter().any(|reason| is_permanent(reason, allocatable.get(node))), reasons.len())
    };
    let Some(min_distance) = no_fit.rejected.iter().map(distance).min() else {
        return vec!["start boss-node on a machine: the cluster has no node".to_owned()];
    };
    let nearest = no_fit.rejected.iter().filter(|rejected| distance(rejected) == min_distance);
    let mut suggestions = Vec::new();
    for (node, reasons) in nearest {
        let steps: Vec<String> =
            reasons.iter().map(|reason| remedy(node, reason, allocatable.get(node))).collect();
        let remedy = steps.join(", and ");
        if !suggestions.contains(&remedy) {
            suggestions.push(remedy);
        }
        if suggestions.len() == REMEDIES_MAX {
            break;
        }
    }
    suggestions
}

/// Whether no action on the node could remove this reason.
fn is_permanent(reason: &Rejected, allocatable: Option<&ResourceAmounts>) -> bool {
    match reason {
        Rejected::Resources { resource, requested, .. } => {
            insufficient_allocatable(allocatable, resource, *requested).is_some()
        }
        Rejected::Claim(_) | Rejected::Terminating => true,
        _ => false,
    }
}

/// Returns the node's allocatable amount of a resource if it is less than requested.
fn insufficient_allocatable(
    allocatable: Option<&ResourceAmounts>,
    resource: &str,
    requested: u64,
) -> Option<u64> {
    let mut named = allocatable?.by_name().into_iter();
    named.find(|(name, amount)| *name == resource && *amount < requested).map(|(_, amount)| amount)
}

fn remedy(node: &NodeName, reason: &Rejected, allocatable: Option<&ResourceAmounts>) -> String {
    match reason {
        Rejected::InvalidSpec(problem) => format!("correct the pod's spec: {problem}"),
        Rejected::Unschedulable => {
            format!("make node {node} schedulable: bossctl uncordon {node}")
        }
        Rejected::Terminating => format!("add a node: {node} is being deleted"),
        Rejected::NotReady => {
            format!("restart the agent of node {node}, or find out why it is unreachable")
        }
        Rejected::Pressure { pressure: Pressure::Disk } => {
            format!("free disk space on node {node}: bossctl image prune --node {node}")
        }
        Rejected::Pressure { pressure } => {
            format!("stop unneeded workloads on node {node}: it is under {pressure}")
        }
        Rejected::Taint { taint } => {
            format!("tolerate the taint {taint} of node {node}, or remove it from the node")
        }
        Rejected::Selector { key, required } => label_remedy(node, &format!("{key}={required}")),
        Rejected::Region { required } => label_remedy(node, &format!("{REGION_LABEL}={required}")),
        Rejected::Affinity => {
            format!("label node {node} to match a term of spec.affinity.required")
        }
        Rejected::MissingTopologyLabel { key } => label_remedy(node, &format!("{key}=...")),
        Rejected::PodAffinity { pods, key } => {
            format!("start a pod with {pods} in the {key} of node {node} first")
        }
        Rejected::PodAntiAffinity { pods, key } => {
            format!(
                "add a node in another {key}, or delete the pod with {pods} in the {key} of {node}"
            )
        }
        Rejected::ExistingPodAntiAffinity { pods, key } => format!(
            "add a node in another {key}, or delete the pod in the {key} of {node} that has anti-affinity to pods with {pods}"
        ),
        Rejected::TopologySpread { key, skew, .. } => {
            format!("add nodes in a {key} with few matching pods, or raise maxSkew above {skew}")
        }
        Rejected::Class { class } => format!("add a node that runs class {class}"),
        Rejected::Handler { handler } => {
            format!("enable the provider {handler} on node {node}, or use another RuntimeClass")
        }
        Rejected::Artifact { artifact } => {
            format!("add a node that runs artifacts of type {artifact}")
        }
        Rejected::Isolation { floor } => format!("add a node that isolates at least {floor}"),
        Rejected::Network { mode, reason } if reason.is_empty() => {
            format!("add a node with network mode {mode}, or choose another mode")
        }
        Rejected::Network { reason, .. } => {
            format!("fix the problem that node {node} reports: {reason}")
        }
        Rejected::Feature { feature, field } => {
            format!("remove {field}, or add a node whose provider has the feature {feature}")
        }
        Rejected::Architecture { architecture } => {
            format!("use an image for {architecture}, or add a node of the image's architecture")
        }
        Rejected::Checkpoint { missing } => {
            format!("add a node with {missing}, or start the pod without its memory")
        }
        Rejected::Unhealthy { provider, reason } => {
            format!("repair the provider {provider} of node {node}: {reason}")
        }
        Rejected::Full { provider, max } => {
            format!("add a node, or stop one of the {max} sandboxes of {provider} on node {node}")
        }
        Rejected::Addresses { count } => {
            format!("add a node, or stop one of the {count} pods with an IP address on node {node}")
        }
        Rejected::Port { number, protocol } => format!(
            "use a port other than {number}/{protocol}, or stop the pod that uses it on node {node}"
        ),
        Rejected::Claim(problem) => format!("fix the pod's volume: {problem}"),
        Rejected::ExtendedResource { name, requested, free } => {
            format!("free or advertise {} more {name} on node {node}", requested - free)
        }
        Rejected::Resources { resource: "networkBandwidth", .. } => {
            "lower requests.networkBandwidth, or upgrade the agent of a node that offers none"
                .to_owned()
        }
        Rejected::Resources { resource, requested, free } => {
            if let Some(total) = insufficient_allocatable(allocatable, resource, *requested) {
                let total = format_amount(resource, total);
                return format!(
                    "add a larger node, or request less {resource}: node {node} has {total} allocatable"
                );
            }
            let missing = format_amount(resource, requested - free);
            let free = format_amount(resource, *free);
            format!("free {missing} {resource} on node {node}, or request at most {free}")
        }
    }
}

fn label_remedy(node: &NodeName, pair: &str) -> String {
    format!("label an otherwise suitable node: bossctl label node {node} {pair}")
}
