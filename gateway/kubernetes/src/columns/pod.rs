//! Table columns for pods.

use boss_proto::{
    intent::{PodPhase, SandboxClass},
    lifetime::{self, InfrastructureFailure},
    v1,
};

use super::age;

/// Returns the headers. Newer columns come last in both the standard and the wide table, because
/// scripts count columns.
pub(super) fn headers(wide: bool) -> Vec<&'static str> {
    let standard = ["NAME", "STATUS", "RESTARTS", "AGE"];
    let wide_only = ["CLASS", "PROVIDER", "NODE", "SANDBOX-ID", "REASON"];
    standard
        .iter()
        .chain(if wide { &wide_only[..] } else { &[] })
        .chain(&["EXIT", "READY"])
        .chain(wide.then_some(&"IP"))
        .copied()
        .collect()
}

pub(super) fn cells(pod: &v1::Pod, wide: bool, now: u64) -> Vec<String> {
    let metadata = pod.metadata.clone().unwrap_or_default();
    let status = pod.status.clone().unwrap_or_default();
    let spec = pod.spec.clone().unwrap_or_default();
    let created = metadata.creation_timestamp.as_ref().map(|time| time.seconds);
    let mut cells =
        vec![metadata.name.clone(), state(pod), restarts(&status).to_string(), age(created, now)];
    if wide {
        let class = if status.class.is_empty() { class(&spec) } else { status.class };
        cells.extend([class, status.provider, spec.node_name, status.sandbox_id, status.reason]);
    }
    cells.extend([exit_code(pod), ready(pod)]);
    cells.extend(wide.then_some(status.pod_ip));
    cells
}

/// Returns `READY/TOTAL` for the long-running containers: app containers and sidecars.
fn ready(pod: &v1::Pod) -> String {
    let status = pod.status.clone().unwrap_or_default();
    let sidecars =
        status.init_container_statuses.iter().filter(|container| is_sidecar(pod, container));
    let ready = status
        .container_statuses
        .iter()
        .chain(sidecars)
        .filter(|container| container.ready)
        .count();
    let spec = pod.spec.clone().unwrap_or_default();
    let sidecar_count = spec
        .init_containers
        .iter()
        .filter(|container| container.restart_policy == "Always")
        .count();
    format!("{ready}/{}", spec.containers.len() + sidecar_count)
}

/// Returns the exit code of the first container whose current or previous run has terminated, or
/// else that of a failed init container. Empty if there is neither.
fn exit_code(pod: &v1::Pod) -> String {
    let Some(status) = &pod.status else { return String::new() };
    let last_exit_code = |container: &v1::ContainerStatus| {
        let mut states = [&container.state, &container.last_state].into_iter();
        states.find_map(|state| Some(state.as_ref()?.terminated.as_ref()?.exit_code))
    };
    let failed_init =
        || status.init_container_statuses.iter().filter_map(last_exit_code).find(|code| *code != 0);
    let code = status.container_statuses.iter().find_map(last_exit_code).or_else(failed_init);
    code.map_or_else(String::new, |code| code.to_string())
}

/// Returns the pod's infrastructure failure, or else the cause of its suspension.
#[must_use]
pub fn failure_or_suspension(pod: &v1::Pod) -> Option<&'static str> {
    let failure = InfrastructureFailure::of(pod).map(InfrastructureFailure::as_str);
    failure.or_else(|| Some(lifetime::suspension(pod)?.as_str()))
}

/// Returns the STATUS cell: the phase, `Terminating`, or the reason why the pod is not running.
#[must_use]
pub fn state(pod: &v1::Pod) -> String {
    let is_terminating =
        pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some());
    if is_terminating {
        return "Terminating".to_owned();
    }
    if pod.spec.as_ref().is_some_and(|spec| !spec.scheduling_gates.is_empty()) {
        return boss_proto::scheduling::GATED.to_owned();
    }
    let phase = PodPhase::of(pod);
    if boss_proto::queue::request(pod).is_some() && !phase.is_terminal() {
        return boss_proto::queue::QUEUED.to_owned();
    }
    if phase == PodPhase::Pending
        && pod.status.as_ref().is_some_and(|status| status.reason == "Stopped")
    {
        return failure_or_suspension(pod).unwrap_or("Stopped").to_owned();
    }
    if let Some(summary) = boss_proto::hibernation::summary(pod) {
        return summary.to_owned();
    }
    if let Some(cause) = lifetime::suspension(pod) {
        return cause.to_string();
    }
    let is_container = pod.spec.as_ref().map(SandboxClass::resolve).is_some_and(|class| {
        matches!(class, Ok(SandboxClass::Container | SandboxClass::Microvm | SandboxClass::Vm))
    });
    // A process sandbox that has never run shows only `Pending`.
    let may_wait = phase == PodPhase::Running || (phase == PodPhase::Pending && is_container);
    let waiting = may_wait.then(|| waiting(pod)).flatten();
    init_status(pod, phase).or(waiting).unwrap_or_else(|| phase.to_string())
}

