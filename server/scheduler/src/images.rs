//! Indexes the images and snapshots that nodes have, so that a pod can be placed where the least
//! must be pulled.

use std::collections::{HashMap, HashSet};

use boss_proto::{
    ids::NodeName,
    image::Reference,
    intent::SandboxClass,
    key::Key,
    quantity::Bytes,
    references, snapshots,
    v1::{NodeImage, PodSnapshot, PodSpec},
};

use super::restore::SnapshotMemory;

/// The number of nodes with an image that are always included in a pod's candidates.
const SAMPLE_NODES_MAX: usize = 8;
/// The assumed size of an image that no node has.
const UNKNOWN_IMAGE_BYTES: u64 = 100 << 20;

/// An index of images by full name and by node.
#[derive(Debug, Default)]
pub(super) struct Images {
    by_name: HashMap<String, ImageLocations>,
    by_node: HashMap<NodeName, Vec<String>>,
    /// The memory of each snapshot that has any, or was asked to.
    memory: HashMap<String, SnapshotMemory>,
}

/// The size of one image and the nodes that have it.
#[derive(Debug, Default, PartialEq, Eq)]
struct ImageLocations {
    size_bytes: u64,
    nodes: HashSet<NodeName>,
    /// Known only for snapshots.
    architecture: String,
}

impl Images {
    /// Replaces a node's images. Returns whether the known size of any image changed, which affects
    /// the pull time estimates for other nodes.
    pub(super) fn set(&mut self, node: &NodeName, images: &[NodeImage]) -> bool {
        let names: Vec<_> = images.iter().flat_map(|image| image.names.iter().cloned()).collect();
        let mut affected_names = self.by_node.get(node).cloned().unwrap_or_default();
        affected_names.extend(names.iter().cloned());
        let before = self.sizes(&affected_names);
        self.remove(node);
        for image in images {
            let size_bytes = image.size.parse::<Bytes>().unwrap_or_default().0;
            for name in &image.names {
                let locations = self.by_name.entry(name.clone()).or_default();
                locations.size_bytes = size_bytes;
                locations.nodes.insert(node.clone());
            }
        }
        if !names.is_empty() {
            self.by_node.insert(node.clone(), names);
        }
        before != self.sizes(&affected_names)
    }

    fn sizes(&self, names: &[String]) -> Vec<Option<u64>> {
        names.iter().map(|name| Some(self.by_name.get(name)?.size_bytes)).collect()
    }

    /// Removes a node's images.
    pub(super) fn remove(&mut self, node: &NodeName) {
        for name in self.by_node.remove(node).unwrap_or_default() {
            if let Some(locations) = self.by_name.get_mut(&name) {
                locations.nodes.remove(node);
                if locations.nodes.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
    }

    /// Replaces the locations of a snapshot. Returns whether they changed.
    pub(super) fn set_snapshot(&mut self, key: &Key, snapshot: Option<&PodSnapshot>) -> bool {
        let name = snapshot_name(&key.namespace, &key.name);
        let current = snapshot.and_then(|snapshot| {
            let status = snapshot.status.as_ref()?;
            let content = status.content.as_ref()?;
            let blobs = content.layers.iter().chain(&content.files);
            Some(ImageLocations {
                size_bytes: blobs.map(snapshots::blob_bytes).fold(0, u64::saturating_add),
                nodes: status.nodes.iter().map(|node| NodeName::new(node.as_str())).collect(),
                architecture: content.architecture.clone(),
            })
        });
        let memory = snapshot.and_then(SnapshotMemory::of);
        let is_changed =
            (self.by_name.remove(&name) != current) | (self.memory.remove(&name) != memory);
        self.memory.extend(memory.map(|memory| (name.clone(), memory)));
        self.by_name.extend(current.map(|locations| (name, locations)));
        is_changed
    }

    /// Returns the memory of the snapshot, if it includes any.
    pub(super) fn memory(&self, namespace: &str, snapshot: &str) -> Option<&SnapshotMemory> {
        self.memory.get(&snapshot_name(namespace, snapshot))
    }

    /// Returns the architecture of a captured snapshot, given its name in the index.
    pub(super) fn architecture(&self, name: &str) -> Option<&String> {
        Some(&self.by_name.get(name)?.architecture).filter(|name| !name.is_empty())
    }

    /// Records that a node has fetched the snapshots among these images. Nodes do not report such
    /// cached copies.
    pub(super) fn add_cached_snapshots(&mut self, node: &NodeName, names: &[String]) {
        for name in names.iter().filter(|name| snapshots::name_of(name).is_some()) {
            if let Some(locations) = self.by_name.get_mut(name) {
                locations.nodes.insert(node.clone());
            }
        }
    }

    /// Returns a few of the nodes that have the image.
    pub(super) fn sample_nodes(&self, name: &str) -> Vec<&NodeName> {
        let nodes = self.by_name.get(name).into_iter().flat_map(|locations| &locations.nodes);
        nodes.take(SAMPLE_NODES_MAX).collect()
    }

    /// Returns the unpacked size of the image, or 0 if the node has it.
    pub(super) fn missing_bytes(&self, node: &NodeName, name: &str) -> u64 {
        match self.by_name.get(name) {
            Some(locations) if locations.nodes.contains(node) => 0,
            Some(locations) => locations.size_bytes,
            None => UNKNOWN_IMAGE_BYTES,
        }
    }
}

/// Returns the names in the index of the images that a pod's node needs, without duplicates.
pub(super) fn needed_by(namespace: &str, pod: &PodSpec) -> Vec<String> {
    if matches!(pod.sandbox_class.parse(), Ok(SandboxClass::Process | SandboxClass::Remote)) {
        return Vec::new();
    }
    let index_name = |image: &str| match snapshots::name_of(image) {
        Some(name) => Some(snapshot_name(namespace, name)),
        None => image.parse::<Reference>().ok().map(|name| name.to_string()),
    };
    let mut names: Vec<String> = references::images(pod).filter_map(index_name).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn snapshot_name(namespace: &str, name: &str) -> String {
    snapshots::image(&format!("{namespace}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_its_reported_size_while_any_node_has_it() {
        let name = "docker.io/library/debian:12";
        let reported = [NodeImage {
            names: vec![name.to_owned()],
            size: "1Mi".into(),
            ..NodeImage::default()
        }];
        let nodes = ["a", "b"].map(NodeName::new);
        let missing =
            |images: &Images| nodes.each_ref().map(|node| images.missing_bytes(node, name));
        let mut images = Images::default();
        images.set(&nodes[0], &reported);
        assert_eq!(missing(&images), [0, 1 << 20]);
        images.set(&nodes[1], &reported);
        images.set(&nodes[0], &[]);
        assert_eq!(missing(&images), [1 << 20, 0]);
        images.remove(&nodes[1]);
        assert_eq!(missing(&images), [UNKNOWN_IMAGE_BYTES; 2]);
        assert!(images.by_name.is_empty() && images.by_node.is_empty());
    }
}
