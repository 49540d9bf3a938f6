//! Starts the sandbox's main process and exec programs, and explains why a start failed.

mod setup;

use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::fchown},
    path::Path,
    process::Command,
};

use boss_base::proc_stat::ProcStat;
use boss_proto::intent::Reason;
use rustix::process::Pid;

use self::setup::Setup;
use crate::{
    User, cgroup,
    container::{
        self, ChildStatus, ContainerConfig, Namespaces, Pause, PrivateUsers, Sibling, init,
    },
    control::PROGRAM_NOT_FOUND,
    files::{Plan, Running},
    mark::ProcessMark,
    monitor::{
        child_stdio::{self, ChildStdio, ParentStdio},
        environment::Environment,
        interpreter,
        pid_one::PidOne,
        program_file::ProgramFile,
        time,
    },
    spec::Workload,
};

/// The default value of TERM.
pub(super) const TERMINAL_TYPE: &str = "xterm";

/// A started sandbox.
pub(super) struct Child {
    pub(super) pid: Pid,
    pub(super) running: Running,
    /// The monitor's ends of the standard streams.
    pub(super) stdio: ParentStdio,
    /// The container's namespaces, or `None` for a process sandbox.
    pub(super) namespaces: Option<Namespaces>,
    pub(super) pid_one: PidOne,
    /// The main process's environment, which exec programs inherit.
    pub(super) environment: Environment,
}

/// The reason that a program was not started.
#[derive(Debug)]
pub(super) struct StartError {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// If the program's file is missing or cannot be executed, the reason to report to the client.
    pub(super) program: Option<String>,
}

impl StartError {
    pub(super) fn new(reason: Reason, message: String) -> Self {
        Self { reason, message, program: None }
    }
}

/// The setup steps of a child, in order. The failed step determines the error message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetupStep {
    Session,
    Signals,
    Cgroup,
    Rlimit,
    Container,
    User,
    WorkingDir,
    Privileges,
    Descriptors,
    Init,
    Program,
}

/// Starts the main process of the plan. On success, its `exec` has succeeded.
pub(super) fn spawn(
    dir: &Path,
    plan: &Plan,
    environment: Environment,
) -> Result<Child, StartError> {
    let groups = join_files(plan)?;
    let sibling = sibling(dir, plan)?;
    let first_user = plan.root.as_ref().and_then(|root| root.users);
    let users = first_user.map(|first| match &sibling {
        Some(sibling) => PrivateUsers::from_sibling(sibling.users(), first),
        None => PrivateUsers::create(first),
    });
    let users = users.transpose().map_err(setup_failed)?;
    let config = config(plan, &groups, users.as_ref())?
        .map(|config| ContainerConfig { has_joined: sibling.is_some(), ..config });
    let pause = sibling.map(Sibling::join).transpose().map_err(setup_failed)?.flatten();
    let setup =
        Setup::new(plan, ProcessMark::for_sandbox(&plan.spec.id), environment.path(), &groups)?;
    let mut command = command(plan, &environment);
    interpreter::wrap(plan, &mut command, true)?;
    let (pid, stdio, namespaces, pid_one) = match config {
        None => {
            let (parent_ends, child_ends) =
                child_stdio::create(&plan.spec.attachment, None).map_err(stdio_failed)?;
            chown_stdio(plan.user, &child_ends)?;
            let _executable;
            // A host with `vm.memfd_noexec` runs the command itself.
            if plan.spec.is_idle()
                && let Ok(installed) = init::install_on_host()
            {
                (_executable, command) = installed;
                command.envs(environment.iter());
            }
            (setup.launch(command, &child_ends, None)?, parent_ends, None, PidOne::Unmanaged)
        }
        Some(config) => {
            container::gain_capabilities().map_err(setup_failed)?;
            container::enter_network(config).map_err(setup_failed)?;
            let pause = match pause {
                None if config.container.shares_processes => {
                    Some(Pause::start(dir).map_err(setup_failed)?)
                }
                joined => joined,
            };
            let (pid, parent_ends, namespaces, pid_one) =
                setup.start_container(command, config, pause)?;
            (pid, parent_ends, Some(namespaces), pid_one)
        }
    };
    Ok(Child { pid, running: running(pid), stdio, namespaces, pid_one, environment })
}

/// Describes a child that has just been started.
pub(super) fn running(pid: Pid) -> Running {
    let started_at_us = time::unix_micros();
    let raw = pid.as_raw_nonzero().get().unsigned_abs();
    let start_ticks = ProcStat::read(raw).ok().flatten().map_or(0, |stat| stat.start_ticks);
    Running { pid: raw, start_ticks, started_at_us }
}

