//! The arguments of `bossctl login`.

use std::{path::PathBuf, time::Duration};

use clap::Args;

/// Log in to the context's cluster.
#[derive(Debug, Clone, Args)]
pub struct Login {
    /// File with a bearer token, which is checked and copied. Without it, log in with the context's identity provider
    #[arg(long, value_name = "FILE", conflicts_with = "lifetime")]
    pub token_file: Option<PathBuf>,
    /// Lifetime of the credential [default: the cluster's maximum]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub lifetime: Option<Duration>,
}
