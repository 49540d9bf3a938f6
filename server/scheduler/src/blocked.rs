//! Keeps later, smaller pods from starving a queued pod that does not fit yet. They may not use the
//! quota that it lacks, nor the resources that become free on one node, or for the members of its group.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::{ids::NodeName, key::Key};
use boss_raft_state::{
    Record,
    feasible::{NodeUsage, Rejected, feasible},
    quota::QuotaForecast,
};

use super::{Cluster, groups::Packing, order::Rank, shares::Shares};

/// How long the first reservation lasts while nothing becomes free on its node, whose pods may never
/// end. After a pause of the same length, the next one lasts twice as long.
const RESERVATION_TIMEOUT_MS: u64 = 30_000;

/// What a queued pod waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Blocker {
    /// This resource of a quota.
    Quota(String),
    Nodes,
    /// An earlier pod of its namespace, or the end of a preemption.
    Turn,
}

#[derive(Debug)]
struct BlockedPod {
    record: Arc<Record>,
    blocker: Blocker,
    /// The members of its group that the nodes already have room for.
    members: Packing,
    reservation: Option<Reservation>,
}

#[derive(Debug)]
struct Reservation {
    /// `None` if resources are not what the pod lacks.
    node: Option<NodeName>,
    /// The most members that have fitted, and the smallest shortage.
    progress: (usize, Reverse<u128>),
    progress_ms: u64,
    timeout_ms: u64,
}

/// The first queued pod of each shape that does not fit, by namespace.
#[derive(Debug, Default)]
pub(super) struct BlockedPods(BTreeMap<String, BTreeMap<Rank, BlockedPod>>);

impl BlockedPods {
    pub(super) fn insert(&mut self, pod: &Arc<Record>, blocker: Blocker, members: Packing) {
        let pods = self.0.entry(pod.key.namespace.clone()).or_default();
        let rank = Rank::of(pod);
        let reservation = pods.remove(&rank).and_then(|before| before.reservation);
        pods.insert(rank, BlockedPod { record: pod.clone(), blocker, members, reservation });
    }

    /// Removes the pod, and returns the nodes that were reserved for it.
    pub(super) fn remove(&mut self, pod: &Record) -> BTreeSet<NodeName> {
        let Some(pods) = self.0.get_mut(&pod.key.namespace) else { return BTreeSet::new() };
        let removed = pods.remove(&Rank::of(pod));
        if pods.is_empty() {
            self.0.remove(&pod.key.namespace);
        }
        removed.iter().flat_map(BlockedPod::reserved_nodes).cloned().collect()
    }

    pub(super) fn has_namespace(&self, namespace: &str) -> bool {
        self.0.contains_key(namespace)
    }

    /// Whether the pod is blocked already, and is not the first of its namespace.
    pub(super) fn is_known_follower(&self, pod: &Record) -> bool {
        let rank = Rank::of(pod);
        let pods = self.0.get(&pod.key.namespace);
        pods.is_some_and(|pods| pods.contains_key(&rank) && pods.keys().next() != Some(&rank))
    }

    pub(super) fn pods(&self) -> impl Iterator<Item = &Record> {
        self.0.values().flat_map(BTreeMap::values).map(|pod| &*pod.record)
    }

    pub(super) fn reserved_nodes(&self) -> BTreeSet<NodeName> {
        let pods = self.0.values().flat_map(BTreeMap::values);
        pods.flat_map(BlockedPod::reserved_nodes).cloned().collect()
    }

    /// Whether an earlier pod waits for a resource of a quota that this pod needs too.
    pub(super) fn is_quota_reserved(&self, pod: &Record, quotas: &QuotaForecast) -> bool {
        let Some(pods) = self.0.get(&pod.key.namespace) else { return false };
        pods.range(..Rank::of(pod)).any(|(_, earlier)| {
            matches!(&earlier.blocker, Blocker::Quota(resource) if quotas.needs(pod, resource))
        })
    }

