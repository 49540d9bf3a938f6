//! Starts the sandbox's main process, and programs beside it: what a child of the monitor does to itself before it becomes the
//! program. Knows containers only as places to enter.

use std::{
    fs::File,
    io::{self, Write},
    os::{
        fd::OwnedFd,
        unix::{fs::fchown, net::UnixStream, process::CommandExt},
    },
    path::Path,
    process::{Command, Stdio},
};

use boss_base::proc_stat::ProcStat;
use boss_proto::intent::Reason;
use nix::sys::{
    prctl,
    signal::{SigHandler, SigSet, Signal},
};
use rustix::{
    process::{Pid, Resource, Rlimit, chdir, ioctl_tiocsctty, setrlimit, setsid},
    thread::ThreadNameSpaceType,
};

use crate::{
    User, cgroup,
    container::{
        self, ContainerConfig, Forked, Identity, Message, Namespaces, Pause, Privileges, Sibling,
        StatusSender, Users, init,
    },
    control::PROGRAM_NOT_FOUND,
    files::{Plan, Running},
    mark::Mark,
    monitor::{
        environment::Environment,
        inherited, interpreter,
        main_ends::{self, ChildStdio, ParentStdio},
        pid_one::PidOne,
        program_file::ProgramFile,
        rlimits, time,
    },
    spec::Workload,
};

/// What a terminal is when nobody says it.
pub(super) const TERMINAL_TYPE: &str = "xterm";

/// A started sandbox.
pub(super) struct Child {
    pub(super) pid: Pid,
    pub(super) running: Running,
    /// Our ends of what it reads and writes.
    pub(super) ends: ParentStdio,
    /// The container that it runs in, if it does.
    pub(super) namespaces: Option<Namespaces>,
    pub(super) pid_one: PidOne,
    /// Its environment, which programs beside it get, too.
    pub(super) environment: Environment,
}

/// Why nothing was started.
#[derive(Debug)]
pub(super) struct NotStarted {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// What is wrong with the program's file, if that is what it is: one of the words for whoever has asked for it.
    pub(super) program: Option<String>,
}

impl NotStarted {
    pub(super) fn new(reason: Reason, message: String) -> Self {
        Self { reason, message, program: None }
    }
}

/// The steps before the program, in order: what failed tells where to look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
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

/// The step that failed, and why.
struct StepError {
    step: Step,
    error: io::Error,
}

/// Starts what the plan says. When this gives a child, exec has worked.
pub(super) fn spawn(
    dir: &Path,
    plan: &Plan,
    environment: Environment,
) -> Result<Child, NotStarted> {
    let groups = join_files(plan)?;
    let sibling = sibling(dir, plan);
    let first_user = plan.root.as_ref().and_then(|root| root.users);
    let users = first_user.map(|first| match &sibling {
        Some(sibling) => Users::of(sibling.users(), first),
        None => Users::make(first),
    });
    let users = users.transpose().map_err(not_prepared)?;
    let config = config(plan, &groups, users.as_ref())?
        .map(|config| ContainerConfig { has_joined: sibling.is_some(), ..config });
    let pause = sibling.map(Sibling::join).transpose().map_err(not_prepared)?.flatten();
    let setup = Setup::new(plan, Mark::of(&plan.spec.id), environment.path(), &groups)?;
    let mut command = command(plan, &environment);
    interpreter::wrap(plan, &mut command, true)?;
    let (pid, ends, namespaces, pid_one) = match config {
        None => {
            let (ours, theirs) = main_ends::make(&plan.spec.attachment, None).map_err(no_ends)?;
            hand_over(plan.user, &theirs)?;
            (setup.launch(command, &theirs, None)?, ours, None, PidOne::Unattended)
        }
        Some(config) => {
            container::gain_capabilities().map_err(not_prepared)?;
            container::enter_network(config).map_err(not_prepared)?;
            let pause = match pause {
                None if config.container.shares_processes => {
                    Some(Pause::start(dir).map_err(not_prepared)?)
                }
                joined => joined,
            };
            let (pid, ours, namespaces, pid_one) = setup.start_container(command, config, pause)?;
            (pid, ours, Some(namespaces), pid_one)
        }
    };
    Ok(Child { pid, running: running(pid), ends, namespaces, pid_one, environment })
}

