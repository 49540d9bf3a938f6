//! Lists the data that would be lost with a node.
//!
//! A copy counts only on a node that is Ready and not cordoned. So of two nodes that are cordoned
//! and then checked, at most one relies on the other.

use boss_proto::{
    disk::{DataClass, DataKind},
    key::Key,
    kind::Kind,
    node_groups::{DATA_KINDS, is_copy_of, is_only_on},
    snapshots::ORPHAN_PREFIX,
    v1::{DiskUsageItem, GetDiskUsageRequest, Node},
};

use super::snapshots::{has_name_in, is_ready};
use crate::{Client, Detail, Error, Query};

/// Whether a node's pods and claims have left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drained {
    /// They have, so any checkpoint or claim on its disk belongs to no object.
    Yes,
    /// Some may remain.
    No,
}

impl Client {
    /// Returns the node's pods, except those of DaemonSets, its claims, the snapshots and built images
    /// that have no other copy, and the ImageIndexes that pods of other nodes need.
    pub async fn objects_only_on(&self, node: &str) -> Result<Vec<Key>, Error> {
        let others = self.nodes_that_stay(node).await?;
        let stays = |name: &str| {
            others.iter().flat_map(|other| &other.metadata).any(|other| other.name == name)
        };
        let pods = Query::all(Kind::Pod).fields(format!("spec.nodeName={node}"));
        let mut keys = Vec::new();
        for query in [pods].into_iter().chain(DATA_KINDS.map(Query::all)) {
            let objects = self.list(&query).await?.objects;
            let objects = objects.iter().filter(|object| is_only_on(object, node, stays));
            keys.extend(objects.filter_map(|object| object.key()));
        }
        let indexes = self.remaining_image_indexes(&[node.to_owned()]).await?;
        keys.extend(indexes.into_iter().map(|index| Key::cluster(Kind::ImageIndex, index.name)));
        Ok(keys)
    }

    /// Describes the only copies on the node's disk that belong to no object, and that a drain does
    /// not move: imported images, retained volumes and orphans. Fails if the agent does not respond.
    pub async fn files_only_on(&self, node: &str, drained: Drained) -> Result<Vec<String>, Error> {
        let request = GetDiskUsageRequest { node_name: node.to_owned(), ..Default::default() };
        let report = self.disk_usage(request).await?;
        if report.unavailable_node_count > 0 {
            return Err(Error::Precondition(Detail::new(format!("node {node} did not respond"))));
        }
        let items = report.items.iter().filter(|item| has_no_object(item, drained));
        let mut found: Vec<String> = items
            .map(|item| {
                format!("{} ({} bytes: see bossctl df --node {node})", item.kind, item.bytes)
            })
            .collect();
        let others = self.nodes_that_stay(node).await?;
        for image in self.images(node).await? {
            let name = image.names.first().unwrap_or(&image.digest);
            let mut copies =
                others.iter().flat_map(|other| &other.status).flat_map(|status| &status.images);
            if name.starts_with(ORPHAN_PREFIX)
                || (image.imported && !copies.any(|copy| is_copy_of(copy, &image)))
            {
                found.push(format!("image {name}"));
            }
        }
        Ok(found)
    }

    async fn nodes_that_stay(&self, leaving: &str) -> Result<Vec<Node>, Error> {
        let leaving = [leaving.to_owned()];
        let mut nodes = self.api::<Node>("").list().await?.items;
        nodes.retain(|node| {
            is_ready(node)
                && !has_name_in(node, &leaving)
                && node.spec.iter().all(|spec| !spec.unschedulable)
        });
        Ok(nodes)
    }
}

/// Whether an item of the ledger is an only copy that neither an object nor the list of images
/// accounts for. That includes the kinds of later releases.
fn has_no_object(item: &DiskUsageItem, drained: Drained) -> bool {
    use DataKind::{
        Agent, Checkpoints, Claims, ImportedImages, Moves, PodFiles, PodSnapshots, StorageSnapshots,
    };
    match item.kind.parse() {
        Ok(Agent | ImportedImages | PodFiles | PodSnapshots) => false,
        Ok(Checkpoints | Claims) => drained == Drained::Yes,
        // Only the servers know a snapshot's namespace, so an orphan has none.
        Ok(StorageSnapshots | Moves) => item.namespace.is_empty(),
        _ => item.class == DataClass::OnlyCopy.as_str(),
    }
}
