//! Finds the underused nodes whose pods fit on the others. `bossctl node autoscale` checks their
//! disks as well before it removes them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    node_groups::{
        self, DATA_KINDS,
        MemberPhase::{self, Draining, Ready, Removing, Unneeded},
        is_backing_off, is_copy_of, is_only_on,
    },
    pod_restart,
    v1::PodMove,
};
use boss_raft_state::{
    Record, View,
    feasible::{ResourceAmounts, is_cordoned},
};
use boss_server_objects::{moves::obstacle as move_obstacle, nodes::find_node};

use super::{
    group::{Group, allocatable, is_daemon, used},
    members::accepts_pods,
};
use crate::{Cluster, moves::first_target};

/// Cluster Autoscaler's annotation of a node that must stay.
const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";

/// An underused node. Those that are easiest to remove sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Underused {
    is_blocked: bool,
    /// Nodes that were chosen before come first, so that their delay does not start again.
    is_new: bool,
    pod_count: usize,
    name: NodeName,
    group: usize,
    member: usize,
}

/// The cluster without the nodes that go.
struct Simulation<'a> {
    view: &'a View,
    cluster: &'a mut Cluster,
    /// The nodes that stay and accept pods, those least likely to go first.
    targets: Vec<NodeName>,
    /// The nodes that pending and moving pods will take.
    needed: BTreeSet<NodeName>,
    /// The memory that the targets have left. Requests can be far below the measured use.
    free_bytes: u64,
}

/// Marks the nodes that have been surplus for their group's delay as Unneeded, unless one of their
/// pods must stay. Returns all of them.
pub(super) fn plan(
    view: &View,
    cluster: &mut Cluster,
    groups: &mut [Group],
    needed: BTreeSet<NodeName>,
    surplus_since_ms: &mut BTreeMap<NodeName, u64>,
    now_ms: u64,
) -> BTreeSet<NodeName> {
    let earlier = std::mem::take(surplus_since_ms);
    let underused = find_underused(view, cluster, groups, &earlier, now_ms);
    let mut simulation = Simulation::new(view, cluster, groups, &underused, needed);
    let mut due = BTreeSet::new();
    for Underused { name, group, member, .. } in underused {
        let group = &mut groups[group];
        if let Err(reason) = simulation.remove(group, &name) {
            group.status.nodes[member].message = reason;
            continue;
        }
        let since_ms = earlier.get(&name).copied().unwrap_or(now_ms);
        if now_ms >= since_ms + u64::from(group.spec.scale_in_delay_seconds()) * 1_000 {
            due.insert(name.clone());
        }
        surplus_since_ms.insert(name, since_ms);
    }
    for member in groups.iter_mut().flat_map(|group| &mut group.status.nodes) {
        if matches!(MemberPhase::of(member), Some(Ready | Unneeded)) {
            let can_go = member.message.is_empty() && due.contains(&NodeName::new(&*member.name));
            let phase = if can_go { Unneeded } else { Ready };
            phase.enter(member, now_ms);
        }
    }
    due
}

/// Returns the underused nodes in order, and sets the message of those that cannot go now.
fn find_underused(
    view: &View,
    cluster: &Cluster,
    groups: &mut [Group],
    earlier: &BTreeMap<NodeName, u64>,
    now_ms: u64,
) -> Vec<Underused> {
    let mut underused = Vec::new();
    for (index, group) in groups.iter_mut().enumerate().filter(|(_, group)| !group.is_growing()) {
        let is_too_large = group.usable(cluster).count() > group.spec.max as usize;
        let percent = group.spec.scale_in_utilization();
        for (position, member) in group.status.nodes.iter_mut().enumerate() {
            let name = NodeName::new(&*member.name);
            let is_up = matches!(MemberPhase::of(member), Some(Ready | Unneeded));
            let Some(node) = find_node(view, &member.name).filter(|_| is_up) else { continue };
            let mut disabled = node
                .metadata
                .iter()
                .filter_map(|metadata| metadata.annotations.get(SCALE_DOWN_DISABLED));
            if is_cordoned(node) {
                member.message = "it is cordoned".to_owned();
            } else if disabled.any(|value| value == "true") {
                member.message = format!("it has the annotation {SCALE_DOWN_DISABLED}");
            } else if !is_backing_off(member.failure.as_ref(), now_ms)
                && (is_too_large || is_underused(view, cluster, &name, percent))
            {
                let obstacle = pods_of(view, &name).find_map(|pod| obstacle(view, pod));
                let is_blocked = obstacle.is_some();
                member.message = obstacle.unwrap_or_default();
                let is_new = !earlier.contains_key(&name);
                let pod_count = pods_of(view, &name).count();
                underused.push(Underused {
                    is_blocked,
                    is_new,
                    pod_count,
                    name,
                    group: index,
                    member: position,
                });
            }
        }
    }
    underused.sort();
    underused
}

