//! Reads the state of a pod, and what its spec requires of a provider.

use boss_proto::{
    hibernation,
    intent::{Isolation, PodPhase, RunState, SandboxClass},
    shared_network,
    v1::{Pod, PodSpec},
};
use boss_raft_state::{Record, View};

/// Whether the pod requests host devices that its provider cannot expose. A process can access all
/// devices of its host.
#[inline]
pub fn has_unsupported_host_devices(spec: &PodSpec) -> bool {
    spec.security.as_ref().is_some_and(|security| !security.host_devices.is_empty())
        && class(spec) != Some(SandboxClass::Process)
        && !is_native_container(spec)
}

/// Whether the pod runs in a container of Boss's own provider.
pub fn is_native_container(spec: &PodSpec) -> bool {
    class(spec) == Some(SandboxClass::Container)
        && ["", NATIVE_PROVIDER].contains(&spec.runtime_handler.as_str())
        && !spec.isolation.parse().is_ok_and(|floor: Isolation| floor > Isolation::Namespaced)
}

/// Returns the sandbox class, applying the default, because a pod template has no defaults yet.
pub fn class(spec: &PodSpec) -> Option<SandboxClass> {
    boss_proto::defaults::class_of(spec).ok()
}

/// The built-in container provider, the only one that supports host devices and named seccomp
/// profiles.
pub const NATIVE_PROVIDER: &str = "container";

/// Whether the pod is neither in a terminal phase nor terminating.
#[inline]
pub fn is_active(record: &Record) -> bool {
    record.is_pod_matching(|pod| !pod.is_terminating && !pod.phase.is_terminal())
}

/// Explains which running pod would be disconnected if this one hibernated or moved.
pub fn shared_network_obstacle(view: &View, owner: &Record) -> Option<String> {
    let has_joined = |pod: &Pod| {
        let reference = shared_network::owner(pod.spec.as_ref()?)?;
        let is_active = !PodPhase::of(pod).is_terminal()
            && hibernation::run_state(pod) != Some(RunState::Stopped);
        (is_active && reference.uid == owner.metadata().uid).then_some(())
    };
    let node = owner.bound_to()?;
    let joined = view.pods_on_node(&node).find(|other| {
        other.key.namespace == owner.key.namespace && other.inspect_pod(has_joined).is_some()
    })?;
    Some(format!("pod {} uses its network", joined.key.name))
}
