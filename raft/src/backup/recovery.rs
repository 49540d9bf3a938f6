//! Marks the pods and claims of a restored registry of which a node may have a newer copy. The
//! leader removes the marks once it has asked the nodes. Pure.

use boss_proto::{
    hibernation,
    kind::Kind,
    pod_restart,
    recovery::AWAITS_RECOVERY,
    v1::{Object, Pod},
};
use boss_raft_state::State;

/// Returns the claims and the pods that can have a successor, each with the annotation.
pub(super) fn mark_all(state: &State) -> Vec<Object> {
    let pods = state.list(Kind::Pod, None).filter(|record| record.inspect_pod(has_state).is_some());
    let records = pods.chain(state.list(Kind::PersistentVolumeClaim, None));
    let marked = records.filter(|record| !record.is_terminating()).filter_map(|record| {
        let mut object: Object = record.object.clone();
        object.metadata_mut()?.annotations.insert(AWAITS_RECOVERY.to_owned(), "true".to_owned());
        Some(object)
    });
    marked.collect()
}

/// Returns `Some` for a pod that has run, and that no workload replaces.
fn has_state(pod: &Pod) -> Option<()> {
    let has_run = pod.status.as_ref()?.attempt > 0 || hibernation::restored_from(pod).is_some();
    (has_run && pod_restart::workload(pod).is_none()).then_some(())
}
