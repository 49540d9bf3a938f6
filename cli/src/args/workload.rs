//! The command line of what changes running workloads: rollout, scale, set. Knows no command's work.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::{DryRun, Whole, selector};
use crate::output::Format;

/// New templates of workloads, and the way back.
#[derive(Debug, Clone, Subcommand)]
pub enum Rollout {
    /// Wait until every pod has the current template; ends with 1 when the rollout does not come further
    Status(RolloutStatus),
    /// Show the templates that a workload can go back to
    History {
        /// The workload.
        #[command(flatten)]
        workload: Workload,
        /// Show the whole template of this revision
        #[arg(long, value_name = "NUMBER")]
        revision: Option<u64>,
    },
    /// Go back to the template before, or to that of a revision
    Undo(UndoRollout),
    /// Let changes of the template wait
    Pause(Workload),
    /// Begin with the changes that wait
    Resume(Workload),
    /// Replace every pod by a new one, step by step
    Restart(Workloads),
}

/// One workload.
#[derive(Debug, Clone, Args)]
pub struct Workload {
    /// KIND NAME, or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND NAME")]
    pub what: Vec<String>,
}

/// One workload or several.
#[derive(Debug, Clone, Args)]
pub struct Workloads {
    /// KIND NAME..., or KIND/NAME...; KIND alone with --selector or --all
    #[arg(required = true, value_name = "KIND NAME")]
    pub what: Vec<String>,
    /// Those with such labels: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS", value_parser = selector)]
    pub labels: Option<String>,
    /// All of the kind in the namespace
    #[arg(long, conflicts_with = "labels")]
    pub all: bool,
}

/// Which rollout to wait for.
#[derive(Debug, Clone, Args)]
pub struct RolloutStatus {
    /// The workload.
    #[command(flatten)]
    pub workload: Workload,
    /// Say how far it is and do not wait
    #[arg(long)]
    pub no_wait: bool,
    /// As for kubectl: --watch=false is --no-wait
    #[arg(short, long, hide = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub watch: Option<bool>,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
}

/// How far to go back.
#[derive(Debug, Clone, Args)]
pub struct UndoRollout {
    /// The workload.
    #[command(flatten)]
    pub workload: Workload,
    /// The revision, as `rollout history` shows it; 0 is the one before
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub to_revision: u64,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// How many pods there are to be.
#[derive(Debug, Clone, Args)]
pub struct Scale {
    /// The workloads.
    #[command(flatten)]
    pub workloads: Workloads,
    /// Pods that are wanted
    #[arg(long, value_name = "NUMBER")]
    pub replicas: u32,
    /// Only if so many are wanted now
    #[arg(long, value_name = "NUMBER")]
    pub current_replicas: Option<u32>,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// A service for pods.
#[derive(Debug, Clone, Args)]
pub struct Expose {
    /// The workload, pod or service.
    #[command(flatten)]
    pub workload: Workload,
    /// Where the service listens; several with commas [default: the ports that the containers name]
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    pub port: Vec<u32>,
    /// The port of the pods, by number or name [default: the same]
    #[arg(long, value_name = "PORT", default_value = "", hide_default_value = true)]
    pub target_port: String,
    /// ClusterIP, NodePort or LoadBalancer
    #[arg(long, value_name = "TYPE", default_value = "ClusterIP")]
    pub r#type: String,
    /// TCP or UDP
    #[arg(long, value_name = "PROTOCOL", default_value = "TCP")]
    pub protocol: String,
    /// The name of the service [default: that of what is exposed]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// None for a name that means the pods themselves
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub cluster_ip: String,
    /// ClientIP: connections of one address reach one pod
    #[arg(long, value_name = "KIND", default_value = "", hide_default_value = true)]
    pub session_affinity: String,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// Parts of templates.
#[derive(Debug, Clone, Subcommand)]
pub enum Set {
    /// Give containers another image
    Image(SetImage),
    /// Set or take away variables of containers
    Env {
        /// KIND/NAME, then NAME=VALUE for each variable, or NAME- to take it away
        #[arg(required = true, num_args = 2.., value_name = "KIND/NAME NAME=VALUE...")]
        what: Vec<String>,
        /// The container; * is all of them
        #[arg(short, long, value_name = "NAME", default_value = "*")]
        containers: String,
        /// Do everything but the commit
        #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
        dry_run: DryRun,
    },
}

/// Which containers get which image.
#[derive(Debug, Clone, Args)]
pub struct SetImage {
    /// KIND/NAME, then CONTAINER=IMAGE for each container; * is all of them
    #[arg(required = true, num_args = 2.., value_name = "KIND/NAME CONTAINER=IMAGE...")]
    pub what: Vec<String>,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// Whole objects from files, or one from the command line.
#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Create {
    /// The files.
    #[command(flatten)]
    pub whole: Whole,
    /// The object.
    #[command(subcommand)]
    pub workload: Option<CreateWorkload>,
}

/// A workload that needs no file, or something that workloads need.
#[derive(Debug, Clone, Subcommand)]
pub enum CreateWorkload {
    /// Pods that are kept running
    #[command(alias = "deploy")]
    Deployment {
        /// What it is called.
        #[command(flatten)]
        new: New,
        /// What they run.
        #[command(flatten)]
        program: Program,
        /// Pods that are wanted
        #[arg(long, value_name = "NUMBER", default_value_t = 1)]
        replicas: u32,
        /// Where the program listens
        #[arg(long, value_name = "NUMBER")]
        port: Option<u16>,
    },
    /// A pod that runs to its end
    Job {
        /// What it is called.
        #[command(flatten)]
        new: New,
        /// What it runs.
        #[command(flatten)]
        program: Program,
        /// Run the job of a cron job now
        #[arg(long, value_name = "cronjob/NAME", conflicts_with_all = ["image", "command"])]
        from: Option<String>,
    },
    /// Jobs at certain times
    #[command(name = "cronjob", alias = "cj")]
    CronJob {
        /// What it is called.
        #[command(flatten)]
        new: New,
        /// What they run.
        #[command(flatten)]
        program: Program,
        /// Minute, hour, day, month and weekday: '30 8 * * 1-5'
        #[arg(long, value_name = "LINE")]
        schedule: String,
    },
    /// A namespace
    #[command(alias = "ns")]
    Namespace(New),
    /// An account for which pods speak
    #[command(name = "serviceaccount", alias = "sa")]
    ServiceAccount(New),
    /// Settings for pods; secrets are made by `bossctl secret create`
    #[command(name = "configmap", alias = "cm")]
    ConfigMap {
        /// What it is called.
        #[command(flatten)]
        new: New,
        /// A value; may be repeated
        #[arg(long, value_name = "KEY=VALUE")]
        from_literal: Vec<String>,
        /// A file whose content is a value, under the file's name or under KEY, or a folder of such files; may be repeated
        #[arg(long, value_name = "[KEY=]FILE")]
        from_file: Vec<String>,
    },
    /// Says how secrets are made
    #[command(hide = true)]
    Secret {
        /// What kubectl would take
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

/// What a new object is called, and what is told of it.
#[derive(Debug, Clone, Args)]
pub struct New {
    /// Its name
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Show the object: with --dry-run=client, yaml is a manifest to apply
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// Do everything but the commit
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// What a new workload runs.
#[derive(Debug, Clone, Args)]
pub struct Program {
    /// The image; without one a program of the node runs as a process
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// The program and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}
