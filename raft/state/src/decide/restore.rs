//! Distinguishes a snapshot restore from a plain reset. A restored pod keeps its sandbox id, and
//! therefore its tokens, so no earlier or later write may turn a reset into a restore.

use boss_proto::{
    snapshots::{self, RESTORING},
    v1::{Object, Pod, PodSpec, object::Body},
};

use crate::{
    record::Record,
    registry::Registry,
    version::{ApplyVersion, SANDBOX_API},
};

/// Sets `status.restoring` and the annotation [`RESTORING`] of an updated pod.
pub(super) fn mark(registry: &Registry, stored: &Record, object: &mut Object) {
    let Some(Body::Pod(pod)) = &mut object.body else { return };
    let Some(old) = stored.pod().filter(|_| registry.apply_version() >= SANDBOX_API) else {
        return;
    };
    let (Some(before), Some(spec)) = (&old.spec, &pod.spec) else { return };
    let is_restore = if is_reset(before) {
        snapshots::is_restoring(old)
    } else {
        // Clients of 0.3.0 only change the image.
        let is_requested = snapshots::is_restoring(pod) || spec.containers != before.containers;
        is_requested && snapshots::used_by(spec).next().is_some()
    };
    let is_pending = is_restore && is_reset(spec);
    set_restoring(registry, pod, is_pending);
}

pub(super) fn set_restoring(registry: &Registry, pod: &mut Pod, is_restoring: bool) {
    if let Some(status) = &mut pod.status {
        status.restoring =
            is_restoring && registry.apply_version() >= ApplyVersion::WITH_STORAGE_LEDGER;
    }
    let metadata = pod.metadata.get_or_insert_default();
    if is_restoring {
        metadata.annotations.insert(RESTORING.to_owned(), metadata.uid.clone());
    } else {
        metadata.annotations.remove(RESTORING);
    }
}

fn is_reset(spec: &PodSpec) -> bool {
    spec.recovery.as_ref().is_some_and(|recovery| recovery.reset)
}
