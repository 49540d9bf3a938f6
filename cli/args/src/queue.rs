//! The arguments of `bossctl queue`.

use clap::Args;

use super::ReportFormat;

/// The arguments of `bossctl queue`.
#[derive(Debug, Clone, Args)]
pub struct Queue {
    /// Across all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Number of waiting pods to list for each namespace
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    pub limit: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: ReportFormat,
}
