//! The protocol between the agent and a monitor on the sandbox's socket, and the agent's client for
//! it.
//!
//! On a new connection the monitor reports the current state, and then each change. It notifies log
//! followers when the log grows. The end of the stream means that the monitor has exited, and
//! `exit.json` then holds the outcome.
//!
//! Monitors outlive upgrades. A monitor closes the connection on an unknown request, and an agent
//! fails on an unknown report; both ignore unknown fields. A new request therefore needs a
//! [`Feature`], and a new report may only be sent in response to one.

mod handshake;
pub mod legacy;

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use crate::{
    checkpoint, commands, descriptors,
    files::{self, Exit, ExitKind},
    process::{self, TerminalSize},
    wire,
};
use legacy::{Program, Session};

pub use handshake::{Feature, Greeting};

/// The maximum number of descriptors sent with one request: a program's stdin, stdout and stderr.
pub const DESCRIPTORS_MAX: usize = 3;

/// The reason for a program that does not exist.
pub const PROGRAM_NOT_FOUND: &str = "ProgramNotFound";
/// The reason for a program that exists but cannot be executed.
pub const PROGRAM_NOT_RUNNABLE: &str = "ProgramNotRunnable";
/// The message for a program that is not started because its sandbox is stopping. Released monitors
/// send it too, so it must not change.
pub const SANDBOX_STOPPING: &str = "the sandbox is ending";

/// A request from the agent to the monitor.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Sends the stop signal (SIGTERM by default) to the main process, then SIGTERM to the other
    /// processes, and SIGKILL to all after the grace period. A second request can only shorten the
    /// grace period.
    Stop {
        /// The grace period in milliseconds.
        grace_ms: u64,
    },
    /// Subscribes to notifications that the log has grown.
    Follow,
    /// Starts a process or attaches to one. Its input and output travel as frames of
    /// [`crate::attach`] over the socket that the request carries, while the peer is connected.
    OpenProcess(Box<process::Open>),
    /// Writes the matching records as JSON to the file that the request carries, because they may
    /// not fit into the socket.
    ListProcesses(process::Query),
    /// Acts on a running process. The input is in the file that the request carries, because JSON
    /// would spell out each byte as a number.
    ControlWithInput(commands::Control),
    /// Detaches the peer from its process, which keeps running. After [`Request::Run`], the request
    /// carries the terminal.
    Release,
    /// Hangs up a process.
    HangUp {
        /// The ID of the process.
        session: String,
    },
    /// Sends a signal to the main program.
    Signal {
        /// The signal number.
        number: i32,
    },
    /// A request about one process.
    Command(commands::Request),
    /// Saves the container. Gets one [`Report::Command`] in response.
    Checkpoint(Box<checkpoint::SaveRequest>),

    // Only the `legacy` modules send and serve the requests below.
    /// Runs a program, which is hung up when the peer disconnects. The request carries its
    /// descriptors.
    Run(Program),
    /// Starts or joins a session, and relays its input and output over the socket that the request
    /// carries, while the peer is connected. Its exit is reported like that of any other program.
    Open(Session),
    /// [`Request::Run`] with options. An older monitor closes the connection on this request,
    /// whereas it would silently drop the options from a plain one.
    RunWithOptions(Program),
    /// [`Request::Open`] with options, for the same reason.
    OpenWithOptions(Session),
    /// Resizes the terminal of a session.
    ResizeSession {
        /// The session's name.
        session: String,
        /// The new size.
        size: TerminalSize,
    },
    /// Relays the main program's input and output as frames of [`crate::attach`], over the socket
    /// that the request carries, while the peer is connected.
    Attach {
        /// The offset from which to send output.
        after: Option<u64>,
        /// Whether to send the terminal's current screen instead of its earlier output.
        #[serde(default)]
        screen: bool,
        /// Whether to stop the sandbox if the peer disconnects without detaching.
        #[serde(default)]
        is_vital: bool,
    },
    /// Resizes the main program's terminal.
    Resize {
        /// The number of rows.
        rows: u16,
        /// The number of columns.
        columns: u16,
    },
}

/// A report from the monitor to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The monitor is running, but the sandbox has not started yet. Repeated every second while a
    /// checkpoint is saved or restored, to the peers that have connected meanwhile.
    Starting,
    /// The sandbox is running.
    Running(Greeting),
    /// The sandbox has exited, no process is left, and the exit file is written.
    Ended(Exit),
    /// The log grew.
    LogGrew,
    /// The exit of the program of a [`legacy`] request.
    Ran(ExitKind),
    /// The response to [`Request::OpenProcess`], [`Request::ListProcesses`] and [`Request::Command`].
    Command(Result<u64, commands::Refusal>),
}

/// Returns a path to the socket through the directory's descriptor, because a Unix socket address
/// holds only 107 bytes. The directory must stay open while the path is used.
pub fn short_socket_path(dir: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{}", dir.as_raw_fd(), files::SOCKET))
}

/// The agent's connection to a monitor.
#[derive(Debug)]
pub struct Connection {
    stream: UnixStream,
    decoder: wire::Decoder,
}

impl Connection {
    /// Connects to the monitor of the sandbox in `dir`. See [`is_no_monitor_error`] for its errors.
    pub async fn open(dir: &Path) -> io::Result<Self> {
        let directory = std::fs::File::open(dir)?;
        let stream = UnixStream::connect(short_socket_path(&directory)).await?;
        Ok(Self { stream, decoder: wire::Decoder::default() })
    }

    /// Sends one request.
    pub async fn send(&mut self, request: &Request) -> io::Result<()> {
        self.stream.write_all(&wire::encode(request)?).await
    }

    /// Sends one request with descriptors.
    pub async fn send_with(
        &mut self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        descriptors::send(&mut self.stream, &wire::encode(request)?, descriptors).await
    }

    /// Reads reports until the sandbox is running. Returns `None` if it has exited.
    pub async fn greeting(&mut self) -> io::Result<Option<Greeting>> {
        loop {
            match self.next().await? {
                Some(Report::Running(greeting)) => return Ok(Some(greeting)),
                Some(Report::Ended(_)) | None => return Ok(None),
                Some(Report::Starting | Report::LogGrew | Report::Ran(_) | Report::Command(_)) => {}
            }
        }
    }

    /// Returns the next report, or `None` once the monitor has exited. Cancel safe.
    pub async fn next(&mut self) -> io::Result<Option<Report>> {
        let mut chunk = [0; 4096];
        loop {
            if let Some(report) = self.decoder.decode()? {
                return Ok(Some(report));
            }
            match self.stream.read(&mut chunk).await {
                Ok(0) => return Ok(None),
                Ok(length) => self.decoder.push(&chunk[..length]),
                // A monitor that was killed with unread requests resets instead of closing.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Returns whether an error of [`Connection::open`] means that no monitor is running. A monitor
/// that exits before accepting the connection resets it.
#[must_use]
pub fn is_no_monitor_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, NotFound};
    matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn a_monitor_that_exits_before_accepting_counts_as_absent() {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join("s")).unwrap();
        let connected = UnixStream::connect(dir.path().join("s")).unwrap();
        drop(listener);
        let error = connected.take_error().unwrap().expect("the connection was never accepted");
        assert!(is_no_monitor_error(&error), "{error:?}");
    }
}
