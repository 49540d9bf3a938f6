//! The command line of `bossctl`: the list of commands, their arguments and their help. Each group
//! of commands has its arguments in a module. This crate only parses, and runs no command.
//!
//! clap turns the doc comments of commands and arguments into the text of `--help`.

#![warn(missing_docs)]

mod audit;
mod auth;
mod bench;
mod build;
mod certs;
mod cluster;
mod command;
mod context;
mod cp;
mod dev;
mod disconnect;
mod edit;
mod egress;
mod file;
mod frequent;
mod gc;
mod help;
mod history;
mod image;
mod keys;
mod label;
mod lifetime;
mod login;
mod machine;
mod maintenance;
mod mcp;
mod node;
mod pod_snapshot;
mod policy;
mod pool;
mod profile;
mod queue;
mod read;
mod resize;
mod run;
mod schema;
mod secret;
mod serve;
mod snapshot;
mod ssh;
mod token;
mod ui;
mod url;
mod usage;
mod verify;
mod volume;
mod wait;
mod workload;
mod write;

use bossctl_runtime::{EXIT_CODES, Global};
use clap::{Parser, Subcommand, ValueEnum};

pub use self::{
    audit::{Audit, SearchAudit},
    auth::{Auth, FetchKeys, Whoami},
    bench::{Bench, BenchOptions, Load},
    build::Build,
    certs::{Certs, IssueCertificate, RenewCertificate, RevokeCertificates, RotateCa},
    cluster::{Add, Cluster, Init, Join, JoinToken, Remove, Replace, StatusFormat, Token},
    command::{CommandRef, Commands, ContainerRef, ListCommands, RunCommand},
    context::{Context, SetContext},
    cp::{Cp, Location, PortForward, Ports},
    dev::{Dev, DevDirectory, DevOptions, Up},
    disconnect::OnDisconnect,
    edit::Edit,
    egress::{Egress, Outbound},
    file::File,
    gc::Gc,
    history::History,
    image::{
        Image, ImportImages, ListImages, NodeSelection, PrepareImages, PruneImages, PullImage,
        RemoveImages,
    },
    keys::DetachKeys,
    label::Label,
    lifetime::{Extend, Lifetime, Move, NamedPods, OnExpiry, Suspend},
    login::Login,
    machine::{ClusterDown, ClusterUp, Doctor, DoctorScope, MachineDirectory, Service},
    maintenance::{Cordon, Drain, Taint},
    mcp::Mcp,
    node::{AutoscaleNodes, JoinNode, Node},
    pod_snapshot::{CreateSnapshot, Fork, PodSnapshot},
    policy::{Policy, TestPolicy},
    profile::Profile,
    queue::Queue,
    read::{Describe, Diff, Events, Exec, Get, Lock, LockGuard, Logs, Selection, Watch, Why},
    resize::Resize,
    run::{
        Attach, ContainerSettings, Inspect, Kill, Ps, Remove as RemovePods, Run, Start, Stop, Top,
        TopPods,
    },
    schema::Explain,
    secret::{CreateSecret, Secrets},
    serve::Serve,
    snapshot::{RestoreSnapshot, ServerConfig, Snapshot},
    ssh::Ssh,
    token::{CreateToken, RevokeSubject, RevokeToken, Tokens},
    ui::Ui,
    url::Url,
    usage::{Df, Time, Usage, UsageFormat},
    verify::{Faults, Verify},
    volume::{
        CloneVolume, ListVolumes, MoveVolume, PurgeVolumes, RestoreVolume, SnapshotVolume, Volume,
    },
    wait::{Goal, Wait},
    workload::{
        Autoscale, Create, CreateWorkload, Expose, NewObject, Program, Rollout, RolloutStatus,
        Scale, Set, SetImage, UndoRollout, Workload, Workloads,
    },
    write::{Apply, Cascade, Delete, DryRun, ManifestFiles, Patch, PatchType, Txn},
};

