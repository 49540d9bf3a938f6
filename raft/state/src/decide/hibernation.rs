//! Maintains the parts of a pod that record its hibernation and its moves. Users and agents cannot
//! write them, because they decide which checkpoint is restored, and where.

use boss_proto::{
    hibernation::{
        self,
        legacy::{self, FAILURE, TRANSITION},
    },
    intent::{RunState, SandboxState},
    object::Resource,
    raft::v1::Update,
    v1::{Object, PersistentVolumeClaim, Pod, PodHibernationStatus, PodStatus, object::Body},
};

use super::OperationContext;
use crate::{
    record::Record,
    version::{ApplyVersion, LONG_COMMANDS},
};

/// Takes over what the leader has set in the status of a successor.
pub(super) fn set_initial_status(
    context: &OperationContext<'_>,
    pod: &mut Pod,
    proposed: PodStatus,
) {
    if context.registry.apply_version() < ApplyVersion::WITH_HIBERNATION {
        return;
    }
    pod.metadata.get_or_insert_default().annotations.remove(TRANSITION);
    let is_successor = context.is_from_leader() && context.stored.is_some();
    if context.registry.apply_version() >= ApplyVersion::WITH_STORAGE_LEDGER {
        set_progress(pod, proposed.hibernation.filter(|_| is_successor).unwrap_or_default());
    }
    if !is_successor {
        return;
    }
    let is_in_bucket = proposed.last_move.iter().any(|progress| progress.target_node.is_empty());
    let status = pod.status.get_or_insert_default();
    status.restored_from = proposed.restored_from;
    status.last_move = proposed.last_move;
    // Only the provider that has written a checkpoint can read it.
    status.provider = proposed.provider;
    if is_in_bucket {
        status.sandbox_state = SandboxState::Hibernated.to_string();
    }
}

/// Sets `status.hibernation` of an updated pod, and `status.lastMove` if the leader writes it: a move
/// changes that field and `spec.runState` together. Does the same for the move of a claim. Returns
/// whether a field changed.
pub(super) fn record_update(
    context: &OperationContext<'_>,
    stored: &Record,
    update: &Update,
    object: &mut Object,
) -> bool {
    let version = context.registry.apply_version();
    let proposed = update.object.as_ref().filter(|_| context.is_from_leader());
    match (&mut object.body, stored.pod()) {
        (Some(Body::Pod(pod)), Some(old)) if version >= ApplyVersion::WITH_HIBERNATION => {
            let proposed = proposed.and_then(Pod::from_object);
            let before = hibernation::run_state(old)
                .filter(|_| hibernation::is_requested(old) != hibernation::is_requested(pod));
            let transition =
                before.map(|before| (stored.metadata().generation.saturating_add(1), before));
            let transition = transition
                .or_else(|| stop_for_reset(old, pod).filter(|_| version >= LONG_COMMANDS));
            if version >= ApplyVersion::WITH_STORAGE_LEDGER {
                record_progress(old, proposed, transition, pod);
            } else {
                record_annotations(old, transition, pod);
            }
            if let Some(progress) = proposed.and_then(hibernation::last_move) {
                pod.status.get_or_insert_default().last_move = Some(progress.clone());
            }
            hibernation::last_move(old) != hibernation::last_move(pod)
                || (version >= ApplyVersion::WITH_STORAGE_LEDGER
                    && hibernation::progress(old) != hibernation::progress(pod))
        }
        (Some(Body::PersistentVolumeClaim(claim)), _)
            if version >= ApplyVersion::WITH_STORAGE_LEDGER =>
        {
            let proposed = proposed.and_then(PersistentVolumeClaim::from_object);
            let Some(progress) = proposed.and_then(|claim| claim.status.clone()?.last_move) else {
                return false;
            };
            claim.status.get_or_insert_default().last_move.replace(progress.clone())
                != Some(progress)
        }
        _ => false,
    }
}

/// Returns the transition of a pod that has woken earlier, and now stops for a reset. If it still
/// counted as stopped after a hibernation, it would free the quota that its successor needs.
fn stop_for_reset(old: &Pod, pod: &Pod) -> Option<(u32, RunState)> {
    let is_reset = pod.spec.as_ref()?.recovery.as_ref()?.reset;
    let is_stopping = hibernation::run_state(old) != Some(RunState::Stopped)
        && hibernation::run_state(pod) == Some(RunState::Stopped);
    let (generation, _) = hibernation::transition(old).filter(|_| is_reset && is_stopping)?;
    Some((generation, RunState::Running))
}

fn record_progress(
    old: &Pod,
    proposed: Option<&Pod>,
    transition: Option<(u32, RunState)>,
    pod: &mut Pod,
) {
    let before = hibernation::progress(old);
    let mut progress = before.clone().into_owned();
    if let Some(proposed) = proposed.map(hibernation::progress) {
        progress.failure.clone_from(&proposed.failure);
        progress.tried_nodes.clone_from(&proposed.tried_nodes);
    }
    // A failure is about one attempt. The write that ends an attempt may add one.
    let is_retried = transition.is_some() || hibernation::annotation(pod, FAILURE).is_none();
    if is_retried && progress.failure == before.failure {
        progress.failure.clear();
    }
    if let Some((generation, previous)) = transition {
        (progress.generation, progress.previous_run_state) = (generation, previous.to_string());
    }
    set_progress(pod, progress);
}

fn set_progress(pod: &mut Pod, progress: PodHibernationStatus) {
    legacy::write_for_readers(pod, &progress);
    if let Some(status) = &mut pod.status {
        status.hibernation = (progress != PodHibernationStatus::default()).then_some(progress);
    }
}

/// What [`record_progress`] does at apply version 13.
fn record_annotations(old: &Pod, transition: Option<(u32, RunState)>, pod: &mut Pod) {
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    if transition.is_some()
        && annotations.get(FAILURE).map(String::as_str) == hibernation::annotation(old, FAILURE)
    {
        annotations.remove(FAILURE);
    }
    let transition = transition
        .map(|(generation, before)| format!("{generation}/{before}"))
        .or_else(|| hibernation::annotation(old, TRANSITION).map(str::to_owned));
    annotations.remove(TRANSITION);
    annotations.extend(transition.map(|value| (TRANSITION.to_owned(), value)));
}

/// Keeps the leader's fields in a status update. They are empty before apply version 13, so this
/// needs no version check.
pub(super) fn preserve_status(stored: &Record, object: &mut Object) {
    let (Some(old), Some(Body::Pod(pod))) = (stored.pod(), &mut object.body) else { return };
    let restored_from = hibernation::restored_from(old);
    let last_move = hibernation::last_move(old);
    let progress = old.status.as_ref().and_then(|status| status.hibernation.as_ref());
    let is_restoring = old.status.as_ref().is_some_and(|status| status.restoring);
    let has_fields = restored_from.is_some() || last_move.is_some() || progress.is_some();
    if pod.status.is_some() || has_fields || is_restoring {
        let status = pod.status.get_or_insert_default();
        restored_from.unwrap_or_default().clone_into(&mut status.restored_from);
        status.last_move = last_move.cloned();
        status.hibernation = progress.cloned();
        status.restoring = is_restoring;
    }
}
