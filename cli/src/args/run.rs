//! The command line of what people know from Docker: run, ps, stop, start, rm, inspect. Knows no command's work.

use std::{path::PathBuf, time::Duration};

use clap::{Arg, ArgAction, Args, Subcommand};

use super::DryRun;
use crate::{
    commands::{DetachKeys, OnDisconnect},
    output::Format,
};

/// As docker has them.
pub(super) const DETACH_KEYS: &str = "ctrl-p,ctrl-q";

fn help_flag() -> Arg {
    Arg::new("help")
        .long("help")
        .action(ArgAction::Help)
        .help("Print help")
        .display_order(usize::MAX)
}

/// What to run, and how.
#[derive(Debug, Clone, Args)]
// `-h` is the host name, as in Docker.
#[command(disable_help_flag = true, arg = help_flag())]
pub struct Run {
    /// Keep standard input open, and pass on what is typed or piped here
    #[arg(short, long)]
    pub interactive: bool,
    /// Give the program a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// The keys with which one leaves a program that has a terminal; it goes on
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// When the connection is lost: keep the program and look for it (for an hour), kill it, or keep it for a TIME
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
    /// Return once it runs, and print the name of its pod
    #[arg(short, long)]
    pub detach: bool,
    /// Delete the pod when the program has ended
    #[arg(long)]
    pub rm: bool,
    /// The name of the pod [default: made from that of the image]
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub name: Option<String>,
    /// A variable for the program; without a value, the one that it has here
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// A file of such lines
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// A folder of the node, and where the program finds it; `:ro` if it must not write there
    #[arg(short, long, value_name = "FOLDER:FOLDER[:ro]")]
    pub volume: Vec<String>,
    /// Where the program starts
    #[arg(short, long, value_name = "FOLDER")]
    pub workdir: Option<String>,
    /// As whom, by the names of the image or in numbers [default: the image's user]
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Cores that it may use
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    /// Memory that it may use: 512m, 2g
    #[arg(short, long, value_name = "BYTES")]
    pub memory: Option<String>,
    /// A port of the node that leads to one of the program's; `/udp` behind it for UDP
    #[arg(short, long, value_name = "[ADDRESS:]PORT:PORT")]
    pub publish: Vec<String>,
    /// Which network it has: nat (an address of its own), host or none [default: nat, where a node has that]
    #[arg(long, value_name = "MODE", alias = "net")]
    pub network: Option<String>,
    /// Where it may connect to: none, internet, HOST, HOST:PORT or a network; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    pub egress: Vec<String>,
    /// The program, in place of the image's
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// The class of the sandbox; with `process` a program of the node runs, and no image is named
    #[arg(long, value_name = "CLASS", default_value = "container")]
    pub class: String,
    /// Delete the pod some time after its end
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub ttl: Option<Duration>,
    /// A label of the pod
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// When the program is started again: no, on-failure or always
    #[arg(long, value_name = "POLICY", default_value = "no")]
    pub restart: String,
    /// When the image is fetched: always, missing or never
    #[arg(long, value_name = "POLICY", default_value = "missing", value_parser = ["always", "missing", "never"])]
    pub pull: String,
    /// Say nothing of the image's download
    #[arg(short, long)]
    pub quiet: bool,
    /// Seconds that the program gets to end by itself [default: 10]
    #[arg(long, value_name = "SECONDS")]
    pub stop_timeout: Option<u32>,
    /// What its container may do, and finds around it.
    #[command(flatten)]
    pub settings: ContainerSettings,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
    /// Print the pod like this, and do not wait for it
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// The image, and what it is to run; all that follows the image belongs to the program
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "IMAGE [COMMAND...]"
    )]
    pub what: Vec<String>,
}

