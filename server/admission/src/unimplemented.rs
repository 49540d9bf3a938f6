//! The fields of a pod that are valid, but that no provider of its class implements. Such a pod is
//! admitted with a warning, and does not run.

use boss_proto::{
    features,
    intent::{ArtifactType, Isolation, NetworkMode, SandboxClass},
    quantity::Amounts,
    v1::PodSpec,
};

/// The built-in container provider, the only one that supports host devices and named seccomp
/// profiles.
pub(super) const NATIVE_PROVIDER: &str = "container";

/// Returns the pod's unimplemented fields. The value is included if other values are supported.
pub(super) fn fields(spec: &PodSpec) -> Vec<String> {
    let mut fields = Vec::new();
    let artifact = spec.artifact.as_ref().and_then(|artifact| artifact.r#type.parse().ok());
    for (kind, needed) in [
        (ArtifactType::KernelImage, SandboxClass::Vm),
        (ArtifactType::RemoteTemplate, SandboxClass::Remote),
    ] {
        if artifact == Some(kind) && class(spec) != Some(needed) {
            fields.push(format!("spec.artifact.type {kind} outside of the class {needed}"));
        }
    }
    if spec.network.as_ref().is_some_and(|network| network.mode == NetworkMode::Tap.as_str())
        && !matches!(class(spec), Some(SandboxClass::Microvm | SandboxClass::Vm))
    {
        fields.push("spec.network.mode tap outside of the classes microvm and vm".to_owned());
    }
    let resources = spec.containers.iter().flat_map(|container| &container.resources);
    let lists =
        resources.chain(&spec.resources).flat_map(|resources_entry| &resources_entry.limits);
    let lacks_own_link = matches!(class(spec), Some(SandboxClass::Process | SandboxClass::Remote))
        || spec.host_network
        || spec.network.as_ref().is_some_and(|network| network.mode == "host");
    if lacks_own_link
        && lists.flat_map(Amounts::try_from).any(|amounts| amounts.network_bandwidth.0 > 0)
    {
        fields.push("resources.networkBandwidth on the host network or remotely".to_owned());
    }
    if let Some(needed) = features::localhost_seccomp_of(spec)
        && !is_native_container(spec)
    {
        fields.push(format!(
            "a named profile in {} outside of the built-in container runtime",
            needed.field
        ));
    }
    if has_unsupported_host_devices(spec) {
        fields
            .push("spec.security.hostDevices outside of the built-in container runtime".to_owned());
    }
    fields
}

/// Whether the pod requests host devices that its provider cannot expose. A process can access all
/// devices of its host.
pub(crate) fn has_unsupported_host_devices(spec: &PodSpec) -> bool {
    spec.security.as_ref().is_some_and(|security| !security.host_devices.is_empty())
        && !is_process(spec)
        && !is_native_container(spec)
}

fn is_native_container(spec: &PodSpec) -> bool {
    class(spec) == Some(SandboxClass::Container)
        && ["", NATIVE_PROVIDER].contains(&spec.runtime_handler.as_str())
        && !spec.isolation.parse().is_ok_and(|floor: Isolation| floor > Isolation::Namespaced)
}

fn is_process(spec: &PodSpec) -> bool {
    class(spec) == Some(SandboxClass::Process)
}

/// Returns the sandbox class, applying the default, because a pod template has no defaults yet.
fn class(spec: &PodSpec) -> Option<SandboxClass> {
    boss_proto::defaults::class_of(spec).ok()
}
