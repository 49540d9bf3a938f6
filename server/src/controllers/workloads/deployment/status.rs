//! What is said of a deployment: how far it is, whether enough of it works, whether it still comes further. Pure.

use boss_proto::v1::{Deployment, DeploymentSpec, DeploymentStatus};
use boss_raft::ApplyVersion;

use super::{Generation, rollout::Rollout};
use crate::controllers::{
    conditions::{self, Said, timestamp},
    workloads::{
        plan::{Plan, Seen},
        pods::millis,
        replica_set::REPLICA_FAILURE,
    },
};

const AVAILABLE: &str = "Available";
const PROGRESSING: &str = "Progressing";
/// The reason of a rollout that came to its end: no deadline counts until the next one.
const DONE: &str = "NewReplicaSetAvailable";

/// Whether every pod is of the current template and available, and no other is left.
pub(super) fn is_complete(wanted: u32, sets: &[Generation<'_>]) -> bool {
    let has = |set: &Generation<'_>| {
        let status = set.set.status.clone().unwrap_or_default();
        let is_observed = status.observed_generation == set.record.metadata().generation;
        let expected = if set.is_current { wanted } else { 0 };
        is_observed
            && set.spec.replicas.unwrap_or(1) == expected
            && status.replicas == expected
            && status.available_replicas == expected
    };
    sets.iter().any(|set| set.is_current) && sets.iter().all(has)
}

/// The status as it should stand.
pub(super) fn of(
    seen: Seen<'_>,
    deployment: &Deployment,
    spec: &DeploymentSpec,
    sets: &[Generation<'_>],
    plan: &mut Plan,
) -> DeploymentStatus {
    let before = deployment.status.clone().unwrap_or_default();
    let mut status = counted(seen, spec, sets);
    status.conditions.clone_from(&before.conditions);
    status.last_progress_time = before.last_progress_time;
    say_available(seen, spec, &mut status);
    say_progressing(seen, spec, sets, &before, &mut status, plan);
    say_failure(seen, sets, &mut status);
    status
}

fn counted(seen: Seen<'_>, spec: &DeploymentSpec, sets: &[Generation<'_>]) -> DeploymentStatus {
    let mut status = DeploymentStatus {
        observed_generation: seen.record.metadata().generation,
        ..DeploymentStatus::default()
    };
    for set in sets {
        let of_set = set.set.status.clone().unwrap_or_default();
        status.replicas += of_set.replicas;
        status.ready_replicas += of_set.ready_replicas;
        status.available_replicas += of_set.available_replicas;
        if set.is_current {
            status.updated_replicas = of_set.replicas;
            if seen.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS {
                status.revision = u32::try_from(set.revision).unwrap_or(u32::MAX);
            }
        }
    }
    let wanted = spec.replicas.unwrap_or(1).max(status.replicas);
    status.unavailable_replicas = wanted.saturating_sub(status.available_replicas);
    status
}

fn say_available(seen: Seen<'_>, spec: &DeploymentSpec, status: &mut DeploymentStatus) {
    let wanted = spec.replicas.unwrap_or(1);
    let least = wanted - Rollout::of(spec).unavailable().min(wanted);
    let said = if status.available_replicas >= least {
        Said {
            r#type: AVAILABLE,
            status: "True",
            reason: "MinimumReplicasAvailable",
            message: "enough pods are available",
        }
    } else {
        Said {
            r#type: AVAILABLE,
            status: "False",
            reason: "MinimumReplicasUnavailable",
            message: "too few pods are available",
        }
    };
    conditions::set(&mut status.conditions, said, status.observed_generation, seen.now_ms);
}

fn say_progressing(
    seen: Seen<'_>,
    spec: &DeploymentSpec,
    sets: &[Generation<'_>],
    before: &DeploymentStatus,
    status: &mut DeploymentStatus,
    plan: &mut Plan,
) {
    let last = before.conditions.iter().find(|condition| condition.r#type == PROGRESSING);
    let was_paused = last.is_some_and(|last| last.reason == "DeploymentPaused");
    let is_new = before.observed_generation != status.observed_generation || last.is_none();
    let came_further = is_new || was_paused || has_moved(before, status);
    if came_further && !spec.paused {
        status.last_progress_time = Some(timestamp(seen.now_ms));
    }
    let deadline_ms = u64::from(spec.progress_deadline_seconds.unwrap_or(600)) * 1_000;
    let since_ms = status.last_progress_time.as_ref().map_or(seen.now_ms, millis);
    let late_at = since_ms + deadline_ms;
    let is_done = is_complete(spec.replicas.unwrap_or(1), sets);
    let stays_done = !is_new && last.is_some_and(|last| last.reason == DONE);
    let (condition, reason, message) = match () {
        () if spec.paused => ("Unknown", "DeploymentPaused", "the deployment is paused".to_owned()),
        () if is_done || stays_done => {
            ("True", DONE, "every pod has the current template".to_owned())
        }
        () if late_at <= seen.now_ms => {
            let message = format!("nothing has come further for {} seconds", deadline_ms / 1_000);
            ("False", "ProgressDeadlineExceeded", message)
        }
        () => {
            plan.look_again(Some(late_at));
            ("True", "ReplicaSetUpdated", "pods are being replaced".to_owned())
        }
    };
    let said = Said { r#type: PROGRESSING, status: condition, reason, message: &message };
    conditions::set(&mut status.conditions, said, status.observed_generation, seen.now_ms);
}

/// More of the new, fewer of the old, or more that works.
fn has_moved(before: &DeploymentStatus, now: &DeploymentStatus) -> bool {
    let old = |status: &DeploymentStatus| status.replicas.saturating_sub(status.updated_replicas);
    now.updated_replicas > before.updated_replicas
        || old(now) < old(before)
        || now.ready_replicas > before.ready_replicas
        || now.available_replicas > before.available_replicas
}

/// What keeps pods, or the set for them, from being made.
fn say_failure(seen: Seen<'_>, sets: &[Generation<'_>], status: &mut DeploymentStatus) {
    let of_sets = sets.iter().rev().flat_map(|set| &set.set.status).flat_map(|set| &set.conditions);
    let failure = of_sets.clone().find(|condition| condition.r#type == REPLICA_FAILURE);
    let message = failure.map(|failure| &failure.message);
    let message = message.or(seen.refused.map(|refused| &refused.message));
    match message {
        Some(message) => {
            let said =
                Said { r#type: REPLICA_FAILURE, status: "True", reason: "FailedCreate", message };
            conditions::set(&mut status.conditions, said, status.observed_generation, seen.now_ms);
        }
        None => status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE),
    }
}
