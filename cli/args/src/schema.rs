//! The arguments of `bossctl explain`.

use clap::Args;

/// The kind or field to explain.
#[derive(Debug, Clone, Args)]
pub struct Explain {
    /// A kind, or a field of it: pods, pod.spec.containers
    #[arg(value_name = "KIND[.FIELD...]")]
    pub path: String,
    /// List all nested fields, without descriptions
    #[arg(long)]
    pub recursive: bool,
}
