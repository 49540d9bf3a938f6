//! Launches programs in a running sandbox, with its environment and limits, and cleans up after
//! them: kills the descendants of a program that was hung up, and drains leftover output.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::OwnedFd,
    time::Duration,
};

use boss_base::process_tree::KILL_INTERVAL;
use boss_proto::intent::Reason;
use rustix::{
    event::{PollFd, PollFlags},
    process::Pid,
};

use crate::{
    container::{Identity, Namespaces},
    control::SANDBOX_STOPPING,
    files::Plan,
    mark::ProcessMark,
    monitor::{
        environment::Environment,
        shim,
        spawn::{self, Exec, ExecStdio, StartError, TERMINAL_TYPE},
        tree,
    },
    process::Start,
    spec::{SANDBOX_ID_VARIABLE, Workload},
};

/// The delay between SIGHUP and SIGKILL for a program whose peer has disconnected.
const HANG_UP_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Linux's `PID_MAX_LIMIT`. No process has a higher PID.
pub(super) const PID_LIMIT: u32 = 4 * 1024 * 1024;

/// The exec programs of one sandbox.
pub(super) struct Programs {
    main: Pid,
    environment: Environment,
    /// The container's namespaces, or `None` for a process sandbox.
    namespaces: Option<Namespaces>,
    mark: ProcessMark,
    started_count: u64,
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
    /// The PID in the sandbox. For a relay it is a placeholder that no real process can have.
    pub(super) sandbox_pid: u32,
    /// If the child is a relay, its reports about the process in the sandbox.
    pub(super) relay: Option<shim::Reports>,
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
            hung_up: Vec::new(),
            released: Vec::new(),
        }
    }

    /// Starts a program that the caller manages, and returns its PID and mark.
    pub(super) fn launch(
        &mut self,
        plan: &Plan,
        start: &Start,
        id: &str,
        stdio: ExecStdio,
    ) -> Result<Launched, StartError> {
        self.started_count += 1;
        let mark = self.mark.program(self.started_count);
        let spec = &start.spec;
        let term = spec.terminal.map(|_| ("TERM", TERMINAL_TYPE));
        let base_env = start.base_env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let spec_env = spec.env.iter().filter_map(|variable| variable.split_once('='));
        let env = term.into_iter().chain(base_env).chain(spec_env);
        if plan.shim.is_some() {
            let env = env.map(|(name, value)| format!("{name}={value}")).collect();
            let (pid, reports) = shim::relay(plan, mark, start, id, env, stdio)?;
            let sandbox_pid = PID_LIMIT + pid.as_raw_pid().unsigned_abs();
            return Ok(Launched { pid, mark, sandbox_pid, relay: Some(reports) });
        }
        let mut plan = plan.clone();
        let mut args = spec.args.iter().cloned();
        plan.spec.program = args.next().unwrap_or_default();
        plan.spec.args = args.collect();
        let mut environment = self.environment.clone();
        // The sandbox ID must not be overridden, because processes that lost their monitor are
        // found by it.
        for (name, value) in env.filter(|(name, _)| *name != SANDBOX_ID_VARIABLE) {
            environment = environment.with(name, value);
        }
        if !spec.working_dir.is_empty() {
            plan.spec.working_dir = Some(spec.working_dir.clone());
        }
        let user = &spec.user;
        let user_namespaces =
            (!user.is_empty()).then(|| self.namespaces_for(&plan, user)).transpose()?;
        let namespaces = user_namespaces.as_ref().or(self.namespaces.as_ref());
        let exec = Exec { plan: &plan, mark, environment: &environment, namespaces };
        match spawn::spawn_exec(exec, stdio) {
            Ok(pid) => {
                let sandbox_pid = spawn::sandbox_pid(self.namespaces.as_ref(), pid);
                Ok(Launched { pid, mark, sandbox_pid, relay: None })
            }
            Err(_) if self.is_main_exiting() => {
                Err(StartError::new(Reason::CreateFailed, SANDBOX_STOPPING.to_owned()))
            }
            Err(error) => Err(error),
        }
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

    /// Returns the user of the container's main program.
    pub(super) fn identity(&self) -> Option<&Identity> {
        Some(&self.namespaces.as_ref()?.identity)
    }

    /// Returns the outputs that are drained.
    pub(super) fn released(&self) -> &[File] {
        &self.released
    }

    /// Sends SIGHUP to a program and schedules the kill of its remaining processes.
    pub(super) fn hang_up(&mut self, pid: Pid, mark: ProcessMark, now: Duration) {
        tree::hang_up(pid);
        self.hung_up.push(HungUpProgram { pid, mark, kill_at: now + HANG_UP_GRACE_PERIOD });
    }

    /// Kills the programs whose grace period has passed.
    pub(super) fn kill_overdue(&mut self, now: Duration) {
        self.hung_up.retain_mut(|program| {
            if now < program.kill_at {
                return true;
            }
            program.kill_at = now + KILL_INTERVAL;
            tree::kill_program(program.pid, program.mark)
        });
    }

    /// Drains these non-blocking outputs until they are closed.
    pub(super) fn discard_output(&mut self, outputs: impl IntoIterator<Item = File>) {
        self.released.extend(outputs);
    }

    /// Returns the descriptors to poll.
    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.released.iter().map(|terminal| PollFd::new(terminal, PollFlags::IN))
    }

    /// Reads and discards the output of detached programs.
    pub(super) fn drain_released(&mut self, buffer: &mut [u8]) {
        self.released.retain_mut(|terminal| match terminal.read(buffer) {
            Ok(length) => length > 0,
            Err(error) => {
                matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
            }
        });
    }

    /// Returns the time of the next scheduled kill.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.hung_up.iter().map(|program| program.kill_at).min()
    }
}
