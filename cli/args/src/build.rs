//! The arguments of `bossctl build`.

use std::{path::PathBuf, time::Duration};

use clap::Args;

/// The arguments of `bossctl build`.
#[derive(Debug, Args)]
pub struct Build {
    /// The build context; `-` reads a Dockerfile from standard input, and has no context
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// Name of the image in the namespace; may be repeated
    #[arg(short, long, value_name = "NAME[:TAG]")]
    pub tag: Vec<String>,
    /// The Dockerfile; `-` for standard input [default: DIR/Dockerfile]
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Set a build argument; without a value, take it from your environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Stage to build [default: the last]
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Source of a secret for `RUN --mount=type=secret`: id=NAME,src=FILE or id=NAME,env=VARIABLE
    #[arg(long = "secret", value_name = "SOURCE")]
    pub secret_sources: Vec<String>,
    /// Set a label on the image
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Run every step, even if it is cached
    #[arg(long)]
    pub no_cache: bool,
    /// Pull base images, even if the node has them
    #[arg(long)]
    pub pull: bool,
    /// Push the image to the registry of each tag
    #[arg(long, requires = "tag")]
    pub push: bool,
    /// Print the build's name once it has started, and do not wait for it
    #[arg(short, long, conflicts_with = "push")]
    pub detach: bool,
    /// Show no progress, and only the output of a failed step
    #[arg(short, long)]
    pub quiet: bool,
    /// Progress format; plain shows all output, and is the default without a terminal
    #[arg(long, value_name = "FORMAT", default_value = "auto", value_parser = ["auto", "plain"])]
    pub progress: String,
    /// Time limit of each step [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub step_timeout: Option<Duration>,
    /// CPU limit of each step, in cores
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    /// Memory limit of each step: 512m, 2g
    #[arg(short, long, value_name = "BYTES")]
    pub memory: Option<String>,
    /// Limit on what each step writes: 10g
    #[arg(long, value_name = "BYTES")]
    pub disk: Option<String>,
    /// Network mode of the steps: nat, host or none [default: nat, if a node supports it]
    #[arg(long, value_name = "MODE")]
    pub network: Option<String>,
    /// Allowed outgoing connections of the steps, as in `run`; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    pub egress: Vec<String>,
    /// Sandbox class of the steps
    #[arg(long, value_name = "CLASS", value_parser = ["container", "microvm"])]
    pub class: Option<String>,
    /// Use only nodes of this platform: linux/amd64 or linux/arm64
    #[arg(long, value_name = "PLATFORM", value_parser = boss_client::platform::architecture)]
    pub platform: Option<String>,
    /// RuntimeClass of the steps
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub runtime: Option<String>,
}
