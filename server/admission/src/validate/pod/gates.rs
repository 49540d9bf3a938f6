//! Validates scheduling gates, and the updates of a gated pod.

use std::collections::BTreeSet;

use boss_proto::{
    labels,
    scheduling::with_directives_of,
    v1::{NodeSelectorTerm, PodSpec},
};

use super::{Report, check_bound_change};

pub(super) fn check(spec: &PodSpec, report: &mut Report) {
    let mut names = BTreeSet::new();
    for (index, gate) in spec.scheduling_gates.iter().enumerate() {
        let field = format!("spec.schedulingGates[{index}]");
        report.check(&field, labels::check_key(&gate.name));
        if !names.insert(&gate.name) {
            report.add(field, "is listed twice", "");
        }
    }
}

/// A gate's controller has admitted the pod as it is, so its choice of nodes may only narrow.
pub(super) fn check_change(stored: &PodSpec, new: &PodSpec, report: &mut Report) {
    let hint = "delete the pod and create it again";
    let gates: BTreeSet<_> = stored.scheduling_gates.iter().map(|gate| &gate.name).collect();
    if let Some(index) = new.scheduling_gates.iter().position(|gate| !gates.contains(&gate.name)) {
        report.add(
            format!("spec.schedulingGates[{index}].name"),
            "cannot be added to an existing pod",
            hint,
        );
    }
    if gates.is_empty() {
        return;
    }
    if stored.node_selector.iter().any(|(key, value)| new.node_selector.get(key) != Some(value)) {
        report.add("spec.nodeSelector", "can only gain labels while the pod is gated", hint);
    }
    let [before, after] = [stored, new].map(required_terms);
    let is_narrowed = before.len() == after.len()
        && before
            .iter()
            .zip(after)
            .all(|(before, after)| after.match_expressions.starts_with(&before.match_expressions));
    if !before.is_empty() && !is_narrowed {
        report.add(
            "spec.affinity",
            "can only gain expressions in its required terms while the pod is gated",
            hint,
        );
    }
    let mut rest = with_directives_of(stored, new);
    let containers = rest.containers.iter_mut().zip(&stored.containers);
    for (container, stored) in
        containers.chain(rest.init_containers.iter_mut().zip(&stored.init_containers))
    {
        container.image.clone_from(&stored.image);
    }
    let mut problems = Report::default();
    check_bound_change(stored, &rest, &mut problems);
    if !problems.is_empty() {
        report.add("spec", "can change only in its images, gates, tolerations and choice of nodes while the pod is gated", hint);
    }
}

fn required_terms(spec: &PodSpec) -> &[NodeSelectorTerm] {
    spec.affinity.as_ref().map_or(&[][..], |affinity| &affinity.required)
}