/// Starts a Boss binary as a host process in the cgroups of `plan`.
pub(super) fn spawn_on_host(
    plan: &Plan,
    mark: ProcessMark,
    command: Command,
    stdio: &ChildStdio,
) -> Result<Pid, StartError> {
    Setup::new(plan, mark, "", &join_files(plan)?)?.launch(command, stdio, None)
}

/// Returns another running container of the pod.
fn sibling(dir: &Path, plan: &Plan) -> Result<Option<Sibling>, StartError> {
    let Workload::Container(container) = &plan.spec.workload else { return Ok(None) };
    match (Sibling::find(dir, container), &container.pid_target) {
        (None, Some(target)) => {
            let message = format!("the target container {target} is not running; omit the target");
            Err(StartError::new(Reason::CreateFailed, message))
        }
        (sibling, _) => Ok(sibling),
    }
}

fn command(plan: &Plan, environment: &Environment) -> Command {
    let mut command = Command::new(environment.expand(&plan.spec.program));
    let args = plan.spec.args.iter().map(|arg| environment.expand(arg));
    command.args(args).env_clear().envs(environment.iter());
    if plan.spec.attachment.terminal && !environment.iter().any(|(name, _)| name == "TERM") {
        command.env("TERM", TERMINAL_TYPE);
    }
    command
}

/// The standard streams of an exec program.
pub(super) enum ExecStdio {
    /// Separate stdin, stdout and stderr.
    Separate([OwnedFd; 3]),
    /// One terminal for all three, which becomes the controlling terminal.
    Terminal(OwnedFd),
}

impl ExecStdio {
    pub(super) fn into_stdio(self) -> Result<ChildStdio, StartError> {
        let (is_terminal, [stdin, stdout, stderr]) = match self {
            Self::Separate(fds) => (false, fds),
            Self::Terminal(terminal) => {
                let copy = || terminal.try_clone().map_err(stdio_failed);
                (true, [copy()?, copy()?, terminal])
            }
        };
        Ok(ChildStdio { is_terminal, stdin: Some(stdin), stdout, stderr })
    }
}

/// An exec program to start.
pub(super) struct Exec<'a> {
    /// The sandbox's plan, with this program's command and working directory.
    pub(super) plan: &'a Plan,
    pub(super) mark: ProcessMark,
    pub(super) environment: &'a Environment,
    /// None for a process sandbox.
    pub(super) namespaces: Option<&'a Namespaces>,
}

/// Starts a program in a running sandbox.
pub(super) fn spawn_exec(exec: Exec<'_>, stdio: ExecStdio) -> Result<Pid, StartError> {
    let Exec { plan, mark, environment, namespaces } = exec;
    if namespaces.is_none() && plan.spec.workload != Workload::Process {
        let message = "only a process sandbox runs commands on the host".to_owned();
        return Err(StartError::new(Reason::CreateFailed, message));
    }
    let stdio = stdio.into_stdio()?;
    chown_stdio(plan.user, &stdio)?;
    let mut command = Command::new(&plan.spec.program);
    command.args(&plan.spec.args).env_clear().envs(environment.iter());
    interpreter::wrap(plan, &mut command, false)?;
    // Do not rewrite the limits. Setting a CPU quota takes a global lock and checks every cgroup of
    // the host.
    let open = |group: &cgroup::Cgroup| {
        open_join_file(group).map_err(|error| cgroup_failed("join", group, &error))
    };
    let groups: Vec<File> = plan.cgroups.iter().map(open).collect::<Result<_, _>>()?;
    Setup::new(plan, mark, environment.path(), &groups)?.launch(command, &stdio, namespaces)
}

/// Returns the PID that a program which was just started has in its own PID namespace.
pub(super) fn sandbox_pid(namespaces: Option<&Namespaces>, pid: Pid) -> u32 {
    // The init may already have reaped the program.
    let adopted = namespaces.and_then(|namespaces| namespaces.init.as_ref()?.container_pid(pid));
    let host_pid = pid.as_raw_pid().unsigned_abs();
    adopted.or_else(|| namespace_pid(host_pid)).unwrap_or(host_pid)
}

