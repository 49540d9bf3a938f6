//! Deletes warm sandboxes for any other pod that needs their room, whatever its priority.

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{ids::NodeName, kind::Kind, selector::Selector, warm};
use boss_raft_state::{Record, View};

use super::{Cause, NODES_MAX, Preemption, Simulation};
use crate::Cluster;

/// Whether the record is an unclaimed warm sandbox.
pub(crate) fn is_warm(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.is_warm)
}

/// Finds a node on which the pod fits without the warm sandboxes. A bound pod keeps its node.
pub(crate) fn preempt_warm(
    cluster: &mut Cluster,
    pod: &Arc<Record>,
    view: &View,
) -> Option<Preemption> {
    let spec = pod.pod()?.spec.as_ref().filter(|_| !is_warm(pod))?;
    let selector = Selector::parse(Kind::Pod, warm::LABEL, "").ok()?;
    let mut by_node: BTreeMap<NodeName, Vec<Arc<Record>>> = BTreeMap::new();
    for other in view.candidates(Kind::Pod, None, &selector, None).filter(|other| is_warm(other)) {
        if let Some(node) = other.bound_to()
            && pod.bound_to().is_none_or(|own| own == node)
        {
            by_node.entry(node).or_default().push(other.clone());
        }
    }
    let mut simulation = Simulation { cluster, pod, spec, budgets: &[] };
    let nodes = by_node.into_iter().take(NODES_MAX);
    let options = nodes.filter_map(|(node, others)| simulation.select_victims(node, &others));
    let preemption = options.min_by_key(|preemption| preemption.victims.len())?;
    Some(Preemption { cause: Cause::Warm, ..preemption })
}
