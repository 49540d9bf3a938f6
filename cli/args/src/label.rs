//! The arguments of `bossctl label` and `bossctl annotate`.

use clap::Args;

use super::{DryRun, selector};

/// The objects, and the labels or annotations to change.
#[derive(Debug, Clone, Args)]
pub struct Label {
    /// KIND NAME... or KIND/NAME..., then KEY=VALUE to set and KEY- to remove
    #[arg(required = true, value_name = "KIND NAME KEY=VALUE")]
    pub arguments: Vec<String>,
    /// Overwrite existing values
    #[arg(long)]
    pub overwrite: bool,
    /// Label selector: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS", value_parser = selector)]
    pub labels: Option<String>,
    /// Select all objects of the kind in the namespace
    #[arg(long, conflicts_with = "labels")]
    pub all: bool,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}
