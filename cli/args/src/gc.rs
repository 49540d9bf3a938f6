//! The arguments of `bossctl gc`.

use std::time::Duration;

use clap::Args;

use super::DryRun;

/// The pods that `bossctl gc` removes.
#[derive(Debug, Args)]
#[command(
    after_help = "Suspended pods, pods of workloads, pods on lost nodes and named volumes are kept. To remove images, use \
    `bossctl image prune`."
)]
pub struct Gc {
    /// Minimum time since a pod stopped or exited; a plain number means seconds
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = age)]
    pub older_than: Duration,
    /// Remove only pods that match this label selector
    #[arg(short = 'l', long, value_name = "SELECTOR", value_parser = super::selector)]
    pub selector: Option<String>,
    /// Print the pods without removing them
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

fn age(text: &str) -> Result<Duration, humantime::DurationError> {
    text.parse::<u64>().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text))
}
