//! Decides which CPU architectures a pod can run on, from its images and its earlier node. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use boss_client::platform::ARCHITECTURE_LABEL;
use boss_proto::{
    hibernation,
    intent::SandboxClass,
    snapshots::{self, requirements},
    v1::{Node, Pod},
};
use boss_raft_state::{Record, feasible::Rejected};
use boss_server_objects::nodes::architecture;

use super::{Cluster, images::needed_by};

/// A namespace and an image's full name. Namespaces share no lookups, because their credentials differ.
pub type ImageKey = (String, String);

/// The architectures that a pod can run on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Architectures {
    /// All that the cluster has.
    #[default]
    Any,
    Only(BTreeSet<String>),
    /// This image must be looked up first.
    Unresolved(String),
}

/// The architectures of the nodes, and of the images that were looked up recently.
#[derive(Debug, Default)]
pub(super) struct ArchitectureIndex {
    node_counts: BTreeMap<String, usize>,
    /// A set is empty if the lookup failed. The pod's node then reports why.
    pub(super) images: HashMap<ImageKey, BTreeSet<String>>,
}

impl ArchitectureIndex {
    pub(super) fn replace_node(&mut self, before: Option<&Record>, current: Option<&Record>) {
        for (record, change) in [(current, 1), (before, -1)] {
            if let Some(name) = record.and_then(Record::node).and_then(architecture) {
                let count = self.node_counts.entry(name.to_owned()).or_default();
                *count = count.saturating_add_signed(change);
            }
        }
        self.node_counts.retain(|_, count| *count > 0);
    }

    pub(super) fn is_mixed(&self) -> bool {
        self.node_counts.len() > 1
    }
}

impl Architectures {
    pub(super) fn of(cluster: &Cluster, record: &Record) -> Self {
        let index = &cluster.architectures;
        let may_matter = index.is_mixed()
            || record.is_pod_matching(|pod| pod.uses_snapshot || pod.uses_hibernation);
        match may_matter.then(|| Self::required(cluster, record)).flatten() {
            Some(Self::Only(set)) if index.node_counts.keys().all(|name| set.contains(name)) => {
                Self::Any
            }
            other => other.unwrap_or_default(),
        }
    }

    fn required(cluster: &Cluster, record: &Record) -> Option<Self> {
        let pod = record.pod()?;
        let spec = pod.spec.as_ref()?;
        if matches!(spec.sandbox_class.parse(), Ok(SandboxClass::Wasm | SandboxClass::Remote)) {
            return None;
        }
        let own = record.pod_summary()?.node.as_ref().and_then(|name| cluster.candidate(name));
        if let Some(name) = of_files(pod, own.map(|own| own.node)) {
            return Some(Self::Only([name.to_owned()].into()));
        }
        let looks_up = cluster.architectures.is_mixed()
            && !spec.node_selector.contains_key(ARCHITECTURE_LABEL);
        let mut sets: Vec<BTreeSet<String>> = Vec::new();
        for image in needed_by(&record.key.namespace, spec) {
            if snapshots::name_of(&image).is_some() {
                sets.push(cluster.images().architecture(&image).into_iter().cloned().collect());
            } else if looks_up {
                let key = (record.key.namespace.clone(), image);
                let Some(set) = cluster.architectures.images.get(&key) else {
                    return Some(Self::Unresolved(key.1));
                };
                sets.push(set.clone());
            }
        }
        let known = sets.into_iter().filter(|set| !set.is_empty());
        known.reduce(|common, set| &common & &set).map(Self::Only)
    }

    /// Rejects a node of another architecture.
    pub(super) fn check(&self, node: &Node) -> Option<Rejected> {
        let Self::Only(set) = self else { return None };
        let architecture = architecture(node).filter(|name| !set.contains(*name))?;
        Some(Rejected::Architecture { architecture: architecture.to_owned() })
    }
}

/// Returns the architecture that a pod has run on. It stays even without memory, because the pod's
/// files are on top of that variant of its image. `node` is the pod's own, if it has one.
pub fn of_files<'a>(pod: &'a Pod, node: Option<&'a Node>) -> Option<&'a str> {
    node.and_then(architecture).or_else(|| {
        let required = &hibernation::progress(pod).restore_requirements;
        ["amd64", "arm64"].into_iter().find(|name| {
            required.contains(&requirements::property(requirements::ARCHITECTURE, name))
        })
    })
}
