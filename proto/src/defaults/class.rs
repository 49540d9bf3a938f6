//! The defaults of a pod that depend on its sandbox class: the class itself, its isolation and its network.

use super::set_if_empty;
use crate::{
    intent::{ArtifactType, ClassProblem, Isolation, NetworkMode, SandboxClass},
    v1::{Object, PodSpec},
};

/// The classes that run a container image, the default first.
pub const IMAGE_CLASSES: [SandboxClass; 2] = [SandboxClass::Container, SandboxClass::Microvm];

/// Fills in the class, the isolation and the network mode. An unknown class is left for validation
/// to report.
pub(super) fn fill(spec: &mut PodSpec) {
    let Ok(class) = class_of(spec) else { return };
    let is_unspecified = !specifies_class(spec);
    class.as_str().clone_into(&mut spec.sandbox_class);
    spec.runtime_class.clear();
    if is_unspecified && spec.candidate_classes.is_empty() {
        open_class(spec);
    }
    set_if_empty(&mut spec.isolation, isolation_of(class).as_str());
    let network = default_network_mode(class, spec);
    set_if_empty(&mut spec.network.get_or_insert_default().mode, network.as_str());
}

/// Replaces the aliases of the mode `nat`, so that policies, Services and agents see one name for
/// the pod network. Only a virtual machine is attached to it by a tap device.
pub(super) fn resolve_network_alias(spec: &mut PodSpec) {
    let is_alias = match spec.network.as_ref().and_then(|network| network.mode.parse().ok()) {
        Some(NetworkMode::Bridge | NetworkMode::Overlay) => true,
        Some(NetworkMode::Tap) => {
            matches!(class_of(spec), Ok(SandboxClass::Microvm | SandboxClass::Vm))
        }
        Some(NetworkMode::Host | NetworkMode::None | NetworkMode::Nat) | None => false,
    };
    if is_alias {
        spec.network.get_or_insert_default().mode = NetworkMode::Nat.to_string();
    }
}

/// Lets the scheduler choose the class if the pod is a container that needs more isolation than
/// namespaces give.
pub fn open_class(spec: &mut PodSpec) {
    let needs_more_isolation =
        spec.isolation.parse().is_ok_and(|isolation: Isolation| isolation > Isolation::Namespaced);
    let is_container = spec.sandbox_class == SandboxClass::Container.as_str();
    if needs_more_isolation && is_container && spec.runtime_class_name.is_empty() {
        spec.candidate_classes = IMAGE_CLASSES.map(|class| class.to_string()).to_vec();
    }
}

/// Keeps a stored pod's class when its manifest names none, because the default depends on other
/// fields and used to be `process`. A stored VM, or a template of one, also keeps its isolation,
/// because the default was higher in earlier releases.
pub fn keep_class(stored: &Object, object: &mut Object) {
    let is_pod = object.template().is_none();
    let (Some(stored), Some(spec)) = (crate::references::spec_of(stored), super::spec_mut(object))
    else {
        return;
    };
    if is_pod && !specifies_class(spec) {
        spec.sandbox_class.clone_from(&stored.sandbox_class);
        spec.candidate_classes.clone_from(&stored.candidate_classes);
    }
    let class = SandboxClass::resolve(spec);
    if matches!(class, Ok(SandboxClass::Microvm | SandboxClass::Vm))
        && class == SandboxClass::resolve(stored)
    {
        set_if_empty(&mut spec.isolation, &stored.isolation);
    }
}

pub(super) fn specifies_class(spec: &PodSpec) -> bool {
    !spec.sandbox_class.is_empty() || !spec.runtime_class.is_empty()
}

/// Returns the class that a pod names, or else the one that runs its image or artifact.
pub fn class_of(spec: &PodSpec) -> Result<SandboxClass, ClassProblem> {
    if specifies_class(spec) {
        return SandboxClass::resolve(spec);
    }
    if spec.containers.iter().any(|container| !container.image.is_empty()) {
        return Ok(SandboxClass::Container);
    }
    // For compatibility, a pod without an image is a process unless it needs more isolation than a
    // process can have.
    let is_isolated =
        spec.isolation.parse().is_ok_and(|isolation: Isolation| isolation > Isolation::Namespaced);
    let artifact = spec.artifact.as_ref().and_then(|artifact| artifact.r#type.parse().ok());
    let has_module = spec.containers.iter().any(|container| container.wasm.is_some());
    Ok(match artifact {
        Some(ArtifactType::KernelImage) => SandboxClass::Vm,
        Some(ArtifactType::RemoteTemplate) => SandboxClass::Remote,
        _ if !is_isolated => SandboxClass::Process,
        Some(ArtifactType::WasmModule) => SandboxClass::Wasm,
        Some(ArtifactType::DiskImage | ArtifactType::RootFsImage) => SandboxClass::Vm,
        Some(ArtifactType::ContainerImage) => SandboxClass::Container,
        _ if has_module => SandboxClass::Wasm,
        _ => SandboxClass::Process,
    })
}

/// Returns the minimum isolation of a class, which all its providers offer.
#[must_use]
pub fn isolation_of(class: SandboxClass) -> Isolation {
    match class {
        SandboxClass::Process | SandboxClass::Remote => Isolation::SharedHost,
        SandboxClass::Container => Isolation::Namespaced,
        SandboxClass::Wasm => Isolation::RuntimeSandboxed,
        SandboxClass::Microvm | SandboxClass::Vm => Isolation::KernelIsolated,
    }
}

/// Returns the default network mode: the one that the class provides by itself, unless the pod
/// needs its own address.
fn default_network_mode(class: SandboxClass, spec: &PodSpec) -> NetworkMode {
    let mut ports = spec.containers.iter().flat_map(|container| &container.ports);
    let has_egress_rules = spec
        .network
        .as_ref()
        .is_some_and(|network| !network.egress.is_empty() || !network.deny.is_empty());
    match class {
        SandboxClass::Process => NetworkMode::Host,
        SandboxClass::Remote => NetworkMode::None,
        SandboxClass::Container | SandboxClass::Wasm | SandboxClass::Microvm | SandboxClass::Vm => {
            let needs_address = has_egress_rules
                || spec.network.as_ref().is_some_and(|network| !network.groups.is_empty())
                || crate::credentials::needs_proxy(spec)
                || ports.any(|port| port.host_port != 0);
            if needs_address { NetworkMode::Nat } else { NetworkMode::None }
        }
    }
}
