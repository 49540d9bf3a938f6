//! The command line of what shows objects: get, describe, diff, watch, logs, events. Knows no command's work.

use std::path::PathBuf;

use clap::Args;

use super::{Answer, run::DETACH_KEYS, write::FIELD_MANAGER};
use crate::{
    commands::{DetachKeys, OnDisconnect},
    output::{Format, Layout, Path},
};

/// Which objects to show, and how.
#[derive(Debug, Clone, Args)]
pub struct Get {
    /// KIND, KIND NAME..., or KIND/NAME...; several kinds with commas; `all` for pods and what makes them
    #[arg(required_unless_present = "files", value_name = "KIND [NAME...]")]
    pub what: Vec<String>,
    /// The objects of these manifests
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["what", "watch"])]
    pub files: Vec<PathBuf>,
    /// Leave the first line of tables out
    #[arg(long, conflicts_with = "watch")]
    pub no_headers: bool,
    /// All labels, in a last column
    #[arg(long, conflicts_with = "watch")]
    pub show_labels: bool,
    /// A column for each of these labels
    #[arg(short = 'L', long, value_name = "KEYS", value_delimiter = ',', conflicts_with = "watch")]
    pub label_columns: Vec<String>,
    /// What is not there is no error
    #[arg(long)]
    pub ignore_not_found: bool,
    /// How to write them: table, wide, json, yaml, name, jsonpath=TEMPLATE or custom-columns=HEADER:PATH,...
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: Layout,
    /// In the order of what stands at this path: .metadata.creationTimestamp
    #[arg(long, value_name = "PATH", value_parser = Path::parse, conflicts_with = "watch")]
    pub sort_by: Option<Path>,
    /// Go on with every change
    #[arg(short, long)]
    pub watch: bool,
    /// As it was after this revision, as far as the history reaches back
    #[arg(long, value_name = "REVISION", conflicts_with = "watch")]
    pub at: Option<u64>,
    /// Show who owns which fields, too
    #[arg(long)]
    pub show_managed_fields: bool,
    /// Which objects, by their labels and fields
    #[command(flatten)]
    pub selection: Selection,
}

/// Which objects of a kind.
#[derive(Debug, Clone, Default, Args)]
pub struct Selection {
    /// By labels: app=web,tier!=db,env in (a,b),!legacy
    #[arg(
        short = 'l',
        long = "selector",
        value_name = "LABELS",
        default_value = "",
        hide_default_value = true
    )]
    pub labels: String,
    /// By fields: spec.nodeName=n1,status.phase!=Running
    #[arg(
        long = "field-selector",
        value_name = "FIELDS",
        default_value = "",
        hide_default_value = true
    )]
    pub fields: String,
    /// In all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// Which objects to show in full.
#[derive(Debug, Clone, Args)]
pub struct Describe {
    /// KIND NAME..., or KIND/NAME...; KIND alone for all of it
    #[arg(required_unless_present = "files", value_name = "KIND [NAME...]")]
    pub what: Vec<String>,
    /// The objects of these manifests
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with_all = ["what", "labels"])]
    pub files: Vec<PathBuf>,
    /// Those with such labels: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS")]
    pub labels: Option<String>,
    /// Select in all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Show who owns which fields, too
    #[arg(long)]
    pub show_managed_fields: bool,
}

/// What to compare.
#[derive(Debug, Clone, Args)]
pub struct Diff {
    /// KIND, KIND NAME..., or KIND/NAME...
    #[arg(value_name = "KIND [NAME...]", required_unless_present = "files", requires = "from")]
    pub what: Vec<String>,
    /// What applying these manifests would change: a file, a folder, or - for standard input; may be repeated
    #[arg(short = 'f', long = "filename", value_name = "FILE", conflicts_with_all = ["what", "from", "to"])]
    pub files: Vec<PathBuf>,
    /// As it was after this revision, as far as the history reaches back
    #[arg(long, value_name = "REVISION")]
    pub from: Option<u64>,
    /// As it was after this one; now, if it is left out
    #[arg(long, value_name = "REVISION", requires = "from")]
    pub to: Option<u64>,
    /// Take fields over that others own, as apply would with it
    #[arg(long, requires = "files")]
    pub force_conflicts: bool,
    /// Who the fields of applied manifests would belong to
    #[arg(long, value_name = "NAME", default_value = FIELD_MANAGER)]
    pub field_manager: String,
    /// Show who owns which fields, too
    #[arg(long)]
    pub show_managed_fields: bool,
    /// Which objects, by their labels and fields
    #[command(flatten)]
    pub selection: Selection,
}

