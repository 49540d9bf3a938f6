//! Programs that run in the sandbox through exec, with its environment and limits and for no longer
//! than its lifetime. The requesting peer receives the exit status. If the peer disconnects first
//! without releasing the program, the program gets SIGHUP and is later killed with its descendants.

use std::{
    fs::{self, File},
    io::{self, PipeReader, Read},
    os::fd::OwnedFd,
    process::ExitStatus,
    time::Duration,
};

use boss_base::process_tree::KILL_INTERVAL;
use boss_proto::intent::Reason;
use rustix::{
    event::{PollFd, PollFlags},
    process::Pid,
};

use crate::{
    container::Namespaces,
    control::{Options, Program, Report, SANDBOX_STOPPING},
    files::{ExitKind, Plan},
    mark::ProcessMark,
    monitor::{
        control::Server,
        environment::Environment,
        memory::OomTracker,
        shim,
        spawn::{self, Exec, ExecStdio, StartError, TERMINAL_TYPE},
        tree,
    },
    spec::{SANDBOX_ID_VARIABLE, Workload},
};

/// The delay between SIGHUP and SIGKILL for a program whose peer has disconnected.
const HANG_UP_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The exec programs of one sandbox.
pub(super) struct Programs {
    main: Pid,
    environment: Environment,
    /// The container's namespaces, or `None` for a process sandbox.
    namespaces: Option<Namespaces>,
    mark: ProcessMark,
    started_count: u64,
    running: Vec<RunningProgram>,
    /// Programs that were hung up and are waiting to be killed.
    hung_up: Vec<HungUpProgram>,
    /// The terminals and pipes of detached programs. They must be drained, or the programs would
    /// block.
    released: Vec<File>,
}

/// A program that has been started.
pub(super) struct Launched {
    pub(super) pid: Pid,
    pub(super) mark: ProcessMark,
    /// If the child is a relay, the pipe on which it reports the PID in the sandbox.
    pub(super) relayed_pid: Option<PipeReader>,
}

struct RunningProgram {
    pid: Pid,
    mark: ProcessMark,
    /// `None` once the program is detached.
    peer_id: Option<u64>,
}

struct HungUpProgram {
    pid: Pid,
    mark: ProcessMark,
    kill_at: Duration,
}

impl Programs {
    /// Creates an empty set. Programs inherit the `environment` of the `main` process.
    pub(super) fn new(
        plan: &Plan,
        main: Pid,
        environment: Environment,
        namespaces: Option<Namespaces>,
    ) -> Self {
        let mark = ProcessMark::for_sandbox(&plan.spec.id);
        Self {
            main,
            environment,
            namespaces,
            mark,
            started_count: 0,
            running: Vec::new(),
            hung_up: Vec::new(),
            released: Vec::new(),
        }
    }

    /// Starts a program for a peer. A failure is reported to the peer immediately.
    pub(super) fn start(
        &mut self,
        plan: &Plan,
        peer_id: u64,
        program: Program,
        descriptors: Vec<OwnedFd>,
        server: &mut Server,
    ) {
        let is_background = program.options.background;
        let stdio = if is_background {
            self.background_stdio().map_err(spawn::stdio_failed)
        } else {
            stdio_from(program.terminal, descriptors).ok_or_else(|| {
                let message = "the request did not carry the program's descriptors".to_owned();
                StartError::new(Reason::CreateFailed, message)
            })
        };
        match stdio.and_then(|stdio| self.launch(plan, program, stdio)) {
            Ok(Launched { pid, mark, .. }) if is_background => {
                self.running.push(RunningProgram { pid, mark, peer_id: None });
                server.send(peer_id, &Report::Ran(ExitKind::Code(0)));
            }
            Ok(Launched { pid, mark, .. }) => {
                self.running.push(RunningProgram { pid, mark, peer_id: Some(peer_id) })
            }
            Err(StartError { reason, message, program }) => {
                let reason = program.unwrap_or_else(|| reason.to_string());
                report_start_failure(peer_id, &reason, message, server);
            }
        }
    }

    /// Returns an input at EOF and an output that is discarded. /dev/null cannot be used, because
    /// the descriptors are chowned to the program's user.
    fn background_stdio(&mut self) -> io::Result<ExecStdio> {
        let (input, _closed) = io::pipe()?;
        let (reader, output) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        self.released.push(File::from(OwnedFd::from(reader)));
        Ok(ExecStdio::Separate([input.into(), output.try_clone()?.into(), output.into()]))
    }

