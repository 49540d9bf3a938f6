//! Converts pods, events and pools to responses. Pure.
//!
//! An infra component is a named TCP port of a container, and is ready when that container is.

use boss_compat::fastpath;
use boss_proto::{
    containers::default_container,
    intent::PodPhase,
    lifetime::{self, RECOVERY_SECONDS_DEFAULT, RecoveryPolicy, Suspension},
    v1,
};

use super::{
    messages::{
        ComponentCapability, ComponentInfo, DiagnosticEvent, DiagnosticsResponse, PoolInfo,
        SandboxInfo, WarmImageInfo,
    },
    request::METADATA_PREFIX,
};

/// The state of a usable sandbox, data plane or component.
pub(super) const READY: &str = "Ready";
/// The only protocol that the sandbox proxy forwards.
pub(super) const PROTOCOL: &str = "HTTP";

pub(super) fn sandbox(pod: &v1::Pod) -> SandboxInfo {
    let common = fastpath::info(pod);
    let state = runtime_state(pod);
    let recovery = pod.spec.as_ref().and_then(|spec| spec.recovery.clone()).unwrap_or_default();
    let expires_at = pod.spec.as_ref().and_then(|spec| spec.expiry.as_ref()?.expires_at);
    let labels = pod.metadata.iter().flat_map(|metadata| &metadata.labels);
    let metadata = labels.filter_map(|(key, value)| {
        Some((key.strip_prefix(METADATA_PREFIX)?.to_owned(), value.clone()))
    });
    let ports = pod.spec.iter().flat_map(named_ports);
    let components: Vec<_> =
        ports.map(|(container, port)| component(pod, container, port)).collect();
    let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let is_serving = containers
        .all(|container| is_ready(pod, container) || termination(pod, container).is_some())
        && components.iter().all(|component| component.state == READY);
    let data_plane_state = if state == READY && !is_serving { "Pending" } else { state };
    let generation = generation(pod);
    SandboxInfo {
        sandbox_uid: lifetime::sandbox_uid(pod).to_owned(),
        sandbox_name: common.sandbox_name,
        namespace: pod.metadata.as_ref().map(|meta| meta.namespace.clone()).unwrap_or_default(),
        runtime_state: state.to_owned(),
        data_plane_state: data_plane_state.to_owned(),
        user_process_state: user_process_state(pod).to_owned(),
        fastlet_pod: common.agent_pod,
        created_at_unix_seconds: common.created_at,
        image: common.image,
        pool_ref: common.pool_ref,
        metadata: metadata.collect(),
        expires_at_unix_seconds: expires_at.map_or(0, |at| at.seconds),
        failure_policy: i32::from(recovery.policy == RecoveryPolicy::Recreate.as_str()),
        recovery_timeout_seconds: recovery
            .after_seconds
            .unwrap_or(RECOVERY_SECONDS_DEFAULT)
            .cast_signed(),
        assignment_attempt: generation,
        instance_generation: generation,
        route_generation: generation,
        components,
    }
}

fn runtime_state(pod: &v1::Pod) -> &'static str {
    let is_suspended = boss_proto::hibernation::is_paused(pod);
    match fastpath::phase(pod) {
        "Terminating" => "Draining",
        "Lost" => "Unavailable",
        "Expired" => "Stopped",
        _ if is_suspended => "Stopped",
        _ if is_idle(pod) => READY,
        "Pending" => "Pending",
        "Bound" => "Creating",
        "Running" => READY,
        _ if PodPhase::of(pod) == PodPhase::Succeeded => "Stopped",
        _ => "Failed",
    }
}

/// The containers of components keep a pod running after its first container has exited.
fn user_process_state(pod: &v1::Pod) -> &'static str {
    let exit = default_container(pod).and_then(|main| termination(pod, main));
    match (runtime_state(pod), exit.map(|exit| exit.exit_code)) {
        (READY, Some(0)) => "Stopped",
        (READY, Some(_)) => "Failed",
        (state, _) => state,
    }
}

/// An idle pod counts as ready, because a request wakes it.
fn is_idle(pod: &v1::Pod) -> bool {
    lifetime::suspension(pod) == Some(Suspension::Idle)
}

/// Counts the pods that the sandbox has had. Each is bound once, and has its own credentials.
fn generation(pod: &v1::Pod) -> i64 {
    let recreations = fastpath::annotation(pod, lifetime::RECREATIONS);
    1 + i64::from(recreations.and_then(|count| count.parse::<u32>().ok()).unwrap_or(0))
}

fn named_ports(spec: &v1::PodSpec) -> impl Iterator<Item = (&v1::Container, &v1::ContainerPort)> {
    let sidecars = spec.init_containers.iter().filter(|init| init.restart_policy == "Always");
    sidecars
        .chain(&spec.containers)
        .flat_map(|container| container.ports.iter().map(move |port| (container, port)))
        .filter(|(_, port)| !port.name.is_empty() && matches!(&*port.protocol, "" | "TCP"))
}

