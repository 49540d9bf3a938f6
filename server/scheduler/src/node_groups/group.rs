//! A node group during one pass: its members, its free capacity, and what a new node would offer.

use std::sync::Arc;

use boss_proto::{
    ids::NodeName,
    kind::Kind,
    node_groups::{LABEL, MemberPhase},
    object::Resource,
    v1::{
        Condition, DaemonSet, Node, NodeGroup, NodeGroupSpec, NodeGroupStatus, NodeSpec,
        NodeStatus, ObjectMeta, PodSpec,
    },
};
use boss_raft_state::{
    Record, View,
    feasible::{HOSTNAME_LABEL, ResourceAmounts, is_cordoned, is_eligible},
};

use crate::{Cluster, cluster::Candidate};

pub(super) struct Group {
    pub(super) record: Arc<Record>,
    pub(super) spec: NodeGroupSpec,
    pub(super) status: NodeGroupStatus,
}

impl Group {
    pub(super) fn new(record: &Arc<Record>) -> Option<Self> {
        let group = NodeGroup::from_object(&record.object)?;
        let status = group.status.clone().unwrap_or_default();
        Some(Self { record: Arc::clone(record), spec: group.spec.clone()?, status })
    }

    /// Returns the names of the members in these phases.
    pub(super) fn names(&self, phases: &[MemberPhase]) -> impl Iterator<Item = NodeName> {
        let members = self.status.nodes.iter();
        members
            .filter(|member| MemberPhase::of(member).is_some_and(|phase| phases.contains(&phase)))
            .map(|member| NodeName::new(&*member.name))
    }

    pub(super) fn is_growing(&self) -> bool {
        self.names(&[MemberPhase::Requested, MemberPhase::Joining]).next().is_some()
    }

    /// Returns the nodes of the model that accept pods, or soon will.
    pub(super) fn usable<'c>(&self, cluster: &'c Cluster) -> impl Iterator<Item = Candidate<'c>> {
        use MemberPhase::{Joining, Ready, Requested, Unneeded};
        self.names(&[Requested, Joining, Ready, Unneeded])
            .filter_map(move |name| cluster.candidate(&name))
            .filter(|candidate| !is_cordoned(candidate.node))
    }

    /// Returns the part of `spec.spare` that is not free.
    pub(super) fn missing_spare(&self, cluster: &Cluster) -> ResourceAmounts {
        let Some(spare) = &self.spec.spare else { return ResourceAmounts::default() };
        self.usable(cluster).fold(ResourceAmounts::from_list(spare), |missing, candidate| {
            missing.minus(allocatable(candidate.node).minus(used(cluster, &candidate)))
        })
    }

    /// Returns a new node as it will be once the pods of DaemonSets run. Without a template, it has
    /// only labels and taints.
    pub(super) fn expected_node(&self, view: &View, name: &str) -> Node {
        let template = self.status.template.clone().unwrap_or_default();
        let mut labels = template.labels;
        labels.extend(self.spec.labels.clone());
        let own = [
            (LABEL, &*self.record.key.name),
            (HOSTNAME_LABEL, name),
            ("kubernetes.io/os", "linux"),
        ];
        labels.extend(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let ready = Condition {
            r#type: "Ready".to_owned(),
            status: "True".to_owned(),
            ..Condition::default()
        };
        let mut node = Node {
            metadata: Some(ObjectMeta { name: name.to_owned(), labels, ..ObjectMeta::default() }),
            spec: Some(NodeSpec { taints: self.spec.taints.clone(), ..NodeSpec::default() }),
            status: Some(NodeStatus {
                allocatable: template.allocatable,
                runtime_capabilities: template.runtime_capabilities,
                conditions: vec![ready],
                ..NodeStatus::default()
            }),
            ..Node::default()
        };
        let declared = daemon_templates(view, &node)
            .map(ResourceAmounts::requested)
            .fold(ResourceAmounts::default(), ResourceAmounts::plus);
        // Admission may add requests that the templates lack.
        let newest = self.names(&[MemberPhase::Ready, MemberPhase::Unneeded]).last();
        let pods = newest.iter().flat_map(|name| view.pods_on_node(name));
        let actual = pods
            .filter(|pod| is_daemon(pod))
            .filter_map(|pod| {
                pod.inspect_pod(|pod| pod.spec.as_ref().map(ResourceAmounts::requested))
            })
            .fold(ResourceAmounts::default(), ResourceAmounts::plus);
        let free = allocatable(&node).minus(declared).minus(actual.minus(declared));
        if let Some(list) = &mut node.status.get_or_insert_default().allocatable {
            list.cpu = format!("{}m", free.cpu_millis);
            list.memory = free.memory.to_string();
            list.gpu = free.gpu.to_string();
        }
        node
    }
}

/// Returns the pod templates of the DaemonSets that select the node.
pub(super) fn daemon_templates<'a>(
    view: &'a View,
    node: &'a Node,
) -> impl Iterator<Item = &'a PodSpec> {
    let all = view.list(Kind::DaemonSet, None).filter_map(|record| {
        DaemonSet::from_object(&record.object)?.spec.as_ref()?.template.as_ref()?.spec.as_ref()
    });
    all.filter(move |pod| is_eligible(pod, node))
}

pub(super) fn is_daemon(record: &Record) -> bool {
    record.is_pod_matching(|pod| {
        pod.controller.iter().any(|owner| owner.kind == Some(Kind::DaemonSet))
    })
}

pub(super) fn allocatable(node: &Node) -> ResourceAmounts {
    let list = node.status.as_ref().and_then(|status| status.allocatable.as_ref());
    list.map(ResourceAmounts::from_list).unwrap_or_default()
}

/// Returns the resources that the node's pods request, with their measured memory if that is more.
pub(super) fn used(cluster: &Cluster, candidate: &Candidate<'_>) -> ResourceAmounts {
    let requested = candidate.used.amounts;
    let name = candidate.node.metadata.as_ref().map(|metadata| NodeName::new(&*metadata.name));
    let measured =
        name.and_then(|name| cluster.memory.report(&name)).map_or(0, |report| report.used_bytes);
    ResourceAmounts { memory: requested.memory.max(measured), ..requested }
}