/// Of a child that has just been started.
pub(super) fn running(pid: Pid) -> Running {
    let started_at_us = time::unix_micros();
    let raw = pid.as_raw_nonzero().get().unsigned_abs();
    let start_ticks = ProcStat::read(raw).ok().flatten().map_or(0, |stat| stat.start_ticks);
    Running { pid: raw, start_ticks, started_at_us }
}

/// Starts a program of ours as a process of the host, in the cgroups of `plan`.
pub(super) fn spawn_on_host(
    plan: &Plan,
    mark: Mark,
    command: Command,
    ends: &ChildStdio,
) -> Result<Pid, NotStarted> {
    Setup::new(plan, mark, "", &join_files(plan)?)?.launch(command, ends, None)
}

/// Another container of the pod that runs.
fn sibling(dir: &Path, plan: &Plan) -> Option<Sibling> {
    let Workload::Container(container) = &plan.spec.workload else { return None };
    Sibling::beside(dir, container)
}

fn command(plan: &Plan, environment: &Environment) -> Command {
    let mut command = Command::new(environment.fill(&plan.spec.program));
    let args = plan.spec.args.iter().map(|arg| environment.fill(arg));
    command.args(args).env_clear().envs(environment.iter());
    if plan.spec.attachment.terminal && !environment.iter().any(|(name, _)| name == "TERM") {
        command.env("TERM", TERMINAL_TYPE);
    }
    command
}

/// Where a program beside the main one reads and writes.
pub(super) enum Ends {
    /// Its input, output and error output.
    Apart([OwnedFd; 3]),
    /// All of them, and its controlling terminal.
    Terminal(OwnedFd),
}

impl Ends {
    pub(super) fn into_stdio(self) -> Result<ChildStdio, NotStarted> {
        let (is_terminal, [stdin, stdout, stderr]) = match self {
            Self::Apart(ends) => (false, ends),
            Self::Terminal(terminal) => {
                let copy = || terminal.try_clone().map_err(no_ends);
                (true, [copy()?, copy()?, terminal])
            }
        };
        Ok(ChildStdio { is_terminal, stdin: Some(stdin), stdout, stderr })
    }
}

/// A program to run beside the main one.
pub(super) struct Exec<'a> {
    /// The sandbox's, with this program's command and working directory.
    pub(super) plan: &'a Plan,
    pub(super) mark: Mark,
    pub(super) environment: &'a Environment,
    /// None for a process sandbox.
    pub(super) namespaces: Option<&'a Namespaces>,
}

/// Starts a program in a sandbox that runs.
pub(super) fn spawn_beside(exec: Exec<'_>, ends: Ends) -> Result<Pid, NotStarted> {
    let Exec { plan, mark, environment, namespaces } = exec;
    if namespaces.is_none() && plan.spec.workload != Workload::Process {
        let message = "only a process sandbox runs commands on the host".to_owned();
        return Err(NotStarted::new(Reason::CreateFailed, message));
    }
    let ends = ends.into_stdio()?;
    hand_over(plan.user, &ends)?;
    let mut command = Command::new(&plan.spec.program);
    command.args(&plan.spec.args).env_clear().envs(environment.iter());
    interpreter::wrap(plan, &mut command, false)?;
    Setup::new(plan, mark, environment.path(), &join_files(plan)?)?
        .launch(command, &ends, namespaces)
}

/// Where a program runs.
#[derive(Clone, Copy)]
enum Place<'a> {
    /// Among the host's processes.
    Host,
    /// In a container that is there.
    Inside(&'a Namespaces),
    /// As this user, in a container that it has just made.
    New(&'a Identity),
}

/// A container with its first process.
struct Created {
    first: Forked,
    namespaces: Namespaces,
    ours: ParentStdio,
    theirs: ChildStdio,
}

impl From<Message> for NotStarted {
    fn from(reported: Message) -> Self {
        match reported {
            Message::Failed { reason, message, program } => {
                Self { reason: reason.parse().unwrap_or(Reason::CreateFailed), message, program }
            }
            Message::Created(_) => {
                Self::new(Reason::CreateFailed, "nothing was started".to_owned())
            }
        }
    }
}

/// What children of the monitor do to themselves before they become programs.
struct Setup<'a> {
    plan: &'a Plan,
    mark: Mark,
    /// Where programs are looked for.
    path: &'a str,
    groups: &'a [File],
    rlimits: Vec<(Resource, Rlimit)>,
    /// In a container.
    privileges: Option<Privileges>,
}

