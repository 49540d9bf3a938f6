//! Reports each class without an enabled provider as an unhealthy provider with a reason, rather
//! than as an error.

use boss_proto::{intent::SandboxClass, v1};

/// The report for each optional class, used unless the node has a provider for it.
#[must_use]
pub fn probe_all() -> Vec<v1::Provider> {
    let disabled = |class: SandboxClass| v1::Provider {
        name: class.to_string(),
        classes: vec![class.to_string()],
        healthy: false,
        reason: format!(
            "the provider is disabled: add the section [providers.{class}] to node.toml"
        ),
        ..v1::Provider::default()
    };
    [SandboxClass::Wasm, SandboxClass::Microvm, SandboxClass::Vm, SandboxClass::Remote]
        .map(disabled)
        .into()
}
