//! Starts sandboxes that have a shim. Nothing from the pod's spec is executed on the host: the
//! shim receives the main process, and a relay receives each command, as data in a memfd.

use std::{
    fs::{self, File},
    io::{self, PipeReader, Seek, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::{fs::PermissionsExt, net::UnixListener, process::CommandExt},
    },
    path::Path,
    process::Command,
};

use boss_guest::{
    SOCKET,
    protocol::{self, Exec, FailureKind, Frame, RESPONSE_BYTES_MAX, Resume, Rlimit, Size},
    relay,
    shim::DESCRIPTORS_VARIABLE,
};
use boss_proto::intent::Reason;
use nix::libc::SIGKILL;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{MemfdFlags, memfd_create},
    io::{FdFlags, fcntl_setfd, ioctl_fionbio},
    process::{Pid, chdir},
    termios::{OptionalActions, tcgetattr, tcgetwinsize, tcsetattr},
};

use crate::{
    Spec, Workload,
    control::{PROGRAM_NOT_FOUND, PROGRAM_NOT_RUNNABLE},
    files::{Exit, ExitKind, Plan, Shim},
    mark::ProcessMark,
    monitor::{
        child_stdio::{self, ChildStdio},
        environment::Environment,
        pid_one::PidOne,
        spawn::{self, Child, ExecStdio, StartError, TERMINAL_TYPE},
    },
    process::{Offsets, Start},
    spec::SANDBOX_ID_VARIABLE,
};

/// How long to wait for the first report. The monitor is blocked meanwhile, so a slower start
/// counts as running. A later failure is still recorded as a failed start.
const START_TIMEOUT: Timespec = Timespec { tv_sec: 3, tv_nsec: 0 };

/// The status reports of a shim or a relay.
pub(super) struct Reports {
    pipe: PipeReader,
    pid: Option<u32>,
    exit: Option<protocol::Exit>,
}

impl Reports {
    /// Returns the reader, and the descriptor on which the child reports.
    fn open() -> io::Result<(Self, OwnedFd)> {
        let (pipe, writer) = io::pipe()?;
        ioctl_fionbio(&pipe, true)?;
        Ok((Self { pipe, pid: None, exit: None }, writer.into()))
    }

    pub(super) fn poll_fd(&self) -> PollFd<'_> {
        PollFd::new(&self.pipe, PollFlags::IN)
    }

    /// Returns the PID in the sandbox once the process has started, or 0 if the guest reports none.
    pub(super) fn pid(&mut self) -> Option<u32> {
        self.read_one();
        self.pid
    }

    /// Returns whether the shim has reported that the main process failed to start.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.exit, Some(protocol::Exit::Failed(_)))
    }

    /// Replaces the child's exit status with the one that it reported for the process in the sandbox.
    pub(super) fn override_exit(&mut self, exit: &mut Exit) {
        while self.read_one() {}
        exit.kind = match self.exit.take() {
            None => return,
            Some(protocol::Exit::Code(code)) => ExitKind::Code(code),
            Some(protocol::Exit::Signal(number)) => {
                ExitKind::Signal { number, out_of_memory: false }
            }
            Some(protocol::Exit::OutOfMemory) => {
                exit.memory_kills = exit.memory_kills.max(1);
                ExitKind::Signal { number: SIGKILL, out_of_memory: true }
            }
            Some(protocol::Exit::Failed(failure)) if failure.kind() == FailureKind::Lost => {
                ExitKind::Lost { message: failure.message }
            }
            Some(protocol::Exit::Failed(failure)) => {
                exit.started_at_us = 0;
                exit.program = match failure.kind() {
                    FailureKind::NotFound => Some(PROGRAM_NOT_FOUND.to_owned()),
                    FailureKind::NotExecutable => Some(PROGRAM_NOT_RUNNABLE.to_owned()),
                    _ => None,
                };
                let reason = Reason::StartFailed.to_string();
                ExitKind::NotStarted { reason, message: failure.message }
            }
        };
    }

    /// Reads one report. Returns false if none is available.
    fn read_one(&mut self) -> bool {
        match Frame::read_blocking(&mut self.pipe, RESPONSE_BYTES_MAX) {
            Ok(None) => {}
            Ok(Some(Frame::Started(pid))) => self.pid = Some(pid),
            Ok(Some(result)) => self.exit = Some(result.into()),
            Err(_) => return false,
        }
        true
    }
}

/// Starts the shim and waits briefly for its first report.
pub(super) fn start(
    dir: &Path,
    plan: &Plan,
    shim: &Shim,
    environment: Environment,
) -> Result<(Child, Reports), StartError> {
    let (stdio, child_ends) =
        child_stdio::create(&plan.spec.attachment, None).map_err(spawn::stdio_failed)?;
    let main =
        Exec { terminal: set_raw_mode(&child_ends)?, ..main_exec(plan, shim, &environment)? };
    let (mut reports, status) = Reports::open().map_err(create_failed)?;
    let inherited = vec![write_to_memfd(main)?, listen(dir).map_err(create_failed)?, status];
    let mut command = Command::new(&shim.program);
    command.args(&shim.args).current_dir("/");
    let pid =
        launch(plan, ProcessMark::for_sandbox(&plan.spec.id), command, inherited, &child_ends)?;
    drop(child_ends);
    let running = spawn::running(pid);
    let _ = poll(&mut [reports.poll_fd()], Some(&START_TIMEOUT));
    reports.read_one();
    let pid_one = PidOne::Unmanaged;
    Ok((Child { pid, running, stdio, namespaces: None, pid_one, environment }, reports))
}