/// Returns the PID that a process has in its own PID namespace.
pub(super) fn namespace_pid(host_pid: u32) -> Option<u32> {
    let status = fs::read(format!("/proc/{host_pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let pids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    pids.split_ascii_whitespace().last()?.parse().ok()
}

impl From<ChildStatus> for StartError {
    fn from(status: ChildStatus) -> Self {
        match status {
            ChildStatus::Failed { reason, message, program } => {
                Self { reason: reason.parse().unwrap_or(Reason::CreateFailed), message, program }
            }
            ChildStatus::Created(_) => {
                Self::new(Reason::CreateFailed, "nothing was started".to_owned())
            }
        }
    }
}

fn config<'a>(
    plan: &'a Plan,
    groups: &'a [File],
    users: Option<&'a PrivateUsers>,
) -> Result<Option<ContainerConfig<'a>>, StartError> {
    let Workload::Container(container) = &plan.spec.workload else { return Ok(None) };
    let root = plan
        .root
        .as_ref()
        .ok_or_else(|| StartError::new(Reason::CreateFailed, "the plan has no image".to_owned()))?;
    let working_dir = plan.spec.working_dir.as_deref();
    Ok(Some(ContainerConfig {
        container,
        root,
        working_dir,
        join_files: groups,
        cgroups: &plan.cgroups,
        users,
        has_joined: false,
        is_restored: false,
    }))
}

/// Creates the cgroups, and opens the files through which a process joins them.
pub(super) fn join_files(plan: &Plan) -> Result<Vec<File>, StartError> {
    plan.cgroups.iter().map(join_file).collect()
}

fn join_file(group: &cgroup::Cgroup) -> Result<File, StartError> {
    let created = cgroup::create(group).and_then(|()| open_join_file(group));
    created.map_err(|error| cgroup_failed("create", group, &error))
}

fn open_join_file(group: &cgroup::Cgroup) -> io::Result<File> {
    File::options().write(true).open(group.join_file())
}

fn cgroup_failed(verb: &str, group: &cgroup::Cgroup, error: &io::Error) -> StartError {
    let message = format!("cannot {verb} the cgroup {}: {error}", group.dir.display());
    StartError::new(reason_for(error, Reason::CreateFailed), message)
}

/// Gives the user ownership of the standard streams, so that the program can reopen `/dev/stdout`
/// or its terminal.
fn chown_stdio(user: Option<User>, stdio: &ChildStdio) -> Result<(), StartError> {
    let Some(user) = user else { return Ok(()) };
    stdio.all().try_for_each(|end| fchown(end, Some(user.uid), None)).map_err(|error| {
        StartError::new(
            reason_for(&error, Reason::CreateFailed),
            format!(
                "cannot give user {} ownership of the program's standard streams: {error}",
                user.uid
            ),
        )
    })
}

fn setup_failed(error: io::Error) -> StartError {
    container::failure_status(&error).into()
}

pub(super) fn stdio_failed(error: io::Error) -> StartError {
    let message = format!("cannot create the program's standard streams: {error}");
    StartError::new(Reason::CreateFailed, message)
}

/// Builds the error for a failed step, with advice where possible.
fn step_error(plan: &Plan, path: &str, step: SetupStep, error: &io::Error) -> StartError {
    let spec = &plan.spec;
    let as_user = plan.user.map_or_else(String::new, |user| format!(" as user {}", user.uid));
    let mut program = None;
    let (fallback, message) = match step {
        SetupStep::WorkingDir => {
            let dir = spec.working_dir.as_deref().unwrap_or_default();
            let message = format!("cannot use the working directory {dir:?}{as_user}: {error}");
            (Reason::CreateFailed, message)
        }
        SetupStep::User => {
            (Reason::CreateFailed, format!("cannot run the program{as_user}: {error}"))
        }
        SetupStep::Rlimit => {
            let names: Vec<&str> =
                spec.rlimits.iter().map(|limit| limit.resource.as_str()).collect();
            (Reason::CreateFailed, format!("cannot set the rlimits {}: {error}", names.join(", ")))
        }
        SetupStep::Cgroup => (Reason::CreateFailed, format!("cannot join the cgroups: {error}")),
        SetupStep::Session
        | SetupStep::Signals
        | SetupStep::Container
        | SetupStep::Privileges
        | SetupStep::Descriptors => {
            (Reason::CreateFailed, format!("cannot prepare the process: {error}"))
        }
        SetupStep::Init => (Reason::CreateFailed, format!("cannot start the init: {error}")),
        SetupStep::Program => {
            let file = ProgramFile::find(spec, path);
            let cause = file.explain(error);
            program = Some(file.reason().to_owned());
            let has_image = spec.workload != Workload::Process;
            let hint = if has_image && file.reason() == PROGRAM_NOT_FOUND {
                "; correct the command, or use an image that has it"
            } else {
                ""
            };
            (
                Reason::StartFailed,
                format!("cannot start {:?}{as_user}: {cause}{hint}", spec.program),
            )
        }
    };
    StartError { reason: reason_for(error, fallback), message, program }
}

fn reason_for(error: &io::Error, fallback: Reason) -> Reason {
    if error.kind() == io::ErrorKind::PermissionDenied {
        Reason::PermissionDenied
    } else {
        fallback
    }
}
