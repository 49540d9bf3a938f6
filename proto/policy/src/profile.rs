//! The built-in pod security profiles, which a namespace selects with a label. Every pod field is
//! classified in [`FIELDS`], and a test fails for a new field until its security impact has been
//! classified.

mod guest;
mod hardening;
mod node_access;
mod restricted;

use std::{fmt, str::FromStr};

pub use self::node_access::{has_node_access, node_access};
use boss_proto::{
    intent::{Isolation, NetworkMode, SandboxClass},
    v1::{Artifact, Container, Namespace, Network, Pod, PodSpec, Security},
};

use super::{Finding, Outcome};

/// The namespace label that selects the profile to enforce. Pods that violate it are rejected.
pub const ENFORCE_LABEL: &str = "boss.dev/enforce";
/// The namespace label that selects the profile to warn about. Callers that write violating pods
/// get a warning.
pub const WARN_LABEL: &str = "boss.dev/warn";
/// The namespace label that selects the profile to audit. Violating pods are recorded in the audit
/// log.
pub const AUDIT_LABEL: &str = "boss.dev/audit";

/// The namespace label that enforces [`Version::Current`]. New namespaces get it, and it cannot be
/// removed.
pub const VERSION_LABEL: &str = "boss.dev/enforce-version";
/// The only value of [`VERSION_LABEL`].
pub const VERSION: &str = "v2";

/// If `true`, a namespace without a profile treats the pod's `hostPath` volumes like any other
/// [`node_access()`]. It is not the default, because a gateway with an administrator's credentials
/// would then mount whatever its clients name.
pub const ALLOW_HOST_PATH_ANNOTATION: &str = "boss.dev/allow-host-path";

/// The version of the rules that is enforced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// The rules for namespaces that earlier releases created, so that an upgrade does not cause
    /// replacement pods to be rejected.
    Legacy,
    /// Kubernetes' Pod Security Standards, and [`node_access()`] in namespaces without a profile.
    Current,
}

impl Version {
    /// Returns the version that the namespace's labels select.
    #[must_use]
    pub fn from_namespace(namespace: &Namespace) -> Self {
        let is_labelled = namespace
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.labels.contains_key(VERSION_LABEL));
        if is_labelled { Self::Current } else { Self::Legacy }
    }
}

/// The level of host access that pods are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    /// Everything is allowed.
    Privileged,
    /// Settings that are known to allow an escape to the host are forbidden.
    Baseline,
    /// Only the settings that hardened workloads need are allowed.
    Restricted,
}

impl Profile {
    /// The name of the profile in labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }

    /// Returns the profile that a namespace label selects, or `None` if the label is absent. An
    /// unknown value selects the strictest profile, so that a typo fails closed.
    #[must_use]
    pub fn from_namespace(namespace: &Namespace, label: &str) -> Option<Self> {
        let labels = &namespace.metadata.as_ref()?.labels;
        // The equivalent Kubernetes label can only select a stricter profile, because policies that
        // protect the Boss label do not cover the Kubernetes label.
        let kubernetes_label = || {
            let value = labels.get(&label.replace("boss.dev/", "pod-security.kubernetes.io/"))?;
            (Version::from_namespace(namespace) == Version::Current && value != "privileged")
                .then_some(value)
        };
        let value = labels.get(label).or_else(kubernetes_label)?;
        Some(value.parse().unwrap_or(Self::Restricted))
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Privileged, Self::Baseline, Self::Restricted];
        let profile = all.into_iter().find(|profile| profile.as_str() == text);
        profile.ok_or_else(|| {
            format!("{text:?} is not a profile: use privileged, baseline or restricted")
        })
    }
}

/// The security classification of a pod field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The field does not affect the host.
    Harmless,
    /// The field contains other fields that are classified individually.
    Nested,
    /// The baseline and restricted profiles check the field.
    Checked,
    /// Only the restricted profile of [`Version::Legacy`] checks the field.
    CheckedIfRestricted,
    /// The baseline and restricted profiles of [`Version::Current`] check the field.
    CheckedIfCurrent,
}

