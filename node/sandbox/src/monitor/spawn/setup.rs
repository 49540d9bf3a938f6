//! Forks a child of the monitor and sets it up before it calls `exec`.

use std::{
    fs::File,
    io::{self, Write},
    os::{
        fd::OwnedFd,
        unix::{fs::fchown, net::UnixStream, process::CommandExt},
    },
    process::{Command, Stdio},
    rc::Rc,
};

use nix::sys::{
    prctl,
    signal::{SigHandler, SigSet, Signal},
};
use rustix::{
    process::{Pid, Resource, Rlimit, chdir, ioctl_tiocsctty, setrlimit, setsid},
    thread::ThreadNameSpaceType,
};

use super::{SetupStep, StartError, setup_failed, stdio_failed, step_error};
use crate::{
    container::{
        self, ChildStatus, ContainerConfig, Forked, Identity, Namespaces, Pause, Privileges,
        StatusSender, apparmor,
        init::{self, Init},
    },
    files::Plan,
    mark::ProcessMark,
    monitor::{
        child_stdio::{self, ChildStdio, ParentStdio},
        inherited,
        pid_one::PidOne,
        rlimits,
    },
    spec::Workload,
};

/// The step that failed, and why.
struct StepError {
    step: SetupStep,
    error: io::Error,
}

/// The environment in which a program runs.
#[derive(Clone, Copy)]
enum Target<'a> {
    /// Directly on the host.
    Host,
    /// In an existing container.
    Existing(&'a Namespaces),
    /// As this user, in a container that the child has just created.
    New(&'a Identity),
}

/// A new container and its first process.
struct NewContainer {
    first: Forked,
    namespaces: Namespaces,
    parent_ends: ParentStdio,
    child_ends: ChildStdio,
}

/// The setup that a child of the monitor performs before `exec`.
pub(super) struct Setup<'a> {
    plan: &'a Plan,
    mark: ProcessMark,
    /// The value of PATH.
    path: &'a str,
    groups: &'a [File],
    rlimits: Vec<(Resource, Rlimit)>,
    /// `None` outside a container.
    privileges: Option<Privileges>,
}

