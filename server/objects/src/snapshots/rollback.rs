//! Finds the StorageSnapshot to which a user has asked to roll back a pod's files. Pure.

use boss_proto::{
    hibernation, lifetime,
    storage_snapshots::{self, Phase},
    v1::StorageSnapshot,
};
use boss_raft_state::{Record, View};

use crate::snapshots::lookup::{SANDBOX_ID, Snapshot};

/// The annotation that holds `spec.recovery.storageSnapshot` below apply version 18, as
/// `POD_UID/NAME`.
pub const ROLLBACK: &str = "boss.dev/rollback";

/// Returns the name of the snapshot that the pod's pending reset restores.
pub fn requested(record: &Record) -> Option<&str> {
    let pod = record.pod()?;
    let recovery = pod.spec.as_ref()?.recovery.as_ref().filter(|recovery| recovery.reset)?;
    if !recovery.storage_snapshot.is_empty() {
        return Some(&recovery.storage_snapshot);
    }
    let (uid, name) = hibernation::annotation(pod, ROLLBACK)?.split_once('/')?;
    (uid == record.metadata().uid).then_some(name)
}

/// Returns the snapshot, or explains why the pod cannot start from it.
pub fn check<'v>(
    view: &'v View,
    record: &Record,
    name: &str,
) -> Result<&'v StorageSnapshot, String> {
    let snapshot = Snapshot::get(view, &record.key.namespace, name)
        .filter(|snapshot| !snapshot.record.is_terminating())
        .ok_or_else(|| {
            format!("StorageSnapshot {name} does not exist: see `bossctl get storagesnapshots`")
        })?;
    let source_uid = storage_snapshots::source(snapshot.object).uid;
    let sandbox_id = snapshot.record.metadata().annotations.get(SANDBOX_ID).unwrap_or(&source_uid);
    let is_own = record.pod().is_some_and(|pod| {
        lifetime::has_uid(pod, sandbox_id)
            || boss_proto::recovery::first_sandbox_id(pod) == sandbox_id.as_str()
    });
    if !is_own || snapshot.source_key() != record.key {
        return Err(format!(
            "StorageSnapshot {name} is not a snapshot of this sandbox: see `bossctl get storagesnapshots`"
        ));
    }
    if snapshot.phase() != Phase::Ready {
        return Err(storage_snapshots::obstacle(snapshot.object).unwrap_or_default());
    }
    if !snapshot.is_stored() || snapshot.object.status.iter().any(|status| status.memory) {
        return Err(format!(
            "StorageSnapshot {name} belongs to a hibernation or a move: choose a scheduled snapshot"
        ));
    }
    Ok(snapshot.object)
}
