//! Docker's `--platform`, which selects nodes: Boss emulates no other CPU.

/// The node label with the CPU architecture.
pub const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";

/// Returns the node architecture for `[linux/]ARCHITECTURE[/VARIANT]`.
pub fn architecture(platform: &str) -> Result<&'static str, String> {
    let lowercase = platform.to_ascii_lowercase();
    match lowercase.strip_prefix("linux/").unwrap_or(&lowercase) {
        "amd64" | "amd64/v1" | "x86_64" | "x86-64" => Ok("amd64"),
        "arm64" | "arm64/v8" | "arm64/8" | "aarch64" => Ok("arm64"),
        _ => Err(format!("invalid platform {platform:?}: use linux/amd64 or linux/arm64")),
    }
}