/// Manage a Boss cluster and the sandboxes that run on it.
#[derive(Debug, Parser)]
#[command(name = "bossctl", version = boss_base::version::with_commit(), after_help = EXIT_CODES, propagate_version = true)]
pub struct Cli {
    /// Options of every command.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// A bossctl command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a command in a new pod, and exit with its exit code
    Run(Box<Run>),
    /// Attach to the input and output of a running container
    Attach(Attach),
    /// List running pods
    Ps(Ps),
    /// Stop pods, keeping their files for `start`
    Stop(Stop),
    /// Start pods that are stopped or have exited
    Start(Start),
    /// Restart pods
    Restart(Stop),
    /// Suspend pods, keeping their processes and memory for `resume`
    #[command(alias = "pause")]
    Suspend(Suspend),
    /// Resume pods that are suspended or hibernated
    #[command(alias = "unpause")]
    Resume(NamedPods),
    /// Move a running pod to another node, with its processes, files and volumes
    Move(Move),
    /// Change the CPU and memory of a pod without restarting it
    Resize(Resize),
    /// Postpone the expiry of a pod
    Extend(Extend),
    /// Recreate pods under their names, without their files
    Reset(NamedPods),
    /// Take, restore and push snapshots of pods; for backups of the cluster, see `cluster snapshot`
    #[command(subcommand)]
    Snapshot(PodSnapshot),
    /// Copy a running pod with its files, and print the names of the copies
    Fork(Fork),
    /// Show the destinations that a pod has tried to reach, or change its egress rules
    Egress(Egress),
    /// Send a signal to the main process of pods
    Kill(Kill),
    /// Show CPU and memory usage of pods or nodes
    #[command(subcommand)]
    Top(Top),
    /// Show the CPU time, memory and storage that namespaces have consumed
    Usage(Usage),
    /// Show what takes disk space on nodes, and how to free it
    Df(Df),
    /// Show what happened to the sandboxes of the last seven days, including deleted ones
    History(History),
    /// Alias for `top pods`
    #[command(hide = true)]
    Stats(TopPods),
    /// Remove pods that are not running, with their files
    Rm(RemovePods),
    /// Remove the pods that stopped or exited some time ago, with their files
    Gc(Gc),
    /// Show pods in full, as JSON
    Inspect(Inspect),
    /// Create or update objects from manifests
    Apply(Apply),
    /// List or show objects
    Get(Get),
    /// Show details of objects, with their events
    Describe(Describe),
    /// Explain a pod's scheduling and startup time, and how to make it schedulable
    Why(Why),
    /// Show the pods that wait for a quota or for nodes, and each namespace's share
    Queue(Queue),
    /// Show what `apply` would change, or what has changed since a revision
    Diff(Diff),
    /// Create objects; fails for those that exist
    Create(Create),
    /// Replace existing objects, except for their status
    Replace(ManifestFiles),
    /// Update fields of an object
    Patch(Patch),
    /// Add, update or remove labels
    Label(Label),
    /// Add, update or remove annotations
    Annotate(Label),
    /// Edit an object in your editor
    Edit(Edit),
    /// Manage the rollout of a workload
    #[command(subcommand)]
    Rollout(Rollout),
    /// Set the number of replicas of workloads
    Scale(Scale),
    /// Scale a workload by its CPU or memory usage
    Autoscale(Autoscale),
    /// Expose a workload as a Service
    Expose(Expose),
    /// Update the image or environment variables of a workload
    #[command(subcommand)]
    Set(Set),
    /// Run a transaction: compare objects, then write atomically
    Txn(Txn),
    /// Delete objects and wait for their deletion
    Delete(Delete),
    /// Wait for a condition on objects, or for pods to exit
    Wait(Wait),
    /// Watch objects for changes
    Watch(Watch),
    /// Print the logs of a pod or workload
    Logs(Logs),
    /// Run a command in a running pod, and exit with its exit code
    Exec(Exec),
    /// Connect to a pod with SSH, or set up ssh, scp, rsync, git and editors to reach pods
    Ssh(Ssh),
    /// Run and manage commands in a pod that outlive the connection
    #[command(name = "command", subcommand)]
    Commands(Commands),
    /// Read, write, list and watch files in a pod
    #[command(subcommand)]
    File(File),
    /// Copy files and directories to and from a pod
    Cp(Cp),
    /// Forward ports to a pod, workload or Service, or back
    PortForward(PortForward),
    /// Print a signed link to an HTTP port of a pod or Service
    Url(Url),
    /// Serve the APIs of Docker, E2B, BoxRun and fast-sandbox on this machine
    Serve(Serve),
    /// Open the web console in a browser
    Ui(Ui),
    /// Run an MCP server on standard input and output that gives an AI agent sandboxes as tools
    Mcp(Mcp),
    /// Run a local command while holding a Lease, and exit with its exit code
    #[cfg(target_os = "linux")]
    Lock(Lock),
    /// Internal wrapper through which `lock` starts its command
    #[command(hide = true)]
    #[cfg(target_os = "linux")]
    LockGuard(LockGuard),
    /// List recent events
    Events(Events),
    /// Create a control plane, and manage its servers and snapshots
    #[command(subcommand)]
    Cluster(Cluster),
    /// Manage certificates and the cluster's CA
    #[command(subcommand)]
    Certs(Certs),
    /// Mark nodes as unschedulable; their pods keep running
    Cordon(Cordon),
    /// Mark nodes as schedulable
    Uncordon(Cordon),
    /// Add or remove taints, which repel pods without a toleration
    Taint(Taint),
    /// Cordon nodes and evict their pods, for maintenance
    Drain(Drain),
    /// Manage nodes
    #[command(subcommand)]
    Node(Node),
    /// Build an image from a Dockerfile
    Build(Box<Build>),
    /// Manage built images and the images on nodes
    #[command(subcommand)]
    Image(Image),
    /// Alias for `image ls`
    #[command(hide = true)]
    Images(ListImages),
    /// Alias for `image pull`
    #[command(hide = true)]
    Pull(PullImage),
    /// Alias for `image rm`
    #[command(hide = true)]
    Rmi(RemoveImages),
    /// Snapshot, clone and move claims, and manage the volumes of deleted ones
    #[command(subcommand)]
    Volume(Volume),
    /// Show your authenticated identity
    Whoami(Whoami),
    /// Inspect permissions (RBAC), and manage authentication
    #[command(subcommand)]
    Auth(Auth),
    /// Read and verify the audit log
    #[command(subcommand)]
    Audit(Audit),
    /// Save a CPU or heap profile of a server or agent, in pprof format
    Profile(Profile),
    /// Test admission policies offline
    #[command(subcommand)]
    Policy(Policy),
    /// Create Secrets and manage their encryption keys
    #[command(subcommand, alias = "secrets")]
    Secret(Secrets),
    /// Manage bearer tokens and join tokens
    #[command(subcommand)]
    Token(Tokens),
    /// Log in with the context's identity provider (OIDC) or with a token
    Login(Login),
    /// Log out: revoke the context's credential
    Logout,
    /// Benchmark the cluster's API
    Bench(Bench),
    /// Check the cluster's consistency guarantees as a client
    Verify(Verify),
    /// Manage contexts: the clusters that you connect to
    #[command(subcommand)]
    Context(Context),
    /// Check this machine and the cluster, and show how to fix each finding; exits with 1 on errors
    Doctor(Doctor),
    /// Run a development cluster on this machine
    #[command(
        subcommand,
        after_help = "With BOSS_AUTO_START=1, commands such as run, ps and serve start this cluster on demand."
    )]
    #[cfg(target_os = "linux")]
    Dev(Dev),
    /// Show the documentation of a kind or a field
    Explain(Explain),
    /// List the supported kinds of objects
    ApiResources,
    /// Print a shell completion script
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the client and server versions
    Version {
        /// Print only the client version
        #[arg(long)]
        client: bool,
    },
}

