//! The arguments of `bossctl dev`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

/// The subcommands of `bossctl dev`.
#[derive(Debug, Subcommand)]
pub enum Dev {
    /// Start a new or existing cluster, in the foreground until Ctrl-C
    Up(Up),
    /// Create the directory of a new cluster without starting it
    Init(DevOptions),
    /// Stop a cluster; it can be started again
    Down(DevDirectory),
    /// Show the processes of a cluster
    Status(DevDirectory),
}

/// The location of a development cluster.
#[derive(Debug, Clone, Args)]
pub struct DevDirectory {
    /// The cluster's directory [default: ~/.boss/dev]
    #[arg(long, env = "BOSS_DEV_DIR", value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// The size of a development cluster. Omitted values stay unchanged; a new cluster defaults to 3
/// servers, 1 node and port 7400.
#[derive(Debug, Clone, Args)]
pub struct DevOptions {
    /// The cluster's directory
    #[command(flatten)]
    pub directory: DevDirectory,
    /// Number of servers [default: 3]
    #[arg(long, value_name = "N")]
    pub servers: Option<usize>,
    /// Number of nodes [default: 1]
    #[arg(long, value_name = "N")]
    pub nodes: Option<usize>,
    /// The first port; each server takes ten [default: 7400]
    #[arg(long, value_name = "PORT")]
    pub base_port: Option<u16>,
}

/// The arguments of `bossctl dev up`.
#[derive(Debug, Clone, Args)]
pub struct Up {
    /// The size of the cluster, if it is new
    #[command(flatten)]
    pub options: DevOptions,
    /// Return once the cluster is ready, and leave it running in the background
    #[arg(long)]
    pub detach: bool,
    /// Do not make it the current context in your configuration file
    #[arg(long)]
    pub no_context: bool,
    /// Serve Ingresses from now on: HTTP at the first port + 3, HTTPS at + 4
    #[arg(long)]
    pub ingress: bool,
    /// Apply this manifest and wait until its pods run
    #[arg(long, value_name = "FILE")]
    pub example: Option<PathBuf>,
    /// How long to wait for the cluster to become ready
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = humantime::parse_duration)]
    pub ready_timeout: Duration,
}
