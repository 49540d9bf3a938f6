//! Drains a node. A client requests that in the Node, and the leader runs the procedure with that
//! client's permissions. This file decides which pods a drain evicts, and warns about the data that
//! stays on the node.

mod deadline;
mod evict;
mod image_indexes;
mod moves;
mod only_copies;
mod plan;
mod procedure;
mod replacements;
mod request;
mod snapshots;
mod targets;

use boss_proto::{
    hibernation,
    intent::{PodPhase, RunState},
    kind::Kind,
    object::Resource,
    v1::{Node, ObjectMeta, PersistentVolumeClaim, Pod},
};

pub use self::{
    image_indexes::RemainingImageIndex,
    only_copies::Drained,
    plan::Step,
    procedure::{Report, failure},
    snapshots::{RemainingSnapshot, is_ready},
};
use crate::{Client, Query};

/// The options of a drain, as in `kubectl drain`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    /// Evict pods that no controller recreates.
    pub force: bool,
    /// Leave the pods of DaemonSets.
    pub ignore_daemonsets: bool,
    /// Evict pods with an emptyDir volume.
    pub delete_emptydir_data: bool,
}

/// The action that a drain takes for a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement {
    /// Evict the pod.
    Delete,
    /// Leave the pod on the node.
    Leave,
    /// The drain is refused without this command-line option.
    Needs(&'static str),
}

impl Options {
    /// Decides what a drain with these options does with the pod.
    #[must_use]
    pub fn judge(self, pod: &Pod) -> Judgement {
        let owner = pod.metadata.as_ref().and_then(controller);
        let mut volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
        let has_empty_dir = volumes.any(|volume| volume.empty_dir.is_some());
        match owner {
            Some(Kind::DaemonSet) if self.ignore_daemonsets => Judgement::Leave,
            Some(Kind::DaemonSet) => Judgement::Needs("--ignore-daemonsets"),
            _ if PodPhase::of(pod).is_terminal() => Judgement::Delete,
            None if !self.force => Judgement::Needs("--force"),
            _ if has_empty_dir && !self.delete_emptydir_data => {
                Judgement::Needs("--delete-emptydir-data")
            }
            _ => Judgement::Delete,
        }
    }
}

/// Whether a drain tries to move the pod from this node: no workload would replace it, and it is
/// stopped or its provider can save it.
#[must_use]
pub fn is_movable(pod: &Pod, node: &Node) -> bool {
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    let mut providers = capabilities.flat_map(|capabilities| &capabilities.providers);
    let name = pod.status.as_ref().map_or("", |status| &status.provider);
    let is_stopped = hibernation::run_state(pod) == Some(RunState::Stopped);
    let can_be_saved = !is_stopped
        && PodPhase::of(pod) == PodPhase::Running
        && pod.spec.as_ref().is_some_and(|spec| hibernation::obstacle(spec).is_none())
        && providers.any(|provider| {
            provider.name == name && hibernation::required_feature(pod).is_offered_by(provider)
        });
    boss_proto::pod_restart::workload(pod).is_none()
        && pod.metadata.iter().all(|metadata| metadata.deletion_timestamp.is_none())
        && (can_be_saved || (is_stopped && PodPhase::of(pod) == PodPhase::Pending))
}

fn controller(metadata: &ObjectMeta) -> Option<Kind> {
    let owner = metadata.owner_references.iter().find(|owner| owner.controller)?;
    owner.kind.parse().ok()
}

impl Client {
    /// Returns a warning for each claim on the nodes, naming the pods of `evicted` that use it. A
    /// claim's files do not follow a pod that is evicted.
    pub async fn claim_warnings(&self, nodes: &[String], evicted: &[Pod]) -> Vec<String> {
        let list = match self.list(&Query::all(Kind::PersistentVolumeClaim)).await {
            Ok(list) => list,
            Err(error) => return vec![format!("failed to list the claims on the nodes: {error}")],
        };
        let claims = list.objects.iter().filter_map(PersistentVolumeClaim::from_object);
        claims.filter_map(|claim| warning(claim, nodes, evicted)).collect()
    }
}

fn warning(claim: &PersistentVolumeClaim, nodes: &[String], evicted: &[Pod]) -> Option<String> {
    let ObjectMeta { namespace, name, .. } = claim.metadata.as_ref()?;
    let node = Some(&claim.status.as_ref()?.node_name).filter(|node| nodes.contains(node))?;
    let users =
        evicted.iter().filter(|pod| uses_claim(pod, name)).filter_map(|pod| pod.metadata.as_ref());
    let users: Vec<&str> = users
        .filter(|metadata| metadata.namespace == *namespace)
        .map(|metadata| metadata.name.as_str())
        .collect();
    let effect = if users.is_empty() {
        String::new()
    } else {
        format!("; {} cannot run on another node", users.join(", "))
    };
    Some(format!("the only copy of claim {namespace}/{name} stays on {node}{effect}"))
}

/// Whether the pod mounts the claim with this name in its namespace.
#[must_use]
pub fn uses_claim(pod: &Pod, claim: &str) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
    let mut claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    claims.any(|source| source.claim_name == claim)
}
