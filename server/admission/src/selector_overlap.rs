//! Warns about workloads whose selectors match each other's pods. An overlap can be intended for a
//! short time, so it is not rejected.

use boss_proto::{
    kind::Kind,
    selector::{self, LabelSelector},
    v1::{Object, PodTemplateSpec},
};

use super::AdmissionContext;

/// The policy name under which the warnings are recorded. No real policy can have it.
const WARNING_SOURCE: &str = "system:workloads";
/// Kinds that find their pods by labels.
const KINDS_WITH_SELECTORS: [Kind; 3] = [Kind::DaemonSet, Kind::Deployment, Kind::ReplicaSet];

impl AdmissionContext<'_> {
    /// Warns if another workload selects the same pods.
    pub(super) fn warn_about_selector_overlap(&self, object: &Object) {
        let (Some(key), Some(selection)) = (object.key(), selection_of(object)) else { return };
        let others = KINDS_WITH_SELECTORS
            .into_iter()
            .flat_map(|kind| self.view.list(kind, Some(&key.namespace)));
        let overlapping =
            others.filter(|other| other.key != key && !other.is_terminating()).find(|other| {
                selection_of(&other.object).is_some_and(|other| {
                    selection.selects_pods_of(&other) || other.selects_pods_of(&selection)
                })
            });
        let Some(overlapping) = overlapping else { return };
        let message = format!(
            "spec.selector: {} selects the same pods: give the templates labels that differ, and select by them",
            overlapping.key
        );
        self.warn(WARNING_SOURCE, message);
    }
}

/// A workload's selector and pod template.
struct Selection<'a> {
    selector: LabelSelector,
    template: Option<&'a PodTemplateSpec>,
}

impl Selection<'_> {
    fn selects_pods_of(&self, other: &Selection<'_>) -> bool {
        let metadata = other.template.and_then(|template| template.metadata.as_ref());
        metadata.is_some_and(|metadata| self.selector.matches(&metadata.labels))
    }
}

/// Returns `None` for an object without a selector, and for one that has a controller, such as a
/// Deployment's ReplicaSet.
fn selection_of(object: &Object) -> Option<Selection<'_>> {
    let owners = &object.metadata()?.owner_references;
    if owners.iter().any(|owner| owner.controller) {
        return None;
    }
    object.kind().filter(|kind| KINDS_WITH_SELECTORS.contains(kind))?;
    Some(Selection {
        selector: selector::of_workload(object.selector())?,
        template: object.template(),
    })
}
