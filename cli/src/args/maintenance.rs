//! The command line of taking nodes out of service. Knows no command's work.

use std::time::Duration;

use clap::Args;

use super::DryRun;

/// Nodes that get new pods, or none.
#[derive(Debug, Clone, Args)]
pub struct Cordon {
    /// Their names
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// What to write on which nodes.
#[derive(Debug, Clone, Args)]
pub struct Taint {
    /// The nodes, then KEY=VALUE:EFFECT to set and KEY:EFFECT- or KEY- to take away
    #[arg(required = true, value_name = "NODE KEY=VALUE:EFFECT")]
    pub words: Vec<String>,
    /// Replace values that are there
    #[arg(long)]
    pub overwrite: bool,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// Nodes to be emptied.
#[derive(Debug, Clone, Args)]
pub struct Drain {
    /// The nodes, and whether to commit
    #[command(flatten)]
    pub cordon: Cordon,
    /// Delete pods, too, that nothing makes anew
    #[arg(long)]
    pub force: bool,
    /// Leave the pods of daemon sets, which would come back at once
    #[arg(long)]
    pub ignore_daemonsets: bool,
    /// Delete pods, too, that lose files with it
    #[arg(long)]
    pub delete_emptydir_data: bool,
    /// Delete the pods without checking their disruption budgets
    #[arg(long)]
    pub disable_eviction: bool,
    /// Seconds between SIGTERM and SIGKILL, instead of the pods' own
    #[arg(long, value_name = "SECONDS")]
    pub grace_period: Option<u32>,
    /// How long to wait until the pods are evicted and their replacements are ready
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
}
