//! Checks pod anti-affinity when a binding is applied, because this scheduler or an earlier one may
//! have just placed a conflicting pod.

use std::sync::Arc;

use boss_proto::{
    ids::NodeName,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    selector::{self, Selector},
    v1::{Node, PodAffinityTerm},
};

use crate::{
    feasible::{HOSTNAME_LABEL, matches_pod, required_anti_affinity, topology_domain},
    record::Record,
    registry::Registry,
    version::POD_ANTI_AFFINITY,
};

/// Fails with the name of a conflicting pod if the required anti-affinity of either pod forbids the
/// node.
pub(super) fn check(registry: &Registry, pod: &Record, node: &Node) -> Result<(), String> {
    if registry.apply_version() < POD_ANTI_AFFINITY {
        return Ok(());
    }
    let name = NodeName::new(node.metadata.as_ref().map_or("", |metadata| &metadata.name));
    let placement = Placement { registry, node, name };
    let conflict =
        anti_affinity_terms(pod).iter().find_map(|term| placement.find_matching_pod(pod, term));
    match conflict.or_else(|| placement.find_repelling_pod(pod)) {
        Some(other) => Err(format!("{} and {} violate pod anti-affinity", pod.key, other.key)),
        None => Ok(()),
    }
}

fn anti_affinity_terms(record: &Record) -> &[PodAffinityTerm] {
    required_anti_affinity(record.pod().and_then(|pod| pod.spec.as_ref()))
}

/// The node on which the pod would be placed.
struct Placement<'a> {
    registry: &'a Registry,
    node: &'a Node,
    name: NodeName,
}

impl<'a> Placement<'a> {
    /// Finds a pod in the same topology domain that matches one of this pod's terms.
    fn find_matching_pod(&self, pod: &Record, term: &PodAffinityTerm) -> Option<&'a Arc<Record>> {
        let registry = self.registry;
        let conflicts = |other: &&Arc<Record>| {
            self.term_matches(term, pod, other) && self.shares_domain(&term.topology_key, other)
        };
        if term.topology_key == HOSTNAME_LABEL {
            return registry.pods_on_node(&self.name).find(conflicts);
        }
        let own_namespace_only = term.namespaces.is_empty() && term.namespace_selector.is_none();
        let namespace = own_namespace_only.then_some(&*pod.key.namespace);
        let labels = selector::of_workload(term.label_selector.as_ref()).unwrap_or_default();
        let selector = Selector { labels, ..Selector::default() };
        registry.candidates(Kind::Pod, namespace, &selector, None).find(conflicts)
    }

    /// Finds a pod in the same topology domain with a term that matches this pod.
    fn find_repelling_pod(&self, pod: &Record) -> Option<&'a Arc<Record>> {
        let repels = |other: &&Arc<Record>| {
            anti_affinity_terms(other).iter().any(|term| {
                self.term_matches(term, other, pod) && self.shares_domain(&term.topology_key, other)
            })
        };
        let registry = self.registry;
        registry
            .anti_affine_pods_on(&self.name)
            .chain(registry.wide_anti_affine_pods())
            .find(repels)
    }

    fn term_matches(&self, term: &PodAffinityTerm, owner: &Record, other: &Record) -> bool {
        let labels_of = |name: &str| {
            let namespace = self.registry.get(&Key::cluster(Kind::Namespace, name))?;
            Some(&namespace.metadata().labels)
        };
        // The successor of a moving pod replaces it. Any other pod is unbound or has terminated when it
        // is checked, so this needs no version check.
        owner.key != other.key && matches_pod(term, &owner.key.namespace, other.into(), &labels_of)
    }

    /// Whether the other pod is bound, has not terminated, and is in the same domain of this
    /// topology key.
    fn shares_domain(&self, topology_key: &str, other: &Record) -> bool {
        let Some(name) = other.bound_to() else { return false };
        if other.pod().is_none_or(|pod| PodPhase::of(pod).is_terminal()) {
            return false;
        }
        let domain = topology_domain(self.node, topology_key);
        let node = self.registry.get(&Key::cluster(Kind::Node, name.as_str()));
        let other = node.and_then(|node| topology_domain(node.node()?, topology_key));
        domain.is_some() && domain == other
    }
}
