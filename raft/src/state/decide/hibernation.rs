//! Maintains the parts of a pod that record its hibernation and its moves. Users and agents cannot
//! write them, because they decide which checkpoint is restored, and where.

use boss_proto::{
    hibernation::{self, FAILURE, TRANSITION},
    intent::SandboxState,
    object::Resource,
    raft::v1::Update,
    v1::{Object, Pod, PodStatus, object::Body},
};

use super::OperationContext;
use crate::state::{record::Record, version::ApplyVersion};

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
    if !context.is_from_leader() || context.stored.is_none() {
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

/// Sets the annotation [`TRANSITION`] of an updated pod, and `status.lastMove` if the leader writes
/// it: a move changes that field and `spec.runState` together. Returns whether the field changed.
pub(super) fn record_update(
    context: &OperationContext<'_>,
    stored: &Record,
    update: &Update,
    object: &mut Object,
) -> bool {
    let (Some(old), Some(Body::Pod(pod))) = (stored.pod(), &mut object.body) else { return false };
    if context.registry.apply_version() < ApplyVersion::WITH_HIBERNATION {
        return false;
    }
    let is_transition = hibernation::is_requested(old) != hibernation::is_requested(pod);
    let annotations = &mut pod.metadata.get_or_insert_default().annotations;
    let transition = match hibernation::run_state(old).filter(|_| is_transition) {
        Some(before) => {
            // A failure is about one attempt. The write that ends an attempt may add one.
            if annotations.get(FAILURE).map(String::as_str) == hibernation::annotation(old, FAILURE)
            {
                annotations.remove(FAILURE);
            }
            Some(format!("{}/{before}", stored.metadata().generation.saturating_add(1)))
        }
        None => hibernation::annotation(old, TRANSITION).map(str::to_owned),
    };
    annotations.remove(TRANSITION);
    annotations.extend(transition.map(|value| (TRANSITION.to_owned(), value)));

    let proposed =
        update.object.as_ref().and_then(Pod::from_object).and_then(hibernation::last_move);
    let Some(progress) = proposed.filter(|_| context.is_from_leader()) else { return false };
    pod.status.get_or_insert_default().last_move = Some(progress.clone());
    hibernation::last_move(old) != Some(progress)
}

/// Keeps the leader's fields in a status update. They are empty before apply version 13, so this
/// needs no version check.
pub(super) fn preserve_status(stored: &Record, object: &mut Object) {
    let (Some(old), Some(Body::Pod(pod))) = (stored.pod(), &mut object.body) else { return };
    let restored_from = hibernation::restored_from(old);
    let last_move = hibernation::last_move(old);
    if pod.status.is_some() || restored_from.is_some() || last_move.is_some() {
        let status = pod.status.get_or_insert_default();
        restored_from.unwrap_or_default().clone_into(&mut status.restored_from);
        status.last_move = last_move.cloned();
    }
}
