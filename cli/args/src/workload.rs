//! The arguments of the commands that create and change workloads: `create`, `rollout`, `scale`,
//! `autoscale`, `expose` and `set`.

use std::time::Duration;

use bossctl_runtime::output::Format;
use clap::{Args, Subcommand};

use super::{DryRun, ManifestFiles, selector};

/// The subcommands of `bossctl rollout`.
#[derive(Debug, Clone, Subcommand)]
pub enum Rollout {
    /// Wait until the rollout is complete; exit code 1 if it makes no progress
    Status(RolloutStatus),
    /// List the revisions of a workload
    History {
        /// The workload.
        #[command(flatten)]
        workload: Workload,
        /// Show the pod template of this revision
        #[arg(long, value_name = "NUMBER")]
        revision: Option<u64>,
    },
    /// Roll back to the previous revision, or to a given one
    Undo(UndoRollout),
    /// Pause a rollout: changes of the template are not rolled out
    Pause(Workload),
    /// Resume a paused rollout
    Resume(Workload),
    /// Replace all pods in a rolling restart
    Restart(Workloads),
}

/// One workload.
#[derive(Debug, Clone, Args)]
pub struct Workload {
    /// KIND NAME, or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND NAME")]
    pub references: Vec<String>,
}

/// One workload or several.
#[derive(Debug, Clone, Args)]
pub struct Workloads {
    /// KIND NAME..., or KIND/NAME...; KIND alone with --selector or --all
    #[arg(required = true, value_name = "KIND NAME")]
    pub references: Vec<String>,
    /// Label selector: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS", value_parser = selector)]
    pub labels: Option<String>,
    /// Select all objects of the kind in the namespace
    #[arg(long, conflicts_with = "labels")]
    pub all: bool,
}

/// The arguments of `bossctl rollout status`.
#[derive(Debug, Clone, Args)]
pub struct RolloutStatus {
    /// The workload.
    #[command(flatten)]
    pub workload: Workload,
    /// Print the progress and do not wait
    #[arg(long)]
    pub no_wait: bool,
    /// Accepted for kubectl compatibility: --watch=false means --no-wait
    #[arg(short, long, hide = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub watch: Option<bool>,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    pub wait_timeout: Duration,
}

