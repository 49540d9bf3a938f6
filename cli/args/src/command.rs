//! The arguments of `bossctl command`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use crate::DetachKeys;

/// Commands that outlive bossctl.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "clap can turn the comment of a flattened field into help text")]
pub enum Commands {
    /// Start a command, print its output, and exit with its exit code
    #[command(
        after_help = "The command keeps running when bossctl exits. The exit code is 124 after --time-limit, and 125 if the container \
        stopped while the command was running."
    )]
    Run(Box<RunCommand>),
    /// List the running and finished commands of a pod
    #[command(alias = "list")]
    Ls(ListCommands),
    /// Print the output of a command until it ends, and exit with its exit code
    Follow(FollowCommand),
    /// Wait for a command to end, and exit with its exit code
    Wait(CommandRef),
    /// Send standard input to a command
    Input {
        #[command(flatten)]
        command: CommandRef,
        /// Close the command's input afterwards
        #[arg(long)]
        close: bool,
    },
    /// Send a signal to the process group of a command
    Kill {
        #[command(flatten)]
        command: CommandRef,
        /// The signal, by name or number
        #[arg(short, long, default_value = "KILL")]
        signal: String,
    },
}

/// A container of a pod.
#[derive(Debug, Args)]
pub struct ContainerRef {
    /// The pod
    pub pod: String,
    /// Container name [default: the pod's default container]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
}

/// Identifies one command in a container.
#[derive(Debug, Args)]
pub struct CommandRef {
    /// The container that runs the command.
    #[command(flatten)]
    pub location: ContainerRef,
    /// The command's ID
    pub id: String,
}

/// The arguments of `bossctl command run`.
#[derive(Debug, Args)]
pub struct RunCommand {
    /// The container to run the command in.
    #[command(flatten)]
    pub location: ContainerRef,
    /// The command's ID; a second run with it starts nothing, and follows the first [default: random]
    #[arg(long, value_parser = super::not_blank)]
    pub id: Option<String>,
    /// Print the ID and return; the output is kept
    #[arg(short, long)]
    pub detach: bool,
    /// Keep standard input open, and forward it unless detached
    #[arg(short = 'i', long)]
    pub stdin: bool,
    /// Allocate a pseudo-terminal (TTY)
    #[arg(short, long)]
    pub tty: bool,
    /// Kill the command's process group after this time
    #[arg(long = "time-limit", value_name = "TIME", value_parser = time_limit)]
    pub time_limit: Option<Duration>,
    /// Set an environment variable; without a value, take it from your environment
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Working directory [default: the container's]
    #[arg(short, long, value_name = "DIR", value_parser = super::not_blank)]
    pub workdir: Option<String>,
    /// User and group, by name or ID; needs the permission to create such a pod
    #[arg(short, long, value_name = "USER[:GROUP]", value_parser = super::not_blank)]
    pub user: Option<String>,
    /// Label the command's record
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = label)]
    pub label: Vec<(String, String)>,
    /// Key sequence that detaches from a TTY
    #[arg(long, value_name = "KEYS", default_value = super::run::DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// The command and its arguments, optionally after `--`
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The arguments of `bossctl command ls`.
#[derive(Debug, Args)]
pub struct ListCommands {
    /// The container whose commands are listed.
    #[command(flatten)]
    pub location: ContainerRef,
    /// Only this command
    pub id: Option<String>,
    /// Also list the main process, and the processes of exec
    #[arg(short, long, conflicts_with = "id")]
    pub all: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: super::ReportFormat,
}

/// The arguments of `bossctl command follow`.
#[derive(Debug, Args)]
pub struct FollowCommand {
    /// The command to follow.
    #[command(flatten)]
    pub command: CommandRef,
    /// Bytes of output to skip
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub offset: u64,
    /// Forward standard input
    #[arg(short = 'i', long)]
    pub stdin: bool,
    /// Key sequence that detaches from a TTY
    #[arg(long, value_name = "KEYS", default_value = super::run::DETACH_KEYS)]
    pub detach_keys: DetachKeys,
}

impl Commands {
    /// Returns whether bossctl stays connected to the command and handles signals itself.
    #[must_use]
    pub fn stays_attached(&self) -> bool {
        matches!(self, Self::Follow(_)) || matches!(self, Self::Run(run) if !run.detach)
    }
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses a time limit. Rejects 0, which other tools read as no limit.
fn time_limit(text: &str) -> Result<Duration, String> {
    let limit = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if limit.is_zero() {
        return Err(
            "the time limit must be longer than 0s; omit the option for no limit".to_owned()
        );
    }
    Ok(limit)
}