/// The classification of every pod field, by its path in manifests.
pub const FIELDS: &[(&str, Class)] = &[
    // Process and remote sandboxes share their host. The isolation and network checks cover the
    // consequences.
    ("spec.sandboxClass", Class::Checked),
    ("spec.runtimeClass", Class::Checked),
    // Administrators decide which runtime classes exist, and the pod's class is checked separately.
    ("spec.runtimeClassName", Class::Harmless),
    ("spec.runtimeHandler", Class::Harmless),
    ("spec.countsInitContainers", Class::Harmless),
    ("spec.overhead", Class::Harmless),
    // Admission checks the pod with each candidate class.
    ("spec.candidateClasses", Class::Harmless),
    ("spec.execEnv", Class::Harmless),
    ("spec.artifact", Class::Nested),
    ("spec.artifact.type", Class::Checked),
    ("spec.artifact.uri", Class::Checked),
    ("spec.artifact.image", Class::Harmless),
    // Refers to a file on the host.
    ("spec.artifact.path", Class::Checked),
    ("spec.isolation", Class::Checked),
    ("spec.resources", Class::Nested),
    ("spec.resources.requests", Class::Harmless),
    ("spec.resources.limits", Class::Harmless),
    ("spec.network", Class::Nested),
    ("spec.network.mode", Class::Checked),
    // Can only restrict access.
    ("spec.network.egress", Class::Harmless),
    ("spec.network.deny", Class::Harmless),
    ("spec.network.groups", Class::Harmless),
    // Admission requires the permission to exec into the owner.
    ("spec.network.owner", Class::Harmless),
    // The egress list and NetworkPolicies also apply to connections through the node's proxy.
    ("spec.network.credentials", Class::Harmless),
    ("spec.network.proxy", Class::Harmless),
    ("spec.security", Class::Nested),
    ("spec.security.privileged", Class::Checked),
    ("spec.security.readonlyRootfs", Class::CheckedIfRestricted),
    ("spec.security.allowHostAccess", Class::Checked),
    ("spec.security.allowHostNetwork", Class::Checked),
    ("spec.security.hostDevices", Class::Checked),
    ("spec.security.syscallPolicy", Class::Checked),
    // Authorization decides which secrets a pod may use.
    ("spec.security.secrets", Class::Harmless),
    ("spec.nodeSelector", Class::Harmless),
    // A toleration lets the pod run on nodes that other pods may not use.
    ("spec.tolerations", Class::CheckedIfRestricted),
    ("spec.affinity", Class::Harmless),
    ("spec.region", Class::Harmless),
    ("spec.restartPolicy", Class::Harmless),
    ("spec.keepFilesOnRestart", Class::Harmless),
    ("spec.restartLimit", Class::Harmless),
    ("spec.terminationGracePeriodSeconds", Class::Harmless),
    ("spec.containers", Class::Nested),
    ("spec.containers[].name", Class::Harmless),
    ("spec.containers[].image", Class::Harmless),
    ("spec.containers[].command", Class::Harmless),
    ("spec.containers[].args", Class::Harmless),
    // Access to secrets is checked against the permissions of the pod's author.
    ("spec.containers[].env", Class::Harmless),
    ("spec.containers[].envFrom", Class::Harmless),
    ("spec.containers[].workingDir", Class::Harmless),
    ("spec.containers[].resources", Class::Nested),
    ("spec.containers[].resources.requests", Class::Harmless),
    ("spec.containers[].resources.limits", Class::Harmless),
    ("spec.containers[].wasm", Class::Nested),
    // Refers to a file on the host.
    ("spec.containers[].wasm.path", Class::Checked),
    ("spec.containers[].wasm.entrypoint", Class::Harmless),
    // The kernel raises these limits only for a process with the required capability.
    ("spec.containers[].rlimits", Class::Harmless),
    // Only the scheduler sets this field.
    ("spec.nodeName", Class::Harmless),
    // The use of a service account is checked against the permissions of the pod's author.
    ("spec.serviceAccountName", Class::Harmless),
    ("spec.automountServiceAccountToken", Class::Harmless),
    ("spec.containers[].ports", Class::Checked),
    ("spec.containers[].volumeMounts", Class::Harmless),
    ("spec.containers[].securityContext", Class::Checked),
    ("spec.containers[].startupProbe", Class::CheckedIfCurrent),
    ("spec.containers[].readinessProbe", Class::CheckedIfCurrent),
    ("spec.containers[].livenessProbe", Class::CheckedIfCurrent),
    ("spec.containers[].lifecycle", Class::CheckedIfCurrent),
    ("spec.containers[].imagePullPolicy", Class::Harmless),
    ("spec.containers[].restartPolicy", Class::Harmless),
    ("spec.containers[].stdin", Class::Harmless),
    ("spec.containers[].stdinOnce", Class::Harmless),
    ("spec.containers[].tty", Class::Harmless),
    ("spec.containers[].init", Class::Harmless),
    ("spec.containers[].terminationMessagePath", Class::Harmless),
    ("spec.containers[].terminationMessagePolicy", Class::Harmless),
    ("spec.containers[].targetContainerName", Class::Harmless),
    // Checked like containers.
    ("spec.ephemeralContainers", Class::Checked),
    ("spec.initContainers", Class::Checked),
    ("spec.volumes", Class::Checked),
    ("spec.securityContext", Class::Checked),
    ("spec.hostNetwork", Class::Checked),
    ("spec.hostPID", Class::Checked),
    ("spec.hostIPC", Class::Checked),
    ("spec.hostUsers", Class::Harmless),
    ("spec.shareProcessNamespace", Class::Harmless),
    ("spec.imagePullSecrets", Class::Harmless),
    ("spec.imageKeys", Class::Harmless),
    ("spec.runState", Class::Harmless),
    ("spec.expiry", Class::Harmless),
    ("spec.idle", Class::Harmless),
    ("spec.hibernation", Class::Harmless),
    ("spec.moveRequest", Class::Harmless),
    ("spec.recovery", Class::Harmless),
    ("spec.hostname", Class::Harmless),
    ("spec.subdomain", Class::Harmless),
    ("spec.hostAliases", Class::Harmless),
    ("spec.dnsPolicy", Class::Harmless),
    ("spec.dnsConfig", Class::Harmless),
    ("spec.enableServiceLinks", Class::Harmless),
    ("spec.virtualMachine", Class::Harmless),
    ("spec.activeDeadlineSeconds", Class::Harmless),
    ("spec.ttlSecondsAfterFinished", Class::Harmless),
    // Authorization decides which priority classes a pod may use.
    ("spec.priorityClassName", Class::Harmless),
    ("spec.onPartition", Class::Harmless),
    ("spec.topologySpreadConstraints", Class::Harmless),
    ("spec.schedulerName", Class::Harmless),
    ("spec.schedulingGates", Class::Harmless),
    ("spec.queue", Class::Harmless),
    // Only the servers set these fields.
    ("spec.priority", Class::Harmless),
    ("spec.preemptionPolicy", Class::Harmless),
];

