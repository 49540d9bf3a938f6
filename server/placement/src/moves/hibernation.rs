//! Computes the next step for a pod that is not moving: hibernating it while it is idle, undoing a
//! hibernation that has failed, and storing it in the bucket. Pure.

use boss_proto::{
    hibernation::{self, Location, MovePhase},
    inodes::{self, Cause},
    intent::{PodPhase, Reason, RunState},
    kind::Kind,
    lifetime::{self, Suspension},
    object::Resource,
    pod_restart, queue, snapshots,
    storage_snapshots::{Location as SnapshotLocation, is_bucket_failure},
    v1::{Pod, PodMove, PodSnapshot, QueueRequest, Service},
};
use boss_raft_state::{ApplyVersion, Record, View};
use boss_server_controller::Write;
use boss_server_objects::{moves::is_hibernation_supported, uses};

use super::{
    RETRY_MS,
    copies::{self, Copies, Progress, UPLOAD_RETRY_MS},
    plan::{self, MoveStep, Note, with_run_state},
};

/// The shortest delay before an idle pod is considered again, if it could not be hibernated.
const IDLE_RETRY_MS: u64 = 300_000;
/// The limit for a node's message in the status.
const MESSAGE_CHARS_MAX: usize = 1_024;

pub(super) fn next_step(
    view: &View,
    record: &Record,
    idle_since_ms: u64,
    now_ms: u64,
) -> Option<MoveStep> {
    let pod = record.pod().filter(|pod| PodPhase::of(pod) == PodPhase::Running)?;
    if let Some(message) = hibernation::checkpoint_failure(pod) {
        let note = Note::warning(
            Reason::CheckpointFailed.as_str(),
            format!("the pod was not hibernated, and keeps its processes: {message}"),
        );
        return Some(MoveStep::Update(Box::new(reverted(pod, message)), Some(note)));
    }
    if hibernation::is_hibernated(pod) && Location::of(pod) == Location::Bucket {
        return upload(view, record, now_ms);
    }
    let after_ms = u64::from(pod.spec.as_ref()?.idle.as_ref()?.hibernate_after_seconds) * 1_000;
    let is_idle = lifetime::suspension(pod) == Some(Suspension::Idle)
        && hibernation::run_state(pod) == Some(RunState::Running);
    if after_ms == 0 || !is_idle {
        return None;
    }
    let has_failed = hibernation::failure(pod).is_some();
    let at_ms = idle_since_ms + if has_failed { after_ms.max(IDLE_RETRY_MS) } else { after_ms };
    if at_ms > now_ms {
        return Some(MoveStep::Wait(at_ms));
    }
    if !is_hibernation_supported(view, record) || is_reached_by_address(view, record) {
        return Some(MoveStep::Wait(now_ms + IDLE_RETRY_MS));
    }
    let note = Note::normal(
        "Hibernating",
        "the pod is idle: any command, file operation or proxied request wakes it".to_owned(),
    );
    Some(MoveStep::Update(Box::new(hibernated_for(pod, Cause::Idle)), Some(note)))
}

/// Returns the pod, hibernated without a request by its owner.
pub(super) fn hibernated_for(pod: &Pod, cause: Cause) -> Pod {
    let mut pod = with_run_state(pod, RunState::Hibernated);
    inodes::mark_automatic(&mut pod, cause);
    pod
}

/// Returns the pod, hibernated to make room. If it was at work, it is queued to resume by itself.
pub(super) fn evicted(view: &View, pod: &Pod, timeout_seconds: u32) -> Pod {
    let mut evicted = hibernated_for(pod, Cause::Eviction);
    if hibernation::run_state(pod) == Some(RunState::Running)
        && lifetime::suspension(pod).is_none()
        && view.apply_version() >= ApplyVersion::WITH_QUEUES
    {
        let request = QueueRequest { resume: true, timeout_seconds, ..QueueRequest::default() };
        evicted.spec.get_or_insert_default().queue = Some(request);
    }
    evicted
}

/// Returns the pod in the run state that it had before its node failed to hibernate it.
pub(super) fn reverted(pod: &Pod, message: &str) -> Pod {
    let before = hibernation::transition(pod).map_or(RunState::Running, |(_, before)| before);
    with_failure(with_run_state(pod, before), message)
}

fn with_failure(mut pod: Pod, message: &str) -> Pod {
    let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
    hibernation::update_progress(&mut pod, |progress| progress.failure = message);
    pod
}

