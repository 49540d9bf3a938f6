//! Builds the pod manifest for the remote cluster and interprets the remote pod's status. Pure: no
//! I/O.

use boss_guest::protocol::{Exit, Failure, FailureKind};
use boss_proto::{
    annotations,
    intent::{NetworkMode, PodPhase, RestartPolicy, SandboxClass},
    v1,
};
use boss_sandbox::{
    Spec, Workload,
    container::{Container, Network, POD_ADDRESS},
    spec::SANDBOX_ID_VARIABLE,
};

use super::state::Record;

/// The label of remote pods and their Secrets, with the uid of the pod that they run for.
const UID_LABEL: &str = "boss.dev/remote-of";
/// The annotation with that pod's namespace and name.
const NAME_ANNOTATION: &str = "boss.dev/remote-of";

pub(super) fn metadata(spec: &Spec, record: &Record) -> v1::ObjectMeta {
    v1::ObjectMeta {
        namespace: record.namespace.clone(),
        name: record.name.clone(),
        labels: [(UID_LABEL.to_owned(), spec.id.uid.clone())].into(),
        annotations: [(NAME_ANNOTATION.to_owned(), format!("{}/{}", spec.namespace, spec.name))]
            .into(),
        ..Default::default()
    }
}

/// Whether to follow the main process by attaching to it. Otherwise its log is followed, which
/// loses no output while disconnected.
pub(super) fn is_interactive(spec: &Spec) -> bool {
    spec.attachment.terminal || spec.attachment.input
}

/// Builds the remote pod, which contains no secret values. Restarts, probes and hooks stay with
/// this node.
pub(super) fn pod(spec: &Spec, record: &Record) -> v1::Pod {
    let container = match &spec.workload {
        Workload::Container(container) => (**container).clone(),
        Workload::Process => Container::default(),
    };
    let mut metadata = metadata(spec, record);
    if is_interactive(spec) {
        metadata.annotations.insert(annotations::AWAITS_ATTACH.to_owned(), "true".to_owned());
    }
    let mode = if container.network == Network::Nat { NetworkMode::Nat } else { NetworkMode::None };
    let groups = &container.security.groups;
    let pod_spec = v1::PodSpec {
        sandbox_class: SandboxClass::Container.to_string(),
        restart_policy: RestartPolicy::Never.to_string(),
        hostname: container.hostname.replace('.', "-"),
        network: Some(v1::Network {
            mode: mode.to_string(),
            egress: container.egress.clone(),
            ..Default::default()
        }),
        automount_service_account_token: Some(false),
        security_context: (!groups.is_empty()).then(|| v1::PodSecurityContext {
            supplemental_groups: groups.clone(),
            ..Default::default()
        }),
        containers: vec![main_container(spec, record, &container)],
        ..Default::default()
    };
    v1::Pod { metadata: Some(metadata), spec: Some(pod_spec), ..Default::default() }
}

fn main_container(spec: &Spec, record: &Record, container: &Container) -> v1::Container {
    let secret_ref =
        Some(v1::ObjectNameReference { name: record.name.clone(), ..Default::default() });
    let from_secret = v1::EnvFromSource { secret_ref, ..Default::default() };
    let is_inline =
        |name: &String| name != SANDBOX_ID_VARIABLE && !spec.start_time_variables.contains(name);
    let security = &container.security;
    let rlimit = |rlimit: &boss_sandbox::spec::Rlimit| v1::Rlimit {
        r#type: rlimit.resource.clone(),
        soft: rlimit.soft,
        hard: rlimit.hard,
    };
    v1::Container {
        name: "main".to_owned(),
        image: container.image.clone(),
        image_pull_policy: container.image_pull_policy.clone(),
        command: Some(spec.program.clone())
            .filter(|program| !program.is_empty())
            .into_iter()
            .collect(),
        args: spec.args.clone(),
        env: spec.env.iter().filter(|(name, _)| is_inline(name)).map(variable).collect(),
        env_from: record.has_secret.then_some(from_secret).into_iter().collect(),
        working_dir: spec.working_dir.clone().unwrap_or_default(),
        resources: Some(resources(spec)),
        rlimits: spec.rlimits.iter().map(rlimit).collect(),
        security_context: Some(v1::SecurityContext {
            run_as_user: security.user,
            run_as_group: security.group,
            run_as_user_name: security.user_name.clone(),
            run_as_non_root: security.never_root.then_some(true),
            read_only_root_filesystem: security.read_only_root.then_some(true),
            allow_privilege_escalation: security.no_new_privileges.then_some(false),
            ..Default::default()
        }),
        stdin: spec.attachment.input,
        stdin_once: spec.attachment.input_once,
        tty: spec.attachment.terminal,
        ..Default::default()
    }
}

