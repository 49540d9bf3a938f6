//! Requests nodes for a group's minimum, for the pods that fit nowhere, and for spare capacity.

use std::{collections::BTreeSet, sync::Arc};

use boss_proto::{
    hibernation,
    ids::NodeName,
    intent::PodPhase,
    kind::Kind,
    node_groups::{MemberPhase, is_backing_off},
    pod_restart,
    v1::{Node, NodeGroupMember, NodeMemory, Pod},
};
use boss_raft_state::{
    Record, View,
    feasible::{ResourceAmounts, is_eligible},
};

use super::group::{Group, allocatable};
use crate::{
    Cluster, Evaluator, cluster::Candidate, find_placement, inter_pod::InterPodConstraints,
    place_on, waiting,
};

/// A group that may grow.
struct Growth<'a> {
    group: &'a mut Group,
    view: &'a View,
    /// The requests of the last pass, newest first. Reusing them keeps the status stable.
    earlier: Vec<NodeGroupMember>,
    /// An empty node of the group.
    sample: Node,
    now_ms: u64,
    random: &'a dyn Fn() -> u64,
}

/// Replaces the groups' requests, and returns the nodes that pending pods will take.
pub(super) fn plan(
    view: &View,
    cluster: &mut Cluster,
    groups: &mut [Group],
    now_ms: u64,
    random: &dyn Fn() -> u64,
) -> BTreeSet<NodeName> {
    let mut growths = Vec::new();
    for group in groups {
        group.status.message.clear();
        let is_request =
            |member: &mut NodeGroupMember| MemberPhase::of(member) == Some(MemberPhase::Requested);
        let mut earlier: Vec<_> = group.status.nodes.extract_if(.., is_request).collect();
        earlier.reverse();
        let sample = group.expected_node(view, "");
        let mut growth = Growth { group, view, earlier, sample, now_ms, random };
        for name in growth.group.names(&[MemberPhase::Joining]) {
            growth.expect(cluster, name.as_str());
        }
        for _ in growth.group.usable(cluster).count()..growth.group.spec.min as usize {
            growth.request(cluster);
        }
        growths.push(growth);
    }
    let mut needed = BTreeSet::new();
    let mut last = None;
    for pod in pending_pods(view) {
        // Filling one node after another spares most pods of a burst the search.
        let requests = pod.pod_summary().and_then(|pod| pod.resource_only_requests);
        let same = last.take().filter(|(_, earlier)| *earlier == requests);
        let placement = same.and_then(|(node, _)| place_on(cluster, &pod, node));
        let placement = placement.or_else(|| find_placement(cluster, &pod)).or_else(|| {
            let has_grown = growths.iter_mut().any(|growth| growth.request_for(cluster, &pod));
            has_grown.then(|| find_placement(cluster, &pod)).flatten()
        });
        if let Some(placement) = placement {
            cluster.assume(Arc::new(pod), &placement);
            last = Some((placement.node.clone(), requests));
            needed.insert(placement.node);
        } else if growths.iter().all(|growth| !growth.group.status.message.is_empty()) {
            // No group can grow, so the rest of a long queue changes nothing.
            break;
        }
    }
    for growth in &mut growths {
        while growth.needs_spare(cluster) && growth.request(cluster) {}
    }
    needed
}

