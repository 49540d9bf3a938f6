//! The arguments that control a sandbox's lifetime: expiry, lease, idle timeout, suspension and
//! reset.

use boss_gateway::options::seconds;
use clap::{Args, ValueEnum};

/// The lifetime options of `bossctl run`.
#[derive(Debug, Clone, Args)]
pub struct Lifetime {
    /// Expire this long after the pod is created; `bossctl extend` postpones it
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub expires: Option<u32>,
    /// Action to take when the pod expires [default: delete]
    #[arg(long, value_enum, value_name = "ACTION", requires = "expires")]
    pub on_expiry: Option<OnExpiry>,
    /// Suspend the pod after this long without use; any use wakes it
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub idle: Option<u32>,
    /// Hibernate an idle pod after it has been suspended this long, if its node can; or `never` [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = seconds_or_never, requires = "idle")]
    pub hibernate_after: Option<u32>,
    /// Delete the pod when this command exits, or TIME after it crashes or loses its connection
    /// [default: 15s]
    #[arg(
        long,
        value_name = "TIME",
        value_parser = seconds,
        num_args = 0..=1,
        default_missing_value = "15s",
        require_equals = true,
        conflicts_with_all = ["detach", "output", "dry_run", "pool"]
    )]
    pub lease: Option<u32>,
    /// Wait in the queue while a quota or the nodes are full, for at most TIME if it is given
    #[arg(
        long,
        value_name = "TIME",
        value_parser = seconds_or_never,
        num_args = 0..=1,
        default_missing_value = "never",
        require_equals = true,
        conflicts_with = "pool"
    )]
    pub queue: Option<u32>,
    /// Recreate the pod, without its files, this long after its node is lost or has evicted it [default: it stays failed]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub recreate_after: Option<u32>,
}

/// Parses a duration, or `never` as 0.
fn seconds_or_never(text: &str) -> Result<u32, String> {
    if text == "never" { Ok(0) } else { seconds(text) }
}

/// The action to take when a pod expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OnExpiry {
    /// Delete it
    Delete,
    /// Stop it, and keep it with its files and logs
    Stop,
    /// Suspend it
    Suspend,
}

/// The arguments of `bossctl extend`.
#[derive(Debug, Clone, Args)]
pub struct Extend {
    /// The pod
    pub pod: String,
    /// Minimum remaining lifetime, counted from now
    #[arg(value_name = "TIME", value_parser = seconds)]
    pub seconds: u32,
    /// Set the expiry to exactly that time, even if it is sooner or the pod has no expiry yet
    #[arg(long)]
    pub exact: bool,
}

/// The arguments of `bossctl suspend`.
#[derive(Debug, Clone, Args)]
pub struct Suspend {
    /// The pods
    #[command(flatten)]
    pub pods: NamedPods,
    /// Save the memory to disk, and free the CPU and memory requests; any use wakes the pod
    #[arg(long)]
    pub hibernate: bool,
    /// Store the hibernated pod in the cluster's bucket, now and in future, so that it wakes on any node
    #[arg(long, requires = "hibernate")]
    pub bucket: bool,
}

/// The arguments of `bossctl move`.
#[derive(Debug, Clone, Args)]
pub struct Move {
    /// The pod
    pub pod: String,
    /// The new node [default: the scheduler chooses one]
    #[arg(long, value_name = "NODE", value_parser = super::not_blank)]
    pub to: Option<String>,
}

/// The pods to suspend, resume or reset.
#[derive(Debug, Clone, Args)]
pub struct NamedPods {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
}