/// Stores a hibernated pod in the bucket, and then replaces it with a pod that has no node.
fn upload(view: &View, record: &Record, now_ms: u64) -> Option<MoveStep> {
    let pod = record.pod()?;
    if let Some(owner) = pod_restart::workload(pod) {
        return report_upload_failure(
            pod,
            &format!("it belongs to {} {}: use the location Node", owner.kind, owner.name),
        );
    }
    if let Some(problem) = inodes::automatic_cause(pod).and(inodes::obstacle(pod)) {
        return report_upload_failure(pod, &problem);
    }
    let progress = PodMove {
        id: copies::upload_id(pod),
        phase: MovePhase::Succeeded.to_string(),
        source_node: pod.spec.as_ref()?.node_name.clone(),
        run_state: RunState::Hibernated.to_string(),
        ..PodMove::default()
    };
    let copies = Copies::last(view, record, &progress);
    let retry = MoveStep::Wait(now_ms + UPLOAD_RETRY_MS);
    Some(match copies.progress(view, now_ms) {
        Progress::Missing(snapshots) => MoveStep::Create(snapshots),
        Progress::Pending => retry,
        Progress::Failed(problem) => report_upload_failure(pod, &problem).unwrap_or(retry),
        Progress::Ready => {
            let mut images = pod.spec.iter().flat_map(snapshots::used_by);
            match images.find_map(|name| upload_image(view, record, name, now_ms).transpose()) {
                Some(Ok(step)) => return Some(step),
                Some(Err(problem)) => return report_upload_failure(pod, &problem).or(Some(retry)),
                None => {}
            }
            let message =
                format!("the pod has left node {}, and wakes on any node", progress.source_node);
            let note = match plan::inode_warning(pod) {
                Some(warning) => Note::warning("StoredInBucket", format!("{message}; {warning}")),
                None => Note::normal("StoredInBucket", message),
            };
            plan::replace(pod, &copies, progress, Some(note))
        }
    })
}

/// Returns the next step that stores a PodSnapshot of the pod in the bucket, or `None` if it is there.
/// The pod's own files are only a layer on top of it.
fn upload_image(
    view: &View,
    pod: &Record,
    name: &str,
    now_ms: u64,
) -> Result<Option<MoveStep>, String> {
    let (record, snapshot) = uses::base_snapshot(view, pod, name)
        .and_then(|record| Some((record, PodSnapshot::from_object(&record.object)?)))
        .ok_or_else(|| format!("snapshot {name}, which it started from, was deleted or is newer than the pod: use the location Node"))?;
    if let Some(problem) = snapshots::obstacle(snapshot) {
        return Err(problem);
    }
    let mut snapshot = snapshot.clone();
    let status = snapshot.status.get_or_insert_default();
    let location = &mut snapshot.spec.get_or_insert_default().location;
    match location.parse() {
        _ if status.in_bucket => Ok(None),
        Ok(SnapshotLocation::Bucket) if is_bucket_failure(&status.reason) => {
            Err(format!("cannot upload snapshot {name}: {}", status.message))
        }
        Ok(SnapshotLocation::Bucket) => Ok(Some(MoveStep::Wait(now_ms + RETRY_MS))),
        Ok(SnapshotLocation::Peers) => Err(format!(
            "it started from snapshot {name}, whose location is Peers: change that to Bucket"
        )),
        Err(_unset) => {
            *location = SnapshotLocation::Bucket.to_string();
            Ok(Some(MoveStep::UpdateImage(Box::new(Write::update(record, snapshot)))))
        }
    }
}

/// Records why a hibernated pod stays on its node, unless the pod says so already.
pub(super) fn report_upload_failure(pod: &Pod, problem: &str) -> Option<MoveStep> {
    let reported = with_failure(pod.clone(), problem);
    let note =
        Note::warning("UploadFailed", format!("the pod stays hibernated on its node: {problem}"));
    (hibernation::is_hibernated(pod) && reported != *pod)
        .then(|| MoveStep::Update(Box::new(reported), Some(note)))
}

/// Whether others connect to the pod's address. Their packets wake a suspended pod, but a hibernated
/// one has no address.
pub(super) fn is_reached_by_address(view: &View, record: &Record) -> bool {
    let Some(summary) = record.pod_summary() else { return false };
    let containers =
        record.pod().into_iter().flat_map(|pod| &pod.spec).flat_map(|spec| &spec.containers);
    let mut selectors = view
        .list(Kind::Service, Some(record.key.namespace.as_str()))
        .filter_map(|service| Service::from_object(&service.object)?.spec.as_ref())
        .map(|spec| &spec.selector);
    summary.has_network_groups
        || containers.flat_map(|container| &container.ports).any(|port| port.host_port > 0)
        || selectors.any(|selector| !selector.is_empty() && summary.labels.includes_all(selector))
}

/// Returns the write that hibernates a victim of preemption, or `None` if it must be deleted.
pub(crate) fn hibernate_victim(view: &View, victim: &Record) -> Option<Write> {
    let record = view.get(&victim.key).filter(|record| record.uid() == victim.uid())?;
    let pod = record.pod()?;
    let is_allowed = pod.spec.as_ref()?.hibernation.as_ref()?.on_preemption;
    // A pod that has released its CPU and memory is a victim because of its storage.
    let is_running = PodPhase::of(pod) == PodPhase::Running
        && hibernation::run_state(pod) != Some(RunState::Stopped)
        && !hibernation::frees_resources(pod);
    let has_failed = hibernation::failure(pod).is_some();
    (is_allowed && is_running && !has_failed && is_hibernation_supported(view, record))
        .then(|| Write::update(record, evicted(view, pod, queue::DRAIN_TIMEOUT_SECONDS)))
}