/// Starts the relay for a process, which gets `env` in addition to the container's variables.
pub(super) fn relay(
    plan: &Plan,
    mark: ProcessMark,
    start: &Start,
    id: &str,
    env: Vec<String>,
    stdio: ExecStdio,
) -> Result<(Pid, Reports), StartError> {
    let stdio = stdio.into_stdio()?;
    let exec = Exec {
        argv: if start.restored_offset.is_some() { Vec::new() } else { start.spec.args.clone() },
        command_id: if start.keep_output { id.to_owned() } else { String::new() },
        resume: start.offsets.map(|Offsets { stdin, stdout, stderr }| Resume {
            id: id.to_owned(),
            stdin,
            stdout,
            stderr,
        }),
        env,
        working_dir: start.spec.working_dir.clone(),
        user: start.spec.user.clone(),
        terminal: set_raw_mode(&stdio)?,
        has_input: true,
        ..Exec::default()
    };
    let mut command = Command::new("/proc/self/exe");
    command.arg(relay::COMMAND);
    let (reports, status) = Reports::open().map_err(create_failed)?;
    Ok((launch(plan, mark, command, vec![write_to_memfd(exec)?, status], &stdio)?, reports))
}

fn main_exec(plan: &Plan, shim: &Shim, environment: &Environment) -> Result<Exec, StartError> {
    let spec = &plan.spec;
    let Workload::Container(container) = &spec.workload else {
        return Err(StartError::new(
            Reason::InvalidSpec,
            "a process sandbox cannot have a shim".to_owned(),
        ));
    };
    let security = &container.security;
    let mut user = security.user.map_or_else(|| shim.user.clone(), |uid| uid.to_string());
    if let Some(gid) = security.group {
        let name = user.split(':').next().filter(|name| !name.is_empty()).unwrap_or("0");
        user = format!("{name}:{gid}");
    }
    let term = spec.attachment.terminal.then(|| format!("TERM={TERMINAL_TYPE}"));
    let variables = environment.iter().map(|(name, value)| format!("{name}={value}"));
    let program = Some(&spec.program).filter(|program| !program.is_empty());
    let rlimits = spec.rlimits.iter().cloned();
    Ok(Exec {
        argv: program.into_iter().chain(&spec.args).map(|arg| environment.expand(arg)).collect(),
        env: term.into_iter().chain(variables).collect(),
        working_dir: spec.working_dir.clone().unwrap_or_default(),
        user,
        groups: security.groups.clone(),
        rlimits: rlimits
            .map(|limit| Rlimit { resource: limit.resource, soft: limit.soft, hard: limit.hard })
            .collect(),
        has_input: spec.attachment.input,
        never_root: security.never_root,
        no_new_privileges: security.no_new_privileges,
        ..Exec::default()
    })
}

/// Puts a terminal into raw mode, because the sandbox's own terminal does the line editing, and
/// returns its size.
fn set_raw_mode(stdio: &ChildStdio) -> Result<Option<Size>, StartError> {
    let set = || {
        let mut mode = tcgetattr(&stdio.stdout)?;
        mode.make_raw();
        tcsetattr(&stdio.stdout, OptionalActions::Now, &mode)?;
        let size = tcgetwinsize(&stdio.stdout)?;
        io::Result::Ok(Size { rows: size.ws_row.into(), columns: size.ws_col.into() })
    };
    stdio.is_terminal.then(set).transpose().map_err(spawn::stdio_failed)
}

/// Binds the shim's socket. `dir` becomes and remains the monitor's working directory, because the
/// full path may be too long for a socket address and relays use the relative path.
fn listen(dir: &Path) -> io::Result<OwnedFd> {
    chdir(dir)?;
    let _ = fs::remove_file(SOCKET);
    let listener = UnixListener::bind(SOCKET)?;
    fs::set_permissions(SOCKET, fs::Permissions::from_mode(0o600))?;
    Ok(listener.into())
}

fn write_to_memfd(exec: Exec) -> Result<OwnedFd, StartError> {
    let write = || {
        let mut file = File::from(memfd_create(c"command", MemfdFlags::CLOEXEC)?);
        file.write_all(&Frame::Exec(exec).to_bytes())?;
        file.rewind()?;
        io::Result::Ok(file.into())
    };
    write().map_err(create_failed)
}

/// Starts a Boss binary in the sandbox's cgroups, without any other setting of the pod.
#[expect(unsafe_code, reason = "there is no safe way to pass more than three descriptors")]
fn launch(
    plan: &Plan,
    mark: ProcessMark,
    mut command: Command,
    inherited: Vec<OwnedFd>,
    stdio: &ChildStdio,
) -> Result<Pid, StartError> {
    let numbers: Vec<String> = inherited.iter().map(|fd| fd.as_raw_fd().to_string()).collect();
    command.arg0("boss-node").env_clear().env(DESCRIPTORS_VARIABLE, numbers.join(","));
    command.env(SANDBOX_ID_VARIABLE, plan.spec.id.to_string());
    let keep_open = move || -> io::Result<()> {
        Ok(inherited.iter().try_for_each(|fd| fcntl_setfd(fd, FdFlags::empty()))?)
    };
    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(keep_open) };
    let program = command.get_program().to_string_lossy().into_owned();
    let mut spec = Spec { program, ..Spec::empty(plan.spec.id.clone()) };
    spec.limits.oom_score_adj = plan.spec.limits.oom_score_adj;
    let host = Plan { spec, user: None, file_group: None, root: None, ..plan.clone() };
    spawn::spawn_on_host(&host, mark, command, stdio)
}

fn create_failed(error: io::Error) -> StartError {
    StartError::new(Reason::CreateFailed, format!("cannot prepare the shim: {error}"))
}
