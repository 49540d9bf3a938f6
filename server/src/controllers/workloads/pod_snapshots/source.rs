//! Registry queries for snapshots: the source pod, the namespace's quota, and the pods that use a
//! snapshot. Pure.

use boss_proto::{
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    quantity::Bytes,
    references,
    snapshots::{self, Phase},
    v1::{self, PodSnapshotStatus},
};
use boss_raft::state::{View, quota::QuotaResource};
use prost::Message;

use super::copies::set_phase;
use crate::controllers::workloads::job::finished_condition;

/// The size limit of a snapshot's content description. It leaves room in the object for metadata
/// and node lists.
const CONTENT_BYTES_MAX: usize = 64 * 1024;

/// The state of a snapshot's source pod.
pub(super) enum Source<'a> {
    Deleted,
    NotStarted,
    OnNode(String, &'a v1::Pod),
}

pub(super) fn find<'a>(view: &'a View, namespace: &str, spec: &v1::PodSnapshotSpec) -> Source<'a> {
    let record = view.get(&Key::new(Kind::Pod, namespace, &*spec.pod_name));
    let record =
        record.filter(|record| record.metadata().uid == spec.pod_uid && !record.is_terminating());
    let Some((record, pod)) = record.and_then(|record| Some((record, record.pod()?))) else {
        return Source::Deleted;
    };
    let has_files = pod.status.as_ref().is_some_and(|status| {
        let mut states =
            status.container_statuses.iter().filter_map(|container| container.state.as_ref());
        PodPhase::of(pod) != PodPhase::Pending
            || status.reason == "Stopped"
            || states.any(|state| state.terminated.is_some())
    });
    match record.bound_to() {
        Some(node) if has_files => Source::OnNode(node.to_string(), pod),
        Some(_) | None => Source::NotStarted,
    }
}

pub(super) fn container<'a>(pod: &'a v1::Pod, name: &str) -> Option<&'a v1::Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| container.name == name)
}

/// The container with the user and the group that it inherits from its pod.
pub(super) fn container_with_user(pod: &v1::Pod, name: &str) -> Option<v1::Container> {
    let mut container = container(pod, name)?.clone();
    if let Some(pod_context) = &pod.spec.as_ref()?.security_context {
        let context = container.security_context.get_or_insert_default();
        if context.run_as_user_name.is_empty() {
            context.run_as_user = context.run_as_user.or(pod_context.run_as_user);
        }
        context.run_as_group = context.run_as_group.or(pod_context.run_as_group);
    }
    Some(container)
}

/// Returns the remaining `snapshots.storage` quota, if the namespace has one.
pub(crate) fn quota_left(view: &View, namespace: &str) -> Option<u64> {
    let resource = QuotaResource::SnapshotStorage;
    let limits = view.list(Kind::ResourceQuota, Some(namespace)).filter_map(|record| {
        let spec = v1::ResourceQuota::from_object(&record.object)?.spec.as_ref()?;
        resource.amount(spec.hard.get(&resource.to_string())?).ok()
    });
    let used = u64::try_from(view.quota_usage(namespace, resource)).unwrap_or(u64::MAX);
    Some(limits.min()?.saturating_sub(used))
}

/// Returns the status of a snapshot that `node` has captured. Checks its size against the remaining
/// quota and deducts it, because other snapshots may have been captured in the meantime.
pub(crate) fn captured_status(
    mut status: PodSnapshotStatus,
    node: &str,
    content: &v1::ImageContent,
    quota_left: &mut Option<u64>,
) -> PodSnapshotStatus {
    let bytes = snapshots::own_bytes(content);
    if content.encoded_len() > CONTENT_BYTES_MAX {
        let message = "the snapshot's command, variables and labels are too large: move variables to a ConfigMap";
        set_phase(&mut status, Phase::Failed, "TooLarge", message.to_owned());
    } else if quota_left.is_some_and(|left| bytes > left) {
        let message = "the snapshot exceeds the quota snapshots.storage: delete other snapshots, or raise the quota";
        set_phase(&mut status, Phase::Failed, "QuotaExceeded", message.to_owned());
    } else {
        *quota_left = quota_left.map(|left| left - bytes);
        set_phase(&mut status, Phase::Captured, "", String::new());
        status.size = Bytes(bytes).to_string();
        status.nodes = vec![node.to_owned()];
        status.content = Some(content.clone());
    }
    status
}

/// Returns the sorted names of the snapshots that the namespace's pods and pod templates refer to.
/// Terminated pods without a controller are included, because they can still be started or
/// recreated.
pub(super) fn snapshots_in_use<'a>(view: &'a View, namespace: &str) -> Vec<&'a str> {
    let pods = view.list(Kind::Pod, Some(namespace)).filter(|record| {
        record.is_pod_matching(|pod| {
            pod.uses_snapshot && !(pod.phase.is_terminal() && pod.controller.is_some())
        })
    });
    let kinds = Kind::ALL.into_iter().filter(|kind| kind.template_path().next().is_some());
    let workloads = kinds.flat_map(|kind| view.list(kind, Some(namespace))).filter(|record| {
        v1::Job::from_object(&record.object)
            .is_none_or(|job| finished_condition(job.status.as_ref()).is_none())
    });
    let specs = pods.chain(workloads).filter_map(|record| references::spec_of(&record.object));
    let mut names: Vec<_> = specs.flat_map(snapshots::used_by).collect();
    names.extend(crate::builds::retained_snapshots(view, namespace));
    names.sort_unstable();
    names
}
