//! Takes borrowed capacity back for a namespace below its guaranteed share. Victims are hibernated,
//! and never deleted.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use boss_proto::{ids::NodeName, key::Key};
use boss_raft_state::Record;

use super::{Cause, Preemption, Simulation, is_resolvable_by_preemption, reprieve_order};
use crate::{Cluster, NoFit, cluster::priority_of, shares::Amounts};

/// The number of pods of one namespace that wait for their victims at the same time.
const CONCURRENT_MAX: usize = 32;

/// Whether the pod is within the guaranteed share of its namespace.
pub(crate) fn may_reclaim(cluster: &Cluster, pod: &Record) -> bool {
    let tenant = cluster.shares.tenant(&pod.key.namespace);
    let requested = Amounts::requested(pod);
    let reserved =
        || cluster.reserved_pods().filter(|other| other.key.namespace == pod.key.namespace);
    tenant.is_guaranteed(requested)
        && reserved().count() < CONCURRENT_MAX
        && tenant.is_guaranteed(
            reserved().map(Amounts::requested).fold(tenant.used.plus(requested), Amounts::plus),
        )
}

/// Returns the pods that the members of a group could reclaim: none unless the guaranteed share
/// covers all members.
pub(crate) fn reclaimable<'c>(
    cluster: &'c Cluster,
    members: &[Arc<Record>],
    can_hibernate: impl Fn(&Record) -> bool,
) -> HashSet<&'c Key> {
    let Some(first) = members.first().filter(|first| may_reclaim(cluster, first)) else {
        return HashSet::new();
    };
    let own = cluster.shares.tenant(&first.key.namespace);
    let requests = members.iter().map(|member| Amounts::requested(member));
    if !own.is_guaranteed(requests.fold(own.used, Amounts::plus)) {
        return HashSet::new();
    }
    let mut released: HashMap<&str, Amounts> = HashMap::new();
    let is_reclaimable = |other: &&'c Arc<Record>| {
        let tenant = cluster.shares.tenant(&other.key.namespace);
        let sum = released.entry(&other.key.namespace).or_default();
        let is_victim = other.key.namespace != first.key.namespace
            && other.is_pod_matching(|other| other.hibernates_on_preemption)
            && priority_of(other) <= priority_of(first)
            && !tenant.is_guaranteed(tenant.used.minus(*sum))
            && (cluster.is_terminating_or_preempted(other) || can_hibernate(other));
        if is_victim {
            *sum = sum.plus(Amounts::held(other));
        }
        is_victim
    };
    cluster.pods().map(|(other, _)| other).filter(is_reclaimable).map(|other| &other.key).collect()
}

/// Finds victims in namespaces that use more than their guaranteed share.
pub(crate) fn reclaim(
    cluster: &mut Cluster,
    pod: &Arc<Record>,
    no_fit: &NoFit,
    budgets: &[Arc<Record>],
    can_hibernate: impl Fn(&Record) -> bool,
) -> Option<Preemption> {
    let spec = pod.pod()?.spec.as_ref().filter(|spec| spec.preemption_policy != "Never")?;
    if !may_reclaim(cluster, pod) {
        return None;
    }
    let full =
        no_fit.rejected.iter().filter(|(_, all)| all.iter().all(is_resolvable_by_preemption));
    let full: HashSet<&NodeName> = full.map(|(name, _)| name).collect();
    let mut released: HashMap<String, Amounts> = HashMap::new();
    let mut by_node: BTreeMap<NodeName, [Vec<Arc<Record>>; 2]> = BTreeMap::new();
    for (other, node) in cluster.pods() {
        if !other.is_pod_matching(|other| other.hibernates_on_preemption) {
            continue;
        }
        let is_leaving = cluster.is_terminating_or_preempted(other);
        if is_leaving {
            let sum = released.entry(other.key.namespace.clone()).or_default();
            *sum = sum.plus(Amounts::held(other));
        }
        if full.contains(node) && (is_leaving || priority_of(other) <= priority_of(pod)) {
            by_node.entry(node.clone()).or_default()[usize::from(!is_leaving)].push(other.clone());
        }
    }
    let mut simulation = Simulation { cluster, pod, spec, budgets };
    // The pod may have chosen its victims in an earlier attempt.
    let mut awaited = by_node.iter().filter(|(_, [leaving, _])| !leaving.is_empty());
    let earlier =
        awaited.find_map(|(node, [leaving, _])| simulation.select_victims(node.clone(), leaving));
    let preemption = earlier.or_else(|| {
        by_node.into_iter().find_map(|(node, [mut others, mut candidates])| {
            let mut released = released.clone();
            candidates.sort_by_cached_key(|other| reprieve_order(other));
            for other in candidates.into_iter().rev() {
                let tenant = simulation.cluster.shares.tenant(&other.key.namespace);
                let sum = released.entry(other.key.namespace.clone()).or_default();
                let is_borrowing = other.key.namespace != pod.key.namespace
                    && !tenant.is_guaranteed(tenant.used.minus(*sum));
                if is_borrowing && can_hibernate(&other) {
                    *sum = sum.plus(Amounts::held(&other));
                    others.push(other);
                }
            }
            simulation.select_victims(node, &others)
        })
    });
    Some(Preemption { cause: Cause::Reclaim, ..preemption? })
}