impl<'a> Setup<'a> {
    fn new(
        plan: &'a Plan,
        mark: Mark,
        path: &'a str,
        groups: &'a [File],
    ) -> Result<Self, NotStarted> {
        let privileges = match &plan.spec.workload {
            Workload::Process => None,
            Workload::Container(container) => {
                Some(Privileges::new(&container.security).map_err(not_prepared)?)
            }
        };
        Ok(Self { plan, mark, path, groups, rlimits: rlimits::of(plan)?, privileges })
    }

    /// Starts a program on the host, or in a container that is there.
    fn launch(
        &self,
        mut command: Command,
        ends: &ChildStdio,
        namespaces: Option<&Namespaces>,
    ) -> Result<Pid, NotStarted> {
        let act = |status: StatusSender| {
            if namespaces.is_some() {
                container::hide();
            }
            let place = namespaces.map_or(Place::Host, Place::Inside);
            self.fail(&status, self.become_program(&mut command, ends, place))
        };
        let child = container::fork(ThreadNameSpaceType::empty(), act).map_err(not_prepared)?;
        wait_for_exec(child, || ())
    }

    /// Starts the program of a new container. Taking on the user and the seccomp filter is most of the start of an init and of a
    /// program, so both do that at once. The program then waits, because it may use `/proc/1` right away.
    fn launch_with_init(
        &self,
        mut command: Command,
        init: Forked,
        ends: &ChildStdio,
        namespaces: &Namespaces,
    ) -> Result<(Pid, PidOne), NotStarted> {
        let act = |status: StatusSender| {
            container::hide();
            let prepared = self.prepare(&mut command, ends, Place::Inside(namespaces));
            let failed = prepared.and_then(|()| step(Step::Init, || status.wait())).err();
            self.fail(
                &status,
                failed.unwrap_or_else(|| StepError { step: Step::Program, error: command.exec() }),
            )
        };
        let program = container::fork(ThreadNameSpaceType::empty(), act).map_err(not_prepared)?;
        // PID 1 cannot be reaped before the rest of its namespace.
        let init = wait_for_exec(init, || program.kill())?;
        program.resume();
        Ok((wait_for_exec(program, || ())?, PidOne::Init(init)))
    }

    /// Makes a container and starts its program, after an init if it has one.
    fn start_container(
        &self,
        mut command: Command,
        config: ContainerConfig<'_>,
        pause: Option<Pause>,
    ) -> Result<(Pid, ParentStdio, Namespaces, PidOne), NotStarted> {
        if pause.is_none() && !config.container.without_init && self.plan.interpreter().is_none() {
            let Created { first, namespaces, ours, theirs } =
                self.create(config, |ends, place| self.become_init(&command, ends, place))?;
            let (pid, init) = self.launch_with_init(command, first, &theirs, &namespaces)?;
            return Ok((pid, ours, namespaces, init));
        }
        let Created { first, namespaces, ours, .. } =
            self.create(config, |ends, place| self.become_program(&mut command, &ends, place))?;
        let pid = wait_for_exec(first, || ())?;
        let pid_one = match pause {
            Some(pause) => {
                let mounts = namespaces.mounts().try_clone().map_err(not_prepared)?;
                PidOne::Shared { _pause: pause, mounts }
            }
            None => PidOne::Unattended,
        };
        Ok((pid, ours, namespaces, pid_one))
    }

