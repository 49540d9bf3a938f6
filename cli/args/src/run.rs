//! The arguments of the Docker-style commands, such as `run`, `ps`, `stop`, `start`, `rm` and
//! `inspect`.

use std::{path::PathBuf, time::Duration};

use bossctl_runtime::output::Format;
use clap::{Arg, ArgAction, Args, Subcommand, builder::ArgPredicate};

use super::DryRun;
use crate::{DetachKeys, OnDisconnect};

/// Docker's default detach sequence.
pub(super) const DETACH_KEYS: &str = "ctrl-p,ctrl-q";

fn help_flag() -> Arg {
    Arg::new("help")
        .long("help")
        .action(ArgAction::Help)
        .help("Print help")
        .display_order(usize::MAX)
}

/// The arguments of `bossctl run`.
#[derive(Debug, Clone, Args)]
// `-h` is the host name, as in Docker.
#[command(disable_help_flag = true, arg = help_flag())]
pub struct Run {
    /// Keep standard input open and forward it to the container
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal (TTY)
    #[arg(short, long)]
    pub tty: bool,
    /// Key sequence that detaches from a TTY; the process keeps running
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// On a lost connection: keep the process and reconnect (for an hour, or for TIME), or kill it
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
    /// Run in the background, and print the pod's name once it has started
    #[arg(short, long)]
    pub detach: bool,
    /// Delete the pod when it exits; named volumes are kept
    #[arg(long)]
    pub rm: bool,
    /// Name of the pod [default: generated from the image's]
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub name: Option<String>,
    /// Set an environment variable; without a value, take it from your environment
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Mount a volume. SOURCE is a PersistentVolumeClaim (created if missing) or an absolute path on the node; without it the
    /// volume is deleted with the pod. `:ro` mounts it read-only
    #[arg(short, long, value_name = "[SOURCE:]DIR[:ro]")]
    pub volume: Vec<String>,
    /// Working directory in the container
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// User and group, by name or ID [default: the image's user]
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// CPU limit, in cores
    #[arg(long, value_name = "NUMBER")]
    pub cpus: Option<String>,
    /// Memory limit: 512m, 2g
    #[arg(short, long, value_name = "BYTES")]
    pub memory: Option<String>,
    /// Number of GPUs
    #[arg(long, value_name = "NUMBER")]
    pub gpus: Option<u32>,
    /// Use this directory of the node as the root filesystem, and take no image; the directory stays unchanged
    #[arg(long, value_name = "DIR")]
    pub rootfs: Option<String>,
    /// Publish a container port on the node; without NODE_PORT, on a free port. Append `/udp` for UDP
    #[arg(short, long, value_name = "[[ADDRESS:]NODE_PORT:]PORT")]
    pub publish: Vec<String>,
    /// Network mode: nat (its own IP address), host or none [default: nat, if a node supports it]
    #[arg(long, value_name = "MODE", alias = "net")]
    pub network: Option<String>,
    /// Allowed outgoing connections: none, internet, no-cluster, or a HOST, *.DOMAIN or CIDR with an optional :PORT; may be repeated
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    pub egress: Vec<String>,
    /// The deny list, the upstream proxy and the credentials.
    #[command(flatten)]
    pub outbound: super::Outbound,
    /// Override the image's entrypoint
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Sandbox class; `process` runs a program that is installed on the node, and takes no image
    #[arg(
        long,
        value_name = "CLASS",
        default_value = "container",
        default_value_if("isolation", ArgPredicate::IsPresent, Some(""))
    )]
    pub class: String,
    /// Use only nodes of this platform: linux/amd64 or linux/arm64
    #[arg(long, value_name = "PLATFORM", value_parser = boss_client::platform::architecture)]
    pub platform: Option<String>,
    /// The pod's provider.
    #[command(flatten)]
    pub provider: super::pool::ProviderOptions,
    /// The options for claiming from a pool.
    #[command(flatten)]
    pub from_pool: super::pool::ClaimArgs,
    /// Start from this snapshot, in place of an image; without a COMMAND, run that of its source
    #[arg(long, value_name = "NAME", value_parser = super::not_blank, conflicts_with_all = ["pool", "rootfs"])]
    pub from: Option<String>,
    /// Delete the pod this long after it exits
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub ttl: Option<Duration>,
    /// The pod's expiry and idle timeout.
    #[command(flatten)]
    pub lifetime: super::Lifetime,
    /// Set a label on the pod
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Restart policy: no, on-failure or always
    #[arg(long, value_name = "POLICY", default_value = "no")]
    pub restart: String,
    /// Image pull policy
    #[arg(long, value_name = "POLICY", default_value = "missing", value_parser = ["always", "missing", "never"])]
    pub pull: String,
    /// Suppress the progress of the image pull
    #[arg(short, long)]
    pub quiet: bool,
    /// Grace period before the container is killed, in seconds [default: 10]
    #[arg(long, value_name = "SECONDS")]
    pub stop_timeout: Option<u32>,
    /// The container's security and environment settings.
    #[command(flatten)]
    pub settings: ContainerSettings,
    /// Open the pod's manifest in your editor before it is created
    #[arg(long, conflicts_with = "pool")]
    pub edit: bool,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
    /// Print the pod in this format, and do not wait for it
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// The image and the command; everything after the image is passed to the container
    #[arg(
        required_unless_present_any = ["from", "pool"],
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "IMAGE [COMMAND...]"
    )]
    pub image_and_command: Vec<String>,
}

