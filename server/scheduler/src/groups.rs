//! Finds the queued pods of a group, and predicts where they fit together.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    kind::Kind,
    queue::{GROUP, GROUP_SIZE},
};
use boss_raft_state::{
    Record, View,
    feasible::{NodeUsage, Rejected, providers_for},
};

use super::{
    Cluster,
    order::{Operation, Rank, awaits_binding},
    queue::Signature,
};

/// The pods of a group that a node is assigned to, each with that node.
pub(super) type Packing = Vec<(Arc<Record>, NodeName)>;

/// The members of a group.
pub(super) struct Group {
    /// Copies of those that wait, in the order of the queue.
    pub(super) waiting: Vec<Arc<Record>>,
    /// Whether some have left the queue, as after a change of leader during the admission.
    pub(super) has_started: bool,
    /// Whether all members exist.
    pub(super) is_complete: bool,
}

/// Returns the group of a pod that waits for its first start.
pub(super) fn name_of(pod: &Record) -> Option<&str> {
    Operation::of(pod).filter(|operation| *operation != Operation::Resume)?;
    label(pod, GROUP)
}

/// Returns the size that a pod declares for its group, or 0.
pub(super) fn size_of(pod: &Record) -> usize {
    name_of(pod).and_then(|_| label(pod, GROUP_SIZE)?.parse().ok()).unwrap_or(0)
}

fn label<'a>(pod: &'a Record, key: &str) -> Option<&'a str> {
    pod.pod_summary()?.labels.get(key).map(AsRef::as_ref)
}

impl Group {
    /// Finds the pod's group. Without a declared size, it has the pods that exist now.
    pub(super) fn of(view: &View, cluster: &Cluster, pod: &Record) -> Self {
        let name = label(pod, GROUP);
        let (mut waiting, mut has_started) = (Vec::new(), false);
        let pods = view.list(Kind::Pod, Some(&pod.key.namespace));
        for member in pods.filter(|other| label(other, GROUP) == name) {
            if cluster.node_of(&member.key).is_some() {
                has_started = true;
            } else if awaits_binding(member) && name_of(member).is_some() {
                waiting.push(Arc::new(Record::clone(member)));
            } else {
                has_started |= member.is_pod_matching(|pod| pod.phase.is_terminal());
            }
        }
        waiting.sort_by_cached_key(|member| Rank::of(member));
        Self { is_complete: has_started || waiting.len() >= size_of(pod), has_started, waiting }
    }
}

/// Fills the nodes one after the other, by the pods' requests alone, and adds the pods to `usage`.
/// `is_tolerated` selects the reasons that do not count. Returns the pods that fit, and another one.
pub(super) fn pack(
    cluster: &Cluster,
    pods: &[Arc<Record>],
    usage: &mut HashMap<NodeName, NodeUsage>,
    is_tolerated: fn(&Rejected) -> bool,
) -> (Packing, Option<Arc<Record>>) {
    let mut shapes: BTreeMap<Signature, Vec<&Arc<Record>>> = BTreeMap::new();
    for pod in pods {
        shapes.entry(Signature::for_pod(pod)).or_default().push(pod);
    }
    let (mut packing, mut left_over) = (Vec::new(), None);
    for pods in shapes.into_values() {
        let Some(spec) = pods[0].pod().and_then(|pod| pod.spec.as_ref()) else { continue };
        let mut pods = pods.into_iter().peekable();
        for (name, candidate) in cluster.candidates() {
            while pods.peek().is_some() {
                let used = usage.entry(name.clone()).or_default();
                let provider = match providers_for(spec, candidate.node, used) {
                    Ok(providers) => providers.first().map_or("", |provider| &provider.name),
                    Err(reasons) if reasons.iter().all(is_tolerated) => "",
                    Err(_) => break,
                };
                used.add(spec, provider);
                packing.extend(pods.next().map(|pod| (pod.clone(), name.clone())));
            }
        }
        left_over = left_over.or(pods.next().cloned());
    }
    (packing, left_over)
}
