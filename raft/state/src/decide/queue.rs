//! Maintains `spec.queue`. No pod has it before apply version 16, so only later rules check the version.

use boss_proto::{
    hibernation,
    intent::{PodPhase, RunState},
    kind::Kind,
    lifetime, queue,
    v1::{Object, Pod, QueueRequest, object::Body},
};

use super::{DecideResult, OperationContext, fields};
use crate::{
    outcome::{Outcome, Rejection},
    quota::{QuotaForecast, QuotaResource},
    record::Record,
    version::QUEUED_UPLOADS,
};

/// The queued and finished pods at which a namespace without the quota `count/pods` can queue no more.
const QUEUED_PODS_MAX: u128 = 50_000;

/// Queues a new pod that asks for it. Rejects one that exceeds a quota by itself.
pub(super) fn enqueue(context: &OperationContext<'_>, object: &mut Object) -> DecideResult<()> {
    let Some(Body::Pod(pod)) = &mut object.body else { return Ok(()) };
    let Some(request) = pod.spec.as_mut().and_then(|spec| spec.queue.as_mut()) else {
        inherit_resume(context, pod);
        return Ok(());
    };
    check_length(context)?;
    request.resume = false;
    request.created_at = Some(fields::timestamp(context.registry.object_time_ms()));
    queue::QUEUED.clone_into(&mut pod.status.get_or_insert_default().reason);
    QuotaForecast::with_only(context.registry, &[])
        .check_object(&context.key.namespace, object)
        .map_err(Outcome::Rejected)
}

/// A pod that leaves its node for the bucket keeps its request to resume, and so its position.
fn inherit_resume(context: &OperationContext<'_>, pod: &mut Pod) {
    let is_upload = context.registry.apply_version() >= QUEUED_UPLOADS
        && hibernation::is_in_bucket(pod)
        && hibernation::last_move(pod).is_some_and(|progress| progress.target_node.is_empty());
    let old = context.stored.filter(|_| is_upload).and_then(|stored| stored.pod());
    if let Some(request) = old.and_then(queue::request).filter(|request| request.resume) {
        pod.spec.get_or_insert_default().queue = Some(request.clone());
    }
}

fn check_length(context: &OperationContext<'_>) -> DecideResult<()> {
    let (namespace, objects) = (&context.key.namespace, QuotaResource::Objects(Kind::Pod));
    let [all, active] = [objects, QuotaResource::Pods]
        .map(|resource| context.registry.quota_usage(namespace, resource));
    let hard = active + QUEUED_PODS_MAX;
    if all < hard || context.registry.quota_limit(namespace, objects).is_some() {
        return Ok(());
    }
    Err(Outcome::Rejected(Rejection::QuotaExceeded {
        quota: "default queue length".to_owned(),
        resource: objects.to_string(),
        used: all.to_string(),
        requested: "1".to_owned(),
        hard: hard.to_string(),
    }))
}

/// Decides which request an updated pod has. That of a new pod cannot change, and reapplying its
/// manifest does not queue it again.
pub(super) fn update(context: &OperationContext<'_>, stored: &Record, object: &mut Object) {
    let (Some(old), Some(Body::Pod(pod))) = (stored.pod(), &mut object.body) else { return };
    let now_ms = context.registry.object_time_ms();
    let request = match (queue::request(old), queue::request(pod)) {
        (Some(before), _) if !before.resume => Some(before.clone()),
        (_, None) => return,
        // A new run state overrides an earlier request to resume.
        (Some(_), _) if hibernation::run_state(old) != hibernation::run_state(pod) => None,
        (before, Some(request)) if request.resume && can_resume(pod) => {
            let unchanged = before.filter(|before| *before == request);
            let created_at =
                unchanged.map_or(Some(fields::timestamp(now_ms)), |old| old.created_at);
            Some(QueueRequest { created_at, ..request.clone() })
        }
        (_, Some(_)) => None,
    };
    let spec = pod.spec.get_or_insert_default();
    spec.queue = request;
    lifetime::arm(spec, now_ms);
}

fn can_resume(pod: &Pod) -> bool {
    let is_bound = pod.spec.iter().any(|spec| !spec.node_name.is_empty());
    (is_bound || hibernation::is_in_bucket(pod))
        && !PodPhase::of(pod).is_terminal()
        && hibernation::run_state(pod) != Some(RunState::Running)
}

/// Admits a queued pod that is being bound: starts its lifetime, and checks its quotas.
pub(super) fn admit(context: &OperationContext<'_>, object: &mut Object) -> DecideResult<()> {
    let Some(Body::Pod(pod)) = &mut object.body else { return Ok(()) };
    let spec = pod.spec.get_or_insert_default();
    if spec.queue.take().is_none() {
        return Ok(());
    }
    lifetime::arm(spec, context.registry.object_time_ms());
    context.check_quota(object)
}
