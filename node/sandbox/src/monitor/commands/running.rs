//! A running command: its process, input, output, timeout and record.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, PipeReader, Read, Write},
    os::fd::OwnedFd,
    path::PathBuf,
    time::Duration,
};

use boss_proto::{
    commands::{INPUT_CLOSED, INPUT_FULL, SANDBOX_ERROR},
    limits::{COMMAND_OUTPUT_BYTES_KEPT, COMMAND_UNREAD_INPUT_BYTES_MAX},
};
use rustix::{
    event::{PollFd, PollFlags},
    pipe::fcntl_getpipe_size,
    process::{Pid, Signal},
    termios::tcsetwinsize,
};

use super::Context;
use crate::{
    commands::{
        Control, Refusal, Spec, Start, output,
        record::{self, CommandOutcome},
    },
    control::{Options, Program},
    files::ExitKind,
    logs::record::Stream,
    monitor::{
        child_stdio::{self, ParentStdio, winsize},
        programs::{Launched, Programs},
        spawn::{self, ExecStdio, StartError},
        time, tree,
    },
    spec::Attachment,
    stdio::TerminalSize,
};

/// How long to wait, after a command exits, for its leftover processes to close its output.
const FINAL_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);
/// Linux's `PID_MAX_LIMIT`. No process has a higher PID.
const PID_LIMIT: u32 = 4 * 1024 * 1024;
/// How long the response to a start waits for a guest to report the PID.
const RELAYED_PID_TIMEOUT: Duration = Duration::from_secs(20);
/// The terminal's EOF character, Ctrl-D.
const END_OF_INPUT: u8 = 4;

/// A command whose record is not finished yet.
pub(super) struct RunningCommand {
    pub(super) id: String,
    pub(super) allows_idle: bool,
    /// Until this time the output is not read, because a reader is lagging.
    pub(super) paused_until: Option<Duration>,
    pid: Pid,
    /// The pipe on which the relay reports the PID in the sandbox, and the deadline for that.
    /// `None` once it is recorded.
    relayed_pid: Option<(PipeReader, Duration)>,
    record: record::Writer,
    output: output::Writer,
    stdio: ParentStdio,
    unread_input: VecDeque<u8>,
    /// Whether to close the input once it is all written.
    is_input_complete: bool,
    deadline: Option<Duration>,
    timed_out: bool,
    /// The outcome, and the deadline for the final output.
    exit: Option<(CommandOutcome, Duration)>,
}

impl RunningCommand {
    /// Starts the command. If the program fails to start, records the reason and returns `None`.
    pub(super) fn start(
        Start { id, spec, base_env, .. }: Start,
        dir: PathBuf,
        mut record: record::Writer,
        context: &mut Context<'_>,
    ) -> Option<Self> {
        let timeout = Duration::from_millis(spec.timeout_ms.into());
        let allows_idle = spec.allow_idle;
        let (Launched { pid, relayed_pid, .. }, stdio) = match launch(spec, base_env, context) {
            Ok(launched) => launched,
            Err(StartError { reason, message, program }) => {
                let reason = program.unwrap_or_else(|| reason.to_string());
                record.finish(outcome_now(ExitKind::NotStarted { reason, message }), 0);
                return None;
            }
        };
        if relayed_pid.is_none() {
            record.started(context.programs.sandbox_pid(pid));
        }
        Some(Self {
            id,
            allows_idle,
            paused_until: None,
            pid,
            relayed_pid: relayed_pid.map(|pipe| (pipe, time::boottime() + RELAYED_PID_TIMEOUT)),
            record,
            output: output::Writer::new(dir, COMMAND_OUTPUT_BYTES_KEPT),
            stdio,
            unread_input: VecDeque::new(),
            is_input_complete: false,
            deadline: (!timeout.is_zero()).then(|| time::boottime() + timeout),
            timed_out: false,
            exit: None,
        })
    }

    /// Returns the PID, or `None` once the process has been reaped and the PID may be reused.
    pub(super) fn process(&self) -> Option<Pid> {
        self.exit.is_none().then_some(self.pid)
    }

    /// Returns whether the record has no PID yet.
    pub(super) fn is_starting(&self) -> bool {
        self.relayed_pid.is_some()
    }

