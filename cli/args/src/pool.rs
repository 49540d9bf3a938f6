//! The options that select a pod's provider, and the options of pools.

use boss_proto::intent::Isolation;
use clap::{Args, builder::PossibleValuesParser};

/// The options that select a pod's provider.
#[derive(Debug, Clone, Args)]
pub struct ProviderOptions {
    /// RuntimeClass that selects the provider: docker, gvisor
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub runtime: Option<String>,
    /// Minimum isolation; without --class, the scheduler picks the class that is ready first
    #[arg(long, value_name = "LEVEL", value_parser = PossibleValuesParser::new(Isolation::WORDS))]
    pub isolation: Option<String>,
}

/// The options of `bossctl run` for claiming from a pool.
#[derive(Debug, Clone, Args)]
pub struct ClaimArgs {
    /// Claim a running sandbox from this SandboxPool, in place of an image; a COMMAND is run in it
    #[arg(long, value_name = "NAME", value_parser = super::not_blank, conflicts_with_all = ["name", "dry_run", "output"])]
    pub pool: Option<String>,
    /// With --pool and --detach: claim this many, up to 1000
    #[arg(long, value_name = "NUMBER", requires = "pool", requires = "detach", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub count: Option<u32>,
    /// With --pool: a retry with the same ID within five minutes gets the same sandbox
    #[arg(long, value_name = "ID", requires = "pool", value_parser = super::not_blank)]
    pub request_id: Option<String>,
}

/// The settings of a new pool.
#[derive(Debug, Clone, Args)]
pub struct PoolSettings {
    /// Unclaimed sandboxes to keep ready
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub size: u32,
    /// Minimum number of sandboxes, claimed ones included
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub min: u32,
    /// Maximum number of sandboxes, claimed ones included [default: no limit]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub max: Option<u32>,
    /// Keep this image pulled on the pool's nodes; may be repeated
    #[arg(long, value_name = "IMAGE")]
    pub keep_image: Vec<String>,
    /// Sandbox class [default: container, or process without --image]
    #[arg(long, value_name = "CLASS")]
    pub class: Option<String>,
    /// The provider of the pool's sandboxes.
    #[command(flatten)]
    pub provider: ProviderOptions,
}
