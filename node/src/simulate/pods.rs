//! Computes the pod statuses that a simulated node reports: pods run immediately, Job pods succeed
//! immediately, and deleted pods are released. Pure: no I/O and no clock.

use boss_node_services::events::timestamp;
use boss_proto::{
    features::Feature,
    ids::Uid,
    intent::{
        ArtifactType, Isolation, NetworkMode, PodPhase, RunState, SandboxClass, SandboxState,
    },
    kind::Kind,
    v1::{
        Condition, ContainerRunning, ContainerState, ContainerStatus, ContainerTerminated, Pod,
        PodSpec, PodStatus, Provider,
    },
};
use boss_sandbox::SandboxId;
use pbjson_types::Timestamp;

/// The provider name that simulated nodes report.
const PROVIDER: &str = "simulated";
/// The annotation of a pod that succeeds as soon as it is running.
const EXITS: &str = "boss.dev/simulated-exit";
/// The PID reported for every container.
pub(super) const PID: u32 = 100_000;
/// The ID reported for every image, with the length of a real one.
const IMAGE_ID: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000000";

/// The next write for a pod.
pub(super) enum PodAction {
    /// The status is up to date.
    Nothing,
    /// Report this status.
    Report(Box<PodStatus>),
    /// Confirm that the deleted pod has fully terminated.
    Release,
}

/// Decides the next write from the pod's spec and status.
pub(super) fn next_action(pod: &Pod, host_ip: &str, now_us: u64) -> PodAction {
    let Some(metadata) = &pod.metadata else { return PodAction::Nothing };
    if metadata.deletion_timestamp.is_some() {
        return PodAction::Release;
    }
    let phase = desired_phase(pod);
    let (observed, attempt) =
        pod.status.as_ref().map_or((0, 0), |status| (status.observed_generation, status.attempt));
    // The servers set the conditions to Unknown while the node was unreachable.
    let mut conditions = pod.status.iter().flat_map(|status| &status.conditions);
    let is_stale =
        observed < metadata.generation || conditions.any(|condition| condition.status == "Unknown");
    if PodPhase::of(pod).is_terminal() || (PodPhase::of(pod) == phase && !is_stale) {
        return PodAction::Nothing;
    }
    let mut status = build_status(pod, phase, now_us);
    host_ip.clone_into(&mut status.host_ip);
    status.observed_generation = metadata.generation;
    status.attempt = attempt.max(1);
    status.sandbox_id = SandboxId::new(&Uid::from(&*metadata.uid), status.attempt).to_string();
    status
        .conditions
        .iter_mut()
        .for_each(|condition| condition.observed_generation = metadata.generation);
    PodAction::Report(Box::new(status))
}

/// Whether the node counts the pod as running.
pub(super) fn is_running(pod: &Pod) -> bool {
    desired_phase(pod) == PodPhase::Running && !PodPhase::of(pod).is_terminal()
}

fn desired_phase(pod: &Pod) -> PodPhase {
    let owners = pod.metadata.iter().flat_map(|metadata| &metadata.owner_references);
    let is_job_pod =
        owners.into_iter().any(|owner| owner.controller && owner.kind == Kind::Job.as_str());
    let has_exited = PodPhase::of(pod) == PodPhase::Running
        && pod.metadata.iter().any(|metadata| metadata.annotations.contains_key(EXITS));
    match pod.spec.as_ref().map(RunState::of) {
        Some(Ok(RunState::Stopped) | Err(_)) => PodPhase::Pending,
        // Nothing else would terminate the pod, so its Job would never complete.
        Some(Ok(RunState::Running)) | None if is_job_pod || has_exited => PodPhase::Succeeded,
        Some(Ok(RunState::Running | RunState::Suspended | RunState::Hibernated)) | None => {
            PodPhase::Running
        }
    }
}

fn build_status(pod: &Pod, phase: PodPhase, now_us: u64) -> PodStatus {
    let spec = pod.spec.clone().unwrap_or_default();
    let previous_start = pod.status.as_ref().and_then(|status| status.start_time);
    let now = timestamp(now_us);
    let started = previous_start.or(now);
    let is_hibernated = RunState::of(&spec) == Ok(RunState::Hibernated);
    let (state, reason) = match phase {
        PodPhase::Running if is_hibernated => (SandboxState::Hibernated, ""),
        PodPhase::Running => (SandboxState::Running, ""),
        PodPhase::Pending => (SandboxState::Exited, "Stopped"),
        _ => (SandboxState::Exited, ""),
    };
    let is_ready = state == SandboxState::Running;
    let condition = |name: &str, is_true: bool| Condition {
        r#type: name.to_owned(),
        status: if is_true { "True" } else { "False" }.to_owned(),
        last_transition_time: now,
        ..Condition::default()
    };
    PodStatus {
        phase: phase.to_string(),
        sandbox_state: state.to_string(),
        reason: reason.to_owned(),
        start_time: started,
        runtime_ready_at: started,
        images_ready_at: started,
        network_ready_at: started,
        class: SandboxClass::resolve(&spec).map(|class| class.to_string()).unwrap_or_default(),
        provider: PROVIDER.to_owned(),
        container_statuses: containers(&spec, phase, started, now),
        conditions: vec![
            condition("Initialized", true),
            condition("ContainersReady", is_ready),
            condition("Ready", is_ready),
        ],
        ..PodStatus::default()
    }
}