    /// Forks a process that makes the container around itself, and then runs `exec`. It gets its input and output only then: a
    /// terminal has to be one of the container's own to have a name there.
    fn create(
        &self,
        config: ContainerConfig<'_>,
        exec: impl FnOnce(ChildStdio, Place<'_>) -> StepError,
    ) -> Result<Created, NotStarted> {
        let (sender, receiver) = UnixStream::pair().map_err(no_ends)?;
        let act = |status: StatusSender| {
            let made = container::build(config).and_then(|identity| {
                status.send(&Message::Created(identity.clone()))?;
                // Other containers of the pod may see this process. Until now its capabilities have kept them out.
                container::hide();
                Ok((identity, ChildStdio::receive(&receiver)?))
            });
            match made {
                Ok((identity, ends)) => self.fail(&status, exec(ends, Place::New(&identity))),
                Err(error) => {
                    let _ = status.send(&container::failed(&error));
                    1
                }
            }
        };
        let mut first =
            container::fork(container::clone_flags(config), act).map_err(not_prepared)?;
        let mut created = Err(not_prepared(io::Error::other(
            "the container's first process ended without a word",
        )));
        let handled = first.handle(|pid, reported| {
            created = match reported {
                Message::Created(identity) => {
                    let namespaces = Namespaces::open(pid, identity, config)?;
                    let (ours, theirs) =
                        main_ends::make(&self.plan.spec.attachment, namespaces.terminals.as_ref())?;
                    give(&theirs, namespaces.host_uid)?;
                    theirs.send(&sender)?;
                    Ok((namespaces, ours, theirs))
                }
                failed @ Message::Failed { .. } => Err(failed.into()),
            };
            Ok(())
        });
        match handled.map_err(not_prepared).and(created) {
            Ok((namespaces, ours, theirs)) => Ok(Created { first, namespaces, ours, theirs }),
            Err(error) => {
                first.kill();
                Err(error)
            }
        }
    }

    /// Tells the monitor, and gives the child's exit code.
    fn fail(&self, status: &StatusSender, StepError { step, error }: StepError) -> i32 {
        // Here the program is looked for where the kernel has looked: in the container.
        let NotStarted { reason, message, program } = explain(self.plan, self.path, step, &error);
        let _ = status.send(&Message::Failed { reason: reason.to_string(), message, program });
        1
    }

    /// Comes back only when it failed.
    fn become_program(
        &self,
        command: &mut Command,
        ends: &ChildStdio,
        place: Place<'_>,
    ) -> StepError {
        match self.prepare(command, ends, place) {
            Ok(()) => StepError { step: Step::Program, error: command.exec() },
            Err(failed) => failed,
        }
    }

    /// The init has the user, limits, environment and output of the `program`, as with Docker: cron jobs log to `/proc/1/fd/1`
    /// and read `/proc/1/environ`. Comes back only when it failed.
    fn become_init(&self, program: &Command, ends: ChildStdio, place: Place<'_>) -> StepError {
        let (_mount, mut command) = match init::install() {
            Ok(installed) => installed,
            Err(error) => return StepError { step: Step::Init, error },
        };
        command.envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let output = ChildStdio { is_terminal: false, stdin: None, ..ends };
        match self.prepare(&mut command, &output, place) {
            Ok(()) => {
                let error = init::block_signals().err().unwrap_or_else(|| command.exec());
                StepError { step: Step::Init, error }
            }
            Err(failed) => failed,
        }
    }

    fn prepare(
        &self,
        command: &mut Command,
        ends: &ChildStdio,
        place: Place<'_>,
    ) -> Result<(), StepError> {
        step(Step::Descriptors, || {
            let mut stdin = ends.stdin.as_ref().map(OwnedFd::try_clone).transpose()?;
            if stdin.is_none() && self.plan.interpreter().is_some() {
                // Its container has no /dev/null.
                stdin = Some(io::pipe()?.0.into());
            }
            command.stdin(stdin.map_or_else(Stdio::null, Stdio::from));
            command.stdout(ends.stdout.try_clone()?).stderr(ends.stderr.try_clone()?);
            Ok(())
        })?;
        step(Step::Session, || Ok(setsid().map(|_| ())?))?;
        if ends.is_terminal {
            step(Step::Session, || Ok(ioctl_tiocsctty(&ends.stdout)?))?;
        }
        step(Step::Signals, reset_signals)?;
        if !matches!(place, Place::New(_)) {
            step(Step::Cgroup, || self.groups.iter().try_for_each(|mut it| it.write_all(b"0")))?;
        }
        inherited::shed();
        // Whoever started the agent may have left it too little: the sandbox runs without.
        let _ = self.mark.put_on();
        if self.privileges.is_some() {
            // Root of a container could not raise them.
            self.limit()?;
        }
        let identity = match place {
            Place::Host => None,
            Place::New(identity) => Some(identity),
            Place::Inside(namespaces) => {
                step(Step::User, || give(ends, namespaces.host_uid))?;
                step(Step::Container, || namespaces.enter())?;
                Some(&namespaces.identity)
            }
        };
        // What follows is done as the user, who may not be allowed to; what came before needed root.
        match (&self.privileges, identity) {
            (Some(privileges), Some(identity)) => {
                if !command.get_envs().any(|(name, _)| name == "HOME") {
                    command.env("HOME", &identity.home);
                }
                step(Step::User, || privileges.assume(identity))?;
            }
            _ => {
                step(Step::User, || self.plan.assume_process_user())?;
                // As the user: root could raise any limit.
                self.limit()?;
            }
        }
        if let Some(dir) = &self.plan.spec.working_dir {
            step(Step::WorkingDir, || match place {
                Place::Host => Ok(chdir(dir.as_str())?),
                Place::Inside(_) | Place::New(_) => container::change_directory(dir),
            })?;
        }
        step(Step::Privileges, || {
            if self.privileges.is_none() {
                prctl::set_no_new_privs()?;
            }
            // A sandbox without its monitor would run unseen. A change of the user would take it back.
            Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
        })?;
        step(Step::Descriptors, close_others_on_exec)
    }

    fn limit(&self) -> Result<(), StepError> {
        let set = |(resource, limit): &(Resource, Rlimit)| Ok(setrlimit(*resource, *limit)?);
        step(Step::Rlimit, || self.rlimits.iter().try_for_each(set))
    }
}

/// Waits until a child has become a program. If it fails, `on_failure` runs before it is reaped.
fn wait_for_exec(child: Forked, on_failure: impl Fn()) -> Result<Pid, NotStarted> {
    let mut failure = None;
    let finished = child.finish(|_, reported| {
        on_failure();
        failure = Some(reported);
        Ok(())
    });
    let pid = finished.map_err(not_prepared)?;
    failure.map_or(Ok(pid), |reported| Err(reported.into()))
}

fn step(step: Step, act: impl FnOnce() -> io::Result<()>) -> Result<(), StepError> {
    act().map_err(|error| StepError { step, error })
}

/// The program may want to open its input and output once more. Root of the host may do that anyway.
fn give(ends: &ChildStdio, uid: u32) -> io::Result<()> {
    match ends.all().filter(|_| uid != 0).try_for_each(|end| fchown(end, Some(uid), None)) {
        // There is no such user here. Becoming it fails next, with words that say what to do.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        given => given,
    }
}

fn config<'a>(
    plan: &'a Plan,
    groups: &'a [File],
    users: Option<&'a Users>,
) -> Result<Option<ContainerConfig<'a>>, NotStarted> {
    let Workload::Container(container) = &plan.spec.workload else { return Ok(None) };
    let root = plan.root.as_ref().ok_or_else(|| {
        NotStarted::new(Reason::CreateFailed, "the plan names no image to run".to_owned())
    })?;
    let working_dir = plan.spec.working_dir.as_deref();
    let limits = &plan.cgroups;
    Ok(Some(ContainerConfig {
        container,
        root,
        working_dir,
        groups,
        limits,
        users,
        has_joined: false,
    }))
}

