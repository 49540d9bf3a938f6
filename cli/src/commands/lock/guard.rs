//! The guard process between `bossctl lock` and its program. It terminates the program and all its
//! descendants, even if `bossctl` itself is killed.

use std::{io, os::unix::process::ExitStatusExt, process::ExitStatus, time::Duration};

use boss_base::{
    clock::{Clock, SystemClock},
    process_tree::{
        self, KILL_INTERVAL, Process, TerminationSchedule, TerminationStep, Terminator,
        reads_from_pipe,
    },
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::{
    process::{Child, Command},
    signal::unix::{Signal as Signals, SignalKind, signal},
};

/// The offset that a shell adds to a signal number to form an exit code.
const SIGNAL_BASE: i32 = 128;
/// Tells the guard to terminate everything within its grace period. It is also the guard's
/// parent-death signal.
pub(super) const TERMINATE: Signal = Signal::USR1;
/// Tells the guard to kill everything immediately.
pub(super) const KILL: Signal = Signal::USR2;

/// Starts a guard with its program. `grace` is the time that the program gets to exit.
pub(super) fn start(command: &[String], grace: Duration) -> io::Result<Child> {
    let mut guard = Command::new("/proc/self/exe");
    guard.arg0("bossctl").arg("lock-guard");
    guard.arg(format!("--grace-ms={}", grace.as_millis())).arg("--").args(command);
    spawn(guard, TERMINATE)
}

/// Runs until the program and all its descendants have exited, and exits with the program's status.
pub(in crate::commands) async fn run(args: args::LockGuard) -> Result<Exit, Failure> {
    let failed = |error| Failure::bad_input(format!("cannot run {}", args.command[0]), error);
    process_tree::adopt_orphans().map_err(failed)?;
    let signals = GuardSignals::listen().map_err(failed)?;
    let mut program = Command::new(&args.command[0]);
    program.args(&args.command[1..]);
    let program = spawn(program, Signal::KILL).map_err(failed)?;
    let grace = Duration::from_millis(args.grace_ms);
    let guard = Guard {
        program,
        grace,
        schedule: TerminationSchedule::default(),
        terminator: Terminator::default(),
    };
    guard.watch(signals).await.map(exit_of).map_err(failed)
}

/// Converts an exit status to an exit code, as a shell does.
pub(super) fn exit_of(status: ExitStatus) -> Exit {
    let code = status.code().or_else(|| Some(SIGNAL_BASE + status.signal()?)).unwrap_or(i32::MAX);
    Exit::Program(u8::try_from(code).unwrap_or(u8::MAX))
}

/// Spawns a child that receives the signal when this process exits, for any reason.
#[expect(unsafe_code, reason = "pre_exec is the only way to act between fork and exec")]
fn spawn(mut command: Command, parent_death_signal: Signal) -> io::Result<Child> {
    // SAFETY: one system call on a value that was created before the fork. The kernel watches the
    // forking thread, which is this command's only thread and exits with the process.
    unsafe {
        command.pre_exec(move || Ok(set_parent_process_death_signal(Some(parent_death_signal))?))
    };
    command.spawn()
}

/// The signals that the guard listens for.
struct GuardSignals {
    sigchld: Signals,
    sigterm: Signals,
    sighup: Signals,
    terminate_all: Signals,
    kill_all: Signals,
}

impl GuardSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            sigchld: signal(SignalKind::child())?,
            sigterm: signal(SignalKind::terminate())?,
            sighup: signal(SignalKind::hangup())?,
            terminate_all: signal(SignalKind::user_defined1())?,
            kill_all: signal(SignalKind::user_defined2())?,
        })
    }
}

struct Guard {
    program: Child,
    grace: Duration,
    schedule: TerminationSchedule,
    terminator: Terminator,
}

impl Guard {
    async fn watch(mut self, mut signals: GuardSignals) -> io::Result<ExitStatus> {
        let mut exit_status = None;
        loop {
            let delay = self.next_delay();
            tokio::select! {
                status = self.program.wait(), if exit_status.is_none() => {
                    exit_status = Some(status?);
                    self.schedule.main_exited(SystemClock.boottime());
                }
                _ = signals.sigchld.recv() => {}
                // Forward these signals to the program. Ctrl-C in a terminal reaches it directly.
                _ = signals.sigterm.recv() => send(&self.program, Signal::TERM),
                _ = signals.sighup.recv() => send(&self.program, Signal::HUP),
                _ = tokio::signal::ctrl_c() => {}
                _ = signals.terminate_all.recv() => self.schedule.stop(SystemClock.boottime(), self.grace),
                _ = signals.kill_all.recv() => self.schedule.stop(SystemClock.boottime(), Duration::ZERO),
                () = tokio::time::sleep(delay) => {}
            }
            process_tree::reap_orphans(pid_of(&self.program));
            if let Some(status) = exit_status
                && process_tree::descendants().is_empty()
            {
                return Ok(status);
            }
            for step in self.schedule.due(SystemClock.boottime()) {
                self.perform(step);
            }
        }
    }

    fn next_delay(&self) -> Duration {
        /// The delay when no step is due. Signals interrupt the wait.
        const IDLE_DELAY: Duration = Duration::from_secs(3_600);
        let next = self.schedule.next();
        next.map_or(IDLE_DELAY, |due| due.saturating_sub(SystemClock.boottime()).max(KILL_INTERVAL))
    }

    fn perform(&mut self, step: TerminationStep) {
        match step {
            TerminationStep::Main => {
                if let Some(program) = pid_of(&self.program) {
                    self.terminator.terminate(Process::child(program));
                }
            }
            TerminationStep::Others => self.terminator.terminate_all(|pid| !reads_from_pipe(pid)),
            TerminationStep::Readers => self.terminator.terminate_all(reads_from_pipe),
            TerminationStep::Kill => process_tree::kill_all(),
        }
    }
}

/// Returns the child's pid, or `None` once it has been reaped.
fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
}

/// Sends a signal to the child, unless it has already exited.
pub(super) fn send(child: &Child, signal: Signal) {
    if let Some(pid) = pid_of(child) {
        let _ = kill_process(pid, signal);
    }
}
