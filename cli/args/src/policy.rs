//! The arguments of `bossctl policy`.

use std::path::PathBuf;

use boss_policy::{Operation, profile::Profile};
use clap::{Args, Subcommand};

/// The subcommands of `bossctl policy`, which work offline.
#[derive(Debug, Subcommand)]
pub enum Policy {
    /// Evaluate policies against objects offline, as the servers would; exit code 1 if one is denied
    Test(TestPolicy),
}

/// The arguments of `bossctl policy test`.
#[derive(Debug, Clone, Args)]
pub struct TestPolicy {
    /// Files with policies and objects to evaluate; a Namespace among them supplies its labels, a ConfigMap the policies'
    /// parameters. Server-side defaults are not applied
    #[arg(short = 'f', long = "filename", required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Also check pods against this security profile: baseline or restricted
    #[arg(long, value_name = "PROFILE")]
    pub profile: Option<Profile>,
    /// Operation to evaluate: create, update, status or delete
    #[arg(long, default_value = "create", value_name = "OPERATION")]
    pub operation: Operation,
    /// User that makes the request
    #[arg(long, default_value = "somebody", value_name = "NAME")]
    pub user: String,
    /// A group of the caller; may be repeated
    #[arg(long, value_name = "GROUP")]
    pub group: Vec<String>,
    /// Print the objects that policies have mutated
    #[arg(long)]
    pub show: bool,
}
