//! The index of pods by node, with the resources that they and the volumes of claims use. It is
//! derived from the objects and not stored.

use std::sync::Arc;

use boss_proto::{ids::NodeName, intent::PodPhase};
use rpds::HashTrieMapSync;

use super::{
    annotations,
    feasible::{HOSTNAME_LABEL, NodeUsage, claims::requested_bytes, required_anti_affinity},
    objects::Objects,
    record::Record,
};

/// Pods of one node.
#[derive(Debug, Clone, Default)]
pub(super) struct NodePods {
    pub(super) pods: Objects,
    /// The pods with required anti-affinity.
    pub(super) anti_affine: Objects,
    pub(super) used: NodeUsage,
}

/// Pods of all nodes.
#[derive(Debug, Clone)]
pub(super) struct ByNode {
    nodes: HashTrieMapSync<NodeName, NodePods>,
    /// The pods whose required anti-affinity has a topology domain larger than one node.
    wide_anti_affine: Objects,
}

impl Default for ByNode {
    fn default() -> Self {
        Self { nodes: HashTrieMapSync::new_sync(), wide_anti_affine: Objects::default() }
    }
}

impl ByNode {
    pub(super) fn get(&self, node: &NodeName) -> Option<&NodePods> {
        self.nodes.get(node)
    }

    /// The names of the nodes that have pods or volumes, whether or not the nodes exist.
    pub(super) fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes.keys()
    }

    pub(super) fn wide_anti_affine(&self) -> &Objects {
        &self.wide_anti_affine
    }

    /// Updates the index for the change of one object.
    pub(super) fn change(&mut self, before: Option<&Arc<Record>>, after: Option<&Arc<Record>>) {
        if let (Some(before), Some(after)) = (before, after)
            && has_same_usage(before, after)
        {
            return self.replace_record(after);
        }
        if let Some(record) = before {
            self.remove(record);
        }
        if let Some(record) = after {
            self.add(record);
        }
    }

    fn remove(&mut self, record: &Record) {
        let Some(node) = record.assigned_node() else { return };
        let Some(entry) = self.nodes.get_mut(&node) else { return };
        match record.claim() {
            Some(claim) => entry.used.remove_volume(requested_bytes(claim)),
            None => drop(entry.pods.remove(&record.key)),
        }
        if let Some((pod, provider)) = active_pod(record) {
            entry.used.release(pod, provider);
            if !required_anti_affinity(pod.spec.as_ref()).is_empty() {
                entry.anti_affine.remove(&record.key);
                self.wide_anti_affine.remove(&record.key);
            }
        }
        if entry.pods.is_empty() && entry.used == NodeUsage::default() {
            self.nodes.remove_mut(&node);
        }
    }

    /// Replaces the record of a pod whose resource usage is unchanged.
    pub(super) fn replace_record(&mut self, record: &Arc<Record>) {
        let Some(entry) = record.bound_to().and_then(|node| self.nodes.get_mut(&node)) else {
            return;
        };
        for pods in [&mut entry.pods, &mut entry.anti_affine, &mut self.wide_anti_affine] {
            if pods.get(&record.key).is_some() {
                pods.insert(record.clone());
            }
        }
    }

    fn add(&mut self, record: &Arc<Record>) {
        let Some(node) = record.assigned_node() else { return };
        if !self.nodes.contains_key(&node) {
            self.nodes.insert_mut(node.clone(), NodePods::default());
        }
        let entry = self.nodes.get_mut(&node).expect("inserted when it was missing");
        match record.claim() {
            Some(claim) => entry.used.add_volume(requested_bytes(claim)),
            None => drop(entry.pods.insert(record.clone())),
        }
        if let Some((pod, provider)) = active_pod(record) {
            entry.used.reserve(pod, provider);
            let terms = required_anti_affinity(pod.spec.as_ref());
            if !terms.is_empty() {
                entry.anti_affine.insert(record.clone());
            }
            if terms.iter().any(|term| term.topology_key != HOSTNAME_LABEL) {
                self.wide_anti_affine.insert(record.clone());
            }
        }
    }
}

/// Whether both are pods that use the same resources of the same node, as in most status updates.
fn has_same_usage(before: &Record, after: &Record) -> bool {
    let (Some(before), Some(after)) = (before.pod_summary(), after.pod_summary()) else {
        return false;
    };
    after.resource_only_requests.is_some()
        && before.resource_only_requests == after.resource_only_requests
        && before.node == after.node
        && before.provider == after.provider
        && before.phase.is_terminal() == after.phase.is_terminal()
}

/// The pod and its provider, unless it has terminated and uses no resources.
fn active_pod(record: &Record) -> Option<(&boss_proto::v1::Pod, &str)> {
    let pod = record.pod()?;
    if PodPhase::of(pod).is_terminal() {
        return None;
    }
    let provider =
        record.metadata().annotations.get(annotations::PROVIDER).map_or("", String::as_str);
    Some((pod, provider))
}