/// The less common options of `bossctl run`.
#[derive(Debug, Clone, Args)]
pub struct ContainerSettings {
    /// Give the container all privileges of root on the node, if the namespace allows it
    #[arg(long)]
    pub privileged: bool,
    /// Run in a user namespace, in which root is an unprivileged user of the node
    #[arg(long)]
    pub isolate_user: bool,
    /// Add a Linux capability: NET_ADMIN, or ALL
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub cap_drop: Vec<String>,
    /// Security option: no-new-privileges, run-as-non-root, seccomp=builtin or seccomp=unconfined
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// Add a supplementary group ID
    #[arg(long, value_name = "NUMBER")]
    pub group_add: Vec<u32>,
    /// Mount the root filesystem read-only
    #[arg(long)]
    pub read_only: bool,
    /// Mount a tmpfs directory
    #[arg(long, value_name = "DIR[:size=BYTES]")]
    pub tmpfs: Vec<String>,
    /// Size of /dev/shm: 1g
    #[arg(long, value_name = "BYTES")]
    pub shm_size: Option<String>,
    /// Set a resource limit (ulimit): nofile=1024:4096
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub ulimit: Vec<String>,
    /// Host name of the container [default: the name of the pod]
    #[arg(short, long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Add an entry to /etc/hosts
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub add_host: Vec<String>,
    /// Run an init as PID 1 that forwards signals and reaps processes [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub init: Option<bool>,
    /// Signal that stops the container [default: the image's, or TERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
}

