//! One process of the table, from its start to its exit record.

use std::{path::Path, time::Duration};

use boss_proto::{
    commands::{INPUT_CLOSED, INPUT_FULL, MAIN_PROCESS_ID, SANDBOX_ERROR},
    limits::COMMAND_UNREAD_INPUT_BYTES_MAX,
};
use rustix::{
    event::PollFd,
    process::{Pid, Signal},
};

use super::{clients::Clients, stdio::Stdio};
use crate::{
    attach::AttachFrame,
    commands::{
        Control, Refusal, execs,
        record::{self, CommandOutcome, Record},
    },
    files::{Exit, ExitKind, Plan},
    monitor::{
        programs::{Launched, Programs},
        spawn::{self, StartError},
        time, tree,
    },
    process::Start,
};

/// How long to wait, after a process exits, for its descendants to close its output.
const FINAL_OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);
/// The same for a command, which often leaves a daemon behind.
const COMMAND_FINAL_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long clients wait for a guest to report the PID.
const RELAYED_PID_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(in crate::monitor) struct Process {
    pub(in crate::monitor) record: Record,
    pub(in crate::monitor) clients: Clients,
    pub(super) stdio: Stdio,
    /// The record's file, while a command runs.
    pub(super) record_file: Option<record::Writer>,
    pub(super) is_internal: bool,
    /// See [`boss_guest::is_ssh_session`].
    pub(super) is_ssh_session: bool,
    /// `None` once the process has been reaped and its PID may be reused, and for the main process,
    /// which the event loop supervises.
    pub(super) child: Option<Launched>,
    /// The deadline for the PID in the sandbox, until that is recorded.
    starting_until: Option<Duration>,
    pub(super) timeout_at: Option<Duration>,
    is_restored: bool,
    is_logged: bool,
    timed_out: bool,
    is_kill_requested: bool,
    /// The outcome and the deadline for the final output, until the record is finished.
    exit: Option<(CommandOutcome, Duration)>,
    /// The time since which that deadline has been suspended.
    suspended_at: Option<Duration>,
}

impl Process {
    /// Starts the program. A failure becomes the outcome of the process.
    pub(super) fn launch(&mut self, start: &Start, plan: &Plan, programs: &mut Programs) {
        let now = time::boottime();
        let timeout = Duration::from_millis(start.spec.timeout_ms.into());
        self.timeout_at = (!timeout.is_zero()).then(|| now + timeout);
        self.is_ssh_session = boss_guest::is_ssh_session(&start.spec.env);
        self.starting_until = Some(now + RELAYED_PID_TIMEOUT);
        if let Some(offset) = start.restored_offset {
            self.is_restored = true;
            self.stdio.output.start_at(offset);
        }
        let stdio = self.stdio.open(&start.spec, programs.terminals()).map_err(spawn::stdio_failed);
        match stdio.and_then(|stdio| programs.launch(plan, start, &self.record.id, stdio)) {
            Ok(child) => self.child = Some(child),
            Err(StartError { reason, message, program }) => {
                let reason = program.unwrap_or_else(|| reason.to_string());
                self.handle_exit(ExitKind::NotStarted { reason, message }, false);
            }
        }
    }

    /// Returns the PID on the host.
    pub(super) fn pid(&self) -> Option<Pid> {
        self.child.as_ref().map(|child| child.pid)
    }

    pub(super) fn is_main(&self) -> bool {
        self.record.id == MAIN_PROCESS_ID
    }

    /// Returns whether the record and the output are kept on disk.
    pub(super) fn is_command(&self) -> bool {
        self.stdio.output.disk.is_some()
    }

    /// Returns whether callers can resume the process with its screen.
    pub(super) fn is_session(&self) -> bool {
        self.stdio.screen.is_some() && !self.is_main()
    }

    /// Returns whether the process has finished, and no caller can resume it to get its exit.
    pub(super) fn is_retired(&self) -> bool {
        let is_resumable = self.is_session() || self.clients.is_awaiting_owner();
        self.record.end.is_some() && (self.clients.is_released || !is_resumable)
    }