/// Whoever started the agent may have blocked or ignored signals; a sandbox starts with none of that.
#[expect(unsafe_code, reason = "signal() is unsafe for what a handler may do")]
fn reset_signals() -> io::Result<()> {
    for signal in
        Signal::iterator().filter(|signal| !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP))
    {
        // SAFETY: the default action runs no code of ours.
        unsafe { nix::sys::signal::signal(signal, SigHandler::SigDfl) }?;
    }
    Ok(SigSet::empty().thread_set_mask()?)
}

/// Nothing but standard input, output and error reaches the program, whatever the agent inherited.
#[expect(unsafe_code, reason = "neither rustix nor nix has close_range")]
fn close_others_on_exec() -> io::Result<()> {
    // SAFETY: close_range takes three numbers; with this flag it closes nothing now, so that no descriptor that Rust
    // believes in goes away.
    let result = unsafe {
        nix::libc::syscall(
            nix::libc::SYS_close_range,
            3_u32,
            u32::MAX,
            nix::libc::CLOSE_RANGE_CLOEXEC,
        )
    };
    match result {
        0 => Ok(()),
        // Before Linux 5.11; all descriptors of ours are close-on-exec anyway.
        _ if matches!(
            io::Error::last_os_error().raw_os_error(),
            Some(nix::libc::ENOSYS | nix::libc::EINVAL)
        ) =>
        {
            Ok(())
        }
        _ => Err(io::Error::last_os_error()),
    }
}

