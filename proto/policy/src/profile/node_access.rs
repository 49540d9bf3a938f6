//! Detects settings that give a pod access to its node. In a namespace without a profile, only
//! administrators may use them.

use boss_proto::{
    intent::{Isolation, SandboxClass},
    v1::{Namespace, Pod, PodSpec},
};

use super::{ENFORCE_LABEL, Profile, Version, check, join};
use crate::{Finding, Outcome};

/// Returns a denial if the pod, with its defaults applied, has access to its node. The denial
/// applies to callers that may not label the namespace.
#[must_use]
pub fn node_access(namespace: &Namespace, spec: &PodSpec) -> Option<Finding> {
    if Version::from_namespace(namespace) == Version::Legacy
        || Profile::from_namespace(namespace, ENFORCE_LABEL).is_some()
    {
        return None;
    }
    let pod = Pod { spec: Some(without_ordinary_settings(spec.clone())), ..Pod::default() };
    let violations = check(Profile::Baseline, Version::Legacy, &pod);
    (!violations.is_empty()).then(|| Finding {
        policy: "profile:none".to_owned(),
        result: Outcome::Denied,
        message: format!(
            "{}. Such a pod has access to its node, which requires the label {ENFORCE_LABEL}={} on the namespace or the \
             permission to set it: ask an administrator",
            join(&violations),
            Profile::Privileged
        ),
    })
}

/// Whether the pod, with its defaults applied, has access to its node.
#[must_use]
pub fn has_node_access(spec: &PodSpec) -> bool {
    let pod = Pod { spec: Some(without_ordinary_settings(spec.clone())), ..Pod::default() };
    !check(Profile::Baseline, Version::Legacy, &pod).is_empty()
}

/// Clears the settings that the baseline profile forbids but that do not give access to the node.
/// Everything else that the profile forbids, now or in the future, counts as node access.
fn without_ordinary_settings(mut spec: PodSpec) -> PodSpec {
    Isolation::Namespaced.as_str().clone_into(&mut spec.isolation);
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    for container in containers.chain(&mut spec.ephemeral_containers) {
        container.ports.clear();
        let context = container.security_context.as_mut();
        if let Some(capabilities) = context.and_then(|context| context.capabilities.as_mut()) {
            // Every container has NET_RAW by default.
            capabilities.add.retain(|name| name.trim_start_matches("CAP_") != "NET_RAW");
        }
    }
    // A process always has its host's network and files, with the permissions of the user that the
    // node assigns to it.
    if SandboxClass::resolve(&spec) == Ok(SandboxClass::Process) {
        (spec.network, spec.artifact, spec.host_network) = (None, None, false);
        if let Some(security) = &mut spec.security {
            (security.allow_host_network, security.allow_host_access) = (false, false);
            security.syscall_policy.clear();
        }
    }
    spec
}
