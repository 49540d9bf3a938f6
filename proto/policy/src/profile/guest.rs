//! Identifies the privileges that apply only to the kernel of a virtual machine. The node confines
//! QEMU and the volumes in the same way with and without them.

use boss_proto::{intent::SandboxClass, v1::PodSpec};

/// Returns the pod without privileged mode and added capabilities, or `None` if it may run on the
/// node's kernel.
pub(super) fn without_guest_privileges(spec: &PodSpec) -> Option<PodSpec> {
    let is_vm = |class| matches!(class, SandboxClass::Microvm | SandboxClass::Vm);
    // The scheduler may replace the class with any of the candidates.
    if !SandboxClass::resolve(spec).is_ok_and(is_vm) || !spec.candidate_classes.is_empty() {
        return None;
    }
    let mut spec = spec.clone();
    if let Some(security) = &mut spec.security {
        security.privileged = false;
    }
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    for context in containers.filter_map(|container| container.security_context.as_mut()) {
        context.privileged = None;
        context.capabilities = None;
    }
    Some(spec)
}