    /// Returns whether the record has neither a PID nor an outcome yet.
    pub(in crate::monitor) fn is_starting(&self) -> bool {
        self.starting_until.is_some()
    }

    /// Returns whether the output must not be read, because the starter is too far behind.
    pub(super) fn is_paused(&self) -> bool {
        self.clients.starter_offset().is_some_and(|offset| {
            self.stdio.output.is_too_far_ahead_of(offset, self.clients.has_starter())
        })
    }

    /// Applies a control request, either completely or not at all.
    pub(super) fn control(&mut self, control: Control) -> Result<(), Refusal> {
        let Control { id, resize, input, close_input, signal, .. } = control;
        if !input.is_empty() && !self.stdio.is_input_open() {
            let message = format!("the input of command {id:?} is closed or was not enabled");
            return Err(Refusal::new(INPUT_CLOSED, message));
        }
        if input.len()
            > COMMAND_UNREAD_INPUT_BYTES_MAX.saturating_sub(self.stdio.unread_input_bytes())
        {
            let message = format!("command {id:?} has not read its earlier input; try again");
            return Err(Refusal::new(INPUT_FULL, message));
        }
        if resize.is_some() && self.record.spec.terminal.is_none() {
            return Err(Refusal::new(SANDBOX_ERROR, format!("command {id:?} has no terminal")));
        }
        let end = close_input.then_some(AttachFrame::InputEnd);
        let frames = [resize.map(AttachFrame::Resize), Some(AttachFrame::Input(input)), end];
        frames.into_iter().flatten().for_each(|frame| self.stdio.apply(frame));
        if let Some(signal) = Signal::from_named_raw(signal) {
            self.is_kill_requested |= signal == Signal::KILL;
            self.signal(signal);
        }
        Ok(())
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            tree::signal_group(pid, signal);
        }
    }

    /// Sends SIGHUP, and later kills the process with its descendants.
    pub(in crate::monitor) fn hang_up(&self, programs: &mut Programs) {
        if let Some(child) = &self.child {
            programs.hang_up(child.pid, child.mark, time::boottime());
        }
    }

    /// Ends a process that has lost its caller.
    pub(super) fn abandon(&self, programs: &mut Programs) {
        // When a relay disconnects, the guest hangs up the process and kills its descendants.
        if self.child.as_ref().is_some_and(|child| child.relay.is_some()) {
            self.signal(Signal::KILL);
        } else if self.is_ssh_session {
            self.signal(Signal::HUP);
        } else {
            self.hang_up(programs);
        }
    }

    pub(super) fn handle_exit(&mut self, kind: ExitKind, interrupted: bool) {
        self.record_pid(Duration::ZERO);
        let mut exit = Exit::new(kind, 0, time::unix_micros());
        if let Some(mut reports) = self.child.take().and_then(|child| child.relay) {
            reports.override_exit(&mut exit);
        }
        let timeout =
            if self.is_command() { COMMAND_FINAL_OUTPUT_TIMEOUT } else { FINAL_OUTPUT_TIMEOUT };
        self.exit = Some((self.outcome(exit, interrupted), time::boottime() + timeout));
        self.timeout_at = None;
    }

    pub(super) fn outcome(&self, exit: Exit, interrupted: bool) -> CommandOutcome {
        let finished_at_us = exit.finished_at_us;
        let kind = match exit.into_process_exit() {
            ExitKind::NotStarted { .. } if self.is_restored => ExitKind::Lost {
                message: "the command could not be restored from the snapshot".to_owned(),
            },
            kind => kind,
        };
        let is_killed =
            kind == ExitKind::Signal { number: Signal::KILL.as_raw(), out_of_memory: false };
        CommandOutcome {
            // The process may have exited successfully just before the kill.
            timed_out: self.timed_out && kind != ExitKind::Code(0),
            killed_by_request: self.is_kill_requested && is_killed,
            kind,
            interrupted,
            finished_at_us,
        }
    }

    fn record_pid(&mut self, now: Duration) {
        let (Some(deadline), Some(child)) = (self.starting_until, &mut self.child) else { return };
        let reported = child.relay.as_mut().map_or(Some(0), |reports| reports.pid());
        if reported.is_none() && now < deadline {
            return;
        }
        self.starting_until = None;
        self.record.pid = reported.filter(|pid| *pid > 0).unwrap_or(child.sandbox_pid);
        if let Some(file) = &mut self.record_file {
            file.started(self.record.pid);
        }
    }

    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        let relay = self.child.iter().filter(|_| self.is_starting()).flat_map(|child| &child.relay);
        self.stdio
            .poll_fds(self.is_paused())
            .chain(self.clients.poll_fds(self.stdio.unread_input_bytes() == 0))
            .chain(relay.map(|reports| reports.poll_fd()))
    }

    /// Stops the timeout for the final output while the starter is behind, so that a descendant
    /// such as `tee` loses nothing to backpressure. A process that was killed does not wait.
    pub(super) fn suspend_final_output_timeout(&mut self, now: Duration) {
        let has_exit_code =
            self.exit.as_ref().is_some_and(|(end, _)| matches!(end.kind, ExitKind::Code(_)));
        self.suspended_at = (has_exit_code && self.is_paused()).then_some(now);
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let final_output = self
            .exit
            .as_ref()
            .filter(|_| self.suspended_at.is_none())
            .map(|(_, deadline)| *deadline);
        let deadlines =
            [self.timeout_at, self.starting_until, final_output, self.clients.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Adds a finished exec to the log in the directory of commands, once.
    pub(super) fn log_exec(&mut self, dir: &Path) {
        let is_exec = !(self.is_main() || self.is_command() || self.is_internal);
        if !is_exec || self.record.end.is_none() || std::mem::replace(&mut self.is_logged, true) {
            return;
        }
        // On a full disk, the sandbox's record lacks this exec.
        let _ = execs::append(dir, &self.record);
    }

    /// Finishes the record of a process that has exited, without waiting for more output.
    pub(super) fn finish_if_exited(&mut self, buffer: &mut [u8], programs: &mut Programs) {
        if self.exit.is_some() {
            self.advance(buffer, programs, true);
        }
    }

    /// Reads output, enforces the timeout, and finishes the record after the exit. If the whole
    /// sandbox has exited, does not wait for more output.
    pub(super) fn advance(
        &mut self,
        buffer: &mut [u8],
        programs: &mut Programs,
        has_sandbox_exited: bool,
    ) {
        let now = time::boottime();
        self.record_pid(now);
        if let (Some(since), Some((_, deadline))) = (self.suspended_at.take(), &mut self.exit) {
            *deadline += now.saturating_sub(since);
        }
        if self.timeout_at.take_if(|deadline| *deadline <= now).is_some() {
            self.timed_out = true;
            self.signal(Signal::KILL);
        }
        if !self.is_paused() {
            self.stdio.read_output(buffer);
        }
        self.stdio.write_input();
        if has_sandbox_exited && self.child.is_some() {
            self.handle_exit(CommandOutcome::lost().kind, true);
        }
        let is_closed = has_sandbox_exited || self.stdio.ends.outputs.is_empty();
        if let Some((outcome, _)) = self.exit.take_if(|(_, deadline)| is_closed || *deadline <= now)
        {
            let open_outputs = self.stdio.close(buffer);
            // A daemon that was meant to outlive the caller must not die of SIGPIPE.
            if self.clients.linger.is_none() {
                programs.discard_output(open_outputs);
            }
            if let Some(file) = self.record_file.take() {
                file.finish(outcome.clone(), self.stdio.output.end());
            }
            self.record.end = Some(outcome);
            self.starting_until = None;
        }
        self.record.output_bytes = self.stdio.output.end();
    }
}