fn join_files(plan: &Plan) -> Result<Vec<File>, NotStarted> {
    plan.cgroups.iter().map(join_file).collect()
}

fn join_file(group: &cgroup::Group) -> Result<File, NotStarted> {
    let made =
        cgroup::create(group).and_then(|()| File::options().write(true).open(group.join_file()));
    made.map_err(|error| {
        NotStarted::new(
            reason_of(&error, Reason::CreateFailed),
            format!("cannot make the cgroup {}: {error}", group.dir.display()),
        )
    })
}

/// A program that opens /dev/stdout or its terminal once more is asked whose they are.
fn hand_over(user: Option<User>, ends: &ChildStdio) -> Result<(), NotStarted> {
    let Some(user) = user else { return Ok(()) };
    ends.all().try_for_each(|end| fchown(end, Some(user.uid), None)).map_err(|error| {
        NotStarted::new(
            reason_of(&error, Reason::CreateFailed),
            format!("cannot give user {} what the program reads and writes: {error}", user.uid),
        )
    })
}

fn not_prepared(error: io::Error) -> NotStarted {
    container::failed(&error).into()
}

pub(super) fn no_ends(error: io::Error) -> NotStarted {
    let message = format!("cannot make what the program reads and writes: {error}");
    NotStarted::new(Reason::CreateFailed, message)
}

/// What failed, in words that say where to look.
fn explain(plan: &Plan, path: &str, step: Step, error: &io::Error) -> NotStarted {
    let spec = &plan.spec;
    let whom = plan.user.map_or_else(String::new, |user| format!(" as user {}", user.uid));
    let mut program = None;
    let (fallback, message) = match step {
        Step::WorkingDir => {
            let dir = spec.working_dir.as_deref().unwrap_or_default();
            let message = format!("cannot use the working directory {dir:?}{whom}: {error}");
            (Reason::CreateFailed, message)
        }
        Step::User => (Reason::CreateFailed, format!("cannot run anything{whom}: {error}")),
        Step::Rlimit => {
            let names: Vec<&str> =
                spec.rlimits.iter().map(|limit| limit.resource.as_str()).collect();
            (Reason::CreateFailed, format!("cannot set the rlimits {}: {error}", names.join(", ")))
        }
        Step::Cgroup => (Reason::CreateFailed, format!("cannot join the cgroups: {error}")),
        Step::Session | Step::Signals | Step::Container | Step::Privileges | Step::Descriptors => {
            (Reason::CreateFailed, format!("cannot prepare the process: {error}"))
        }
        Step::Init => (Reason::CreateFailed, format!("cannot start the init: {error}")),
        Step::Program => {
            let file = ProgramFile::find(spec, path);
            let why = file.explain(error);
            program = Some(file.reason().to_owned());
            let is_of_image = spec.workload != Workload::Process;
            let next = match is_of_image && file.reason() == PROGRAM_NOT_FOUND {
                true => "; correct the command, or use an image that has it",
                false => "",
            };
            (Reason::StartFailed, format!("cannot start {:?}{whom}: {why}{next}", spec.program))
        }
    };
    NotStarted { reason: reason_of(error, fallback), message, program }
}

fn reason_of(error: &io::Error, fallback: Reason) -> Reason {
    if error.kind() == io::ErrorKind::PermissionDenied {
        Reason::PermissionDenied
    } else {
        fallback
    }
}