    fn record_relayed_pid(&mut self, now: Duration) {
        let Some((pipe, deadline)) = &mut self.relayed_pid else { return };
        let mut bytes = [0; 4];
        if pipe.read(&mut bytes).is_err_and(|error| is_temporary(&error)) && now < *deadline {
            return;
        }
        self.relayed_pid = None;
        self.record.started(match u32::from_le_bytes(bytes) {
            // Callers still distinguish commands by PID, so use one that no real process can have.
            0 => PID_LIMIT + self.pid.as_raw_pid().unsigned_abs(),
            reported => reported,
        });
    }

    /// Returns the length of the output.
    pub(super) fn length(&self) -> u64 {
        self.output.length()
    }

    /// Applies a control request, either completely or not at all.
    pub(super) fn control(&mut self, control: &Control) -> Result<(), Refusal> {
        let Control { id, resize, input, close_input, signal, .. } = control;
        if !input.is_empty() && (self.stdio.input.is_none() || self.is_input_complete) {
            let message = format!("the input of command {id:?} is closed or was not enabled");
            return Err(Refusal::new(INPUT_CLOSED, message));
        }
        if self.unread_input.len() + input.len() > COMMAND_UNREAD_INPUT_BYTES_MAX {
            let message = format!("command {id:?} has not read its earlier input; try again");
            return Err(Refusal::new(INPUT_FULL, message));
        }
        match (resize, &self.stdio.terminal) {
            (Some(size), Some(terminal)) => set_size(terminal, *size),
            (Some(_), None) => {
                return Err(Refusal::new(SANDBOX_ERROR, format!("command {id:?} has no terminal")));
            }
            (None, _) => {}
        }
        self.unread_input.extend(input);
        match (close_input, &self.stdio.terminal) {
            (true, Some(_)) => self.unread_input.push_back(END_OF_INPUT),
            (true, None) => self.is_input_complete = true,
            (false, _) => {}
        }
        self.write_input();
        if let Some(signal) = Signal::from_named_raw(*signal) {
            self.signal(signal);
        }
        Ok(())
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.process() {
            tree::signal_group(pid, signal);
        }
    }

    pub(super) fn handle_exit(&mut self, kind: ExitKind, interrupted: bool, now: Duration) {
        // The command may have exited successfully just before the kill.
        let timed_out = self.timed_out && !matches!(kind, ExitKind::Code(0));
        self.exit = Some((
            CommandOutcome { timed_out, interrupted, ..outcome_now(kind) },
            now + FINAL_OUTPUT_TIMEOUT,
        ));
        self.deadline = None;
    }

