//! Docker's `--platform`, which selects nodes: Boss emulates no other CPU.

use std::collections::BTreeMap;

/// The node label with the CPU architecture.
pub const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";

/// Returns the node architecture for `[linux/]ARCHITECTURE[/VARIANT]`.
pub fn architecture(platform: &str) -> Result<String, String> {
    let lowercase = platform.to_ascii_lowercase();
    match lowercase.strip_prefix("linux/").unwrap_or(&lowercase) {
        "amd64" | "amd64/v1" | "x86_64" | "x86-64" => Ok("amd64".to_owned()),
        "arm64" | "arm64/v8" | "arm64/8" | "aarch64" => Ok("arm64".to_owned()),
        _ => Err(format!("invalid platform {platform:?}: use linux/amd64 or linux/arm64")),
    }
}

/// Returns the node selector for an architecture. Without one, it selects all nodes.
#[must_use]
pub fn node_selector(architecture: Option<String>) -> BTreeMap<String, String> {
    architecture.into_iter().map(|value| (ARCHITECTURE_LABEL.to_owned(), value)).collect()
}