/// Which changes to show.
#[derive(Debug, Clone, Args)]
pub struct Watch {
    /// KIND, KIND NAME, or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND [NAME]")]
    pub what: Vec<String>,
    /// How to write them
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
    /// Show who owns which fields, too
    #[arg(long)]
    pub show_managed_fields: bool,
    /// Which objects, by their labels and fields
    #[command(flatten)]
    pub selection: Selection,
}

/// Whose output to show.
#[derive(Debug, Clone, Args)]
pub struct Logs {
    /// The pod, or what has pods: deployment/web, job/report
    #[arg(value_name = "POD")]
    pub pod: Option<String>,
    /// All pods with these labels, in the order of time: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS")]
    pub labels: Option<String>,
    /// Its container; only needed when it has several
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Of all its containers, each line with the container's name
    #[arg(long, conflicts_with_all = ["container", "labels"])]
    pub all_containers: bool,
    /// Go on with every new line
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last N lines
    #[arg(long, value_name = "N")]
    pub tail: Option<u32>,
    /// Also what earlier executions of the pod wrote
    #[arg(short, long)]
    pub previous: bool,
    /// Put the time before each line
    #[arg(short, long)]
    pub timestamps: bool,
    /// Only lines that are no older: 10m, 2h
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub since: Option<std::time::Duration>,
    /// Put the pod's name before each line
    #[arg(long)]
    pub prefix: bool,
}

/// What to run, and where.
#[derive(Debug, Clone, Args)]
pub struct Exec {
    /// The pod
    pub pod: String,
    /// Its container; only needed when it has several
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Pass standard input on
    #[arg(short = 'i', long, alias = "interactive")]
    pub stdin: bool,
    /// Give the program a terminal, as shells and editors want one
    #[arg(short = 't', long)]
    pub tty: bool,
    /// Return once it runs; it has no input, and its output is thrown away
    #[arg(short, long)]
    pub detach: bool,
    /// A variable for the program; without a value, the one that it has here
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// A file of such lines
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<std::path::PathBuf>,
    /// Where the program starts [default: where the container's does]
    #[arg(short, long, value_name = "FOLDER", value_parser = super::not_blank)]
    pub workdir: Option<String>,
    /// As whom, by the names of the container or in numbers; takes the right to create such a pod
    #[arg(short, long, value_name = "USER[:GROUP]", value_parser = super::not_blank)]
    pub user: Option<String>,
    /// The keys with which one leaves a program that has a terminal; it goes on
    #[arg(long, value_name = "KEYS", default_value = DETACH_KEYS)]
    pub detach_keys: DetachKeys,
    /// When the connection is lost, and the program has a terminal: keep it (for an hour), kill it, or keep it for a TIME
    #[arg(long, value_name = "keep|kill|TIME", default_value = "keep")]
    pub on_disconnect: OnDisconnect,
    /// The program and its arguments, after `--` or without
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// What to run, and as whose only one.
#[derive(Debug, Clone, Args)]
pub struct Lock {
    /// The lease that everybody asks for who must not run at the same time
    pub lease: String,
    /// How long the others wait when this command dies without a word
    #[arg(long = "for", value_name = "TIME", default_value = "15s", value_parser = humantime::parse_duration)]
    pub duration: std::time::Duration,
    /// Who has it, for others to read [default: this process and its machine]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub holder: String,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// What a guard guards, and how it ends it.
#[derive(Debug, Clone, Args)]
pub struct LockGuard {
    /// What the program gets to end in
    #[arg(long, value_name = "MILLISECONDS")]
    pub grace_ms: u64,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// A pod that is where it is for a reason.
#[derive(Debug, Clone, Args)]
pub struct Why {
    /// NAME, or pods/NAME
    pub pod: String,
    /// How to write it
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Answer,
}

/// Which events to show.
#[derive(Debug, Clone, Args)]
pub struct Events {
    /// Only those about this object: KIND/NAME
    #[arg(long = "for", value_name = "KIND/NAME")]
    pub about: Option<String>,
    /// In all namespaces
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Go on with every new one
    #[arg(short, long)]
    pub watch: bool,
    /// How to write them
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}
