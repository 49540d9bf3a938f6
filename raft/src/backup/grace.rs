//! Postpones expiry times in a restored registry. They may have been extended after the backup, and
//! a pod or a snapshot that expires loses its files. Pure.

use boss_proto::{
    annotations::EXTENDABLE,
    intent::{PodPhase, RunState},
    kind::Kind,
    lifetime::{self, ExpiryAction},
    object::Resource,
    v1::{Object, Pod, PodSnapshot},
};
use boss_raft_state::State;
use pbjson_types::Timestamp;

/// The objects that would expire before `until_ms`, changed to expire at that time.
pub(super) fn postpone_expiries(state: &State, until_ms: u64) -> Vec<Object> {
    let pods = state.list(Kind::Pod, None).filter(|record| !record.is_terminating()).filter_map(
        |record| {
            let ended_ms = record.pod_summary()?.ended_ms;
            record.inspect_pod(|pod| postpone_pod(pod, ended_ms, until_ms))
        },
    );
    let snapshots =
        state.list(Kind::PodSnapshot, None).filter(|record| !record.is_terminating()).filter_map(
            |record| postpone_snapshot(PodSnapshot::from_object(&record.object)?, until_ms),
        );
    pods.chain(snapshots).collect()
}

fn postpone_pod(pod: &Pod, ended_ms: Option<u64>, until_ms: u64) -> Option<Object> {
    let expires_too_soon = expires_before(pod, until_ms);
    let deadline = raised_deadline(pod, until_ms);
    let ttl = ended_ms.and_then(|ended_ms| raised_ttl(pod, ended_ms, until_ms));
    if !expires_too_soon && deadline.is_none() && ttl.is_none() {
        return None;
    }
    let mut pod = pod.clone();
    let spec = pod.spec.as_mut()?;
    if expires_too_soon {
        spec.expiry.as_mut()?.expires_at = Some(lifetime::timestamp(until_ms));
    }
    spec.active_deadline_seconds = deadline.or(spec.active_deadline_seconds);
    spec.ttl_seconds_after_finished = ttl.or(spec.ttl_seconds_after_finished);
    Some(pod.into_object())
}

/// Whether the pod expires before `until_ms`. Returns `false` if the pod is already in the run
/// state that its expiry action would set.
fn expires_before(pod: &Pod, until_ms: u64) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let target = spec.expiry.as_ref().and_then(ExpiryAction::of).and_then(ExpiryAction::run_state);
    let is_done = target.is_some_and(|target| RunState::of(spec) == Ok(target));
    !is_done && lifetime::expires_at_ms(spec).is_some_and(|at_ms| at_ms < until_ms)
}

/// Returns the `activeDeadlineSeconds` needed to keep the pod running until `until_ms`, if its
/// current deadline is earlier and can be extended.
fn raised_deadline(pod: &Pod, until_ms: u64) -> Option<u32> {
    let deadline = pod.spec.as_ref()?.active_deadline_seconds?;
    let is_extendable = pod.metadata.as_ref()?.annotations.contains_key(EXTENDABLE);
    let required_seconds = seconds_between(pod.status.as_ref()?.scheduled_at.as_ref()?, until_ms);
    (is_extendable && !PodPhase::of(pod).is_terminal() && deadline < required_seconds)
        .then_some(required_seconds)
}

/// Returns the `ttlSecondsAfterFinished` needed to keep a finished pod until `until_ms`, if its
/// current TTL is shorter. The pod may have been restarted after the backup.
fn raised_ttl(pod: &Pod, ended_ms: u64, until_ms: u64) -> Option<u32> {
    let ttl = pod.spec.as_ref()?.ttl_seconds_after_finished?;
    let required_seconds = seconds_between(&lifetime::timestamp(ended_ms), until_ms);
    (PodPhase::of(pod).is_terminal() && ttl < required_seconds).then_some(required_seconds)
}

fn postpone_snapshot(snapshot: &PodSnapshot, until_ms: u64) -> Option<Object> {
    let required_seconds =
        seconds_between(snapshot.metadata.as_ref()?.creation_timestamp.as_ref()?, until_ms);
    snapshot.spec.as_ref()?.ttl_seconds.filter(|ttl| *ttl < required_seconds)?;
    let mut snapshot = snapshot.clone();
    snapshot.spec.as_mut()?.ttl_seconds = Some(required_seconds);
    Some(snapshot.into_object())
}

fn seconds_between(start: &Timestamp, end_ms: u64) -> u32 {
    let seconds = end_ms.saturating_sub(lifetime::unix_ms(start)).div_ceil(1_000);
    u32::try_from(seconds).unwrap_or(u32::MAX)
}