    /// Starts a program that the caller manages, and returns its PID and mark.
    pub(super) fn launch(
        &mut self,
        plan: &Plan,
        program: Program,
        stdio: ExecStdio,
    ) -> Result<Launched, StartError> {
        self.started_count += 1;
        let mark = self.mark.program(self.started_count);
        if plan.shim.is_some() {
            let (pid, pipe) = shim::relay(plan, mark, program, stdio)?;
            return Ok(Launched { pid, mark, relayed_pid: Some(pipe) });
        }
        let mut plan = plan.clone();
        plan.spec.program = program.program;
        plan.spec.args = program.args;
        let mut environment = self.environment.clone();
        if program.terminal {
            let requested = &*program.terminal_type;
            let name = if requested.is_empty() { TERMINAL_TYPE } else { requested };
            environment = environment.with("TERM", name);
        }
        let Options { env, working_dir, user, .. } = program.options;
        // The sandbox ID must not be overridden, because processes that lost their monitor are
        // found by it.
        for (name, value) in env.iter().filter(|(name, _)| name != SANDBOX_ID_VARIABLE) {
            environment = environment.with(name, value);
        }
        if !working_dir.is_empty() {
            plan.spec.working_dir = Some(working_dir);
        }
        let user_namespaces =
            (!user.is_empty()).then(|| self.namespaces_for(&plan, &user)).transpose()?;
        let namespaces = user_namespaces.as_ref().or(self.namespaces.as_ref());
        let exec = Exec { plan: &plan, mark, environment: &environment, namespaces };
        match spawn::spawn_exec(exec, stdio) {
            Ok(pid) => Ok(Launched { pid, mark, relayed_pid: None }),
            Err(_) if self.is_main_exiting() => {
                Err(StartError::new(Reason::CreateFailed, SANDBOX_STOPPING.to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the PID that a program which was just launched has inside the sandbox.
    pub(super) fn sandbox_pid(&self, pid: Pid) -> u32 {
        spawn::sandbox_pid(self.namespaces.as_ref(), pid)
    }

    /// Returns whether the main process is exiting. PID 1 leaves its namespaces, and admits no new
    /// process, well before it can be reaped.
    pub(super) fn is_main_exiting(&self) -> bool {
        let namespace = fs::metadata(format!("/proc/{}/ns/mnt", self.main.as_raw_nonzero()));
        namespace.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Returns the container's namespaces for a different user than that of the main program.
    fn namespaces_for(&self, plan: &Plan, user: &str) -> Result<Namespaces, StartError> {
        let start_error = |message: String| StartError::new(Reason::CreateFailed, message);
        let (Some(namespaces), Workload::Container(container)) =
            (&self.namespaces, &plan.spec.workload)
        else {
            let message = "selecting a user is supported only in containers: processes run as the user in node.toml";
            return Err(start_error(message.to_owned()));
        };
        namespaces
            .for_user(user, &container.security)
            .map_err(|error| start_error(error.to_string()))
    }

    /// Returns the container's `/dev/pts`, if the sandbox is a container.
    pub(super) fn terminals(&self) -> Option<&OwnedFd> {
        self.namespaces.as_ref()?.terminals.as_ref()
    }

    /// Sends SIGHUP to a program and schedules the kill of its remaining processes.
    pub(super) fn hang_up(&mut self, pid: Pid, mark: ProcessMark, now: Duration) {
        tree::hang_up(pid);
        self.hung_up.push(HungUpProgram { pid, mark, kill_at: now + HANG_UP_GRACE_PERIOD });
    }

    /// Handles reaped children. Most of them are not exec programs.
    pub(super) fn handle_exits(
        &mut self,
        exited: &[(Pid, ExitStatus)],
        memory: &mut OomTracker,
        now: Duration,
        server: &mut Server,
    ) {
        for (pid, status) in exited {
            if let Some(index) = self.running.iter().position(|running| running.pid == *pid) {
                let running = self.running.swap_remove(index);
                let kind = tree::exit_kind(*status, memory.was_oom_killed(now));
                if let Some(peer_id) = running.peer_id {
                    server.send(peer_id, &Report::Ran(kind));
                }
            }
        }
    }

    /// Hangs up the programs whose peer has disconnected, and kills those whose grace period has
    /// passed.
    pub(super) fn stop_abandoned(&mut self, now: Duration, server: &Server) {
        let is_abandoned = |running: &mut RunningProgram| {
            running.peer_id.is_some_and(|peer_id| !server.is_connected(peer_id))
        };
        let abandoned: Vec<RunningProgram> = self.running.extract_if(.., is_abandoned).collect();
        abandoned.iter().for_each(|running| self.hang_up(running.pid, running.mark, now));
        self.hung_up.retain_mut(|program| {
            if now < program.kill_at {
                return true;
            }
            program.kill_at = now + KILL_INTERVAL;
            tree::kill_program(program.pid, program.mark)
        });
    }

    /// Detaches a peer from its program, which keeps running.
    pub(super) fn release(&mut self, peer_id: u64, terminal: Vec<OwnedFd>) {
        for running in self.running.iter_mut().filter(|program| program.peer_id == Some(peer_id)) {
            running.peer_id = None;
        }
        self.released.extend(terminal.into_iter().map(File::from));
    }

    /// Returns the descriptors to poll.
    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.released.iter().map(|terminal| PollFd::new(terminal, PollFlags::IN))
    }

    /// Reads and discards the output of detached programs. The agent has made the descriptors
    /// non-blocking.
    pub(super) fn drain_released(&mut self, buffer: &mut [u8]) {
        self.released.retain_mut(|terminal| match terminal.read(buffer) {
            Ok(length) => length > 0,
            Err(error) => {
                matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
            }
        });
    }

    /// Sends SIGHUP to all programs when the sandbox stops, because an interactive shell ignores
    /// SIGTERM.
    pub(super) fn hang_up_all(&self) {
        self.running.iter().for_each(|running| tree::hang_up(running.pid));
    }

    /// Returns the time of the next scheduled kill.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.hung_up.iter().map(|program| program.kill_at).min()
    }
}

/// Tells a peer that its program was not started.
pub(super) fn report_start_failure(
    peer_id: u64,
    reason: &str,
    message: String,
    server: &mut Server,
) {
    let kind = ExitKind::NotStarted { reason: reason.to_owned(), message };
    server.send(peer_id, &Report::Ran(kind));
}

fn stdio_from(terminal: bool, descriptors: Vec<OwnedFd>) -> Option<ExecStdio> {
    if terminal {
        <[OwnedFd; 1]>::try_from(descriptors).ok().map(|[terminal]| ExecStdio::Terminal(terminal))
    } else {
        descriptors.try_into().ok().map(ExecStdio::Separate)
    }
}