impl Command {
    /// Returns whether the command stays connected to a process in a pod and forwards signals to
    /// it.
    #[must_use]
    pub fn stays_attached(&self) -> bool {
        match self {
            Self::Run(_) | Self::Attach(_) | Self::Exec(_) => true,
            Self::Commands(commands) => commands.stays_attached(),
            Self::Start(start) => start.attach || start.interactive,
            _ => false,
        }
    }

    /// Returns whether the command may write to standard output while one of its calls is open.
    #[must_use]
    pub fn streams_output(&self) -> bool {
        use Command::{Build, Cluster, Commands, Cp, Egress, File, Image, Volume};
        self.stays_attached()
            || self.is_read_only()
            || matches!(
                self,
                Build(_)
                    | Cluster(_)
                    | Commands(_)
                    | Cp(_)
                    | Egress(_)
                    | File(_)
                    | Image(_)
                    | Volume(_)
            )
    }

    /// Returns whether the command is read-only, in which case an empty namespace means all.
    /// Commands not listed here count as writing.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::Describe(_)
                | Self::Why(_)
                | Self::Queue(_)
                | Self::Diff(_)
                | Self::Wait(_)
                | Self::Explain(_)
                | Self::ApiResources
                | Self::Watch(_)
                | Self::Logs(_)
                | Self::Ps(_)
                | Self::Top(_)
                | Self::Usage(_)
                | Self::Df(_)
                | Self::History(_)
                | Self::Stats(_)
                | Self::Inspect(_)
                | Self::Events(_)
                | Self::Doctor(_)
                | Self::Whoami(_)
                | Self::Auth(Auth::CanI { .. } | Auth::Explain { .. } | Auth::FetchKeys(_))
                | Self::Audit(_)
                | Self::Profile(_)
                | Self::Policy(_)
                | Self::Context(
                    Context::List | Context::Current | Context::Export { .. } | Context::Use { .. }
                )
                | Self::Completion { .. }
                | Self::Version { .. }
        )
    }
}

/// Rejects a blank value for an option that restricts a write, so that an unset shell variable
/// cannot widen its scope.
pub(crate) fn not_blank(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("the value must not be blank: is a shell variable unset?"),
        _ => Ok(text.to_owned()),
    }
}

/// Like `not_blank`, for selectors, in which a single term can be blank.
pub(crate) fn selector(text: &str) -> Result<String, &'static str> {
    if boss_client::excludes_only_blank(text) {
        Err(
            "a term of the selector is blank, so it would match nearly every object: is a shell variable unset?",
        )
    } else {
        not_blank(text)
    }
}

/// The output format of commands that do not print objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum ReportFormat {
    /// Human-readable.
    #[default]
    Table,
    /// Machine-readable.
    Json,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent_and_its_help_lists_the_exit_codes() {
        Cli::command().debug_assert();
        assert!(Cli::command().render_help().to_string().contains("no server responded"));
    }

    #[test]
    fn no_secret_can_be_given_on_the_command_line() {
        fn check(command: &clap::Command) {
            for argument in command.get_arguments() {
                let id = argument.get_id().as_str();
                assert!(
                    !matches!(id, "token" | "password" | "secret" | "bearer"),
                    "{id} of {}",
                    command.get_name()
                );
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn usage_errors_have_the_documented_exit_code() {
        for line in [
            &["bossctl"][..],
            &["bossctl", "get"],
            &["bossctl", "apply"],
            &["bossctl", "get", "pods", "-o", "xml"],
        ] {
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line:?}");
        }
    }
}