/// The arguments of `bossctl ps`.
#[derive(Debug, Clone, Args)]
pub struct Ps {
    /// Include pods that have exited or are not running yet
    #[arg(short, long)]
    pub all: bool,
    /// Print only names
    #[arg(short, long)]
    pub quiet: bool,
    /// Filter by name=TEXT, label=NAME[=VALUE], status=WORD or node=NAME
    #[arg(short, long, value_name = "WHAT=VALUE")]
    pub filter: Vec<String>,
    /// Format with a Go template, as in Docker: '{{.Names}}', 'table {{.Names}}\t{{.Status}}' or json
    #[arg(long, value_name = "TEMPLATE")]
    pub format: Option<bossctl_runtime::output::GoTemplate>,
    /// Across all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// The arguments of `bossctl stop` and `bossctl restart`.
#[derive(Debug, Clone, Args)]
pub struct Stop {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Grace period before the container is killed, in seconds [default: the pod's]
    #[arg(short = 't', long = "time", value_name = "SECONDS")]
    pub grace: Option<u32>,
}

/// The arguments of `bossctl attach`.
#[derive(Debug, Clone, Args)]
pub struct Attach {
    /// The pod, or a workload or Service whose ready pod is used: deployment/web
    pub pod: String,
    /// Container name; needed only if the pod has several
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Key sequence that detaches from a TTY; the process keeps running
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// Do not attach standard input
    #[arg(long)]
    pub no_stdin: bool,
    /// Forward Ctrl-C and other signals to the process; without it, Ctrl-C detaches
    #[arg(long)]
    pub sig_proxy: bool,
    /// Resume a detached `exec` session, by the name that was printed on detaching
    #[arg(long, value_name = "NAME", value_parser = super::not_blank)]
    pub session: Option<String>,
    /// On a lost connection: keep the process and reconnect (for an hour, or for TIME), or kill it
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
}

/// The arguments of `bossctl kill`.
#[derive(Debug, Clone, Args)]
pub struct Kill {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Signal name or number
    #[arg(short, long, value_name = "SIGNAL", default_value = "KILL")]
    pub signal: String,
}

/// The subcommands of `bossctl top`.
#[derive(Debug, Clone, Subcommand)]
pub enum Top {
    /// Show CPU, memory and I/O usage of pods
    #[command(alias = "pod")]
    Pods(TopPods),
    /// Show CPU, memory and I/O usage of nodes, including everything that runs on them
    #[command(alias = "node")]
    Nodes {
        /// Show the recorded samples of this period, at most 1h
        #[arg(long, value_name = "TIME", value_parser = history_seconds)]
        since: Option<u32>,
    },
}

/// The arguments of `bossctl top pods` and `bossctl stats`.
#[derive(Debug, Clone, Args)]
pub struct TopPods {
    /// The pods [default: all]
    #[arg(value_name = "POD", conflicts_with = "all_namespaces")]
    pub pods: Vec<String>,
    /// Across all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Show the named pods' recorded samples of this period, at most 1h
    #[arg(long, value_name = "TIME", value_parser = history_seconds, requires = "pods", conflicts_with = "all_namespaces")]
    pub since: Option<u32>,
    /// Accepted as in Docker; there is always only one measurement
    #[arg(long, hide = true)]
    pub no_stream: bool,
}

fn history_seconds(text: &str) -> Result<u32, String> {
    match humantime::parse_duration(text).map_err(|error| error.to_string())?.as_secs() {
        seconds @ 1..=3_600 => Ok(seconds as u32),
        _ => Err("nodes keep one hour of samples: use a time from 1s to 1h".to_owned()),
    }
}

/// The arguments of `bossctl start`.
#[derive(Debug, Clone, Args)]
pub struct Start {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Attach to the output, and exit with the container's exit code
    #[arg(short, long)]
    pub attach: bool,
    /// Attach standard input, too
    #[arg(short, long)]
    pub interactive: bool,
    /// Key sequence that detaches from a TTY; the process keeps running
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// On a lost connection: keep the process and reconnect (for an hour, or for TIME), or kill it
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
}

/// The arguments of `bossctl rm`.
#[derive(Debug, Clone, Args)]
pub struct Remove {
    /// The pods
    #[arg(required = true, value_name = "POD")]
    pub pods: Vec<String>,
    /// Kill and remove running pods, and ignore pods that do not exist
    #[arg(short, long)]
    pub force: bool,
}

/// The arguments of `bossctl inspect`.
#[derive(Debug, Clone, Args)]
pub struct Inspect {
    /// The pods, or KIND/NAME of other objects
    #[arg(required = true, value_name = "POD")]
    pub references: Vec<String>,
    /// Format with a Go template: '{{.status.podIP}}', or Docker's '{{.State.Status}}'
    #[arg(short, long, value_name = "TEMPLATE")]
    pub format: Option<bossctl_runtime::output::GoTemplate>,
}
