//! The arguments of `bossctl profile`.

use std::path::PathBuf;

use clap::{Args, builder::NonEmptyStringValueParser};

/// The arguments of `bossctl profile`.
#[derive(Debug, Args)]
pub struct Profile {
    /// What to sample
    #[arg(value_parser = ["cpu", "heap"])]
    pub kind: String,
    /// Profile the agent of this node [default: the server given by --server, else the leader]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub node: Option<String>,
    /// How long to sample, from 1 to 3600
    #[arg(long, value_name = "N", default_value_t = 30)]
    pub seconds: u32,
    /// File to create or replace [default: KIND.pprof]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}
