//! The arguments of `bossctl node`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

/// The subcommands of `bossctl node`.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// Join this machine as a node with a join token; then start its agent with the new node.toml
    Join(JoinNode),
    /// Add and remove the machines of a NodeGroup with a hook, until stopped
    Autoscale(AutoscaleNodes),
}

/// The arguments of `bossctl node join`.
#[derive(Debug, Clone, Default, Args)]
pub struct JoinNode {
    /// The node's name [default: the one that the token is for]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// File with the token from `token create --node`; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: PathBuf,
    /// Directory to create for the node; an existing one only gets a new certificate
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// A label of the node; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
}

/// The arguments of `bossctl node autoscale`.
#[derive(Debug, Clone, Args)]
pub struct AutoscaleNodes {
    /// Name of the NodeGroup
    #[arg(value_name = "GROUP")]
    pub group: String,
    /// Program that is run as `FILE add NODE`, with a join token on standard input, and as `FILE remove NODE`
    #[arg(long, value_name = "FILE")]
    pub hook: PathBuf,
    /// How long the hook may run before it is killed
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = positive_duration)]
    pub hook_timeout: Duration,
    /// How long a drain may take before the node returns to service
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = positive_duration)]
    pub drain_timeout: Duration,
    /// Remove a node even if no other one can take its records of sandboxes
    #[arg(long)]
    pub discard_records: bool,
}

pub(super) fn positive_duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_valid = !duration.is_zero() && duration <= Duration::from_hours(24);
    is_valid.then_some(duration).ok_or_else(|| "must be more than 0s, and at most 24h".to_owned())
}