fn is_underused(view: &View, cluster: &Cluster, name: &NodeName, percent: u32) -> bool {
    let is_below_threshold = cluster.candidate(name).is_some_and(|candidate| {
        let compute = |all: ResourceAmounts| [all.cpu_millis, all.memory, all.gpu].map(u128::from);
        let mut amounts = compute(used(cluster, &candidate))
            .into_iter()
            .zip(compute(allocatable(candidate.node)));
        percent > 0 && amounts.all(|(used, total)| used * 100 <= total * u128::from(percent))
    });
    is_below_threshold || pods_of(view, name).next().is_none()
}

/// Explains why the pod can be neither moved nor evicted.
fn obstacle(view: &View, record: &Record) -> Option<String> {
    let record = Record::clone(record);
    let pod = record.pod().filter(|_| !record.is_terminating())?;
    let problem = node_groups::obstacle(pod).or_else(|| {
        let must_move = pod_restart::workload(pod).is_none();
        must_move.then(|| move_obstacle(view, &record, &PodMove::default())).flatten()
    });
    problem.map(|problem| format!("{} cannot leave: {problem}", record.key))
}

impl<'a> Simulation<'a> {
    /// Starts from the cluster as it will be after the drains that are in progress.
    fn new(
        view: &'a View,
        cluster: &'a mut Cluster,
        groups: &[Group],
        underused: &[Underused],
        needed: BTreeSet<NodeName>,
    ) -> Self {
        let leaving: BTreeSet<_> =
            groups.iter().flat_map(|group| group.names(&[Draining, Removing])).collect();
        let nodes =
            view.list(Kind::Node, None).filter(|node| node.node().is_some_and(accepts_pods));
        let mut targets: Vec<_> = nodes.map(|node| NodeName::new(&*node.key.name)).collect();
        targets.retain(|name| !leaving.contains(name));
        let ranks: BTreeMap<_, usize> =
            underused.iter().rev().map(|node| &node.name).zip(0..).collect();
        targets.sort_by_key(|name| ranks.get(name).copied());
        let staying = targets.iter().filter_map(|name| cluster.candidate(name));
        let total =
            staying.clone().map(|node| allocatable(node.node).memory).fold(0, u64::saturating_add);
        let all = staying.chain(leaving.iter().filter_map(|name| cluster.candidate(name)));
        let free_bytes =
            all.map(|node| used(cluster, &node).memory).fold(total, u64::saturating_sub);
        let mut simulation = Self { view, cluster, targets, needed, free_bytes };
        for name in &leaving {
            // A drain without room fails by itself.
            simulation.vacate(name, |_| None).ok();
        }
        simulation
    }