fn container_status<'a>(pod: &'a v1::Pod, name: &str) -> Option<&'a v1::ContainerStatus> {
    let status = pod.status.as_ref()?;
    let mut all = status.container_statuses.iter().chain(&status.init_container_statuses);
    all.find(|container| container.name == name)
}

fn termination<'a>(
    pod: &'a v1::Pod,
    container: &v1::Container,
) -> Option<&'a v1::ContainerTerminated> {
    container_status(pod, &container.name)?.state.as_ref()?.terminated.as_ref()
}

fn is_ready(pod: &v1::Pod, container: &v1::Container) -> bool {
    is_idle(pod) || container_status(pod, &container.name).is_some_and(|status| status.ready)
}

fn component(pod: &v1::Pod, container: &v1::Container, port: &v1::ContainerPort) -> ComponentInfo {
    let state = match runtime_state(pod) {
        READY if is_ready(pod, container) => READY,
        READY if termination(pod, container).is_some() => "Failed",
        READY | "Pending" | "Creating" => "Starting",
        _ => "Failed",
    };
    let status = container_status(pod, &container.name);
    ComponentInfo {
        name: port.name.clone(),
        state: state.to_owned(),
        protocol: PROTOCOL.to_owned(),
        port: port.container_port,
        observed_route_generation: generation(pod),
        message: status.map(|status| status.readiness_failure.clone()).unwrap_or_default(),
    }
}

/// Describes a sandbox with its last `limit` events, oldest first.
pub(super) fn diagnostics(
    pod: &v1::Pod,
    events: Vec<v1::Event>,
    limit: usize,
) -> DiagnosticsResponse {
    let info = sandbox(pod);
    let mut events: Vec<_> = events.into_iter().map(event).collect();
    events.sort_by_key(|event| event.timestamp_unix_nano);
    let (assignment_state, error) = match fastpath::phase(pod) {
        _ if info.fastlet_pod.is_empty() => ("unassigned", "the sandbox runs on no node"),
        "Lost" => ("synchronized", "the sandbox's node is unreachable"),
        _ => ("synchronized", ""),
    };
    let instance = pod.status.as_ref().map(|status| status.sandbox_id.clone());
    DiagnosticsResponse {
        assignment_state: assignment_state.to_owned(),
        runtime_instance_id: instance.unwrap_or_default(),
        assignment_attempt: info.assignment_attempt,
        fastlet_reachable: error.is_empty(),
        fastlet_error: error.to_owned(),
        events: events.split_off(events.len().saturating_sub(limit)),
        sandbox: Some(info),
    }
}

fn event(event: v1::Event) -> DiagnosticEvent {
    let at = event.last_timestamp.unwrap_or_default();
    let level = if event.r#type == "Warning" { "error" } else { "info" };
    DiagnosticEvent {
        timestamp_unix_nano: at
            .seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(i64::from(at.nanos)),
        level: level.to_owned(),
        source: event.source,
        phase: event.reason,
        message: event.message,
    }
}

/// Describes a pool. Each of its pods counts as a Fastlet that holds one sandbox.
pub(super) fn pool(pool: v1::SandboxPool) -> PoolInfo {
    let v1::ObjectMeta { namespace, name, .. } = pool.metadata.unwrap_or_default();
    let v1::SandboxPoolSpec { template, images, .. } = pool.spec.unwrap_or_default();
    let v1::SandboxPoolStatus { ready, starting, claimed, .. } = pool.status.unwrap_or_default();
    let spec = template.and_then(|template| template.spec).unwrap_or_default();
    let resources = spec.resources.as_ref().or_else(|| spec.containers.first()?.resources.as_ref());
    let limits = resources.and_then(|resources| resources.limits.clone()).unwrap_or_default();
    let components =
        named_ports(&spec).map(|(container, port)| capability(container, port)).collect();
    let running = ready.saturating_add(claimed);
    let runtime_class = Some(spec.runtime_class_name).filter(|name| !name.is_empty());
    PoolInfo {
        namespace,
        name,
        runtime: runtime_class.unwrap_or(spec.sandbox_class),
        sandbox_cpu: limits.cpu,
        sandbox_memory: limits.memory,
        max_sandboxes_per_pod: 1,
        total_fastlets: running.saturating_add(starting),
        ready_fastlets: running,
        idle_fastlets: ready,
        prepared_fastlets: running,
        components,
        warm_images: images.into_iter().map(|image| WarmImageInfo { image }).collect(),
    }
}

fn capability(container: &v1::Container, port: &v1::ContainerPort) -> ComponentCapability {
    let health_kind = match &container.readiness_probe {
        Some(probe) if probe.http_get.is_some() => "HTTP",
        Some(probe) if probe.tcp_socket.is_some() => "TCP",
        _ => "",
    };
    ComponentCapability {
        name: port.name.clone(),
        protocol: PROTOCOL.to_owned(),
        port: port.container_port,
        health_kind: health_kind.to_owned(),
    }
}
