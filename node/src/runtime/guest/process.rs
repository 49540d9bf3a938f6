//! The arguments, input, output and results of the processes that a guest runs.

use std::time::Duration;

use boss_sandbox::stdio::TerminalSize;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;

/// A command to run in a sandbox. What is empty is as for the main process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Command {
    /// The program and its arguments. A program without a slash is looked up in the sandbox's `PATH`.
    pub argv: Vec<String>,
    /// Without one, it gets three pipes.
    pub terminal: Option<Terminal>,
    /// Names and values of additional environment variables.
    pub env: Vec<(String, String)>,
    /// The working directory.
    pub working_dir: String,
    /// `user` or `user:group`, as names in the sandbox or as numbers.
    pub user: String,
    /// Its output is discarded, and a successful start is reported as exit code 0.
    pub background: bool,
}

/// The terminal of a command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Terminal {
    /// Its initial size.
    pub size: TerminalSize,
    /// The value of `TERM`; empty for the default.
    pub term: String,
}

/// A command with a terminal that outlives its caller's connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// Unique in the sandbox, and not empty.
    pub name: String,
    /// What to run if the session does not exist yet.
    pub command: Option<Command>,
    /// The size of the caller's terminal.
    pub size: TerminalSize,
    /// How long it is kept without a caller.
    pub keep: Duration,
    /// The offset in its output up to which the caller has read.
    pub after: Option<u64>,
}

/// How to attach to the main process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttachOptions {
    /// The offset in its output up to which the caller has read.
    pub after: Option<u64>,
    /// Send what the terminal shows instead of earlier output.
    pub screen: bool,
    /// Stop the sandbox if the caller goes away without detaching.
    pub end_when_lost: bool,
    /// The size of the caller's terminal.
    pub size: Option<TerminalSize>,
}

/// The caller's side of a process.
pub struct Io<'a> {
    /// The end of this stream closes the standard input of a command without a terminal.
    pub input: BoxStream<'a, Input>,
    /// While this is full, the process waits.
    pub output: mpsc::Sender<Output>,
}

/// From the caller to a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// For its standard input.
    Data(Bytes),
    /// The end of its standard input. A session ignores it.
    End,
    /// A new size of its terminal.
    Resize(TerminalSize),
    /// The caller leaves, and the process goes on. A command needs a terminal for that.
    Detach,
}

/// From a process to the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Comes first from a session and from the main process.
    Attached(Attached),
    /// From its standard output, or its terminal.
    Stdout(Bytes),
    /// From its standard error.
    Stderr(Bytes),
}

/// What the caller is attached to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attached {
    /// The offset of the output that follows.
    pub offset: u64,
    /// The process has a terminal.
    pub terminal: bool,
    /// It takes input.
    pub input: bool,
    /// Escape sequences that draw the current screen. They do not count as output.
    pub screen: Bytes,
}

/// How a call for a process ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It exited with this code.
    Exited(i32),
    /// This signal killed it.
    Signaled(i32),
    /// The caller detached, and it goes on.
    Detached,
    /// It never ran, with a message for the user.
    NotStarted(StartError, String),
    /// Its exit status is unknown, with a message for the user.
    Lost(String),
}

/// Why a process never ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartError {
    /// The program does not exist.
    NotFound,
    /// The program exists and cannot be executed.
    NotExecutable,
    /// The reason is not the program's file.
    Other,
}

impl StartError {
    /// The exit code that a shell has for it.
    #[must_use]
    pub fn shell_code(self) -> Option<i32> {
        match self {
            Self::NotFound => Some(127),
            Self::NotExecutable => Some(126),
            Self::Other => None,
        }
    }
}
