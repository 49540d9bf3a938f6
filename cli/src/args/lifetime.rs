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
    /// Recreate the pod, without its files, this long after its node is lost or has evicted it [default: it stays failed]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub recreate_after: Option<u32>,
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

/// The pods to suspend, resume or reset.
#[derive(Debug, Clone, Args)]
pub struct NamedPods {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
}
