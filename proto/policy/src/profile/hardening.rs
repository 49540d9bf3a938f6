//! Profile checks for security contexts, volumes and host namespaces. These are the rules of
//! Kubernetes' Pod Security Standards that forbid values. The rules that require values are in
//! `restricted`.

use boss_proto::{
    intent::SandboxClass,
    security::UNCONFINED_PROFILES,
    v1::{
        AppArmorProfile, Artifact, Capabilities, Container, ContainerPort, Namespace, Pod,
        PodSecurityContext, PodSpec, SeccompProfile, SecurityContext, Sysctl, Volume,
    },
};

use super::{ALLOW_HOST_PATH_ANNOTATION, ENFORCE_LABEL, Profile, Report, Version};
use crate::{Finding, Outcome};

/// The capabilities that the baseline profile allows containers to add.
const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Rejects host paths in a namespace without a profile. A pod that mounts a host directory has
/// access to the node's files, so the namespace or the pod must opt in explicitly.
pub(super) fn check_host_files_opt_in(namespace: &Namespace, pod: &Pod) -> Option<Finding> {
    let spec = pod.spec.as_ref()?;
    let annotation = pod
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.annotations.get(ALLOW_HOST_PATH_ANNOTATION));
    // Only the current rules check who may have node access.
    let has_opted_in = annotation.is_some_and(|value| value == "true")
        && Version::from_namespace(namespace) == Version::Current;
    let host_path = spec.volumes.iter().position(|volume| volume.host_path.is_some());
    let violation = match host_path.filter(|_| !has_opted_in) {
        Some(index) => format!("spec.volumes[{index}].hostPath: is a directory of the host"),
        None => format!("spec.artifact.{}: names a file of the host", host_artifact(spec)?),
    };
    let message = format!(
        "{violation}, which only namespaces with the label {ENFORCE_LABEL}={} \
         allow: set it only if everyone who creates pods there may access the node's files",
        Profile::Privileged
    );
    let has_no_profile = Profile::from_namespace(namespace, ENFORCE_LABEL).is_none();
    has_no_profile.then(|| Finding {
        policy: "profile:none".to_owned(),
        result: Outcome::Denied,
        message,
    })
}

/// Returns the artifact field that refers to a file on the host. Processes are exempt, because they
/// can access the host's files anyway.
fn host_artifact(spec: &PodSpec) -> Option<&'static str> {
    let is_process = matches!(SandboxClass::resolve(spec), Ok(SandboxClass::Process));
    let Artifact { uri, path, .. } = spec.artifact.as_ref().filter(|_| !is_process)?;
    let is_file = !uri.is_empty() && super::scheme_of(uri).is_none_or(|scheme| scheme == "file");
    if path.is_empty() { is_file.then_some("uri") } else { Some("path") }
}

pub(super) fn check_pod(restricted: bool, spec: &PodSpec, report: &mut Report<'_>) {
    for (field, is_set) in [
        ("spec.hostNetwork", spec.host_network),
        ("spec.hostPID", spec.host_pid),
        ("spec.hostIPC", spec.host_ipc),
    ] {
        if is_set {
            report(field, "is true");
        }
    }
    for (index, volume) in spec.volumes.iter().enumerate() {
        check_volume(index, volume, report);
    }
    if let Some(context) = &spec.security_context {
        check_context(restricted, context, report);
    }
}

fn check_volume(index: usize, volume: &Volume, report: &mut Report<'_>) {
    // Access to secrets is checked against the permissions of the pod's author.
    let Volume {
        name: _,
        empty_dir: _,
        host_path,
        config_map: _,
        secret: _,
        projected: _,
        downward_api: _,
        persistent_volume_claim: _,
        image: _,
    } = volume;
    if host_path.is_some() {
        report(&format!("spec.volumes[{index}].hostPath"), "is a directory of the host");
    }
}

fn check_context(restricted: bool, context: &PodSecurityContext, report: &mut Report<'_>) {
    let PodSecurityContext {
        run_as_user,
        run_as_group: _,
        run_as_non_root,
        supplemental_groups: _,
        fs_group: _,
        fs_group_change_policy: _,
        sysctls,
        seccomp_profile,
        app_armor_profile,
    } = context;
    let field = "spec.securityContext";
    check_user(restricted, field, *run_as_user, *run_as_non_root, report);
    check_confinement(field, seccomp_profile.as_ref(), app_armor_profile.as_ref(), report);
    for (index, Sysctl { name, .. }) in sysctls.iter().enumerate() {
        let problem = match boss_proto::sysctls::safe(name) {
            None => "affects more than the sandbox",
            Some(name) if restricted && !boss_proto::sysctls::SAFE.contains(&name) => {
                "is not in the safe set of Kubernetes"
            }
            Some(_) => continue,
        };
        report(&format!("{field}.sysctls[{index}]"), problem);
    }
}

