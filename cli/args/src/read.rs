//! The arguments of `get`, `describe`, `diff`, `watch`, `logs`, `exec`, `lock`, `why` and `events`.

use std::path::PathBuf;

use bossctl_runtime::output::{Format, Layout, Path};
use clap::Args;

use super::{ReportFormat, run::DETACH_KEYS, write::FIELD_MANAGER};
use crate::{DetachKeys, OnDisconnect};

/// The arguments of `bossctl get`.
#[derive(Debug, Clone, Args)]
pub struct Get {
    /// KIND, KIND NAME..., or KIND/NAME...; several kinds with commas; `all` for pods, workloads and Services
    #[arg(required_unless_present = "files", value_name = "KIND [NAME...]")]
    pub references: Vec<String>,
    /// Use the objects in these manifests
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["references", "watch"])]
    pub files: Vec<PathBuf>,
    /// Do not print table headers
    #[arg(long, conflicts_with = "watch")]
    pub no_headers: bool,
    /// Show all labels in the last column
    #[arg(long, conflicts_with = "watch")]
    pub show_labels: bool,
    /// Add a column for each of these labels
    #[arg(short = 'L', long, value_name = "KEYS", value_delimiter = ',', conflicts_with = "watch")]
    pub label_columns: Vec<String>,
    /// Succeed if an object does not exist
    #[arg(long)]
    pub ignore_not_found: bool,
    /// Output format: table, wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADER:PATH,...
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Layout,
    /// Sort by this JSONPath: .metadata.creationTimestamp
    #[arg(long, value_name = "PATH", value_parser = Path::parse, conflicts_with = "watch")]
    pub sort_by: Option<Path>,
    /// After listing, watch for changes
    #[arg(short, long)]
    pub watch: bool,
    /// Read the state at this revision, if it is still in the history
    #[arg(long, value_name = "REVISION", conflicts_with = "watch")]
    pub at: Option<u64>,
    /// Include managedFields, the field ownership
    #[arg(long)]
    pub show_managed_fields: bool,
    /// With -o yaml or json: print the Kubernetes form, as kubectl would
    #[arg(long, conflicts_with = "watch")]
    pub kubernetes: bool,
    /// The label and field selectors
    #[command(flatten)]
    pub selection: Selection,
}

/// The selectors that filter the objects of a kind.
#[derive(Debug, Clone, Default, Args)]
pub struct Selection {
    /// Label selector: app=web,tier!=db,env in (a,b),!legacy
    #[arg(
        short = 'l',
        long = "selector",
        value_name = "LABELS",
        default_value = "",
        hide_default_value = true
    )]
    pub labels: String,
    /// Field selector: spec.nodeName=n1,status.phase!=Running
    #[arg(
        long = "field-selector",
        value_name = "FIELDS",
        default_value = "",
        hide_default_value = true
    )]
    pub fields: String,
    /// Across all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// The arguments of `bossctl describe`.
#[derive(Debug, Clone, Args)]
pub struct Describe {
    /// KIND NAME..., or KIND/NAME...; KIND alone for all objects of the kind
    #[arg(required_unless_present = "files", value_name = "KIND [NAME...]")]
    pub references: Vec<String>,
    /// Use the objects in these manifests
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["references", "labels"])]
    pub files: Vec<PathBuf>,
    /// Label selector: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS")]
    pub labels: Option<String>,
    /// Select across all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Include managedFields, the field ownership
    #[arg(long)]
    pub show_managed_fields: bool,
}

/// The arguments of `bossctl diff`.
#[derive(Debug, Clone, Args)]
pub struct Diff {
    /// KIND, KIND NAME..., or KIND/NAME...
    #[arg(value_name = "KIND [NAME...]", required_unless_present = "files", requires = "from")]
    pub references: Vec<String>,
    /// Manifests to compare with the cluster: a file, a directory, or - for standard input; may be repeated
    #[arg(short = 'f', long = "filename", value_name = "FILE", conflicts_with_all = ["references", "from", "to"])]
    pub files: Vec<PathBuf>,
    /// Read the state at this revision, if it is still in the history
    #[arg(long, value_name = "REVISION")]
    pub from: Option<u64>,
    /// Compare with the state at this revision [default: now]
    #[arg(long, value_name = "REVISION", requires = "from")]
    pub to: Option<u64>,
    /// Take ownership of conflicting fields, as `apply --force-conflicts` would
    #[arg(long, requires = "files")]
    pub force_conflicts: bool,
    /// Field manager that would own the applied fields
    #[arg(long, value_name = "NAME", default_value = FIELD_MANAGER)]
    pub field_manager: String,
    /// Include managedFields, the field ownership
    #[arg(long)]
    pub show_managed_fields: bool,
    /// The label and field selectors
    #[command(flatten)]
    pub selection: Selection,
}

