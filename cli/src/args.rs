//! The command line: what is common to every command, and the list of commands. One file per group of verbs holds their
//! arguments. Knows no command's work.

mod audit;
mod auth;
mod bench;
mod certs;
mod cluster;
mod context;
pub(crate) mod cp;
mod dev;
mod edit;
mod image;
mod label;
mod login;
mod maintenance;
mod node;
mod policy;
mod read;
mod run;
mod schema;
mod secret;
mod snapshot;
mod token;
mod verify;
mod wait;
mod workload;
mod write;

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};

pub use self::{
    audit::{Audit, SearchAudit},
    auth::{Auth, FetchKeys, Whoami},
    bench::{Bench, BenchOptions, Load},
    certs::{Certs, IssueCertificate, RenewCertificate, RevokeCertificates, RotateAuthority},
    cluster::{Add, Cluster, Init, Join, JoinToken, Remove, Replace, StatusFormat, Token},
    context::{Context, SetContext},
    dev::{Dev, Folder, Shape, Up},
    edit::Edit,
    image::{Image, ImportImages, ListImages, OnNodes, PruneImages, PullImage, RemoveImages},
    label::Label,
    login::Login,
    maintenance::{Cordon, Drain, Taint},
    node::{JoinNode, Node},
    policy::{Policy, TestPolicy},
    read::{Describe, Diff, Events, Exec, Get, Lock, LockGuard, Logs, Selection, Watch, Why},
    run::{
        Attach, ContainerSettings, Inspect, Kill, Ps, Remove as RemovePods, Run, Start, Stop, Top,
    },
    schema::Explain,
    secret::{CreateSecret, Secrets},
    snapshot::{RestoreSnapshot, Snapshot},
    token::{CreateToken, RevokeSubject, RevokeToken, Tokens},
    verify::{Faults, Verify},
    wait::{Goal, Wait},
    workload::{
        Create, CreateWorkload, Expose, New, Program, Rollout, RolloutStatus, Scale, Set, SetImage,
        UndoRollout, Workload, Workloads,
    },
    write::{Apply, Cascade, Delete, DryRun, Patch, Txn, Whole},
};
use crate::failure::EXIT_CODES;

