//! The arguments of `bossctl cordon`, `uncordon`, `taint` and `drain`.

use std::time::Duration;

use clap::Args;

use super::DryRun;

/// The nodes to cordon or uncordon.
#[derive(Debug, Clone, Args)]
pub struct Cordon {
    /// Names of the nodes
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The nodes, and the taints to change.
#[derive(Debug, Clone, Args)]
pub struct Taint {
    /// The nodes, then KEY=VALUE:EFFECT to set and KEY:EFFECT- or KEY- to remove
    #[arg(required = true, value_name = "NODE KEY=VALUE:EFFECT")]
    pub arguments: Vec<String>,
    /// Overwrite existing values
    #[arg(long)]
    pub overwrite: bool,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl drain`.
#[derive(Debug, Clone, Args)]
pub struct Drain {
    /// The nodes, and the dry-run mode
    #[command(flatten)]
    pub cordon: Cordon,
    /// Also delete pods that no controller will replace, and that cannot be moved
    #[arg(long)]
    pub force: bool,
    /// Ignore the pods of DaemonSets, which would be recreated at once
    #[arg(long)]
    pub ignore_daemonsets: bool,
    /// Also delete pods whose local data, such as emptyDir, is lost with them
    #[arg(long)]
    pub delete_emptydir_data: bool,
    /// Also move the PersistentVolumeClaims of evicted pods, and unused ones, to other nodes
    #[arg(long)]
    pub move_volumes: bool,
    /// Delete the pods without checking their disruption budgets
    #[arg(long)]
    pub disable_eviction: bool,
    /// Seconds between SIGTERM and SIGKILL [default: each pod's grace period]
    #[arg(long, value_name = "SECONDS")]
    pub grace_period: Option<u32>,
    /// How long to wait until the pods are evicted and their replacements are ready
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
    /// The node disappears after this time: save as much as possible until then, and list the rest
    #[arg(long, value_name = "TIME", value_parser = super::node::positive_duration, conflicts_with_all = ["wait_timeout", "dry_run", "force"])]
    pub deadline: Option<Duration>,
    /// Whether `bossctl node autoscale` runs the drain, which then gives up rather than lose anything.
    #[arg(skip)]
    pub is_scale_in: bool,
}
