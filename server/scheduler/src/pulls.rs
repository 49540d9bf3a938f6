//! Reserves the pull bandwidth of nodes for the images of pods that are still starting, and estimates
//! how long a further pull takes.

use std::collections::HashMap;

use boss_proto::{ids::NodeName, key::Key, v1::Node};
use boss_server_objects::nodes::{BANDWIDTH_ANNOTATION, parse_bandwidth};

use super::images::Images;

/// About that of a gigabit network, in bytes per second.
const BANDWIDTH_DEFAULT: u64 = 100_000_000;

/// Returns the time in which the node pulls this many bytes.
pub(super) fn duration_us(node: &Node, bytes: u64) -> u64 {
    let annotation =
        node.metadata.as_ref().and_then(|metadata| metadata.annotations.get(BANDWIDTH_ANNOTATION));
    let bandwidth = annotation.and_then(|text| parse_bandwidth(text)).unwrap_or(BANDWIDTH_DEFAULT);
    bytes.saturating_mul(1_000_000) / bandwidth
}

/// The pulls that placed pods cause.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    by_pod: HashMap<Key, (NodeName, Vec<String>)>,
    /// The number of pods that wait for each image. They share one pull.
    by_node: HashMap<NodeName, HashMap<String, u32>>,
}

impl Pulls {
    /// Replaces the pod's reservation by one for these images.
    pub(super) fn reserve(&mut self, pod: &Key, node: &NodeName, names: Vec<String>) {
        self.release(pod);
        if names.is_empty() {
            return;
        }
        let counts = self.by_node.entry(node.clone()).or_default();
        for name in &names {
            *counts.entry(name.clone()).or_default() += 1;
        }
        self.by_pod.insert(pod.clone(), (node.clone(), names));
    }

    /// Removes the pod's reservation, and returns its node and images.
    pub(super) fn release(&mut self, pod: &Key) -> Option<(NodeName, Vec<String>)> {
        let (node, names) = self.by_pod.remove(pod)?;
        let counts = self.by_node.get_mut(&node)?;
        counts.retain(|name, count| {
            *count -= u32::from(names.contains(name));
            *count > 0
        });
        if counts.is_empty() {
            self.by_node.remove(&node);
        }
        Some((node, names))
    }

    /// Returns the bytes that the node must pull before it has these images, including the reserved
    /// pulls. A pod whose images are present waits for none of them.
    pub(super) fn bytes_until_present(
        &self,
        images: &Images,
        node: &NodeName,
        names: &[String],
    ) -> u64 {
        let add = |sum: u64, name: &String| sum.saturating_add(images.missing_bytes(node, name));
        let own_bytes = names.iter().fold(0, add);
        if own_bytes == 0 {
            return 0;
        }
        let reserved = self.by_node.get(node).into_iter().flat_map(HashMap::keys);
        reserved.filter(|name| !names.contains(name)).fold(own_bytes, add)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use boss_proto::kind::Kind;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_reserved_image_counts_once_until_its_last_pod_releases_it(
            steps in prop::collection::vec(("[p-s]", prop::collection::btree_set("[a-d]", 0..3)), 0..30),
        ) {
            let node = NodeName::new("n1");
            let images = Images::default();
            let size = images.missing_bytes(&node, "new");
            let mut pulls = Pulls::default();
            let mut expected = BTreeMap::new();
            for (pod, names) in steps {
                let key = Key::new(Kind::Pod, "default", pod.as_str());
                pulls.reserve(&key, &node, names.iter().cloned().collect());
                expected.insert(pod, names);
                let distinct: BTreeSet<&String> = expected.values().flatten().collect();
                let bytes = pulls.bytes_until_present(&images, &node, &["new".to_owned()]);
                prop_assert_eq!(bytes, size * (distinct.len() as u64 + 1));
                prop_assert_eq!(pulls.by_node.is_empty(), distinct.is_empty());
            }
        }
    }
}
