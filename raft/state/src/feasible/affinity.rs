//! Pod affinity matching, shared by the scheduler and apply: which pods a term selects, and which
//! nodes form one topology domain.

use std::collections::BTreeMap;

use boss_proto::v1::{LabelSelector, Node, PodAffinityTerm, PodSpec};

use super::selectors::requirement_matches;
use crate::record::Record;

type Labels = BTreeMap<String, String>;

/// The topology key under which each node is its own domain.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// Every namespace has this label with its name as the value.
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The attributes of a pod that affinity terms match.
#[derive(Debug, Clone, Copy)]
pub struct AffinityTarget<'a> {
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The pod's labels.
    pub labels: &'a Labels,
}

impl<'a> From<&'a Record> for AffinityTarget<'a> {
    fn from(record: &'a Record) -> Self {
        Self { namespace: &record.key.namespace, labels: &record.metadata().labels }
    }
}

/// Looks up the labels of a namespace by its name.
pub type NamespaceLabels<'a> = dyn Fn(&str) -> Option<&'a Labels> + 'a;

/// Whether a term of a pod in `own_namespace` matches the other pod.
#[must_use]
pub fn matches_pod(
    term: &PodAffinityTerm,
    own_namespace: &str,
    other: AffinityTarget<'_>,
    labels_of: &NamespaceLabels<'_>,
) -> bool {
    let by_name = match (&term.namespace_selector, term.namespaces.is_empty()) {
        (None, true) => other.namespace == own_namespace,
        _ => term.namespaces.iter().any(|name| name == other.namespace),
    };
    selects(term.label_selector.as_ref(), other.labels)
        && (by_name
            || term.namespace_selector.as_ref().is_some_and(|selector| {
                selects(Some(selector), &namespace_labels(other.namespace, labels_of))
            }))
}

fn namespace_labels(name: &str, labels_of: &NamespaceLabels<'_>) -> Labels {
    let mut labels = labels_of(name).cloned().unwrap_or_default();
    labels.insert(NAMESPACE_NAME_LABEL.to_owned(), name.to_owned());
    labels
}

/// Whether the selector matches the labels. A missing selector matches nothing, and an empty one
/// matches everything.
#[must_use]
pub fn selects(selector: Option<&LabelSelector>, labels: &Labels) -> bool {
    selector.is_some_and(|selector| {
        selector.match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && selector
                .match_expressions
                .iter()
                .all(|requirement| requirement_matches(requirement, labels))
    })
}

/// The node's topology domain for this key, or `None` if the node lacks the label.
#[must_use]
pub fn topology_domain<'n>(node: &'n Node, topology_key: &str) -> Option<&'n str> {
    let metadata = node.metadata.as_ref()?;
    let label = metadata.labels.get(topology_key);
    // Agents set this label on their nodes, but nodes created in other ways may lack it.
    let node_name = (topology_key == HOSTNAME_LABEL).then_some(&metadata.name);
    label.or(node_name).map(String::as_str)
}

/// The pod's required anti-affinity terms.
#[must_use]
pub fn required_anti_affinity(spec: Option<&PodSpec>) -> &[PodAffinityTerm] {
    let affinity = spec.and_then(|spec| spec.affinity.as_ref()?.pod_anti_affinity.as_ref());
    affinity.map_or(&[], |affinity| &affinity.required)
}
