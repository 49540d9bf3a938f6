//! Starts the sandbox's main process, and programs beside it: what a child of the monitor does to itself before it becomes the
//! program. Knows containers only as places to enter.

use std::{
    fs::File,
    io::{self, Write},
    os::{
        fd::OwnedFd,
        unix::{fs::fchown, process::CommandExt},
    },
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
    container::{self, Frame, Identity, News, Other, Parts, Privileges, Teller, Users},
    control::PROGRAM_NOT_FOUND,
    files::{Plan, Running},
    mark::Mark,
    monitor::{
        environment::Environment,
        inherited,
        main_ends::{self, Ours, Theirs},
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
    pub(super) ends: Ours,
    /// The container that it runs in, if it does.
    pub(super) frame: Option<Frame>,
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
    Program,
}

/// Starts what the plan says. When this gives a child, exec has worked.
pub(super) fn spawn(plan: &Plan, environment: &Environment) -> Result<Child, NotStarted> {
    let groups = join_files(plan)?;
    let other = other(plan);
    let first_user = plan.root.as_ref().and_then(|root| root.users);
    let users = first_user.map(|first| match &other {
        Some(other) => Users::of(other.users(), first),
        None => Users::make(first),
    });
    let users = users.transpose().map_err(not_prepared)?;
    let parts = parts(plan, &groups, users.as_ref())?
        .map(|parts| Parts { has_joined: other.is_some(), ..parts });
    if let Some(other) = other {
        other.join().map_err(not_prepared)?;
    }
    if let Some(parts) = parts {
        container::gain_rights().map_err(not_prepared)?;
        container::enter_network(parts).map_err(not_prepared)?;
    }
    let frame = match parts.filter(|parts| !parts.container.without_init) {
        Some(parts) => Some(make_frame(parts)?),
        None => None,
    };
    let place = match (&frame, parts) {
        (Some(frame), _) => Place::Inside(frame),
        (None, Some(parts)) => Place::New(parts),
        (None, None) => Place::Host,
    };
    let terminals = frame.as_ref().and_then(|frame| frame.terminals.as_ref());
    let (ours, theirs) = main_ends::make(&plan.spec.attachment, terminals).map_err(no_ends)?;
    let Theirs { terminal, stdin, stdout, stderr } = theirs;
    let handed: Vec<&OwnedFd> = stdin.iter().chain([&stdout, &stderr]).collect();
    hand_over(plan.user, &handed)?;
    let ends = handed.into_iter().map(copy_of).collect::<Result<Vec<_>, _>>()?;
    let mut command = command(plan, environment);
    if terminal.is_some() && !environment.iter().any(|(name, _)| name == "TERM") {
        command.env("TERM", TERMINAL_TYPE);
    }
    command.stdin(stdin.map_or_else(Stdio::null, Stdio::from)).stdout(stdout).stderr(stderr);
    let (pid, made) = launch(
        plan,
        (Mark::of(&plan.spec.id), environment.path()),
        command,
        (terminal, &ends),
        &groups,
        place,
    )?;
    let frame = made.or(frame);
    let started_at_us = time::unix_micros();
    let raw = pid.as_raw_nonzero().get().unsigned_abs();
    let start_ticks = ProcStat::read(raw).ok().flatten().map_or(0, |stat| stat.start_ticks);
    let running = Running { pid: raw, start_ticks, started_at_us };
    Ok(Child { pid, running, ends: ours, frame })
}

/// Another container of the pod that runs.
fn other(plan: &Plan) -> Option<Other> {
    let Workload::Container(container) = &plan.spec.workload else { return None };
    Other::beside(plan.root.as_ref()?.files.parent()?, container)
}

fn command(plan: &Plan, environment: &Environment) -> Command {
    let mut command = Command::new(environment.fill(&plan.spec.program));
    let args = plan.spec.args.iter().map(|arg| environment.fill(arg));
    command.args(args).env_clear().envs(environment.iter());
    command
}

/// Where a program beside the main one reads and writes.
pub(super) enum Ends {
    /// Its input, output and error output.
    Apart([OwnedFd; 3]),
    /// All of them, and its controlling terminal.
    Terminal(OwnedFd),
}

/// Starts a program as the plan says, but with the surroundings that the main process has found.
pub(super) fn spawn_beside(
    plan: &Plan,
    (mark, environment): (Mark, &Environment),
    frame: Option<&Frame>,
    ends: Ends,
) -> Result<Pid, NotStarted> {
    let (terminal, [stdin, stdout, stderr]) = match ends {
        Ends::Apart(ends) => (None, ends),
        Ends::Terminal(terminal) => {
            let copy = || copy_of(&terminal);
            (Some(copy()?), [copy()?, copy()?, terminal])
        }
    };
    hand_over(plan.user, &[&stdin, &stdout, &stderr])?;
    let ends = [copy_of(&stdin)?, copy_of(&stdout)?, copy_of(&stderr)?];
    let mut command = Command::new(&plan.spec.program);
    command
        .args(&plan.spec.args)
        .env_clear()
        .envs(environment.iter())
        .stdin(stdin)
        .stdout(stdout)
        .stderr(stderr);
    let place = frame.map_or(Place::Host, Place::Inside);
    Ok(launch(
        plan,
        (mark, environment.path()),
        command,
        (terminal, &ends),
        &join_files(plan)?,
        place,
    )?
    .0)
}

/// Where a program runs.
enum Place<'a> {
    /// Among the host's processes.
    Host,
    /// In a container that is there.
    Inside(&'a Frame),
    /// As the first process of a container that it makes.
    New(Parts<'a>),
}

/// Gives also the container that was made on the way.
fn launch(
    plan: &Plan,
    (mark, path): (Mark, &str),
    mut command: Command,
    (terminal, ends): (Option<OwnedFd>, &[OwnedFd]),
    groups: &[File],
    place: Place<'_>,
) -> Result<(Pid, Option<Frame>), NotStarted> {
    let privileges = match &plan.spec.workload {
        Workload::Process => None,
        Workload::Container(container) => {
            Some(Privileges::new(&container.security).map_err(not_prepared)?)
        }
    };
    let setup = Setup {
        plan,
        groups,
        mark,
        rlimits: rlimits::of(plan)?,
        terminal,
        ends,
        place,
        privileges,
    };
    let namespaces = match &setup.place {
        Place::New(parts) => container::namespaces(*parts),
        _ => ThreadNameSpaceType::empty(),
    };
    let act = |teller: Teller| {
        if matches!(setup.place, Place::Inside(_)) {
            container::hide();
        }
        let identity = match &setup.place {
            Place::New(parts) => match container::build(*parts) {
                Ok(identity) => Some(identity),
                Err(error) => {
                    let _ = teller.tell(&container::failed(&error));
                    return 1;
                }
            },
            Place::Inside(frame) => Some(frame.identity.clone()),
            Place::Host => None,
        };
        if let (Place::New(_), Some(identity)) = (&setup.place, &identity) {
            let _ = teller.tell(&News::Made(identity.clone()));
        }
        let (step, error) = setup.become_program(&mut command, identity.as_ref());
        // Here the program is looked for where the kernel has looked: in the container.
        let NotStarted { reason, message, program } = explain(plan, path, step, &error);
        let _ = teller.tell(&News::Failed { reason: reason.to_string(), message, program });
        1
    };
    let mut frame = None;
    let mut failure = None;
    let started = container::start(namespaces, act, |pid, news| {
        match (news, &setup.place) {
            (News::Made(identity), Place::New(parts)) => {
                let made = Frame::enter_with_all(pid, identity, *parts)?;
                if parts.users.is_some() {
                    give(setup.ends, made.host_uid)?;
                }
                frame = Some(made);
            }
            (news, _) => failure = Some(news),
        }
        Ok(())
    });
    match (started.map_err(not_prepared)?, failure) {
        (pid, None) => Ok((pid, frame)),
        (_, Some(news)) => Err(news.into()),
    }
}

impl From<News> for NotStarted {
    fn from(news: News) -> Self {
        match news {
            News::Failed { reason, message, program } => {
                Self { reason: reason.parse().unwrap_or(Reason::CreateFailed), message, program }
            }
            News::Made(_) => Self::new(Reason::CreateFailed, "nothing was started".to_owned()),
        }
    }
}

/// What the child does to itself before it becomes the program.
struct Setup<'a> {
    plan: &'a Plan,
    mark: Mark,
    groups: &'a [File],
    rlimits: Vec<(Resource, Rlimit)>,
    /// Its terminal, if it is to have one.
    terminal: Option<OwnedFd>,
    /// Where it reads and writes.
    ends: &'a [OwnedFd],
    place: Place<'a>,
    /// In a container.
    privileges: Option<Privileges>,
}

impl Setup<'_> {
    /// Comes back only when it failed.
    fn become_program(
        &self,
        command: &mut Command,
        identity: Option<&Identity>,
    ) -> (Step, io::Error) {
        match self.prepare(command, identity) {
            Ok(()) => (Step::Program, command.exec()),
            Err(failed) => failed,
        }
    }

    fn prepare(
        &self,
        command: &mut Command,
        identity: Option<&Identity>,
    ) -> Result<(), (Step, io::Error)> {
        step(Step::Session, || Ok(setsid().map(|_| ())?))?;
        if let Some(terminal) = &self.terminal {
            step(Step::Session, || Ok(ioctl_tiocsctty(terminal)?))?;
        }
        step(Step::Signals, reset_signals)?;
        if !matches!(self.place, Place::New(_)) {
            step(Step::Cgroup, || self.groups.iter().try_for_each(|mut it| it.write_all(b"0")))?;
        }
        inherited::shed();
        // Whoever started the agent may have left it too little: the sandbox runs without.
        let _ = self.mark.put_on();
        if self.privileges.is_some() {
            // Root of a container could not raise them.
            self.limit()?;
        }
        if let Place::Inside(frame) = self.place {
            // It may want to open them once more. Who is root of the host may do that anyway.
            if frame.host_uid != 0 {
                step(Step::User, || give(self.ends, frame.host_uid))?;
            }
            step(Step::Container, || frame.enter())?;
        }
        // What follows is done as the user, who may not be allowed to; what came before needed root.
        match (&self.privileges, identity) {
            (Some(privileges), Some(identity)) => {
                if !command.get_envs().any(|(name, _)| name == "HOME") {
                    command.env("HOME", &identity.home);
                }
                step(Step::User, || {
                    let is_new = matches!(&self.place, Place::New(parts) if parts.users.is_none());
                    if is_new && identity.uid != 0 {
                        give(self.ends, identity.uid)?;
                    }
                    privileges.assume(identity)
                })?;
            }
            _ => {
                step(Step::User, || match (self.plan.user, self.plan.file_group) {
                    (Some(user), files) => user.assume(files),
                    (None, Some(files)) => files.join(),
                    (None, None) => Ok(()),
                })?;
                // As the user: root could raise any limit.
                self.limit()?;
            }
        }
        if let Some(dir) = &self.plan.spec.working_dir {
            step(Step::WorkingDir, || match self.place {
                Place::Host => Ok(chdir(dir.as_str())?),
                Place::Inside(_) | Place::New(_) => container::change_folder(dir),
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

    fn limit(&self) -> Result<(), (Step, io::Error)> {
        let set = |(resource, limit): &(Resource, Rlimit)| Ok(setrlimit(*resource, *limit)?);
        step(Step::Rlimit, || self.rlimits.iter().try_for_each(set))
    }
}

fn step(step: Step, act: impl FnOnce() -> io::Result<()>) -> Result<(), (Step, io::Error)> {
    act().map_err(|error| (step, error))
}

/// Whose what the program reads and writes is.
fn give(ends: &[OwnedFd], uid: u32) -> io::Result<()> {
    match ends.iter().try_for_each(|end| fchown(end, Some(uid), None)) {
        // There is no such user here. Becoming it fails next, with words that say what to do.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        given => given,
    }
}

fn parts<'a>(
    plan: &'a Plan,
    groups: &'a [File],
    users: Option<&'a Users>,
) -> Result<Option<Parts<'a>>, NotStarted> {
    let Workload::Container(container) = &plan.spec.workload else { return Ok(None) };
    let root = plan.root.as_ref().ok_or_else(|| {
        NotStarted::new(Reason::CreateFailed, "the plan names no image to run".to_owned())
    })?;
    let working_dir = plan.spec.working_dir.as_deref();
    let limits = &plan.cgroups;
    Ok(Some(Parts { container, root, working_dir, groups, limits, users, has_joined: false }))
}

fn make_frame(parts: Parts<'_>) -> Result<Frame, NotStarted> {
    Ok(Frame::make(parts).map_err(not_prepared)??)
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
    let made = cgroup::create(group)
        .and_then(|()| File::options().write(true).open(group.dir.join(&group.join)));
    made.map_err(|error| {
        NotStarted::new(
            reason_of(&error, Reason::CreateFailed),
            format!("cannot make the control group {}: {error}", group.dir.display()),
        )
    })
}

/// A program that opens /dev/stdout or its terminal once more is asked whose they are.
fn hand_over(user: Option<User>, ends: &[&OwnedFd]) -> Result<(), NotStarted> {
    let Some(user) = user else { return Ok(()) };
    ends.iter().try_for_each(|end| fchown(end, Some(user.uid), None)).map_err(|error| {
        NotStarted::new(
            reason_of(&error, Reason::CreateFailed),
            format!("cannot give user {} what the program reads and writes: {error}", user.uid),
        )
    })
}

fn not_prepared(error: io::Error) -> NotStarted {
    container::failed(&error).into()
}

fn copy_of(descriptor: &OwnedFd) -> Result<OwnedFd, NotStarted> {
    descriptor.try_clone().map_err(|error| {
        NotStarted::new(Reason::CreateFailed, format!("cannot copy a descriptor: {error}"))
    })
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
        Step::Cgroup => (Reason::CreateFailed, format!("cannot join the control groups: {error}")),
        Step::Session | Step::Signals | Step::Container | Step::Privileges | Step::Descriptors => {
            (Reason::CreateFailed, format!("cannot prepare the process: {error}"))
        }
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