impl Growth<'_> {
    /// Adds a node that has not joined yet to the model.
    fn expect(&self, cluster: &mut Cluster, name: &str) {
        if let Some(record) = Record::new(self.group.expected_node(self.view, name).into()) {
            cluster.set_node(Arc::new(record));
        }
        // Its pods will use as much memory as those on the group's other nodes.
        let reports =
            self.group.names(&[MemberPhase::Ready]).filter_map(|name| cluster.memory.report(&name));
        if let Some(expected_pod_bytes) = reports.map(|report| report.expected_pod_bytes).min() {
            let available_bytes = allocatable(&self.sample).memory;
            let report =
                NodeMemory { available_bytes, expected_pod_bytes, ..NodeMemory::default() };
            cluster.memory.assume(NodeName::new(name), report);
        }
    }

    /// Requests a node, or records why the group cannot grow.
    fn request(&mut self, cluster: &mut Cluster) -> bool {
        let Group { record, spec, status } = &mut *self.group;
        let failure = status.failure.as_ref();
        if let Some(failure) = failure.filter(|_| is_backing_off(failure, self.now_ms)) {
            status.message = format!("backing off: {}", failure.message);
            return false;
        }
        if status.nodes.len() >= spec.max as usize {
            status.message = "more nodes are needed than spec.max allows".to_owned();
            return false;
        }
        let mut member = self.earlier.pop().unwrap_or_else(|| NodeGroupMember {
            name: format!("{}-{:010x}", record.key.name, (self.random)() & 0xff_ffff_ffff),
            ..NodeGroupMember::default()
        });
        MemberPhase::Requested.enter(&mut member, self.now_ms);
        self.expect(cluster, &member.name);
        self.group.status.nodes.push(member);
        true
    }

    /// Requests a node if the pod would fit it. A group without a template starts a single node to
    /// learn that.
    fn request_for(&mut self, cluster: &mut Cluster, pod: &Record) -> bool {
        let Some(spec) = pod.pod().and_then(|pod| pod.spec.as_ref()) else { return false };
        if self.group.status.template.is_none() {
            return is_eligible(spec, &self.sample)
                && (self.group.is_growing() || self.request(cluster));
        }
        let constraints = InterPodConstraints::for_pod(cluster, pod, spec);
        let evaluator = Evaluator::new(cluster, pod, spec, &constraints);
        let fits = evaluator.providers(&NodeName::new(""), &Candidate::empty(&self.sample)).is_ok();
        fits && self.request(cluster)
    }

    /// Whether spare capacity is missing that another node would provide.
    fn needs_spare(&self, cluster: &Cluster) -> bool {
        let missing = self.group.missing_spare(cluster);
        if self.group.status.template.is_none() {
            return missing != ResourceAmounts::default() && !self.group.is_growing();
        }
        missing.minus(allocatable(&self.sample)) != missing
    }
}

/// Returns the pods that wait for a node and not for a quota. They are copies, so that the
/// registry's records stay encoded.
fn pending_pods(view: &View) -> impl Iterator<Item = Record> {
    let unqueued = view.list(Kind::Pod, None).filter(|record| {
        record.is_pod_matching(|pod| {
            let is_pending = pod.node.is_none() && !pod.phase.is_terminal() && !pod.is_terminating;
            is_pending && !pod.is_gated && pod.queued_ms.is_none()
        })
    });
    let unqueued = unqueued
        .map(|record| Record::clone(record))
        .filter(|record| !record.pod().is_some_and(hibernation::is_requested));
    let queued = waiting::lacking_nodes(view).into_iter().filter_map(|record| as_running(&record));
    unqueued.chain(queued).chain(drained_pods(view))
}

/// Returns the running pods that drains have yet to move, as if they had no node.
fn drained_pods(view: &View) -> impl Iterator<Item = Record> {
    let nodes = view.list(Kind::Node, None).filter(|record| {
        let drain = record.node().and_then(|node| node.spec.as_ref()?.drain.as_ref());
        drain.is_some_and(|drain| !drain.scale_in)
    });
    let pods = nodes.flat_map(|node| {
        Vec::from_iter(view.pods_on_node(&NodeName::new(&*node.key.name)).cloned())
    });
    pods.filter(|record| {
        record.is_pod_matching(|pod| pod.phase == PodPhase::Running && !pod.is_terminating)
    })
    .filter_map(|record| {
        record.inspect_pod(|pod| {
            let is_awake =
                !hibernation::is_requested(pod) && hibernation::active_move(pod).is_none();
            (is_awake && pod_restart::workload(pod).is_none()).then(|| unbound(pod))?
        })
    })
}

/// Returns a queued pod as it will be at its turn, or `None` if it can only resume on its own node.
fn as_running(record: &Record) -> Option<Record> {
    let record = Record::clone(record);
    if !hibernation::is_requested(record.pod()?) {
        return record.bound_to().is_none().then_some(record);
    }
    unbound(record.pod()?)
}

fn unbound(pod: &Pod) -> Option<Record> {
    let mut pod = pod.clone();
    let spec = pod.spec.as_mut()?;
    spec.node_name.clear();
    spec.run_state.clear();
    Record::new(pod.into())
}