/// The arguments of `bossctl watch`.
#[derive(Debug, Clone, Args)]
pub struct Watch {
    /// KIND, KIND NAME, or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND [NAME]")]
    pub references: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
    /// Include managedFields, the field ownership
    #[arg(long)]
    pub show_managed_fields: bool,
    /// The label and field selectors
    #[command(flatten)]
    pub selection: Selection,
}

/// The arguments of `bossctl logs`.
#[derive(Debug, Clone, Args)]
pub struct Logs {
    /// The pod, or a workload for all its pods: deployment/web, job/report
    #[arg(value_name = "POD")]
    pub pod: Option<String>,
    /// Label selector; the logs of all matching pods are merged by time: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS")]
    pub labels: Option<String>,
    /// Container name; needed only if the pod has several
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Print the logs of all containers, prefixed with the container's name
    #[arg(long, conflicts_with_all = ["container", "labels"])]
    pub all_containers: bool,
    /// Follow the log
    #[arg(short, long)]
    pub follow: bool,
    /// Print only the last N lines
    #[arg(long, value_name = "N")]
    pub tail: Option<u32>,
    /// Include the logs of previous container instances
    #[arg(short, long)]
    pub previous: bool,
    /// Prefix each line with its timestamp
    #[arg(short, long)]
    pub timestamps: bool,
    /// Print only lines newer than this: 10m, 2h
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub since: Option<std::time::Duration>,
    /// Prefix each line with the pod's name
    #[arg(long)]
    pub prefix: bool,
    /// Print the end of the log from the sandbox's record, also after its deletion
    #[arg(long, conflicts_with = "follow")]
    pub history: bool,
}

/// The arguments of `bossctl exec`.
#[derive(Debug, Clone, Args)]
pub struct Exec {
    /// The pod, or a workload or Service whose ready pod is used: deployment/web
    pub pod: String,
    /// Container name; needed only if the pod has several
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Forward standard input
    #[arg(short = 'i', long, alias = "interactive")]
    pub stdin: bool,
    /// Allocate a pseudo-terminal (TTY), as shells and editors need
    #[arg(short = 't', long)]
    pub tty: bool,
    /// Run in the background, without input; the output is discarded
    #[arg(short, long)]
    pub detach: bool,
    /// Set an environment variable; without a value, take it from your environment
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<std::path::PathBuf>,
    /// Working directory [default: the container's]
    #[arg(short, long, value_name = "DIR", value_parser = super::not_blank)]
    pub workdir: Option<String>,
    /// User and group, by name or ID; needs the permission to create such a pod
    #[arg(short, long, value_name = "USER[:GROUP]", value_parser = super::not_blank)]
    pub user: Option<String>,
    /// Key sequence that detaches from a TTY; the process keeps running
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// On a lost connection, with a TTY: keep the process and reconnect (for an hour, or for TIME), or kill it
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
    /// The command and its arguments, optionally after `--`
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The arguments of `bossctl lock`.
#[derive(Debug, Clone, Args)]
pub struct Lock {
    /// Name of the Lease; commands that share it never run at the same time
    pub lease: String,
    /// Lease duration: how long others wait if this command crashes
    #[arg(long = "for", value_name = "TIME", default_value = "15s", value_parser = humantime::parse_duration)]
    pub duration: std::time::Duration,
    /// Holder identity that others see [default: this host and process ID]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub holder: String,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The arguments of the internal wrapper that supervises the command of `bossctl lock`.
#[derive(Debug, Clone, Args)]
pub struct LockGuard {
    /// Grace period before the command is killed
    #[arg(long, value_name = "MILLISECONDS")]
    pub grace_ms: u64,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// The arguments of `bossctl why`.
#[derive(Debug, Clone, Args)]
pub struct Why {
    /// NAME, or pods/NAME
    pub pod: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: ReportFormat,
}

/// The arguments of `bossctl events`.
#[derive(Debug, Clone, Args)]
pub struct Events {
    /// Only events about this object
    #[arg(long = "for", value_name = "KIND/NAME")]
    pub about: Option<String>,
    /// Across all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// After listing, watch for new events
    #[arg(short, long)]
    pub watch: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}
