//! Decides whether a pod can move to another node, and whether its move has ended.

use boss_proto::{
    hibernation,
    intent::{PodPhase, RunState, SandboxState},
    pod_restart, references,
    v1::{Pod, PodMove},
};
use boss_raft_state::{Record, View};

use crate::{
    nodes::{find_node, is_ready},
    pods::NATIVE_PROVIDER,
};

/// Explains why the pod cannot move.
pub fn obstacle(view: &View, record: &Record, progress: &PodMove) -> Option<String> {
    let pod = record.pod()?;
    let spec = pod.spec.as_ref()?;
    if let Some(owner) = pod_restart::workload(pod) {
        return Some(format!(
            "it belongs to {} {}: evict it, and its workload replaces it",
            owner.kind, owner.name
        ));
    }
    if hibernation::is_in_bucket(pod) {
        return Some("it is stored in the bucket, and wakes on any node: resume it".to_owned());
    }
    if let Some(problem) = unready_node(view, progress) {
        return Some(problem);
    }
    let is_running = PodPhase::of(pod) == PodPhase::Running
        && hibernation::run_state(pod) != Some(RunState::Stopped);
    if PodPhase::of(pod).is_terminal() {
        return Some("it has exited: start it first, or take a snapshot of its files".to_owned());
    }
    if !is_running && !is_stopped(pod) {
        return Some("it is starting or stopping: wait until it runs or has stopped".to_owned());
    }
    if progress.target_node == spec.node_name {
        return Some(format!("it is on node {} already: choose another one", spec.node_name));
    }
    if let Some(owner) = boss_proto::shared_network::owner(spec) {
        return Some(format!("it uses the network of pod {}: recreate both", owner.name));
    }
    if let Some(obstacle) = crate::pods::shared_network_obstacle(view, record) {
        return Some(format!("{obstacle}: remove that pod first"));
    }
    if let Some(obstacle) = hibernation::obstacle(spec).filter(|_| is_running) {
        return Some(format!("{obstacle}: recreate it on the other node"));
    }
    let is_container = record.pod_summary().is_some_and(|pod| &*pod.provider == NATIVE_PROVIDER);
    let needs_checkpoints = is_running || !is_container || spec.containers.len() > 1;
    if needs_checkpoints && !can_hibernate(view, record) {
        return Some(format!(
            "its provider lacks the feature hibernate: run bossctl doctor on node {}",
            spec.node_name
        ));
    }
    if let Some(problem) = deleted_image(view, record) {
        return Some(problem);
    }
    if let Some(volume) = spec.volumes.iter().find(|volume| volume.host_path.is_some()) {
        return Some(format!(
            "its hostPath volume {} is a bind mount of its node: use a PersistentVolumeClaim",
            volume.name
        ));
    }
    references::claims(spec).into_iter().find_map(|name| {
        let other = view
            .pods_using(view.claim(&record.key.namespace, name)?)
            .find(|other| other.key != record.key)?;
        Some(format!(
            "pod {} also uses its PersistentVolumeClaim {name}: delete that pod first",
            other.key.name
        ))
    })
}

/// Explains that the source or the target of a move is missing or not Ready.
pub fn unready_node(view: &View, progress: &PodMove) -> Option<String> {
    let mut names =
        [&progress.source_node, &progress.target_node].into_iter().filter(|name| !name.is_empty());
    let name = names.find(|name| !find_node(view, name).is_some_and(is_ready))?;
    Some(format!("node {name} does not exist or is not Ready: see `bossctl get nodes`"))
}

/// Whether the pod's node has reported it as stopped.
pub fn is_stopped(pod: &Pod) -> bool {
    hibernation::run_state(pod) == Some(RunState::Stopped)
        && PodPhase::of(pod) == PodPhase::Pending
        && pod.status.iter().any(|status| status.reason == RunState::Stopped.as_str())
}

/// Whether the pod's provider declares the feature `hibernate`.
pub fn can_hibernate(view: &View, record: &Record) -> bool {
    let check = || {
        let summary = record.pod_summary()?;
        let status = find_node(view, summary.node.as_ref()?.as_str())?.status.as_ref()?;
        let providers = &status.runtime_capabilities.as_ref()?.providers;
        let provider = providers.iter().find(|provider| *provider.name == *summary.provider)?;
        Some(hibernation::required_feature(record.pod()?).is_offered_by(provider))
    };
    check() == Some(true)
}

/// Whether neither the pod, nor its node, nor another pod prevents its hibernation.
pub fn is_hibernation_supported(view: &View, record: &Record) -> bool {
    let spec = record.pod().and_then(|pod| pod.spec.as_ref());
    spec.is_some_and(|spec| hibernation::obstacle(spec).is_none())
        && can_hibernate(view, record)
        && crate::pods::shared_network_obstacle(view, record).is_none()
}

/// Explains that only the pod's node still has the snapshot that its files are on top of.
pub fn deleted_image(view: &View, record: &Record) -> Option<String> {
    let mut names = boss_proto::snapshots::used_by(record.pod()?.spec.as_ref()?);
    let name = names.find(|name| crate::uses::base_snapshot(view, record, name).is_none())?;
    Some(format!(
        "snapshot {name}, which it started from, was deleted: take a snapshot of the pod, and restore that first"
    ))
}

/// The annotation that names the pod for which the controller has created a snapshot.
pub const FOR_POD: &str = "boss.dev/for-pod";

/// Whether a successor's node has restored the snapshot to its own disk.
pub fn has_own_copy(pod: &Pod) -> bool {
    let is_reported = pod.status.as_ref().is_some_and(|status| status.observed_generation > 0);
    let states = [SandboxState::Running, SandboxState::Suspended, SandboxState::Hibernated];
    let has_exited =
        PodPhase::of(pod).is_terminal() && hibernation::has_state(pod, SandboxState::Exited);
    let has_moved_stopped = is_stopped(pod)
        && hibernation::last_move(pod)
            .is_some_and(|progress| progress.run_state == RunState::Stopped.as_str());
    is_reported
        && (has_exited
            || has_moved_stopped
            || states.into_iter().any(|state| hibernation::has_state(pod, state)))
}

/// The number of other nodes that are tried for one checkpoint. Each attempt copies it.
const FALLBACKS_MAX: usize = 3;

/// Whether the pod's checkpoint is one that a predecessor has written.
pub fn has_inherited_checkpoint(pod: &Pod) -> bool {
    hibernation::restored_from(pod).is_some()
        && hibernation::last_move(pod).is_some()
        && pod.status.iter().all(|status| status.runtime_ready_at.is_none())
}

/// Whether the pod has come from the bucket, its node cannot restore it, and another one may be
/// tried. None of its processes has run since.
pub fn needs_another_node(pod: &Pod) -> bool {
    hibernation::restore_failure(pod).is_some()
        && has_inherited_checkpoint(pod)
        && hibernation::has_state(pod, SandboxState::Hibernated)
        && hibernation::Location::of(pod) == hibernation::Location::Bucket
        && hibernation::active_move(pod).is_none()
        && hibernation::move_request(pod).is_none()
        && hibernation::progress(pod).tried_nodes.len() <= FALLBACKS_MAX
}