fn variable((name, value): &(String, String)) -> v1::EnvVar {
    if value != POD_ADDRESS {
        return v1::EnvVar { name: name.clone(), value: value.clone(), value_from: None };
    }
    let field = v1::FieldReference { field_path: "status.podIP".to_owned(), ..Default::default() };
    let value_from = Some(v1::EnvVarSource { field_ref: Some(field), ..Default::default() });
    v1::EnvVar { name: name.clone(), value: String::new(), value_from }
}

fn resources(spec: &Spec) -> v1::Resources {
    let cpu = |millis: Option<u64>| millis.map(|millis| format!("{millis}m")).unwrap_or_default();
    let bytes = |bytes: Option<u64>| bytes.map(|bytes| bytes.to_string()).unwrap_or_default();
    let limits = &spec.limits;
    v1::Resources {
        requests: Some(v1::ResourceList {
            cpu: cpu(limits.cpu_millis_requested),
            ..Default::default()
        }),
        limits: Some(v1::ResourceList {
            cpu: cpu(limits.cpu_millis_max),
            memory: bytes(limits.memory_bytes_max),
            disk: bytes(limits.disk_bytes_max),
            ..Default::default()
        }),
    }
}

pub(super) fn is_stopped(pod: &v1::Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason == "Stopped")
}

/// Whether the pod is stopped or terminated, so that it will not run again by itself.
pub(super) fn is_inactive(pod: &v1::Pod) -> bool {
    is_stopped(pod) || PodPhase::of(pod).is_terminal()
}

/// Returns the exit status of a stopped or terminated pod.
pub(super) fn pod_exit(pod: &v1::Pod) -> Exit {
    let status = pod.status.clone().unwrap_or_default();
    let state = status.container_statuses.first().and_then(|container| container.state.as_ref());
    match state.and_then(|state| state.terminated.as_ref()) {
        Some(terminated_state) if terminated_state.reason == "OOMKilled" => Exit::OutOfMemory,
        Some(terminated_state) if terminated_state.signal > 0 => {
            Exit::Signal(terminated_state.signal.cast_signed())
        }
        Some(terminated_state) if terminated_state.exit_code >= 0 => {
            Exit::Code(terminated_state.exit_code)
        }
        _ => {
            let message = format!("the remote cluster terminated the pod: {}", status.message);
            Exit::Failed(Failure::new(FailureKind::Lost, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_sandbox::SandboxId;

    use super::*;

    #[test]
    fn secret_values_are_referenced_and_not_inlined() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let spec = Spec {
            args: vec!["$(KEY)".to_owned()],
            env: vec![pair("KEY", "overridden"), pair("A", "1"), pair(SANDBOX_ID_VARIABLE, "u-1")],
            start_time_variables: vec!["KEY".to_owned()],
            ..Spec::empty(SandboxId { uid: "u".to_owned(), attempt: 1 })
        };
        let namespace = "burst".to_owned();
        let name = "r".to_owned();
        let pod = pod(&spec, &Record { namespace, name, was_seen: false, has_secret: true });
        let container = pod.spec.unwrap().containers.remove(0);
        assert_eq!(container.env, [variable(&pair("A", "1"))]);
        assert_eq!(container.env_from[0].secret_ref.as_ref().unwrap().name, "r");
        assert_eq!((container.command.len(), container.args), (0, spec.args));
    }
}
