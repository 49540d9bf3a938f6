//! Validates a pod's request to wait in the queue, and the queue settings of a namespace.

use boss_proto::{
    labels,
    queue::{self, GROUP_SIZE, GUARANTEED, Guarantee, WEIGHT, Weight},
    v1::{Namespace, Object, Pod, object::Body},
};
use boss_raft_state::ApplyVersion;

use super::Report;

/// Removes a request that older servers would not understand. E2B's API asks to wait by default,
/// and must keep creating sandboxes during an upgrade.
pub(super) fn drop_if_unsupported(version: ApplyVersion, object: &mut Object) {
    if let Some(Body::Pod(pod)) = &mut object.body
        && let Some(spec) = &mut pod.spec
        && version < ApplyVersion::WITH_QUEUES
    {
        spec.queue = None;
    }
}

/// Validates the request. A queued pod keeps its own, so that an update does not start its lifetime.
pub(super) fn prepare(stored: Option<&Pod>, pod: &mut Pod, report: &mut Report) {
    let Some(spec) = &mut pod.spec else { return };
    if let Some(before) = stored.and_then(queue::request).filter(|request| !request.resume) {
        spec.queue = Some(before.clone());
    } else if stored.is_some() {
        spec.queue.take_if(|request| !request.resume);
    }
    let Some(request) = &mut spec.queue else { return };
    // The pod may be placed before apply sets this time.
    request.created_at.take_if(|_| stored.is_none());
    if request.resume && stored.is_none() {
        report.add("spec.queue.resume", "can only be set on an existing pod", "remove the field");
    }
    let size = pod.metadata.as_ref().and_then(|metadata| metadata.labels.get(GROUP_SIZE));
    if stored.is_none() && size.is_some_and(|size| size.parse::<usize>().is_err()) {
        let field = format!("metadata.labels[{GROUP_SIZE:?}]");
        report.add(field, "is not a whole number", "use the number of pods in the group");
    }
    if !request.lease_name.is_empty() {
        report.check("spec.queue.leaseName", labels::check_dns_name(&request.lease_name));
    }
}

pub(super) fn check_namespace(namespace: &Namespace, report: &mut Report) {
    let annotation = |key: &str| namespace.metadata.as_ref()?.annotations.get(key);
    let weight = annotation(WEIGHT).and_then(|text| text.parse::<Weight>().err());
    let guarantee = annotation(GUARANTEED).and_then(|text| text.parse::<Guarantee>().err());
    for (key, problem, hint) in [
        (WEIGHT, weight, "use a value such as 2"),
        (GUARANTEED, guarantee, "use a value such as cpu=8,memory=16Gi"),
    ] {
        if let Some(problem) = problem {
            report.add(format!("metadata.annotations[{key:?}]"), problem, hint);
        }
    }
}
