//! Converts between the API's messages and the monitor's.

use boss_proto::v1::{self, command::State};
use boss_sandbox::{
    commands::{
        Control,
        record::{CommandOutcome, Record},
    },
    control::{PROGRAM_NOT_FOUND, PROGRAM_NOT_RUNNABLE},
    files::ExitKind,
    process::TerminalSize,
};

use crate::{events::timestamp, streams::guest};

/// The offset that a shell adds to a signal number to form an exit code.
const SIGNAL_BASE: i32 = 128;

pub(super) fn control(request: v1::ControlCommandRequest) -> Control {
    Control {
        id: request.id,
        request_id: request.request_id,
        resize: request.resize.map(size),
        input: request.input.into(),
        close_input: request.close_input,
        signal: i32::try_from(request.signal).unwrap_or(0),
    }
}

/// Replaces each side of 0 with the default.
pub(super) fn size(size: v1::TerminalSize) -> TerminalSize {
    let size = TerminalSize::from(size);
    let default = TerminalSize::default();
    let or_default = |side: u16, default| if side == 0 { default } else { side };
    TerminalSize {
        rows: or_default(size.rows, default.rows),
        columns: or_default(size.columns, default.columns),
    }
}

pub(crate) fn command(record: Record) -> v1::Command {
    let running = v1::Command { state: State::Running.into(), ..v1::Command::default() };
    v1::Command {
        id: record.id,
        spec: Some(record.spec),
        pid: record.pid,
        started_at: timestamp(record.started_at_us),
        output_bytes: record.output_bytes,
        ..record.end.as_ref().map_or(running, finished_command)
    }
}

fn finished_command(end: &CommandOutcome) -> v1::Command {
    let (state, message) = match &end.kind {
        ExitKind::NotStarted { message, .. } => (State::NotStarted, message.as_str()),
        ExitKind::Lost { message } => (State::Interrupted, message.as_str()),
        _ if end.timed_out => (State::TimedOut, "the command was killed at its timeout"),
        ExitKind::Signal { out_of_memory: true, .. } => {
            (State::OutOfMemory, "the command was killed at the container's memory limit")
        }
        _ if end.interrupted => {
            (State::Interrupted, "the container stopped while the command was running")
        }
        ExitKind::Code(_) | ExitKind::Signal { .. } => (State::Exited, ""),
    };
    let (exit_code, signal) = match &end.kind {
        ExitKind::Code(code) => (Some(*code), 0),
        ExitKind::Signal { number, .. } => (Some(SIGNAL_BASE + number), number.unsigned_abs()),
        ExitKind::NotStarted { reason, .. } if reason == PROGRAM_NOT_FOUND => (Some(127), 0),
        ExitKind::NotStarted { reason, .. } if reason == PROGRAM_NOT_RUNNABLE => (Some(126), 0),
        ExitKind::NotStarted { .. } | ExitKind::Lost { .. } => (None, 0),
    };
    v1::Command {
        state: state.into(),
        exit_code,
        signal,
        killed_by_request: end.killed_by_request,
        message: guest::shorten(message),
        finished_at: timestamp(end.finished_at_us),
        ..v1::Command::default()
    }
}