    /// Takes the node out of the model, or explains why it is needed.
    fn remove(&mut self, group: &Group, name: &NodeName) -> Result<(), String> {
        let size = group.usable(self.cluster).count();
        let is_too_large = size > group.spec.max as usize;
        if size <= group.spec.min as usize {
            return Err("the group is at its minimum size".to_owned());
        }
        let percent = group.spec.scale_in_utilization();
        if self.needed.contains(name)
            || !(is_too_large || is_underused(self.view, self.cluster, name, percent))
        {
            return Err("other pods need it".to_owned());
        }
        let stays = |other: &str| self.targets.iter().any(|target| target.as_str() == other);
        // A drain copies claims and snapshots to any other node.
        let is_last = self.targets.iter().all(|target| target == name);
        let stored =
            is_last.then(|| only_stored_object(self.view, name.as_str(), &stays)).flatten();
        if let Some(reason) =
            stored.or_else(|| only_imported_image(self.view, name.as_str(), &stays))
        {
            return Err(reason);
        }
        let missing = group.missing_spare(self.cluster);
        let bytes = find_node(self.view, name.as_str()).map_or(0, |node| allocatable(node).memory);
        let lacks_memory = bytes > self.free_bytes && pods_of(self.view, name).next().is_some();
        self.vacate(name, |cluster| {
            if lacks_memory {
                return Some("the other nodes lack the memory that its pods use");
            }
            (!is_too_large && group.missing_spare(cluster) != missing)
                .then_some("it provides spare capacity")
        })?;
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
        Ok(())
    }

    /// Removes the node, and places its pods on the targets. Changes nothing if that fails, or if
    /// there is an objection to the result.
    fn vacate(
        &mut self,
        name: &NodeName,
        objection: impl Fn(&Cluster) -> Option<&'static str>,
    ) -> Result<(), String> {
        let key = Key::cluster(Kind::Node, name.as_str());
        let Some(node) = self.view.get(&key) else { return Ok(()) };
        self.cluster.remove_node(name);
        let mut taken = Vec::new();
        let mut receivers = BTreeSet::new();
        let mut pods = pods_of(self.view, name).filter(|pod| !pod.is_terminating());
        let mut result = pods.try_for_each(|pod| {
            let Some(assigned) = self.cluster.take_pod(&pod.key) else { return Ok(()) };
            taken.push(assigned);
            let pod = Record::clone(pod);
            let placement = first_target(self.cluster, &pod, node.node(), &self.targets)
                .ok_or_else(|| format!("{} fits no other node", pod.key))?;
            self.cluster.assume(Arc::new(pod), &placement);
            receivers.insert(placement.node);
            Ok(())
        });
        if result.is_ok()
            && let Some(reason) = objection(self.cluster)
        {
            result = Err(reason.to_owned());
        }
        if result.is_ok() {
            self.needed.extend(receivers);
            self.targets.retain(|target| target != name);
        } else {
            for assigned in taken {
                self.cluster.remove_pod(&assigned.record().key);
                self.cluster.insert_pod(assigned);
            }
            self.cluster.set_node(Arc::clone(node));
        }
        result
    }
}

/// Returns the node's pods, except those of DaemonSets.
pub(super) fn pods_of<'v>(
    view: &'v View,
    node: &NodeName,
) -> impl Iterator<Item = &'v Arc<Record>> + use<'v> {
    view.pods_on_node(node).filter(|record| !is_daemon(record))
}

/// Describes a claim or a snapshot that only this node has.
pub(super) fn only_stored_object(
    view: &View,
    node: &str,
    stays: &dyn Fn(&str) -> bool,
) -> Option<String> {
    let mut records = DATA_KINDS.into_iter().flat_map(|kind| view.list(kind, None));
    let record = records.find(|record| is_only_on(&record.object, node, stays))?;
    Some(format!("it has the only copy of {}", record.key))
}

/// Describes an imported image that only this node has.
pub(super) fn only_imported_image(
    view: &View,
    node: &str,
    stays: &dyn Fn(&str) -> bool,
) -> Option<String> {
    let images = &find_node(view, node)?.status.as_ref()?.images;
    let image = images.iter().filter(|image| image.imported).find(|image| {
        !view.list(Kind::Node, None).any(|other| {
            let status = other.node().and_then(|other| other.status.as_ref());
            status.is_some_and(|status| status.images.iter().any(|copy| is_copy_of(copy, image)))
                && other.key.name != node
                && stays(&other.key.name)
        })
    })?;
    let name = image.names.first().unwrap_or(&image.digest);
    Some(format!("it has the only copy of the imported image {name}"))
}
