//! The arguments of `bossctl ssh`.

use std::ffi::OsString;

use clap::{Args, Parser};

use super::{Cli, Command};

/// The arguments of `bossctl ssh`.
#[derive(Debug, Clone, Args)]
pub struct Ssh {
    /// The pod, or a workload or Service whose ready pod is used: deployment/web
    #[arg(value_name = "[USER@]POD", required_unless_present_any = ["print_config", "stdio"])]
    pub pod: Option<String>,
    /// Container name; needed only if the pod has several
    #[arg(short, long, requires = "pod")]
    pub container: Option<String>,
    /// Print the block for ~/.ssh/config that makes POD.boss a host; `--config` without a file does the same
    #[arg(long, conflicts_with_all = ["pod", "stdio"])]
    pub print_config: bool,
    /// Serve SSH for this host on standard input and output, as a ProxyCommand
    #[arg(long, value_name = "HOST", conflicts_with = "pod")]
    pub stdio: Option<String>,
    /// Options of ssh, and the command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    pub args: Vec<String>,
}

/// Parses `bossctl ssh --config`, which clap rejects because the global option of that name requires
/// a file.
pub(super) fn parse_config_flag(mut args: Vec<OsString>) -> Option<Cli> {
    let is_option = |arg: &OsString| arg.as_encoded_bytes().starts_with(b"-");
    let index = (0..args.len())
        .find(|&index| args[index] == "--config" && args.get(index + 1).is_none_or(is_option))?;
    args[index] = "--print-config".into();
    Cli::try_parse_from(args).ok().filter(|cli| matches!(cli.command, Command::Ssh(_)))
}
