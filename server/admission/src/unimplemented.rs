//! The fields of a pod that are valid, but that no provider of its class implements. Such a pod is
//! admitted with a warning, and does not run.

use boss_proto::{
    features,
    intent::{ArtifactType, NetworkMode, SandboxClass},
    quantity::Amounts,
    v1::PodSpec,
};
use boss_server_objects::pods::{class, has_unsupported_host_devices, is_native_container};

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