/// A field whose value violates a profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The path of the field.
    pub field: String,
    /// The reason for the violation.
    pub problem: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

/// Returns the violations of a profile by a pod whose defaults have been applied.
#[must_use]
pub fn check(profile: Profile, version: Version, pod: &Pod) -> Vec<Violation> {
    let mut violations = Vec::new();
    if let Some(spec) = pod.spec.as_ref().filter(|_| profile > Profile::Privileged) {
        check_spec(profile, version, spec, &mut |field, problem: &str| {
            violations.push(Violation { field: field.to_owned(), problem: problem.to_owned() });
        });
    }
    violations
}

/// Checks a pod against the profiles that its namespace's labels select. `enforced` applies only to
/// rejections. Warnings and the audit log use the current rules, so they show what opting in would
/// reject.
#[must_use]
pub fn findings(namespace: &Namespace, enforced: Version, pod: &Pod) -> Vec<Finding> {
    let mut findings: Vec<_> =
        hardening::check_host_files_opt_in(namespace, pod).into_iter().collect();
    for (label, version, result) in [
        (ENFORCE_LABEL, enforced, Outcome::Denied),
        (WARN_LABEL, Version::Current, Outcome::Warned),
        (AUDIT_LABEL, Version::Current, Outcome::Audited),
    ] {
        let Some(profile) = Profile::from_namespace(namespace, label) else { continue };
        let violations = check(profile, version, pod);
        if !violations.is_empty() {
            let message = join(&violations);
            findings.push(Finding { policy: format!("profile:{profile}"), result, message });
        }
    }
    findings
}

fn join(violations: &[Violation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

type Report<'a> = dyn FnMut(&str, &str) + 'a;

fn check_spec(profile: Profile, version: Version, spec: &PodSpec, report: &mut Report<'_>) {
    let restricted = profile == Profile::Restricted;
    let is_current = version == Version::Current;
    let on_node = (!restricted).then(|| guest::without_guest_privileges(spec)).flatten();
    let spec = on_node.as_ref().unwrap_or(spec);
    check_isolation(restricted, spec, report);
    check_network(spec.network.as_ref(), report);
    check_security(restricted && !is_current, &spec.security.clone().unwrap_or_default(), report);
    if let Some(artifact) = &spec.artifact {
        check_artifact(restricted, artifact, report);
    }
    if restricted && !is_current && !spec.tolerations.is_empty() {
        report("spec.tolerations", "must be empty: tolerations give access to tainted nodes");
    }
    hardening::check_pod(restricted, spec, report);
    for (list, containers) in boss_proto::references::container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            let field = format!("spec.{list}[{index}]");
            check_container(restricted, &field, container, report);
            if is_current {
                hardening::check_probe_hosts(&field, container, report);
            }
            if is_current && restricted {
                restricted::check_container(&field, spec, container, report);
            }
        }
    }
}