    /// Whether an earlier pod waits for nodes.
    pub(super) fn has_earlier(&self, pod: &Record, shares: &Shares) -> bool {
        self.0.iter().any(|(namespace, pods)| {
            let first = pods.iter().find(|(_, other)| other.blocker == Blocker::Nodes);
            first.is_some_and(|(rank, _)| is_earlier(namespace, rank, pod, shares))
        })
    }

    /// Makes the reservations that apply to this pod, at most one for each namespace. The caller
    /// removes them again by their keys.
    pub(super) fn reserve(&mut self, pod: &Record, cluster: &mut Cluster, now_ms: u64) -> Vec<Key> {
        let mut keys = Vec::new();
        for (namespace, pods) in &mut self.0 {
            let first = pods
                .iter_mut()
                .take_while(|(rank, _)| is_earlier(namespace, rank, pod, &cluster.shares))
                .filter(|(_, other)| other.blocker == Blocker::Nodes)
                .find_map(|(_, other)| other.renew(cluster, now_ms));
            for (record, node) in first.unwrap_or_default() {
                keys.push(record.key.clone());
                cluster.reserve(record, node, String::new());
            }
        }
        keys
    }
}

fn is_earlier(namespace: &str, rank: &Rank, pod: &Record, shares: &Shares) -> bool {
    let own = &pod.key.namespace;
    // A namespace's first pod waits for no other namespace.
    (namespace == own || shares.tenant(own).used.pods() > 0)
        && rank.in_cluster(namespace, shares) < Rank::of(pod).in_cluster(own, shares)
}

impl BlockedPod {
    fn reserved_nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.reservation.iter().flat_map(|reservation| {
            reservation.node.iter().chain(self.members.iter().map(|(_, node)| node))
        })
    }

    /// Returns what to reserve, which is nothing during a pause, or `None` if no reservation helps.
    fn renew(&mut self, cluster: &Cluster, now_ms: u64) -> Option<Packing> {
        let shortage_on = |node: &NodeName| shortage(cluster, &self.record, node);
        let idle_ms = |reservation: &Reservation| now_ms.saturating_sub(reservation.progress_ms);
        let ended = self.reservation.take_if(|last| idle_ms(last) >= 2 * last.timeout_ms);
        let reservation = self.reservation.get_or_insert_with(|| {
            let tried = ended.as_ref().and_then(|ended| ended.node.as_ref());
            let nodes = cluster
                .candidates()
                .filter_map(|(name, _)| Some((Some(name) == tried, shortage_on(name)?, name)));
            Reservation {
                node: nodes.min().map(|(_, _, name)| name.clone()),
                progress: (0, Reverse(u128::MAX)),
                progress_ms: now_ms,
                timeout_ms: ended
                    .as_ref()
                    .map_or(RESERVATION_TIMEOUT_MS, |last| 2 * last.timeout_ms),
            }
        });
        let (mut packing, mut shortage) = (self.members.clone(), 0);
        if packing.is_empty() {
            let node = reservation.node.clone()?;
            shortage = shortage_on(&node)?;
            packing.push((self.record.clone(), node));
        }
        let progress = (self.members.len(), Reverse(shortage));
        if progress > reservation.progress {
            (reservation.progress, reservation.progress_ms) = (progress, now_ms);
        }
        Some(if idle_ms(reservation) < reservation.timeout_ms { packing } else { Vec::new() })
    }
}

/// Returns the millionths of the pod's requests that the node lacks, if only its pods are in the way.
fn shortage(cluster: &Cluster, pod: &Record, node: &NodeName) -> Option<u128> {
    let spec =
        pod.pod()?.spec.as_ref().filter(|_| pod.bound_to().is_none_or(|own| own == *node))?;
    let candidate = cluster.candidate(node)?;
    feasible(spec, candidate.node, &NodeUsage::default()).ok()?;
    let reasons = feasible(spec, candidate.node, candidate.used).err()?;
    let shortages = reasons.iter().map(|reason| match reason {
        Rejected::Resources { requested, free, .. }
        | Rejected::ExtendedResource { requested, free, .. } => {
            (u128::from(requested.saturating_sub(*free)) * 1_000_000)
                .checked_div((*requested).into())
        }
        _ => None,
    });
    shortages.sum()
}