impl<'a> Setup<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        mark: ProcessMark,
        path: &'a str,
        groups: &'a [File],
    ) -> Result<Self, StartError> {
        let privileges = match &plan.spec.workload {
            Workload::Process => None,
            Workload::Container(container) => {
                Some(Privileges::for_program(container).map_err(setup_failed)?)
            }
        };
        Ok(Self { plan, mark, path, groups, rlimits: rlimits::for_plan(plan)?, privileges })
    }

    /// Starts a program on the host or in an existing container.
    pub(super) fn launch(
        &self,
        command: Command,
        stdio: &ChildStdio,
        namespaces: Option<&Namespaces>,
    ) -> Result<Pid, StartError> {
        resume(self.fork(command, stdio, namespaces)?)
    }

    /// Forks a child that sets itself up, and executes the program after [`resume`].
    fn fork(
        &self,
        mut command: Command,
        stdio: &ChildStdio,
        namespaces: Option<&Namespaces>,
    ) -> Result<Forked, StartError> {
        let child_main = |status: StatusSender| {
            inherited::set_oom_score_adj(self.plan.spec.limits.oom_score_adj);
            if namespaces.is_some() {
                container::set_undumpable();
            }
            let target = namespaces.map_or(Target::Host, Target::Existing);
            let prepared = self.prepare(&mut command, stdio, target);
            let failed = step(SetupStep::Container, || status.wait()).and(prepared).err();
            self.fail(
                &status,
                failed.unwrap_or_else(|| self.exec(&mut command, SetupStep::Program)),
            )
        };
        match namespaces.and_then(|namespaces| namespaces.init.as_ref()) {
            Some(init) => init.fork(child_main),
            None => container::fork(ThreadNameSpaceType::empty(), child_main),
        }
        .map_err(setup_failed)
    }

    /// Creates a container and starts its program, after the init if it has one.
    pub(super) fn start_container(
        &self,
        mut command: Command,
        config: ContainerConfig<'_>,
        pause: Option<Pause>,
    ) -> Result<(Pid, ParentStdio, Namespaces, PidOne), StartError> {
        let has_init = config.container.has_own_pid_namespace()
            && !config.container.without_init
            && self.plan.interpreter().is_none();
        let NewContainer { first, namespaces, parent_ends, child_ends } =
            self.create(config, has_init, &mut command)?;
        if let Some(init) = namespaces.init.clone() {
            if self.plan.spec.is_idle() {
                init.track_as_main();
                return Ok((wait_for_exec(first)?, parent_ends, namespaces, PidOne::Init(init)));
            }
            // The init and the program switch users and install the seccomp filter concurrently,
            // because these steps dominate the start time. The program then waits for the init,
            // because it may use `/proc/1` immediately.
            let program = self.fork(command, &child_ends, Some(&namespaces))?;
            wait_for_exec(first)?;
            return Ok((resume(program)?, parent_ends, namespaces, PidOne::Init(init)));
        }
        let pid = wait_for_exec(first)?;
        let pid_one = if pause.is_some() || config.container.pid_target.is_some() {
            let mounts = namespaces.mounts().try_clone().map_err(setup_failed)?;
            PidOne::Shared { _pause: pause, mounts }
        } else {
            PidOne::Unmanaged
        };
        Ok((pid, parent_ends, namespaces, pid_one))
    }

    /// Forks a child that sets up the container and then executes the init or the program. The child
    /// receives its standard streams after the setup, because a terminal only has a path inside the
    /// container if it comes from the container's devpts.
    fn create(
        &self,
        config: ContainerConfig<'_>,
        has_init: bool,
        program: &mut Command,
    ) -> Result<NewContainer, StartError> {
        let (sender, receiver) = UnixStream::pair().map_err(stdio_failed)?;
        let child_main = |status: StatusSender| {
            inherited::set_oom_score_adj(self.plan.spec.limits.oom_score_adj);
            let confined = apparmor::enter_on_exec(config.root);
            let built = confined.and_then(|()| container::build(config)).and_then(|identity| {
                let reports = has_init.then(|| init::connect(&receiver)).transpose()?;
                status.send(&ChildStatus::Created(identity.clone()))?;
                // Other containers of the pod may see this process. Until now, its capabilities
                // prevented them from inspecting it.
                container::set_undumpable();
                Ok((identity, ChildStdio::receive(&receiver)?, reports))
            });
            match built {
                Ok((identity, stdio, None)) => {
                    self.fail(&status, self.exec_program(program, &stdio, Target::New(&identity)))
                }
                Ok((identity, stdio, reports)) => {
                    let stdio = ChildStdio { is_terminal: false, stdin: reports, ..stdio };
                    self.fail(&status, self.exec_init(program, &stdio, Target::New(&identity)))
                }
                Err(error) => {
                    let _ = status.send(&container::failure_status(&error));
                    1
                }
            }
        };
        let mut first =
            container::fork(container::clone_flags(config), child_main).map_err(setup_failed)?;
        let mut created = Err(setup_failed(io::Error::other(
            "the container's first process exited without reporting a status",
        )));
        let handled = first.handle(|pid, reported| {
            created = match reported {
                ChildStatus::Created(identity) => {
                    let mut namespaces = Namespaces::open(pid, identity, config)?;
                    if has_init {
                        namespaces.init = Some(Rc::new(Init::accept(pid, &sender)?));
                    }
                    let (parent_ends, child_ends) = child_stdio::create(
                        &self.plan.spec.attachment,
                        namespaces.terminals.as_ref(),
                    )?;
                    chown_stdio_to(&child_ends, namespaces.host_uid)?;
                    child_ends.send(&sender)?;
                    Ok((namespaces, parent_ends, child_ends))
                }
                failed @ ChildStatus::Failed { .. } => Err(failed.into()),
            };
            Ok(())
        });
        match handled.map_err(setup_failed).and(created) {
            Ok((namespaces, parent_ends, child_ends)) => {
                Ok(NewContainer { first, namespaces, parent_ends, child_ends })
            }
            Err(error) => {
                first.kill();
                Err(error)
            }
        }
    }

    /// Reports a failure to the monitor and returns the child's exit code.
    fn fail(&self, status: &StatusSender, StepError { step, error }: StepError) -> i32 {
        // Explain the error in the child, so that the program is looked up in the container's file
        // system.
        let StartError { reason, message, program } =
            step_error(self.plan, self.path, step, &error);
        let _ = status.send(&ChildStatus::Failed { reason: reason.to_string(), message, program });
        1
    }

    /// Executes the program. Returns only on failure.
    fn exec_program(
        &self,
        command: &mut Command,
        stdio: &ChildStdio,
        target: Target<'_>,
    ) -> StepError {
        match self.prepare(command, stdio, target) {
            Ok(()) => self.exec(command, SetupStep::Program),
            Err(failed) => failed,
        }
    }

    /// Executes the init, and returns only on failure. As in Docker, the init has the user, limits,
    /// environment and output of the `program`, because cron jobs log to `/proc/1/fd/1` and read
    /// `/proc/1/environ`.
    fn exec_init(&self, program: &Command, stdio: &ChildStdio, target: Target<'_>) -> StepError {
        let (_mount, mut command) = match init::install() {
            Ok(installed) => installed,
            Err(error) => return StepError { step: SetupStep::Init, error },
        };
        command.args(self.plan.spec.is_idle().then_some(init::IDLE_ARGUMENT));
        command.envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let prepared = self.prepare(&mut command, stdio, target);
        match prepared.and_then(|()| step(SetupStep::Init, init::block_signals)) {
            Ok(()) => self.exec(&mut command, SetupStep::Init),
            Err(failed) => failed,
        }
    }

    /// Executes a prepared command, and returns only on failure. The named seccomp profile also
    /// confines the init, because the program can write to the init's memory.
    fn exec(&self, command: &mut Command, step: SetupStep) -> StepError {
        match self.privileges.iter().try_for_each(Privileges::install_localhost_profile) {
            Ok(()) => StepError { step, error: command.exec() },
            Err(error) => StepError { step: SetupStep::Privileges, error },
        }
    }

    fn prepare(
        &self,
        command: &mut Command,
        stdio: &ChildStdio,
        target: Target<'_>,
    ) -> Result<(), StepError> {
        step(SetupStep::Descriptors, || {
            let mut stdin = stdio.stdin.as_ref().map(OwnedFd::try_clone).transpose()?;
            if stdin.is_none() && self.plan.interpreter().is_some() {
                // An interpreter's container has no /dev/null.
                stdin = Some(io::pipe()?.0.into());
            }
            command.stdin(stdin.map_or_else(Stdio::null, Stdio::from));
            command.stdout(stdio.stdout.try_clone()?).stderr(stdio.stderr.try_clone()?);
            Ok(())
        })?;
        step(SetupStep::Session, || Ok(setsid().map(|_| ())?))?;
        if stdio.is_terminal {
            step(SetupStep::Session, || Ok(ioctl_tiocsctty(&stdio.stdout)?))?;
        }
        step(SetupStep::Signals, reset_signals)?;
        if !matches!(target, Target::New(_)) {
            step(SetupStep::Cgroup, || {
                self.groups.iter().try_for_each(|mut file| file.write_all(b"0"))
            })?;
        }
        inherited::reset();
        // The process mark is stored in an rlimit, so this fails if the agent was started with a
        // lower hard limit. The sandbox then runs without a mark.
        let _ = self.mark.apply();
        if self.privileges.is_some() {
            // Set the rlimits now, because the container's root could not raise them.
            self.set_rlimits()?;
        }
        let identity = match target {
            Target::Host => None,
            Target::New(identity) => Some(identity),
            Target::Existing(namespaces) => {
                step(SetupStep::User, || chown_stdio_to(stdio, namespaces.host_uid))?;
                step(SetupStep::Privileges, || {
                    self.plan.root.iter().try_for_each(apparmor::enter_on_exec)
                })?;
                step(SetupStep::Container, || namespaces.enter())?;
                Some(&namespaces.identity)
            }
        };
        // The steps above needed root. The remaining ones run as the user, so that its permissions
        // apply.
        match (&self.privileges, identity) {
            (Some(privileges), Some(identity)) => {
                if !command.get_envs().any(|(name, _)| name == "HOME") {
                    command.env("HOME", &identity.home);
                }
                step(SetupStep::User, || privileges.apply(identity))?;
            }
            _ => {
                step(SetupStep::User, || self.plan.assume_process_user())?;
                // Set the rlimits as the user, because root could raise any of them.
                self.set_rlimits()?;
            }
        }
        if let Some(dir) = &self.plan.spec.working_dir {
            step(SetupStep::WorkingDir, || match target {
                Target::Host => Ok(chdir(dir.as_str())?),
                Target::Existing(_) | Target::New(_) => container::change_directory(dir),
            })?;
        }
        step(SetupStep::Privileges, || {
            if self.privileges.is_none() {
                prctl::set_no_new_privs()?;
            }
            if matches!(target, Target::Existing(Namespaces { init: Some(_), .. })) {
                // The parent may still be the intermediate process. The init's exit kills this one.
                return Ok(());
            }
            // A sandbox must not outlive its monitor. Set this last, because a change of user
            // resets it.
            Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
        })?;
        step(SetupStep::Descriptors, close_others_on_exec)
    }

    fn set_rlimits(&self) -> Result<(), StepError> {
        let set = |(resource, limit): &(Resource, Rlimit)| Ok(setrlimit(*resource, *limit)?);
        step(SetupStep::Rlimit, || self.rlimits.iter().try_for_each(set))
    }
}