pub(super) fn check_ports(field: &str, ports: &[ContainerPort], report: &mut Report<'_>) {
    for (index, port) in ports.iter().enumerate() {
        let ContainerPort { name: _, container_port: _, host_port, host_ip: _, protocol: _ } = port;
        if *host_port != 0 {
            report(&format!("{field}.ports[{index}].hostPort"), "must not be set");
        }
    }
}

/// Forbids the `host` field in probes and hooks. Their requests come from the node, which can reach
/// hosts that the pod cannot.
pub(super) fn check_probe_hosts(field: &str, container: &Container, report: &mut Report<'_>) {
    let probes = [
        ("startupProbe", &container.startup_probe),
        ("readinessProbe", &container.readiness_probe),
        ("livenessProbe", &container.liveness_probe),
    ];
    let probes = probes.into_iter().filter_map(|(name, probe)| {
        probe.as_ref().map(|probe| (name, &probe.http_get, &probe.tcp_socket))
    });
    let hooks = container.lifecycle.iter().flat_map(|lifecycle| {
        [("lifecycle.postStart", &lifecycle.post_start), ("lifecycle.preStop", &lifecycle.pre_stop)]
    });
    let hooks = hooks.filter_map(|(name, hook)| {
        hook.as_ref().map(|hook| (name, &hook.http_get, &hook.tcp_socket))
    });
    for (name, http, tcp) in probes.chain(hooks) {
        for (action, host) in [
            ("httpGet", http.as_ref().map(|action| &action.host)),
            ("tcpSocket", tcp.as_ref().map(|action| &action.host)),
        ] {
            if host.is_some_and(|host| !host.is_empty()) {
                report(&format!("{field}.{name}.{action}.host"), "must not be set");
            }
        }
    }
}

pub(super) fn check_container(
    restricted: bool,
    field: &str,
    context: &SecurityContext,
    report: &mut Report<'_>,
) {
    let SecurityContext {
        capabilities,
        privileged,
        run_as_user,
        run_as_group: _,
        run_as_non_root,
        read_only_root_filesystem: _,
        allow_privilege_escalation,
        seccomp_profile,
        app_armor_profile,
        proc_mount,
        // The name is resolved only when the container starts. At that point runAsNonRoot rejects
        // root.
        run_as_user_name: _,
    } = context;
    if *privileged == Some(true) {
        report(&format!("{field}.privileged"), "is true");
    }
    if restricted && *allow_privilege_escalation == Some(true) {
        report(&format!("{field}.allowPrivilegeEscalation"), "is true");
    }
    if !matches!(proc_mount.as_str(), "" | "Default") {
        report(&format!("{field}.procMount"), "exposes the masked paths in /proc");
    }
    if let Some(capabilities) = capabilities {
        check_capabilities(restricted, field, capabilities, report);
    }
    check_user(restricted, field, *run_as_user, *run_as_non_root, report);
    check_confinement(field, seccomp_profile.as_ref(), app_armor_profile.as_ref(), report);
}

fn check_capabilities(
    restricted: bool,
    field: &str,
    capabilities: &Capabilities,
    report: &mut Report<'_>,
) {
    let allowed = if restricted { &["NET_BIND_SERVICE"][..] } else { &CAPABILITIES[..] };
    for added in &capabilities.add {
        let name = added.strip_prefix("CAP_").unwrap_or(added);
        if !allowed.contains(&name) {
            report(&format!("{field}.capabilities.add"), &format!("has {added}"));
        }
    }
}

fn check_user(
    restricted: bool,
    field: &str,
    user: Option<u32>,
    non_root: Option<bool>,
    report: &mut Report<'_>,
) {
    if restricted && user == Some(0) {
        report(&format!("{field}.runAsUser"), "is root");
    }
    if restricted && non_root == Some(false) {
        report(&format!("{field}.runAsNonRoot"), "is false");
    }
}

fn check_confinement(
    field: &str,
    seccomp: Option<&SeccompProfile>,
    app_armor: Option<&AppArmorProfile>,
    report: &mut Report<'_>,
) {
    if seccomp.is_some_and(|profile| profile.localhost_profile.starts_with(UNCONFINED_PROFILES)) {
        report(&format!("{field}.seccompProfile.localhostProfile"), "replaces the default profile");
    }
    for (name, kind) in [
        ("seccompProfile", seccomp.map(|profile| &profile.r#type)),
        ("appArmorProfile", app_armor.map(|profile| &profile.r#type)),
    ] {
        if kind.is_some_and(|kind| kind == "Unconfined") {
            report(&format!("{field}.{name}"), "is Unconfined");
        }
    }
}
