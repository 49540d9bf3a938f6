//! The options that every command takes. They select the cluster and the namespace.

use std::{path::PathBuf, time::Duration};

use clap::Args;

/// The heading of the options that every command takes.
pub const GLOBAL_OPTIONS: &str = "Global options";

/// Options of every command.
#[derive(Debug, Clone, Args)]
pub struct Global {
    /// Path of the configuration file with the contexts [default: ~/.boss/config]
    #[arg(long, env = "BOSS_CONFIG", global = true, help_heading = GLOBAL_OPTIONS, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Context to use instead of the current one
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "NAME")]
    pub context: Option<String>,
    /// API servers to use instead of the context's, separated by commas
    #[arg(
        long,
        env = "BOSS_API_SERVER",
        global = true, help_heading = GLOBAL_OPTIONS,
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    pub server: Vec<String>,
    /// Namespace [default: the context's, else `default`]
    #[arg(short, long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Timeout of an API call, including retries [default: 30s]
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
}

impl Global {
    /// Returns the timeout of an API call.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(30))
    }
}
