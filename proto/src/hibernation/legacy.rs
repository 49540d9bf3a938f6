//! The annotations that hold `status.hibernation` below apply version 14. Agents and clients of
//! 0.4.0 read [`TRANSITION`] and [`FAILURE`], so apply keeps those two in step with the field.

use super::annotation;
use crate::v1::{Pod, PodHibernationStatus};

/// The generation and the previous run state, as `GENERATION/STATE`.
pub const TRANSITION: &str = "boss.dev/hibernation-transition";
/// The failure. Removing the annotation clears it, so that the pod is tried again.
pub const FAILURE: &str = "boss.dev/hibernation-failure";
const REQUIREMENTS: &str = "boss.dev/restore-requirements";
const TRIED_NODES: &str = "boss.dev/restore-tried-nodes";

pub(super) fn read(pod: &Pod) -> PodHibernationStatus {
    let text = |key| annotation(pod, key).unwrap_or_default();
    let list = |key| text(key).split_terminator(',').map(str::to_owned).collect();
    let (generation, previous) = text(TRANSITION).split_once('/').unwrap_or_default();
    PodHibernationStatus {
        generation: generation.parse().unwrap_or(0),
        previous_run_state: previous.to_owned(),
        failure: text(FAILURE).to_owned(),
        restore_requirements: list(REQUIREMENTS),
        tried_nodes: list(TRIED_NODES),
        images: Vec::new(),
    }
}

/// Sets the annotations from which apply takes the progress below version 14.
pub fn write_all(pod: &mut Pod, progress: &PodHibernationStatus) {
    write_for_readers(pod, progress);
    set(pod, REQUIREMENTS, progress.restore_requirements.join(","));
    set(pod, TRIED_NODES, progress.tried_nodes.join(","));
}

/// Sets the annotations that agents and clients of 0.4.0 read, and removes the others.
pub fn write_for_readers(pod: &mut Pod, progress: &PodHibernationStatus) {
    let PodHibernationStatus { generation, previous_run_state, failure, .. } = progress;
    let transition = (*generation > 0).then(|| format!("{generation}/{previous_run_state}"));
    set(pod, TRANSITION, transition.unwrap_or_default());
    set(pod, FAILURE, failure.clone());
    set(pod, REQUIREMENTS, String::new());
    set(pod, TRIED_NODES, String::new());
}

fn set(pod: &mut Pod, key: &str, value: String) {
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    if value.is_empty() {
        annotations.remove(key);
    } else {
        annotations.insert(key.to_owned(), value);
    }
}