/// Controls a Boss cluster.
#[derive(Debug, Parser)]
#[command(name = "bossctl", version = boss_base::version::with_commit(), after_help = EXIT_CODES, propagate_version = true)]
pub struct Cli {
    /// Options of every command.
    #[command(flatten)]
    pub global: Global,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Options of every command.
#[derive(Debug, Clone, Args)]
pub struct Global {
    /// The file of contexts [default: ~/.boss/config]
    #[arg(long, env = "BOSS_CONFIG", global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The context to use instead of the current one
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Servers to use instead of the context's (host:port, several with commas)
    #[arg(
        long,
        env = "BOSS_API_SERVER",
        global = true,
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    pub server: Vec<String>,
    /// The namespace [default: the context's, else `default`]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub namespace: Option<String>,
    /// How long a call may take, with all its attempts [default: 30s]
    #[arg(long, global = true, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
}

impl Global {
    /// How long a call may take.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(30))
    }
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a program in a new pod, and end with its exit code
    Run(Box<Run>),
    /// Join the program of a pod: see what it writes, and type what it reads
    Attach(Attach),
    /// Show the pods that run, or all
    Ps(Ps),
    /// Stop pods; they keep their files, and `start` goes on with them
    Stop(Stop),
    /// Start pods that were stopped
    Start(Start),
    /// Stop pods and start them again
    Restart(Stop),
    /// Send programs of pods a signal
    Kill(Kill),
    /// Show what pods or nodes use now
    #[command(subcommand)]
    Top(Top),
    /// Remove pods that do not run, with their files
    Rm(RemovePods),
    /// Show all that there is to know of pods, in JSON
    Inspect(Inspect),
    /// Create or change objects so that they are as the manifests say
    Apply(Apply),
    /// Show objects
    Get(Get),
    /// Show objects in full, with their events
    Describe(Describe),
    /// Show why a pod is on its node or on none, what would make it fit, and what its start was made of
    Why(Why),
    /// Show what applying manifests would change, or what became of objects since a revision
    Diff(Diff),
    /// Create objects that must not be there yet
    Create(Create),
    /// Replace objects that must be there, but for their status
    Replace(Whole),
    /// Change some fields of an object
    Patch(Patch),
    /// Set or take away labels of objects
    Label(Label),
    /// Set or take away annotations of objects
    Annotate(Label),
    /// Change an object in your editor
    Edit(Edit),
    /// New templates of workloads, and the way back
    #[command(subcommand)]
    Rollout(Rollout),
    /// Change how many pods workloads are to have
    Scale(Scale),
    /// Give the pods of a workload one name and address
    Expose(Expose),
    /// Change a part of a workload's template
    #[command(subcommand)]
    Set(Set),
    /// Compare objects, then do all of some operations or all of others, in one revision
    Txn(Txn),
    /// Delete objects and wait until they are gone
    Delete(Delete),
    /// Return when objects are as you need them: ready, gone, with some value
    Wait(Wait),
    /// Show every change of objects as it happens
    Watch(Watch),
    /// Show what a pod writes
    Logs(Logs),
    /// Run a program in a pod's sandbox; ends with its exit code
    Exec(Exec),
    /// Copy files and folders out of a pod or into it
    Cp(cp::Cp),
    /// Use ports of a pod or service on this machine
    PortForward(cp::PortForward),
    /// Run a program on this machine while no other holder of a lease does; ends with its exit code
    Lock(Lock),
    /// What `lock` starts its program through
    #[command(hide = true)]
    LockGuard(LockGuard),
    /// Show what happened lately
    Events(Events),
    /// The control plane itself, and the making of new ones
    #[command(subcommand)]
    Cluster(Cluster),
    /// Certificates, and the authorities behind them
    #[command(subcommand)]
    Certs(Certs),
    /// Let nodes get no new pods; those that they have stay
    Cordon(Cordon),
    /// Let nodes get new pods again
    Uncordon(Cordon),
    /// Keep pods away from nodes, but for those that tolerate it
    Taint(Taint),
    /// Cordon nodes, and delete their pods, which then run elsewhere
    Drain(Drain),
    /// Machines that run sandboxes
    #[command(subcommand)]
    Node(Node),
    /// Images on nodes
    #[command(subcommand)]
    Image(Image),
    /// As `image ls`
    #[command(hide = true)]
    Images(ListImages),
    /// As `image pull`
    #[command(hide = true)]
    Pull(PullImage),
    /// As `image rm`
    #[command(hide = true)]
    Rmi(RemoveImages),
    /// Show who the cluster takes you for
    Whoami(Whoami),
    /// Questions about rights
    #[command(subcommand)]
    Auth(Auth),
    /// What servers have kept of who did what
    #[command(subcommand)]
    Audit(Audit),
    /// Policies, without a cluster
    #[command(subcommand)]
    Policy(Policy),
    /// Secrets, and the keys that seal them
    #[command(subcommand, alias = "secrets")]
    Secret(Secrets),
    /// Bearer tokens, and tokens with which machines join
    #[command(subcommand)]
    Token(Tokens),
    /// Log in: at the context's provider of identities, or with a token that you were given
    Login(Login),
    /// End the credential that the context uses
    Logout,
    /// Put load on the cluster and show what it makes of it
    Bench(Bench),
    /// Check from outside that the cluster keeps its promises
    Verify(Verify),
    /// The clusters that you work with
    #[command(subcommand)]
    Context(Context),
    /// A cluster on this machine
    #[command(subcommand)]
    Dev(Dev),
    /// Show what a kind of object, or a field of it, is made of
    Explain(Explain),
    /// Show the kinds of objects that there are
    ApiResources,
    /// Write a completion script for a shell
    Completion {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Show the versions of client and servers
    Version {
        /// Do not ask the servers
        #[arg(long)]
        client: bool,
    },
}

impl Command {
    /// Whether it stays connected to a program in a pod, and handles signals for it.
    #[must_use]
    pub fn follows_program(&self) -> bool {
        match self {
            Self::Run(_) | Self::Attach(_) | Self::Exec(_) => true,
            Self::Start(start) => start.attach || start.interactive,
            _ => false,
        }
    }

    /// Whether it only shows something: there an empty namespace means all. What is not known to only show counts as
    /// writing.
    #[must_use]
    pub fn only_shows(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::Describe(_)
                | Self::Why(_)
                | Self::Diff(_)
                | Self::Wait(_)
                | Self::Explain(_)
                | Self::ApiResources
                | Self::Watch(_)
                | Self::Logs(_)
                | Self::Ps(_)
                | Self::Top(_)
                | Self::Inspect(_)
                | Self::Events(_)
                | Self::Whoami(_)
                | Self::Auth(Auth::CanI { .. } | Auth::Explain { .. } | Auth::FetchKeys(_))
                | Self::Audit(_)
                | Self::Policy(_)
                | Self::Context(Context::List | Context::Current | Context::Use { .. })
                | Self::Completion { .. }
                | Self::Version { .. }
        )
    }
}

/// For options that narrow what a writing command does: an unset shell variable must not widen it.
pub(crate) fn not_blank(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("it is blank: is a shell variable unset?"),
        _ => Ok(text.to_owned()),
    }
}

/// The same of selectors, which can be blank in part.
pub(crate) fn selector(text: &str) -> Result<String, &'static str> {
    match boss_client::leaves_out_blank(text) {
        true => {
            Err("a value in it is blank, so that it finds nearly all: is a shell variable unset?")
        }
        false => not_blank(text),
    }
}

/// How answers that are no objects are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Answer {
    /// For people.
    #[default]
    Table,
    /// For programs.
    Json,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent_and_its_help_tells_the_exit_codes() {
        Cli::command().debug_assert();
        assert!(
            Cli::command().render_help().to_string().contains("nobody answered, or not in time")
        );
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