/// Checks the pod's isolation level, which defaults to the level of its sandbox class.
fn check_isolation(restricted: bool, spec: &PodSpec, report: &mut Report<'_>) {
    let class = SandboxClass::resolve(spec).ok();
    let shares_host = |class| matches!(class, SandboxClass::Process | SandboxClass::Remote);
    let isolation = match spec.isolation.parse::<Isolation>() {
        Ok(isolation) => isolation,
        Err(_) if class.is_some_and(|class| !shares_host(class)) => Isolation::Namespaced,
        Err(_) => Isolation::SharedHost,
    };
    if isolation == Isolation::SharedHost {
        report(
            "spec.isolation",
            "is sharedHost: the sandbox would see the host's files and processes; use namespaced or stronger isolation",
        );
    } else if restricted && class.is_none_or(shares_host) {
        report(
            "spec.sandboxClass",
            "is process or remote: use a class that isolates the pod from the host",
        );
    }
}

fn check_network(network: Option<&Network>, report: &mut Report<'_>) {
    let Some(Network { mode, egress: _, deny: _, groups: _, credentials: _, proxy: _, owner: _ }) =
        network
    else {
        return;
    };
    if mode.parse() == Ok(NetworkMode::Host) {
        report("spec.network.mode", "is host: the sandbox would share the host's network");
    }
}

fn check_security(restricted: bool, security: &Security, report: &mut Report<'_>) {
    let Security {
        privileged,
        readonly_rootfs,
        allow_host_access,
        allow_host_network,
        host_devices,
        syscall_policy,
        secrets: _,
    } = security;
    if *privileged {
        report("spec.security.privileged", "is true");
    }
    if *allow_host_access {
        report("spec.security.allowHostAccess", "is true");
    }
    if *allow_host_network {
        report("spec.security.allowHostNetwork", "is true");
    }
    if !host_devices.is_empty() {
        report("spec.security.hostDevices", "names devices of the host");
    }
    if syscall_policy == "unconfined" {
        report("spec.security.syscallPolicy", "is unconfined");
    } else if restricted && !matches!(syscall_policy.as_str(), "" | "default") {
        report("spec.security.syscallPolicy", "is a node-local profile: use default");
    }
    if restricted && !readonly_rootfs {
        report("spec.security.readonlyRootfs", "is not true");
    }
}

fn check_artifact(restricted: bool, artifact: &Artifact, report: &mut Report<'_>) {
    let Artifact { r#type, uri, image: _, path } = artifact;
    if r#type == "Executable" {
        report("spec.artifact.type", "is Executable: a program of the host");
    }
    if !path.is_empty() {
        report("spec.artifact.path", "names a file of the host");
    }
    match scheme_of(uri).as_deref() {
        _ if uri.is_empty() => {}
        // A URI without a scheme is a path.
        None | Some("file") => report("spec.artifact.uri", "names a file of the host"),
        Some("http") if restricted => {
            report("spec.artifact.uri", "is fetched without authenticating the server");
        }
        Some(_) => {}
    }
}

/// Returns the scheme of a URI in lower case, because schemes are case-insensitive.
fn scheme_of(uri: &str) -> Option<String> {
    let (scheme, _) = uri.split_once(':')?;
    let is_valid = scheme
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || "+-.".contains(character));
    (is_valid && !scheme.is_empty()).then(|| scheme.to_ascii_lowercase())
}

fn check_container(restricted: bool, field: &str, container: &Container, report: &mut Report<'_>) {
    // All fields are listed, so that a new one causes a compile error until it has been reviewed
    // here.
    let Container {
        name: _,
        image: _,
        command: _,
        args: _,
        env: _,
        env_from: _,
        working_dir: _,
        resources: _,
        wasm,
        rlimits: _,
        ports,
        volume_mounts: _,
        security_context,
        startup_probe: _,
        readiness_probe: _,
        liveness_probe: _,
        lifecycle: _,
        image_pull_policy: _,
        restart_policy: _,
        stdin: _,
        stdin_once: _,
        tty: _,
        init: _,
        termination_message_path: _,
        termination_message_policy: _,
        target_container_name: _,
    } = container;
    hardening::check_ports(field, ports, report);
    if let Some(context) = security_context {
        hardening::check_container(
            restricted,
            &format!("{field}.securityContext"),
            context,
            report,
        );
    }
    let escapes_image =
        |path: &str| path.starts_with('/') || path.split('/').any(|part| part == "..");
    if wasm.as_ref().is_some_and(|wasm| escapes_image(&wasm.path)) {
        report(&format!("{field}.wasm.path"), "names a file of the host");
    }
}