/// Lets a child from [`Setup::fork`] call `exec`, and waits until it has.
fn resume(child: Forked) -> Result<Pid, StartError> {
    child.resume();
    wait_for_exec(child)
}

/// Waits until a child has called `exec`.
fn wait_for_exec(child: Forked) -> Result<Pid, StartError> {
    let mut failure = None;
    let finished = child.finish(|_, status| {
        failure = Some(status);
        Ok(())
    });
    let pid = finished.map_err(setup_failed)?;
    failure.map_or(Ok(pid), |status| Err(status.into()))
}

fn step(step: SetupStep, action: impl FnOnce() -> io::Result<()>) -> Result<(), StepError> {
    action().map_err(|error| StepError { step, error })
}

/// Gives the user ownership of the standard streams, so that the program can reopen them. The
/// host's root does not need that.
fn chown_stdio_to(stdio: &ChildStdio, uid: u32) -> io::Result<()> {
    match stdio.all().filter(|_| uid != 0).try_for_each(|end| fchown(end, Some(uid), None)) {
        // The user is not mapped. Switching to it fails next, with a more helpful message.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}

/// Resets all signal dispositions and the signal mask, which the agent may have inherited.
#[expect(unsafe_code, reason = "signal() is unsafe because of what a handler may do")]
fn reset_signals() -> io::Result<()> {
    for signal in
        Signal::iterator().filter(|signal| !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP))
    {
        // SAFETY: the default action runs no code in this process.
        unsafe { nix::sys::signal::signal(signal, SigHandler::SigDfl) }?;
    }
    Ok(SigSet::empty().thread_set_mask()?)
}

/// Ensures that the program inherits only stdin, stdout and stderr, whatever the agent inherited.
#[expect(unsafe_code, reason = "neither rustix nor nix has close_range")]
fn close_others_on_exec() -> io::Result<()> {
    // SAFETY: the arguments are plain integers. With this flag nothing is closed now, so no
    // descriptor owned by a Rust value is invalidated.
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
        // Unsupported before Linux 5.11. All descriptors that Boss opens are close-on-exec anyway.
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
