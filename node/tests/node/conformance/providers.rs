//! The fixture and the groups of each provider.

mod container;
mod docker;
mod oci;
mod process;
mod remote;
mod vm;
mod wasm;

use boss_node_runtime::registry;

/// The providers that have a module here, in alphabetical order.
const PROVIDERS: &[&str] =
    &["container", "docker", "microvm", "process", "remote", "runc", "runsc", "vm", "wasm"];

#[test]
fn every_registered_provider_is_in_the_suite() {
    let registered = registry::declarations();
    let mut names: Vec<&str> = registered.iter().map(|provider| provider.name()).collect();
    names.sort_unstable();
    assert_eq!(names, PROVIDERS);
}