/// Returns the progress of the init containers in `kubectl`'s format: `Init:0/2`, or the reason why
/// one of them blocks the rest.
fn init_status(pod: &v1::Pod, phase: PodPhase) -> Option<String> {
    let status = pod.status.as_ref()?;
    let all = &status.init_container_statuses;
    if !matches!(phase, PodPhase::Pending | PodPhase::Failed) || has_app_container_started(status) {
        return None;
    }
    let is_done = |container: &v1::ContainerStatus| {
        let state = container.state.clone().unwrap_or_default();
        state.terminated.is_some_and(|terminated| terminated.exit_code == 0)
            || (state.running.is_some()
                && is_sidecar(pod, container)
                && container.started == Some(true))
    };
    let done = all.iter().take_while(|container| is_done(container)).count();
    let state = all.get(done)?.state.clone().unwrap_or_default();
    let detail = match (state.waiting, state.terminated) {
        (Some(waiting), _) if !matches!(&*waiting.reason, "" | "PodInitializing") => waiting.reason,
        (_, Some(terminated)) if !terminated.reason.is_empty() => terminated.reason,
        _ => format!("{done}/{}", all.len()),
    };
    Some(format!("Init:{detail}"))
}

/// Returns whether an app container has run or is trying to start.
fn has_app_container_started(status: &v1::PodStatus) -> bool {
    status.container_statuses.iter().any(|container| {
        let state = container.state.clone().unwrap_or_default();
        let is_initializing =
            state.waiting.is_some_and(|waiting| matches!(&*waiting.reason, "" | "PodInitializing"));
        !is_initializing || container.last_state.is_some()
    })
}

fn is_sidecar(pod: &v1::Pod, container: &v1::ContainerStatus) -> bool {
    let mut all = pod.spec.iter().flat_map(|spec| &spec.init_containers);
    all.any(|init| init.name == container.name && init.restart_policy == "Always")
}

fn waiting(pod: &v1::Pod) -> Option<String> {
    let containers = &pod.status.as_ref()?.container_statuses;
    let reasons = containers
        .iter()
        .filter_map(|container| Some(container.state.as_ref()?.waiting.as_ref()?.reason.clone()));
    reasons.into_iter().find(|reason| !reason.is_empty())
}

pub(super) fn restarts(status: &v1::PodStatus) -> u32 {
    let all = status.container_statuses.iter().chain(&status.init_container_statuses);
    all.map(|container| container.restart_count).sum()
}

/// Returns the sandbox class that the spec requests, or an empty string if it is invalid.
#[must_use]
pub fn class(spec: &v1::PodSpec) -> String {
    SandboxClass::resolve(spec).map_or_else(|_| String::new(), |class| class.to_string())
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    fn pod(status: &str) -> v1::Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{sandboxClass: container, initContainers: \
             [{{name: proxy, restartPolicy: Always}}, {{name: setup}}], containers: [{{name: web}}]}}\nstatus: {{{status}}}\n"
        );
        v1::Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
    }

    #[test]
    fn the_status_shows_the_progress_of_init_containers() {
        let proxy = "{name: proxy, started: true, state: {running: {}}}";
        let web = "containerStatuses: [{name: web, state: {waiting: {reason: PodInitializing}}}]";
        let state_of = |phase: &str, setup: &str| {
            let init =
                format!("initContainerStatuses: [{proxy}, {{name: setup, state: {{{setup}}}}}]");
            state(&pod(&format!("phase: {phase}, {init}, {web}")))
        };
        for (phase, setup, expected) in [
            ("Pending", "running: {}", "Init:1/2"),
            ("Pending", "waiting: {reason: CrashLoopBackOff}", "Init:CrashLoopBackOff"),
            ("Failed", "terminated: {exitCode: 1, reason: Error}", "Init:Error"),
            ("Pending", "terminated: {exitCode: 0, reason: Completed}", "PodInitializing"),
        ] {
            assert_eq!(state_of(phase, setup), expected, "{setup}");
        }
        let running = "phase: Running, containerStatuses: [{name: web, state: {running: {}}}]";
        assert_eq!(state(&pod(running)), "Running");
        assert_eq!(state(&pod("phase: Pending")), "Pending");
    }

    #[test]
    fn a_stopped_pod_is_shown_as_stopped() {
        assert_eq!(state(&pod("phase: Pending, reason: Stopped")), "Stopped");
    }
}
