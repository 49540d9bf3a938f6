//! Reconciles the security settings that a pod can specify in several places. It computes the
//! effective settings of a container, and keeps the legacy fields of `spec.security` in sync,
//! because policies check those.

use serde_json::Value;

use crate::{
    intent::{NetworkMode, SandboxClass},
    kubernetes,
    v1::{Container, Network, PodSpec, SeccompProfile, Security},
};

/// The prefix of the named seccomp profiles that replace the default profile. They can allow more
/// than it does, so policies treat them as `Unconfined`.
pub const UNCONFINED_PROFILES: &str = "unconfined/";

/// The effective security settings of one container. Its own security context takes precedence over
/// the pod's, and both over the legacy fields of `spec.security`. The legacy fields also mirror the
/// least secure container, so they apply only if no container sets the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effective {
    /// Whether the container has the privileges of its host.
    pub privileged: bool,
    /// Whether the root file system is read-only.
    pub read_only_root: bool,
    /// The system call filter.
    pub seccomp: Seccomp,
}

/// The system call filter of a container, ordered from most to least secure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Seccomp {
    /// The provider's default profile.
    Default,
    /// The default profile, and one that is installed on the node.
    Localhost,
    /// No filter, or only a profile in [`UNCONFINED_PROFILES`].
    Unconfined,
}

impl Seccomp {
    /// The corresponding value of `spec.security.syscallPolicy`.
    #[must_use]
    pub fn as_policy(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Localhost => "localhost",
            Self::Unconfined => "unconfined",
        }
    }

    fn from_policy(value: &str) -> Self {
        match value {
            "" | "default" => Self::Default,
            "unconfined" => Self::Unconfined,
            _ => Self::Localhost,
        }
    }

    fn from_profile(profile: &SeccompProfile) -> Self {
        match profile.r#type.as_str() {
            "RuntimeDefault" => Self::Default,
            "Localhost" if !profile.localhost_profile.starts_with(UNCONFINED_PROFILES) => {
                Self::Localhost
            }
            // Also treat a value that validation rejects as the least secure.
            _ => Self::Unconfined,
        }
    }
}

impl Effective {
    /// Returns the effective settings of a container in this pod.
    #[must_use]
    pub fn of(spec: &PodSpec, container: &Container) -> Self {
        let legacy = spec.security.as_ref();
        let legacy_privileged = legacy.is_some_and(|security| security.privileged);
        let legacy_seccomp = legacy
            .map_or(Seccomp::Default, |security| Seccomp::from_policy(&security.syscall_policy));
        Self {
            privileged: privileged(container)
                .unwrap_or(legacy_privileged && !sets_privileged(spec)),
            read_only_root: read_only_root(container)
                .unwrap_or_else(|| legacy.is_some_and(|security| security.readonly_rootfs)),
            seccomp: seccomp(spec, container).unwrap_or(if sets_seccomp(spec) {
                Seccomp::Default
            } else {
                legacy_seccomp
            }),
        }
    }
}

