//! The input, output and results of the processes that a guest runs.

pub use boss_sandbox::attach::AttachInfo as Attached;
use boss_sandbox::{commands::record::Record, control, files::ExitKind, process::TerminalSize};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;

/// The caller's side of a process.
pub struct Io<'a> {
    /// The caller's input.
    pub input: BoxStream<'a, Input>,
    /// The process's output. A process waits for its starter while this channel is full.
    pub output: mpsc::Sender<Output>,
}

/// A message from the caller to a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// Data for standard input.
    Data(Bytes),
    /// The end of standard input. A terminal gets Ctrl-D.
    End,
    /// A new terminal size.
    Resize(TerminalSize),
    /// The caller detaches, and the process keeps running.
    Detach,
}

/// A message from a process to the caller.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// The first message: the current record. Older monitors have records only of commands.
    Record(Box<Record>),
    /// The message that precedes the output.
    Attached(Attached),
    /// Data from standard output, or from the terminal.
    Stdout(Bytes),
    /// Data from standard error.
    Stderr(Bytes),
    /// This many bytes of output are no longer available.
    Skipped(u64),
    /// The last message: the final record.
    Finished(Box<Record>),
}

/// The result of running or attaching to a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The process exited with this code.
    Exited(i32),
    /// The process was killed by this signal.
    Signaled(i32),
    /// The caller detached, and the process keeps running.
    Detached,
    /// The process failed to start, with a message for the user.
    NotStarted(StartError, String),
    /// The exit status is unknown, with a message for the user.
    Lost(String),
}

impl From<ExitKind> for Outcome {
    fn from(kind: ExitKind) -> Self {
        match kind {
            ExitKind::Code(code) => Self::Exited(code),
            ExitKind::Signal { number, .. } => Self::Signaled(number),
            ExitKind::NotStarted { reason, message } => {
                let error = match &*reason {
                    control::PROGRAM_NOT_FOUND => StartError::NotFound,
                    control::PROGRAM_NOT_RUNNABLE => StartError::NotExecutable,
                    _ => StartError::Other,
                };
                Self::NotStarted(error, message)
            }
            ExitKind::Lost { message } => Self::Lost(message),
        }
    }
}

/// The reason why a process failed to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartError {
    /// The program does not exist.
    NotFound,
    /// The program exists and cannot be executed.
    NotExecutable,
    /// A reason unrelated to the program's file.
    Other,
}

impl StartError {
    /// Returns the exit code that a shell reports for this error.
    #[must_use]
    pub fn shell_code(self) -> Option<i32> {
        match self {
            Self::NotFound => Some(127),
            Self::NotExecutable => Some(126),
            Self::Other => None,
        }
    }
}