    pub(super) fn poll_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        let outputs = self.stdio.outputs.iter().filter(|_| self.paused_until.is_none());
        let input = self.stdio.input.iter().filter(|_| !self.unread_input.is_empty());
        outputs
            .map(|(_, pipe)| PollFd::new(pipe, PollFlags::IN))
            .chain(input.map(|pipe| PollFd::new(pipe, PollFlags::OUT)))
            .chain(self.relayed_pid.iter().map(|(pipe, _)| PollFd::new(pipe, PollFlags::IN)))
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let final_output = self.exit.as_ref().map(|(_, deadline)| *deadline);
        let relayed_pid = self.relayed_pid.as_ref().map(|(_, deadline)| *deadline);
        [self.deadline, self.paused_until, final_output, relayed_pid].into_iter().flatten().min()
    }

    pub(super) fn forward(&mut self, buffer: &mut [u8], now: Duration) {
        self.record_relayed_pid(now);
        if self.deadline.take_if(|deadline| *deadline <= now).is_some() {
            self.timed_out = true;
            self.signal(Signal::KILL);
        }
        self.write_input();
        if self.paused_until.is_none() {
            let output = &mut self.output;
            self.stdio.outputs.retain_mut(|pipe| copy(pipe, output, buffer).is_some());
            // A terminal that no process has open accepts no input either.
            if self.stdio.outputs.is_empty() && self.stdio.terminal.is_some() {
                self.stdio.input = None;
            }
        }
    }

    fn write_input(&mut self) {
        while let Some(input) = &mut self.stdio.input
            && !self.unread_input.is_empty()
        {
            match input.write(self.unread_input.as_slices().0) {
                Ok(length @ 1..) => drop(self.unread_input.drain(..length)),
                Err(error) if is_temporary(&error) => return,
                Ok(_) | Err(_) => self.stdio.input = None,
            }
        }
        self.unread_input = VecDeque::new();
        if self.is_input_complete {
            self.stdio.input = None;
        }
    }

    pub(super) fn is_finished(&self, now: Duration) -> bool {
        self.exit
            .as_ref()
            .is_some_and(|(_, deadline)| self.stdio.outputs.is_empty() || *deadline <= now)
    }

    /// Records the remaining output and the outcome, and returns the command's ID.
    pub(super) fn finish(mut self, buffer: &mut [u8], programs: &mut Programs) -> String {
        self.record_relayed_pid(Duration::MAX);
        self.stdio.outputs.retain_mut(|pipe| {
            let mut remaining = fcntl_getpipe_size(&pipe.1).unwrap_or(buffer.len());
            loop {
                match copy(pipe, &mut self.output, buffer) {
                    None => return false,
                    Some(length) if length == 0 || length >= remaining => return true,
                    Some(length) => remaining -= length,
                }
            }
        });
        // Keep draining the pipes, because a daemon that the command started would die of SIGPIPE.
        // No peer has the ID 0.
        programs.release(0, self.stdio.outputs.into_iter().map(|(_, pipe)| pipe.into()).collect());
        // Without an outcome, readers treat the record as lost.
        if let Some((outcome, _)) = self.exit {
            self.record.finish(outcome, self.output.length());
        }
        self.id
    }
}

fn launch(
    spec: Spec,
    mut env: Vec<(String, String)>,
    context: &mut Context<'_>,
) -> Result<(Launched, ParentStdio), StartError> {
    let (parent_ends, child_ends) =
        create_stdio(&spec, context.programs.terminals()).map_err(spawn::stdio_failed)?;
    let Spec { args, working_dir, user, terminal, .. } = spec;
    let pairs = spec.env.iter().filter_map(|variable| variable.split_once('='));
    env.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut args = args.into_iter();
    let program = Program {
        program: args.next().unwrap_or_default(),
        args: args.collect(),
        terminal: terminal.is_some(),
        terminal_type: String::new(),
        options: Options { env, working_dir, user, background: false },
    };
    Ok((context.programs.launch(context.plan, program, child_ends)?, parent_ends))
}

fn create_stdio(spec: &Spec, terminals: Option<&OwnedFd>) -> io::Result<(ParentStdio, ExecStdio)> {
    if let Some(size) = spec.terminal {
        let (parent_ends, slave) = child_stdio::open_terminal(true, terminals)?;
        parent_ends.terminal.iter().for_each(|terminal| set_size(terminal, size));
        return Ok((parent_ends, ExecStdio::Terminal(slave)));
    }
    let (mut parent_ends, child_ends) =
        child_stdio::create(&Attachment { input: true, ..Attachment::default() }, None)?;
    parent_ends.input = parent_ends.input.filter(|_| spec.stdin);
    let stdin = child_ends.stdin.ok_or(io::ErrorKind::BrokenPipe)?;
    Ok((parent_ends, ExecStdio::Separate([stdin, child_ends.stdout, child_ends.stderr])))
}

/// Records the data of one read and returns its length, or `None` at EOF.
fn copy(
    (stream, pipe): &mut (Stream, File),
    output: &mut output::Writer,
    buffer: &mut [u8],
) -> Option<usize> {
    match pipe.read(buffer) {
        Ok(length @ 1..) => {
            output.append(*stream, &buffer[..length]);
            Some(length)
        }
        Err(error) if is_temporary(&error) => Some(0),
        Ok(_) | Err(_) => None,
    }
}

fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn set_size(terminal: &File, TerminalSize { rows, columns }: TerminalSize) {
    // A missed resize only affects how the program draws.
    let _ = tcsetwinsize(terminal, winsize(rows, columns));
}

fn outcome_now(kind: ExitKind) -> CommandOutcome {
    CommandOutcome {
        kind,
        timed_out: false,
        interrupted: false,
        finished_at_us: time::unix_micros(),
    }
}