fn containers(
    spec: &PodSpec,
    phase: PodPhase,
    started_at: Option<Timestamp>,
    finished_at: Option<Timestamp>,
) -> Vec<ContainerStatus> {
    let is_running = phase == PodPhase::Running;
    let running = ContainerState {
        running: Some(ContainerRunning { started_at }),
        ..ContainerState::default()
    };
    let terminated = ContainerTerminated {
        reason: "Completed".to_owned(),
        started_at,
        finished_at,
        ..ContainerTerminated::default()
    };
    let terminated_state =
        ContainerState { terminated: Some(terminated), ..ContainerState::default() };
    let state = if is_running { running } else { terminated_state };
    let status = |container: &boss_proto::v1::Container| ContainerStatus {
        name: container.name.clone(),
        state: Some(state.clone()),
        ready: is_running,
        started: Some(is_running),
        pid: if is_running { PID } else { 0 },
        image: container.image.clone(),
        image_id: IMAGE_ID.to_owned(),
        ..ContainerStatus::default()
    };
    spec.containers.iter().map(status).collect()
}

/// Returns a provider that claims every capability, so that any pod can be scheduled to the node.
pub(super) fn provider() -> Provider {
    fn to_strings<T: ToString>(values: &[T]) -> Vec<String> {
        values.iter().map(ToString::to_string).collect()
    }
    Provider {
        name: PROVIDER.to_owned(),
        classes: to_strings(SandboxClass::ALL),
        healthy: true,
        artifact_types: to_strings(ArtifactType::ALL),
        network_modes: to_strings(NetworkMode::ALL),
        isolation_levels: to_strings(Isolation::ALL),
        features: to_strings(Feature::ALL),
        ..Provider::default()
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{Container, ObjectMeta, OwnerReference};

    use super::*;

    fn pod(run_state: &str, owner: &str) -> Pod {
        let owner = OwnerReference {
            kind: owner.to_owned(),
            controller: true,
            ..OwnerReference::default()
        };
        let metadata =
            ObjectMeta { generation: 1, owner_references: vec![owner], ..ObjectMeta::default() };
        let spec = PodSpec {
            run_state: run_state.to_owned(),
            containers: vec![Container { name: "main".to_owned(), ..Container::default() }],
            ..PodSpec::default()
        };
        Pod { metadata: Some(metadata), spec: Some(spec), ..Pod::default() }
    }

    #[track_caller]
    fn reported(pod: &Pod) -> PodStatus {
        match next_action(pod, "10.0.0.1", 5_000_000) {
            PodAction::Report(status) => *status,
            _ => panic!("expected a status report"),
        }
    }

    #[test]
    fn pod_runs_immediately_and_is_reported_once() {
        let mut pod = pod("", "ReplicaSet");
        let status = reported(&pod);
        assert_eq!((&*status.phase, &*status.host_ip), ("Running", "10.0.0.1"));
        assert!(status.container_statuses[0].ready);
        pod.status = Some(status);
        assert!(matches!(next_action(&pod, "10.0.0.1", 9_000_000), PodAction::Nothing));
        pod.status.get_or_insert_default().phase = "Unknown".to_owned();
        assert_eq!(reported(&pod).phase, "Running", "the node was lost and is back");
        pod.spec.get_or_insert_default().run_state = "Stopped".to_owned();
        assert_eq!(reported(&pod).reason, "Stopped");
    }

    #[test]
    fn job_pod_succeeds() {
        let mut pod = pod("", "Job");
        let status = reported(&pod);
        let terminated_state =
            status.container_statuses[0].state.clone().and_then(|state| state.terminated);
        assert_eq!(
            (&*status.phase, terminated_state.map(|terminated_state| terminated_state.exit_code)),
            ("Succeeded", Some(0))
        );
        pod.status = Some(status);
        assert!(matches!(next_action(&pod, "", 9), PodAction::Nothing) && !is_running(&pod));
    }

    #[test]
    fn deleted_pod_is_released() {
        let mut pod = pod("", "");
        pod.metadata.get_or_insert_default().deletion_timestamp = timestamp(1);
        assert!(matches!(next_action(&pod, "", 9), PodAction::Release));
    }
}