/// Returns the path of the container's named seccomp profile, relative to the node's directory of
/// profiles.
#[must_use]
pub fn localhost_profile(spec: &PodSpec, container: &Container) -> Option<String> {
    if let Some(profile) = seccomp_profile(spec, container) {
        return (profile.r#type == "Localhost").then(|| profile.localhost_profile.clone());
    }
    let name = &spec.security.as_ref()?.syscall_policy;
    (Seccomp::from_policy(name) == Seccomp::Localhost && !sets_seccomp(spec))
        .then(|| format!("{}.json", name.strip_suffix(".json").unwrap_or(name)))
}

/// Mirrors the newer fields into the legacy ones, using the least secure container, so that
/// existing policies see them. A pod without the newer fields is left unchanged.
pub fn write_older_fields(spec: &mut PodSpec) {
    if spec.host_network {
        let mode = &mut spec.network.get_or_insert_default().mode;
        // Any other mode conflicts with `hostNetwork`, and validation reports that.
        if mode.is_empty() {
            NetworkMode::Host.as_str().clone_into(mode);
        }
        spec.security.get_or_insert_default().allow_host_network = true;
    }
    if let Some(is_any_privileged) = containers(spec).filter_map(privileged).max() {
        let security = spec.security.get_or_insert_default();
        security.privileged = is_any_privileged;
    }
    if containers(spec).any(|container| read_only_root(container) == Some(false)) {
        if let Some(security) = &mut spec.security {
            security.readonly_rootfs = false;
        }
    } else if is_all_read_only(spec) {
        spec.security.get_or_insert_default().readonly_rootfs = true;
    }
    if let Some(worst) = containers(spec).filter_map(|container| seccomp(spec, container)).max() {
        let security = spec.security.get_or_insert_default();
        worst.as_policy().clone_into(&mut security.syscall_policy);
    }
}

/// Reverts what [`write_older_fields`] wrote for fields that `spec` no longer has. Otherwise the
/// legacy fields would take effect by themselves, and a container would stay privileged. Fields
/// that the caller changed, or set explicitly in its manifest, are kept.
pub(crate) fn clear_stale_legacy_fields(before: &PodSpec, spec: &mut PodSpec, explicit: &Value) {
    // `hostNetwork` replaces an unchanged network that has no egress restrictions. Validation
    // reports the conflict with any other network.
    if spec.host_network && !before.host_network && explicit["network"].is_null() {
        let is_default = |network: &mut Network| {
            Some(&*network) == before.network.as_ref()
                && network.deny.is_empty()
                && network.groups.is_empty()
                && network.credentials.is_empty()
                && network.proxy.is_none()
                && (network.egress.is_empty() || *network == kubernetes::open_network())
        };
        spec.network.take_if(is_default);
    }
    let has_left_host = before.host_network && !spec.host_network;
    let is_container = SandboxClass::resolve(spec) == Ok(SandboxClass::Container);
    if let Some(network) = &mut spec.network
        && has_left_host
        && is_container
        && network.mode == NetworkMode::Host.as_str()
        && explicit["network"]["mode"].is_null()
    {
        NetworkMode::Nat.as_str().clone_into(&mut network.mode);
    }
    let (Some(previous), Some(mut current)) = (&before.security, spec.security.clone()) else {
        return;
    };
    let is_stale = |name: &str, is_written: fn(&PodSpec) -> bool| {
        is_written(before) && !is_written(spec) && explicit["security"][name].is_null()
    };
    if is_stale("allowHostNetwork", |spec| spec.host_network) {
        current.allow_host_network = false;
    }
    if previous.privileged && is_stale("privileged", sets_privileged) {
        current.privileged = false;
    }
    if is_stale("readonlyRootfs", is_all_read_only) {
        current.readonly_rootfs = false;
    }
    if previous.syscall_policy == current.syscall_policy && is_stale("syscallPolicy", sets_seccomp)
    {
        current.syscall_policy.clear();
    }
    if spec.security.as_ref() != Some(&current) {
        spec.security = (current != Security::default()).then_some(current);
    }
}

fn sets_privileged(spec: &PodSpec) -> bool {
    containers(spec).any(|container| privileged(container).is_some())
}

fn sets_seccomp(spec: &PodSpec) -> bool {
    containers(spec).any(|container| seccomp(spec, container).is_some())
}

fn is_all_read_only(spec: &PodSpec) -> bool {
    containers(spec).next().is_some()
        && containers(spec).all(|container| read_only_root(container) == Some(true))
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().chain(&spec.containers)
}

fn privileged(container: &Container) -> Option<bool> {
    container.security_context.as_ref()?.privileged
}

fn read_only_root(container: &Container) -> Option<bool> {
    container.security_context.as_ref()?.read_only_root_filesystem
}

fn seccomp(spec: &PodSpec, container: &Container) -> Option<Seccomp> {
    seccomp_profile(spec, container).map(Seccomp::from_profile)
}

fn seccomp_profile<'a>(spec: &'a PodSpec, container: &'a Container) -> Option<&'a SeccompProfile> {
    let container_profile =
        container.security_context.as_ref().and_then(|context| context.seccomp_profile.as_ref());
    let pod_profile =
        spec.security_context.as_ref().and_then(|context| context.seccomp_profile.as_ref());
    container_profile.or(pod_profile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{manifest, v1::object::Body};

    fn mirrored_spec(text: &str) -> PodSpec {
        let text =
            format!("apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{{text}}}");
        let Some(Body::Pod(pod)) = manifest::from_yaml(&text).unwrap().remove(0).body else {
            unreachable!("the object must be a pod")
        };
        let mut spec = pod.spec.unwrap();
        write_older_fields(&mut spec);
        let once = spec.clone();
        write_older_fields(&mut spec);
        assert_eq!(spec, once, "mirroring is idempotent");
        spec
    }

    fn effective(spec: &PodSpec) -> Vec<Effective> {
        spec.containers.iter().map(|container| Effective::of(spec, container)).collect()
    }

    #[test]
    fn legacy_fields_mirror_the_least_secure_container() {
        let spec = mirrored_spec(
            "hostNetwork: true, containers: [{name: a, securityContext: {privileged: true, readOnlyRootFilesystem: true, \
             seccompProfile: {type: Unconfined}}}, {name: b, securityContext: {readOnlyRootFilesystem: true}}]",
        );
        let security = spec.security.as_ref().unwrap();
        assert!(security.privileged && security.allow_host_network && security.readonly_rootfs);
        assert_eq!(security.syscall_policy, "unconfined");
        assert_eq!(spec.network.as_ref().unwrap().mode, "host");
        // The mirrored fields grant nothing to the other containers.
        let other = effective(&spec)[1];
        assert_eq!((other.privileged, other.seccomp), (false, Seccomp::Default));
    }

    #[test]
    fn a_writable_root_is_not_mirrored_as_read_only() {
        let mixed =
            "containers: [{name: a, securityContext: {readOnlyRootFilesystem: true}}, {name: b}]";
        assert_eq!(mirrored_spec(mixed).security, None);
        let spec = mirrored_spec(
            "security: {readonlyRootfs: true}, containers: [{name: a, securityContext: {readOnlyRootFilesystem: false}}]",
        );
        assert!(!spec.security.as_ref().unwrap().readonly_rootfs);
        assert!(!effective(&spec)[0].read_only_root);
    }

    #[test]
    fn legacy_fields_apply_when_no_newer_field_is_set() {
        let spec = mirrored_spec(
            "security: {privileged: true, syscallPolicy: mine, readonlyRootfs: true}, containers: [{name: a}]",
        );
        let all = Effective { privileged: true, read_only_root: true, seccomp: Seccomp::Localhost };
        assert_eq!(effective(&spec), [all]);
    }

    #[test]
    fn the_pod_seccomp_profile_applies_to_containers_without_their_own() {
        let spec = mirrored_spec(
            "securityContext: {seccompProfile: {type: Unconfined}}, containers: [{name: a, securityContext: {seccompProfile: \
             {type: RuntimeDefault}}}, {name: b}]",
        );
        let seccomp: Vec<_> = effective(&spec).iter().map(|settings| settings.seccomp).collect();
        assert_eq!(seccomp, [Seccomp::Default, Seccomp::Unconfined]);
        assert_eq!(spec.security.unwrap().syscall_policy, "unconfined");
    }
}
