//! Removes the unclaimed pods of a restored registry from their pools. They may have been claimed
//! after the backup, so a pool must neither hand them out nor delete their files.

use boss_proto::{
    intent::RunState,
    kind::Kind,
    lifetime::{self, ExpiryAction},
    object::Resource,
    pools::TEMPLATE_LABEL,
    v1::{Expiry, Object, Pod},
};
use boss_raft_state::{State, pools};

/// How long the orphaned pods are kept. This matches the default time for which nodes keep pods
/// that are missing from a restored backup.
const RETENTION_MS: u64 = 24 * 3_600_000;

/// Returns the scheduled, unclaimed pods of all pools, each updated to be stopped, to have no owner
/// and to expire after `RETENTION_MS`.
pub(super) fn orphan_all(state: &State, now_ms: u64) -> Vec<Object> {
    state
        .list(Kind::SandboxPool, None)
        .flat_map(|pool| pools::unclaimed_pods(state, pool))
        .filter(|record| !record.is_terminating() && record.assigned_node().is_some())
        .filter_map(|record| record.inspect_pod(|pod| orphan(pod.clone(), now_ms)))
        .collect()
}

fn orphan(mut pod: Pod, now_ms: u64) -> Option<Object> {
    let metadata = pod.metadata.as_mut()?;
    metadata.owner_references.clear();
    metadata.labels.remove(TEMPLATE_LABEL);
    let spec = pod.spec.as_mut()?;
    spec.run_state = RunState::Stopped.to_string();
    spec.ttl_seconds_after_finished = None;
    spec.expiry = Some(Expiry {
        expires_at: Some(lifetime::timestamp(now_ms + RETENTION_MS)),
        action: ExpiryAction::Delete.to_string(),
        ..Expiry::default()
    });
    Some(pod.into_object())
}
