//! Which nodes have which images, by what they report, so that a pod can go where the least has to be fetched for it.
//! Knows no score.

use std::collections::{HashMap, HashSet};

use boss_proto::{
    ids::NodeName,
    image::Reference,
    quantity::Bytes,
    v1::{NodeImage, PodSpec},
};

/// Of the nodes that have an image, so many are always among those that a pod may get.
const HOLDERS_MAX: usize = 8;

/// Images by their full names.
#[derive(Debug, Default)]
pub(super) struct Images {
    by_name: HashMap<String, Spread>,
    by_node: HashMap<NodeName, Vec<String>>,
}

/// Where one image is.
#[derive(Debug, Default)]
struct Spread {
    size_bytes: u64,
    nodes: HashSet<NodeName>,
}

/// The images of one pod. Those that no node has are left out: everywhere as much of them is missing.
#[derive(Debug, Default)]
pub(super) struct Wanted<'a>(Vec<&'a Spread>);

impl Images {
    /// What a node has now. Says whether that changes what other nodes are known to lack.
    pub(super) fn set(&mut self, node: &NodeName, images: &[NodeImage]) -> bool {
        let names: Vec<_> = images.iter().flat_map(|image| image.names.iter().cloned()).collect();
        let mut both = self.by_node.get(node).cloned().unwrap_or_default();
        both.extend(names.iter().cloned());
        let before = self.sizes(&both);
        self.remove(node);
        for image in images {
            let size_bytes = image.size.parse::<Bytes>().unwrap_or_default().0;
            for name in &image.names {
                let spread = self.by_name.entry(name.clone()).or_default();
                spread.size_bytes = size_bytes;
                spread.nodes.insert(node.clone());
            }
        }
        if !names.is_empty() {
            self.by_node.insert(node.clone(), names);
        }
        before != self.sizes(&both)
    }

    fn sizes(&self, names: &[String]) -> Vec<Option<u64>> {
        names.iter().map(|name| Some(self.by_name.get(name)?.size_bytes)).collect()
    }

    /// The node is gone.
    pub(super) fn remove(&mut self, node: &NodeName) {
        for name in self.by_node.remove(node).unwrap_or_default() {
            if let Some(spread) = self.by_name.get_mut(&name) {
                spread.nodes.remove(node);
                if spread.nodes.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
    }

    /// What the pod needs.
    pub(super) fn wanted(&self, pod: &PodSpec) -> Wanted<'_> {
        if self.by_name.is_empty() {
            return Wanted::default();
        }
        let containers = pod.init_containers.iter().chain(&pod.containers);
        let names: HashSet<String> = containers
            .filter_map(|container| container.image.parse::<Reference>().ok())
            .map(|name| name.to_string())
            .collect();
        Wanted(names.iter().filter_map(|name| self.by_name.get(name)).collect())
    }
}

impl Wanted<'_> {
    /// A few nodes for each image that have it.
    pub(super) fn some_holders(&self) -> impl Iterator<Item = &NodeName> {
        self.0.iter().flat_map(|spread| spread.nodes.iter().take(HOLDERS_MAX))
    }

    /// What this node would have to fetch, unpacked.
    pub(super) fn missing_bytes(&self, node: &NodeName) -> u64 {
        let missing = self.0.iter().filter(|spread| !spread.nodes.contains(node));
        missing.map(|spread| spread.size_bytes).fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::Container;

    use super::*;

    fn image(name: &str, size: &str) -> NodeImage {
        NodeImage { names: vec![name.to_owned()], size: size.to_owned(), ..NodeImage::default() }
    }

    #[test]
    fn only_what_another_node_has_is_known_to_be_missing() {
        let nodes = ["a", "b"].map(NodeName::new);
        let mut images = Images::default();
        images.set(&nodes[0], &[image("docker.io/library/debian:12", "100Mi")]);
        let container = |image: &str| Container { image: image.to_owned(), ..Container::default() };
        let containers = vec![container("debian:12"), container("nobody/has:this")];
        let pod = PodSpec { containers, ..PodSpec::default() };
        let missing =
            |images: &Images| nodes.each_ref().map(|node| images.wanted(&pod).missing_bytes(node));
        assert_eq!(missing(&images), [0, 100 << 20]);
        images.set(&nodes[1], &[image("docker.io/library/debian:12", "100Mi")]);
        images.set(&nodes[0], &[]);
        assert_eq!(missing(&images), [100 << 20, 0]);
        images.remove(&nodes[1]);
        assert_eq!(missing(&images), [0, 0]);
        assert!(images.by_name.is_empty() && images.by_node.is_empty());
    }
}
