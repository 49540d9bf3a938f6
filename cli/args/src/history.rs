//! The arguments of `bossctl history`.

use clap::Args;

/// The arguments of `bossctl history`.
#[derive(Debug, Args)]
pub struct History {
    /// A sandbox's id or name; without it, the latest sandboxes are listed
    #[arg(value_name = "SANDBOX")]
    pub sandbox: Option<String>,
    /// Label selector: run=42,task!=lint
    #[arg(short = 'l', long = "selector", value_name = "LABELS", conflicts_with = "sandbox")]
    pub labels: Option<String>,
    /// List at most this many sandboxes
    #[arg(long, value_name = "N", default_value_t = 50, conflicts_with = "sandbox", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    pub output: super::ReportFormat,
}
