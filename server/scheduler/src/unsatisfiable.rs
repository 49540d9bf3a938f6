//! Finds queued pods for which waiting is pointless: those that exceed an empty cluster or quota,
//! and those that need the resources of the pods that wait for them.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName, kind::Kind, object::Resource, queue::GROUP, snapshots::FORKED_FROM,
    v1::NodeGroup,
};
use boss_raft_state::{
    Record, View,
    feasible::{NodeUsage, Rejected, providers_for},
    quota::QuotaForecast,
};

use super::{Cluster, NoFit, architectures::Architectures, groups, moves::Checkpoint, node_groups};

/// Explains why the pod would fit no node even if the nodes had only this usage.
pub(super) fn exceeds_nodes(
    view: &View,
    cluster: &Cluster,
    pod: &Record,
    mut usage: HashMap<NodeName, NodeUsage>,
) -> Option<String> {
    let spec = pod.pod()?.spec.as_ref()?;
    let is_empty = usage.values().all(|used| *used == NodeUsage::default());
    let checkpoint = Checkpoint::of(cluster, pod);
    let mut rejected = Vec::new();
    let architectures = Architectures::of(cluster, pod);
    for (name, candidate) in cluster.candidates() {
        if let Some(reason) = architectures.check(candidate.node) {
            rejected.push((name.clone(), vec![reason]));
            continue;
        }
        let used = usage.remove(name).unwrap_or_default();
        let reasons = match providers_for(spec, candidate.node, &used) {
            Ok(mut providers) => vec![checkpoint.as_ref()?.retain_able(&mut providers).err()?],
            Err(reasons) if reasons.iter().all(is_transient) => return None,
            Err(reasons) => reasons,
        };
        rejected.push((name.clone(), reasons));
    }
    let may_get_node = rejected.is_empty()
        || (node_groups::could_fit(view, spec) && (is_empty || can_grow(view, cluster)));
    (!may_get_node).then(|| NoFit { rejected }.message())
}

/// Whether some node group has fewer nodes than its maximum.
fn can_grow(view: &View, cluster: &Cluster) -> bool {
    let mut groups = view
        .list(Kind::NodeGroup, None)
        .filter_map(|record| NodeGroup::from_object(&record.object));
    groups.any(|group| {
        let members = group.status.iter().flat_map(|status| &status.nodes);
        let joined = members.filter_map(|member| cluster.candidate(&NodeName::new(&*member.name)));
        joined.count() < group.spec.as_ref().map_or(0, |spec| spec.max as usize)
    })
}

fn is_transient(reason: &Rejected) -> bool {
    match reason {
        Rejected::Taint { taint } => taint.starts_with("node.kubernetes.io/"),
        other => matches!(other, Rejected::Unschedulable | Rejected::NotReady),
    }
}

/// Explains why forks or pods of one group cannot all start before a pod ends whose client waits for them,
/// or for one of the `blocked` pods: a source, or a pod from the same call.
pub(super) fn deadlock<'a>(
    view: &View,
    cluster: &'a Cluster,
    pods: &'a [Arc<Record>],
    blocked: impl Iterator<Item = &'a Record>,
) -> Option<String> {
    let own = Call::of(pods.first()?)?;
    let calls: HashSet<_> = blocked.filter_map(Call::of).chain([own]).collect();
    let forks = calls.iter().filter(|call| call.forked_ms.is_some());
    let sources: HashSet<_> = forks.map(|call| (call.namespace, call.name)).collect();
    let held = cluster.pods().map(|(other, _)| &**other).filter(|other| {
        !other.is_terminating()
            && (sources.contains(&(&*other.key.namespace, &*other.key.name))
                || Call::of(other).is_some_and(|call| calls.contains(&call)))
    });
    let held: Vec<&Record> = held.collect();
    let lacking = match QuotaForecast::with_only(view, &held).check_all(pods) {
        Err(rejection) => rejection.to_string(),
        Ok(()) => {
            let mut usage: HashMap<NodeName, NodeUsage> = HashMap::new();
            for other in held {
                let used = usage.entry(cluster.node_of(&other.key)?.clone()).or_default();
                used.reserve(other.pod()?, &other.pod_summary()?.provider);
            }
            let (last, others) = pods.split_last()?;
            let (_, left_over) = groups::pack(cluster, others, &mut usage, is_transient);
            exceeds_nodes(view, cluster, left_over.as_ref().unwrap_or(last), usage)?
        }
    };
    let others = match sources.is_empty() {
        true => "the rest of its group",
        false => "the rest of its group and the sandboxes that are waiting for forks",
    };
    Some(format!(
        "it would never fit beside {others} (with them, {lacking}): request fewer at a time"
    ))
}

/// A call that has created pods, and returns only when all of them run.
#[derive(PartialEq, Eq, Hash)]
struct Call<'a> {
    namespace: &'a str,
    /// The source of the forks, or the group.
    name: &'a str,
    forked_ms: Option<u64>,
}

impl<'a> Call<'a> {
    fn of(pod: &'a Record) -> Option<Self> {
        let summary = pod.pod_summary().filter(|pod| !pod.awaits_resume)?;
        let source = summary.labels.get(FORKED_FROM);
        let name = source.or_else(|| summary.labels.get(GROUP))?;
        Some(Self {
            namespace: &pod.key.namespace,
            name,
            forked_ms: source.and(Some(summary.created_ms)),
        })
    }
}
