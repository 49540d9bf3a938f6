//! Matches a node's labels against the pod's node selector, node affinity and region.

use std::collections::BTreeMap;

use boss_proto::v1::{LabelRequirement, Node, NodeSelectorTerm, PodSpec};

use super::{REGION_LABEL, Rejected};

type Labels = BTreeMap<String, String>;

pub(super) fn check(pod: &PodSpec, node: &Node, rejected: &mut Vec<Rejected>) {
    let no_labels = Labels::new();
    let labels = node.metadata.as_ref().map_or(&no_labels, |metadata| &metadata.labels);
    for (key, required_value) in &pod.node_selector {
        if labels.get(key) != Some(required_value) {
            rejected
                .push(Rejected::Selector { key: key.clone(), required: required_value.clone() });
        }
    }
    if !pod.region.is_empty() && labels.get(REGION_LABEL) != Some(&pod.region) {
        rejected.push(Rejected::Region { required: pod.region.clone() });
    }
    let required = pod.affinity.as_ref().map_or(&[][..], |affinity| &affinity.required);
    if !required.is_empty() && !required.iter().any(|term| term_matches_labels(term, labels)) {
        rejected.push(Rejected::Affinity);
    }
}

/// Whether the node's labels match one term of a node affinity.
#[must_use]
pub fn term_matches(term: &NodeSelectorTerm, node: &Node) -> bool {
    let no_labels = Labels::new();
    term_matches_labels(
        term,
        node.metadata.as_ref().map_or(&no_labels, |metadata| &metadata.labels),
    )
}

/// A term without requirements matches nothing.
fn term_matches_labels(term: &NodeSelectorTerm, labels: &Labels) -> bool {
    !term.match_expressions.is_empty()
        && term.match_expressions.iter().all(|requirement| requirement_matches(requirement, labels))
}

pub(super) fn requirement_matches(requirement: &LabelRequirement, labels: &Labels) -> bool {
    let value = labels.get(&requirement.key);
    let listed = value.is_some_and(|value| requirement.values.contains(value));
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let operands = || number(value).zip(number(requirement.values.first()));
    match requirement.operator.as_str() {
        "Gt" => operands().is_some_and(|(label, bound)| label > bound),
        "Lt" => operands().is_some_and(|(label, bound)| label < bound),
        "In" => listed,
        "NotIn" => !listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        // Admission rejects other operators; one that slipped through matches nothing.
        _ => false,
    }
}
