//! Computes a Deployment's status: its pod counts, its availability and its progress. Pure.

use boss_proto::{
    lifetime::unix_ms as millis,
    v1::{Deployment, DeploymentSpec, DeploymentStatus},
};
use boss_raft_state::ApplyVersion;
use boss_server_controller::conditions::{self, DesiredCondition, timestamp};

use super::{OwnedSet, rollout::Rollout};
use crate::{
    plan::{Plan, PlanInput},
    replica_set::REPLICA_FAILURE,
};

const AVAILABLE: &str = "Available";
const PROGRESSING: &str = "Progressing";
/// The reason for a completed rollout. No deadline applies until the next one.
const COMPLETE_REASON: &str = "NewReplicaSetAvailable";

/// Returns whether all pods have the current template and are available, and no others remain.
pub(super) fn is_complete(desired: u32, sets: &[OwnedSet<'_>]) -> bool {
    let is_converged = |set: &OwnedSet<'_>| {
        let status = set.set.status.clone().unwrap_or_default();
        let is_observed = status.observed_generation == set.record.metadata().generation;
        let expected = if set.is_current { desired } else { 0 };
        is_observed
            && set.spec.replicas.unwrap_or(1) == expected
            && status.replicas == expected
            && status.available_replicas == expected
    };
    sets.iter().any(|set| set.is_current) && sets.iter().all(is_converged)
}

/// Returns the Deployment's current status.
pub(super) fn compute(
    input: PlanInput<'_>,
    deployment: &Deployment,
    spec: &DeploymentSpec,
    sets: &[OwnedSet<'_>],
    plan: &mut Plan,
) -> DeploymentStatus {
    let before = deployment.status.clone().unwrap_or_default();
    let mut status = count_replicas(input, spec, sets);
    status.conditions.clone_from(&before.conditions);
    status.last_progress_time = before.last_progress_time;
    set_available(input, spec, &mut status);
    set_progressing(input, spec, sets, &before, &mut status, plan);
    set_replica_failure(input, sets, &mut status);
    status
}

fn count_replicas(
    input: PlanInput<'_>,
    spec: &DeploymentSpec,
    sets: &[OwnedSet<'_>],
) -> DeploymentStatus {
    let mut status = DeploymentStatus {
        observed_generation: input.record.metadata().generation,
        ..DeploymentStatus::default()
    };
    for set in sets {
        let set_status = set.set.status.clone().unwrap_or_default();
        status.replicas += set_status.replicas;
        status.ready_replicas += set_status.ready_replicas;
        status.available_replicas += set_status.available_replicas;
        if set.is_current {
            status.updated_replicas = set_status.replicas;
            if input.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS {
                status.revision = u32::try_from(set.revision).unwrap_or(u32::MAX);
            }
        }
    }
    let desired = spec.replicas.unwrap_or(1).max(status.replicas);
    status.unavailable_replicas = desired.saturating_sub(status.available_replicas);
    status
}

fn set_available(input: PlanInput<'_>, spec: &DeploymentSpec, status: &mut DeploymentStatus) {
    let replicas = spec.replicas.unwrap_or(1);
    let min_available = replicas - Rollout::from_spec(spec).unavailable().min(replicas);
    let desired = if status.available_replicas >= min_available {
        DesiredCondition {
            r#type: AVAILABLE,
            status: "True",
            reason: "MinimumReplicasAvailable",
            message: "enough pods are available",
        }
    } else {
        DesiredCondition {
            r#type: AVAILABLE,
            status: "False",
            reason: "MinimumReplicasUnavailable",
            message: "too few pods are available",
        }
    };
    conditions::set(&mut status.conditions, desired, status.observed_generation, input.now_ms);
}

fn set_progressing(
    input: PlanInput<'_>,
    spec: &DeploymentSpec,
    sets: &[OwnedSet<'_>],
    before: &DeploymentStatus,
    status: &mut DeploymentStatus,
    plan: &mut Plan,
) {
    let last = before.conditions.iter().find(|condition| condition.r#type == PROGRESSING);
    let was_paused = last.is_some_and(|last| last.reason == "DeploymentPaused");
    let is_new = before.observed_generation != status.observed_generation || last.is_none();
    let progressed = is_new || was_paused || has_progressed(before, status);
    if progressed && !spec.paused {
        status.last_progress_time = Some(timestamp(input.now_ms));
    }
    let deadline_ms = u64::from(spec.progress_deadline_seconds.unwrap_or(600)) * 1_000;
    let since_ms = status.last_progress_time.as_ref().map_or(input.now_ms, millis);
    let deadline_at_ms = since_ms + deadline_ms;
    let is_done = is_complete(spec.replicas.unwrap_or(1), sets);
    let was_complete = !is_new && last.is_some_and(|last| last.reason == COMPLETE_REASON);
    let (condition, reason, message) = if spec.paused {
        ("Unknown", "DeploymentPaused", "the deployment is paused".to_owned())
    } else if is_done || was_complete {
        ("True", COMPLETE_REASON, "every pod has the current template".to_owned())
    } else if deadline_at_ms <= input.now_ms {
        let message =
            format!("the rollout has made no progress for {} seconds", deadline_ms / 1_000);
        ("False", "ProgressDeadlineExceeded", message)
    } else {
        plan.requeue_at(Some(deadline_at_ms));
        ("True", "ReplicaSetUpdated", "pods are being replaced".to_owned())
    };
    let desired =
        DesiredCondition { r#type: PROGRESSING, status: condition, reason, message: &message };
    conditions::set(&mut status.conditions, desired, status.observed_generation, input.now_ms);
}

/// Returns whether there are more new pods, fewer old ones, or more ready or available ones.
fn has_progressed(before: &DeploymentStatus, after: &DeploymentStatus) -> bool {
    let old = |status: &DeploymentStatus| status.replicas.saturating_sub(status.updated_replicas);
    after.updated_replicas > before.updated_replicas
        || old(after) < old(before)
        || after.ready_replicas > before.ready_replicas
        || after.available_replicas > before.available_replicas
}

/// Reports a failure to create pods or their ReplicaSet.
fn set_replica_failure(input: PlanInput<'_>, sets: &[OwnedSet<'_>], status: &mut DeploymentStatus) {
    let set_conditions =
        sets.iter().rev().flat_map(|set| &set.set.status).flat_map(|set| &set.conditions);
    let failure = set_conditions.clone().find(|condition| condition.r#type == REPLICA_FAILURE);
    let failure = failure.map(|failure| (&*failure.reason, &failure.message));
    match failure.or(input.rejected.map(|rejection| (rejection.reason, &rejection.message))) {
        Some((reason, message)) => {
            let desired =
                DesiredCondition { r#type: REPLICA_FAILURE, status: "True", reason, message };
            conditions::set(
                &mut status.conditions,
                desired,
                status.observed_generation,
                input.now_ms,
            );
        }
        None => status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE),
    }
}