/// The options of `run` that are needed less often.
#[derive(Debug, Clone, Args)]
pub struct ContainerSettings {
    /// Let it do all that root may on the node, where the namespace allows that
    #[arg(long)]
    pub privileged: bool,
    /// A capability more: NET_ADMIN, or ALL
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub cap_add: Vec<String>,
    /// A capability less
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub cap_drop: Vec<String>,
    /// no-new-privileges, or seccomp=unconfined
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// One more group of the program
    #[arg(long, value_name = "NUMBER")]
    pub group_add: Vec<u32>,
    /// Let nobody change the image's files
    #[arg(long)]
    pub read_only: bool,
    /// An empty folder in memory
    #[arg(long, value_name = "FOLDER[:size=BYTES]")]
    pub tmpfs: Vec<String>,
    /// The size of /dev/shm: 1g
    #[arg(long, value_name = "BYTES")]
    pub shm_size: Option<String>,
    /// A limit of the program: nofile=1024:4096
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
    /// Its host name [default: the name of the pod]
    #[arg(short, long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// One more line of its /etc/hosts
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub add_host: Vec<String>,
    /// Whether an init is process 1, which passes signals on and reaps [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub init: Option<bool>,
    /// The signal that stops it [default: the image's, or TERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
}

/// Which pods to show.
#[derive(Debug, Clone, Args)]
pub struct Ps {
    /// Also those that have ended or do not run yet
    #[arg(short, long)]
    pub all: bool,
    /// Only their names
    #[arg(short, long)]
    pub quiet: bool,
    /// Only some: name=TEXT, label=NAME[=VALUE], status=WORD or node=NAME
    #[arg(short, long, value_name = "WHAT=VALUE")]
    pub filter: Vec<String>,
    /// In all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// Which pods to stop.
#[derive(Debug, Clone, Args)]
pub struct Stop {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Seconds that a program gets to end by itself [default: what its pod says]
    #[arg(short = 't', long = "time", value_name = "SECONDS")]
    pub grace: Option<u32>,
}

/// Whose program to join.
#[derive(Debug, Clone, Args)]
pub struct Attach {
    /// The pod
    pub pod: String,
    /// Its container; only needed when it has several
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// The keys with which one leaves a program that has a terminal; it goes on
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// Only read what the program writes
    #[arg(long)]
    pub no_stdin: bool,
    /// Ctrl-C and other signals go to the program; else Ctrl-C leaves it
    #[arg(long)]
    pub sig_proxy: bool,
    /// A program that exec has started and somebody has left, by the name that was said then
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub session: Option<String>,
    /// When the connection is lost: look for the program (for an hour), kill it, or look for a TIME
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
}

/// Which programs to send a signal.
#[derive(Debug, Clone, Args)]
pub struct Kill {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Its name or number
    #[arg(short, long, value_name = "SIGNAL", default_value = "KILL")]
    pub signal: String,
}

/// Whose use of processors and memory to show.
#[derive(Debug, Clone, Subcommand)]
pub enum Top {
    /// What pods use
    #[command(alias = "pod")]
    Pods {
        /// In all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
    },
    /// What nodes use, with everything that runs on them
    #[command(alias = "node")]
    Nodes,
}

/// Which pods to start.
#[derive(Debug, Clone, Args)]
pub struct Start {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Show what the program writes, and end with its exit code
    #[arg(short, long)]
    pub attach: bool,
    /// The same, and pass on what is typed here
    #[arg(short, long)]
    pub interactive: bool,
    /// The keys with which one leaves a program that has a terminal; it goes on
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// When the connection is lost: look for the program (for an hour), kill it, or look for a TIME
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
}

/// Which pods to remove.
#[derive(Debug, Clone, Args)]
pub struct Remove {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Also when they run: their programs are killed; a pod that is not there is no failure
    #[arg(short, long)]
    pub force: bool,
}

/// What to show in full.
#[derive(Debug, Clone, Args)]
pub struct Inspect {
    /// The pods, or KIND/NAME of something else
    #[arg(required = true, value_name = "POD")]
    pub what: Vec<String>,
}
