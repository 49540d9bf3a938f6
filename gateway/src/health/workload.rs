//! The health of workloads and pools. Pure.

use boss_client::rollout::{
    is_paused,
    progress::{Progress, rollout_progress},
};
use boss_kubernetes::columns::workload::conditions;
use boss_proto::v1::{self, object::Body};

use super::{Health, Tone, condition};

/// Returns `None` for any other kind.
pub(super) fn health(object: &v1::Object) -> Option<Health> {
    let body = object.body.as_ref()?;
    for (name, tone, label) in [
        ("Complete", Tone::Idle, "Complete"),
        ("Failed", Tone::Bad, "Failed"),
        ("ReplicaFailure", Tone::Bad, "Degraded"),
    ] {
        if let Some(found) = condition(conditions(body), name, "True") {
            let cause = if found.message.is_empty() { &found.reason } else { &found.message };
            let health = Health::new(tone, label);
            return Some(if tone == Tone::Bad { health.because(cause) } else { health });
        }
    }
    Some(match rollout_progress(object) {
        Some(Progress::Stuck(cause)) => Health::new(Tone::Bad, "Degraded").because(&cause),
        _ if is_paused(object) => Health::new(Tone::Idle, "Paused"),
        Some(Progress::Waiting(cause)) => Health::new(Tone::Busy, "Progressing").because(&cause),
        Some(Progress::Done) | None => {
            let (tone, label) = steady_state(body)?;
            Health::new(tone, label)
        }
    })
}

/// Returns the state of a workload that has not failed and has no rollout in progress.
fn steady_state(body: &Body) -> Option<(Tone, &'static str)> {
    let ready = (Tone::Ok, "Ready");
    let scaled = |replicas: Option<u32>| {
        if replicas == Some(0) { (Tone::Idle, "Scaled to 0") } else { ready }
    };
    Some(match body {
        Body::Job(job) if job.spec.as_ref()?.suspend => (Tone::Idle, "Suspended"),
        Body::Job(_) => (Tone::Ok, "Running"),
        Body::CronJob(job) if job.spec.as_ref()?.suspend => (Tone::Idle, "Suspended"),
        Body::CronJob(_) => (Tone::Ok, "Scheduled"),
        Body::Deployment(deployment) => scaled(deployment.spec.as_ref()?.replicas),
        Body::StatefulSet(set) => scaled(set.spec.as_ref()?.replicas),
        Body::ReplicaSet(set) => {
            let desired = set.spec.as_ref()?.replicas;
            let available = set.status.as_ref().map_or(0, |status| status.available_replicas);
            if available < desired.unwrap_or(1) {
                (Tone::Busy, "Progressing")
            } else {
                scaled(desired)
            }
        }
        Body::DaemonSet(set) => {
            let has_nodes =
                set.status.as_ref().is_some_and(|status| status.desired_number_scheduled > 0);
            if has_nodes { ready } else { (Tone::Idle, "No nodes") }
        }
        Body::SandboxPool(pool) => {
            let is_filling =
                pool.status.as_ref().is_none_or(|status| status.ready < status.desired);
            if is_filling { (Tone::Busy, "Filling") } else { ready }
        }
        _ => return None,
    })
}
