//! Finds the snapshots that still depend on the nodes being drained. The leader copies the
//! snapshots of a cordoned node to other nodes; this module only reports the progress.

use std::fmt;

use boss_proto::{
    features::Feature,
    kind::Kind,
    object::Resource,
    snapshots::REPLICAS_DEFAULT,
    storage_snapshots::target_node,
    v1::{Node, ObjectMeta, PodSnapshot, StorageSnapshot},
};

use crate::{Client, Error, Query};

/// A snapshot that needs its copy on a drained node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemainingSnapshot {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// The drained node.
    pub node: String,
    /// Whether it can be copied to another node now.
    pub can_move: bool,
}

impl fmt::Display for RemainingSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, node, can_move } = self;
        if *can_move {
            write!(f, "snapshot {name} is not yet copied from {node} to another node")
        } else {
            write!(f, "the only copy of snapshot {name} stays on {node}: it cannot be copied now")
        }
    }
}

impl Client {
    /// The snapshots on the `drained` nodes that lack copies on other nodes.
    pub async fn remaining_snapshots(
        &self,
        drained: &[String],
    ) -> Result<Vec<RemainingSnapshot>, Error> {
        let mut snapshots = self.list(&Query::all(Kind::PodSnapshot)).await?.objects;
        // Servers before release 0.4.0 lack the kind, and an operator may lack the permission.
        let storage = self.list(&Query::all(Kind::StorageSnapshot)).await;
        snapshots.extend(storage.map(|list| list.objects).unwrap_or_default());
        if snapshots.is_empty() {
            return Ok(Vec::new());
        }
        let nodes = self.list(&Query::all(Kind::Node)).await?.objects;
        let nodes = nodes.iter().filter_map(Node::from_object);
        let ready: Vec<&Node> = nodes.filter(|node| is_ready(node)).collect();
        let snapshots = snapshots.iter().filter_map(Copies::of);
        Ok(snapshots
            .filter_map(|snapshot| remaining_snapshot(&snapshot, drained, &ready))
            .collect())
    }
}

/// The copies of a snapshot of either kind.
struct Copies<'a> {
    metadata: &'a ObjectMeta,
    holders: &'a [String],
    replicas: u32,
    /// Whether only nodes that support PodSnapshots can hold one.
    has_layers: bool,
}

impl<'a> Copies<'a> {
    fn of(object: &'a boss_proto::v1::Object) -> Option<Self> {
        if let Some(PodSnapshot { metadata, spec, status, .. }) = PodSnapshot::from_object(object) {
            let replicas = spec.as_ref()?.replicas.unwrap_or(REPLICAS_DEFAULT);
            let holders = &status.as_ref()?.nodes;
            return Some(Self {
                metadata: metadata.as_ref()?,
                holders,
                replicas,
                has_layers: true,
            });
        }
        let stored = StorageSnapshot::from_object(object)
            .filter(|snapshot| target_node(snapshot).is_none())?;
        Some(Self {
            metadata: stored.metadata.as_ref()?,
            holders: &stored.status.as_ref()?.nodes,
            replicas: REPLICAS_DEFAULT,
            has_layers: false,
        })
    }
}

fn remaining_snapshot(
    &Copies { metadata, holders, replicas, has_layers }: &Copies<'_>,
    drained: &[String],
    ready: &[&Node],
) -> Option<RemainingSnapshot> {
    let node = holders.iter().find(|holder| drained.contains(holder))?.clone();
    let replicas = replicas as usize;
    let targets = ready
        .iter()
        .filter(|node| accepts_replicas(node, has_layers) && !has_name_in(node, drained));
    let desired = targets.clone().take(replicas).count();
    let copied = targets.filter(|node| has_name_in(node, holders)).count();
    let can_move = copied < desired && ready.iter().any(|node| has_name_in(node, holders));
    // A copy on a node that is not Ready may be lost.
    let is_only_copy =
        !ready.iter().any(|node| has_name_in(node, holders) && !has_name_in(node, drained));
    let name = format!("{}/{}", metadata.namespace, metadata.name);
    (can_move || is_only_copy).then_some(RemainingSnapshot { name, node, can_move })
}

pub(super) fn has_name_in(node: &Node, names: &[String]) -> bool {
    node.metadata.as_ref().is_some_and(|metadata| names.contains(&metadata.name))
}

/// Whether the node's condition `Ready` is true.
#[must_use]
pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| condition.r#type == "Ready" && condition.status == "True")
}

fn accepts_replicas(node: &Node, has_layers: bool) -> bool {
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable);
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    let providers = capabilities.flat_map(|capabilities| &capabilities.providers);
    let mut features = providers.flat_map(|provider| &provider.features);
    !is_cordoned && (!has_layers || features.any(|feature| feature == Feature::Snapshots.as_str()))
}