/// The arguments of `bossctl rollout undo`.
#[derive(Debug, Clone, Args)]
pub struct UndoRollout {
    /// The workload.
    #[command(flatten)]
    pub workload: Workload,
    /// Revision as in `rollout history`; 0 is the previous one
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub to_revision: u64,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl scale`.
#[derive(Debug, Clone, Args)]
pub struct Scale {
    /// The workloads.
    #[command(flatten)]
    pub workloads: Workloads,
    /// Desired number of replicas
    #[arg(long, value_name = "NUMBER")]
    pub replicas: u32,
    /// Scale only if this is the current desired number
    #[arg(long, value_name = "NUMBER")]
    pub current_replicas: Option<u32>,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl expose`.
#[derive(Debug, Clone, Args)]
pub struct Expose {
    /// The workload, pod or service.
    #[command(flatten)]
    pub workload: Workload,
    /// Ports of the Service, separated by commas [default: the containers' ports]
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    pub port: Vec<u32>,
    /// Port on the pods, by number or name [default: the same as --port]
    #[arg(long, value_name = "PORT", default_value = "", hide_default_value = true)]
    pub target_port: String,
    /// ClusterIP, NodePort or LoadBalancer
    #[arg(long, value_name = "TYPE", default_value = "ClusterIP")]
    pub r#type: String,
    /// TCP or UDP
    #[arg(long, value_name = "PROTOCOL", default_value = "TCP")]
    pub protocol: String,
    /// Name of the Service [default: that of the exposed object]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Cluster IP; None creates a headless Service
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub cluster_ip: String,
    /// ClientIP sends all connections from one address to the same pod
    #[arg(long, value_name = "KIND", default_value = "", hide_default_value = true)]
    pub session_affinity: String,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl autoscale`.
#[derive(Debug, Clone, Args)]
pub struct Autoscale {
    /// The workload.
    #[command(flatten)]
    pub workload: Workload,
    /// Minimum number of replicas [default: 1]
    #[arg(long, value_name = "NUMBER")]
    pub min: Option<u32>,
    /// Maximum number of replicas
    #[arg(long, value_name = "NUMBER")]
    pub max: u32,
    /// CPU usage of each pod, as a percentage of its request or a quantity: 70%, 500m [default: 80% without --memory]
    #[arg(long, value_name = "TARGET")]
    pub cpu: Option<String>,
    /// The same as --cpu with a percentage
    #[arg(long, value_name = "NUMBER", conflicts_with = "cpu")]
    pub cpu_percent: Option<u32>,
    /// Memory usage of each pod, as a percentage of its request or a quantity: 70%, 200Mi
    #[arg(long, value_name = "TARGET")]
    pub memory: Option<String>,
    /// Name of the autoscaler [default: that of the workload]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The subcommands of `bossctl set`.
#[derive(Debug, Clone, Subcommand)]
pub enum Set {
    /// Update the image of containers
    Image(SetImage),
    /// Set or remove environment variables of containers
    Env {
        /// KIND/NAME, then NAME=VALUE for each variable, or NAME- to remove it
        #[arg(required = true, num_args = 2.., value_name = "KIND/NAME NAME=VALUE...")]
        arguments: Vec<String>,
        /// Container name; * selects all
        #[arg(short, long, value_name = "NAME", default_value = "*")]
        containers: String,
        /// Validate the request without persisting anything
        #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
        dry_run: DryRun,
    },
}

/// The arguments of `bossctl set image`.
#[derive(Debug, Clone, Args)]
pub struct SetImage {
    /// KIND/NAME, then CONTAINER=IMAGE for each container; * selects all
    #[arg(required = true, num_args = 2.., value_name = "KIND/NAME CONTAINER=IMAGE...")]
    pub arguments: Vec<String>,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The arguments of `bossctl create`: manifests, or one object described on the command line.
#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Create {
    /// The manifests to create objects from.
    #[command(flatten)]
    pub manifests: ManifestFiles,
    /// The object to create without a manifest.
    #[command(subcommand)]
    pub workload: Option<CreateWorkload>,
}

/// The kinds of objects that `bossctl create` can create without a manifest.
#[derive(Debug, Clone, Subcommand)]
pub enum CreateWorkload {
    /// Create a Deployment
    #[command(alias = "deploy")]
    Deployment {
        /// The name and output options.
        #[command(flatten)]
        new: NewObject,
        /// The image and command of the pods.
        #[command(flatten)]
        program: Program,
        /// Desired number of replicas
        #[arg(long, value_name = "NUMBER", default_value_t = 1)]
        replicas: u32,
        /// Port that the container listens on
        #[arg(long, value_name = "NUMBER")]
        port: Option<u16>,
    },
    /// Create a Job
    Job {
        /// The name and output options.
        #[command(flatten)]
        new: NewObject,
        /// The image and command of the pod.
        #[command(flatten)]
        program: Program,
        /// Create the Job from a CronJob's template
        #[arg(long, value_name = "cronjob/NAME", conflicts_with_all = ["image", "command"])]
        from: Option<String>,
    },
    /// Create a CronJob
    #[command(name = "cronjob", alias = "cj")]
    CronJob {
        /// The name and output options.
        #[command(flatten)]
        new: NewObject,
        /// The image and command of the pods.
        #[command(flatten)]
        program: Program,
        /// Cron schedule (minute, hour, day, month, weekday): '30 8 * * 1-5'
        #[arg(long, value_name = "LINE")]
        schedule: String,
    },
    /// Create a SandboxPool, which keeps running sandboxes ready for `run --pool`
    #[command(alias = "sandboxpool")]
    Pool {
        /// The name and output options.
        #[command(flatten)]
        new: NewObject,
        /// The image and command of the sandboxes.
        #[command(flatten)]
        program: Program,
        /// The pool's size and provider.
        #[command(flatten)]
        settings: super::pool::PoolSettings,
    },
    /// Create a namespace
    #[command(alias = "ns")]
    Namespace(NewObject),
    /// Create a ServiceAccount for pods to run as
    #[command(name = "serviceaccount", alias = "sa")]
    ServiceAccount(NewObject),
    /// Create a ConfigMap; for Secrets see `bossctl secret create`
    #[command(name = "configmap", alias = "cm")]
    ConfigMap {
        /// The name and output options.
        #[command(flatten)]
        new: NewObject,
        /// A key and its literal value; may be repeated
        #[arg(long, value_name = "KEY=VALUE")]
        from_literal: Vec<String>,
        /// A file to store under its name or under KEY, or a directory of such files; may be repeated
        #[arg(long, value_name = "[KEY=]FILE")]
        from_file: Vec<String>,
    },
    /// Print a hint to use `bossctl secret create`
    #[command(hide = true)]
    Secret {
        /// The arguments that kubectl would take; ignored
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

/// The name of a new object, and the output options.
#[derive(Debug, Clone, Args)]
pub struct NewObject {
    /// Name of the object
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Print the object; with --dry-run=client, yaml gives a manifest to apply
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// Validate the request without persisting anything
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "server", require_equals = true)]
    pub dry_run: DryRun,
}

/// The image and command of a new workload.
#[derive(Debug, Clone, Args)]
pub struct Program {
    /// Container image; without one, a program that is installed on the node runs as a process
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// The command and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}
