//! The process requests of release 0.3.0 and earlier. An agent sends them to an older monitor, and a
//! monitor serves them for an agent that was rolled back.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::Path,
};

use nix::pty::{OpenptyResult, openpty};
use rustix::{
    io::{FdFlags, fcntl_setfd, ioctl_fionbio},
    pipe::{PipeFlags, pipe_with},
    termios::{Winsize, tcsetwinsize},
};
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncWriteExt, net::unix::pipe};

use super::{Connection, Report, Request, is_no_monitor_error};
use crate::process::{Spec, TerminalSize};

/// The terminal's EOF character, Ctrl-D.
const END_OF_INPUT: u8 = 4;

/// An additional program to run in the sandbox, with the sandbox's limits and environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The program, which is looked up in the sandbox's PATH if it has no slash.
    pub program: String,
    /// The arguments, without the program name.
    pub args: Vec<String>,
    /// If true, the request carries one descriptor, the program's terminal. Otherwise it carries
    /// three.
    pub terminal: bool,
    /// The value of TERM, or empty if it is unknown.
    #[serde(default)]
    pub terminal_type: String,
    /// Overrides of the main process's settings.
    #[serde(default)]
    pub options: Options,
}

/// Settings of an exec that override those of the main process. Empty fields are inherited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// Additional environment variables.
    pub env: Vec<(String, String)>,
    /// The working directory.
    pub working_dir: String,
    /// `user` or `user:group`, as names in the container or as numbers.
    pub user: String,
    /// If set, the output is discarded and a successful start is reported as the program's exit.
    pub background: bool,
}

/// A program with a terminal that outlives its client, and that other clients can join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The session's name, which is unique in its sandbox.
    pub name: String,
    /// The program to run if the session does not exist yet.
    pub program: Option<Program>,
    /// The terminal size.
    pub size: TerminalSize,
    /// How long to keep the session without clients, in milliseconds.
    pub keep_ms: u64,
    /// The number of output bytes that the client has already received.
    pub after: Option<u64>,
}

impl Request {
    /// Returns the request that runs this program, in the oldest form that can express it.
    #[must_use]
    pub fn run(program: Program) -> Self {
        if program.has_options() { Self::RunWithOptions(program) } else { Self::Run(program) }
    }

    /// Returns the request that opens this session, in the oldest form that can express it.
    #[must_use]
    pub fn open(session: Session) -> Self {
        if session.program.as_ref().is_some_and(Program::has_options) {
            Self::OpenWithOptions(session)
        } else {
            Self::Open(session)
        }
    }
}

impl Program {
    fn has_options(&self) -> bool {
        self.options != Options::default()
    }
}

/// A request to start a command whose output is kept.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartCommand {
    /// The command's ID, which is unique in the container.
    pub id: String,
    /// The specification, which is stored in the record.
    #[serde(with = "crate::process::SpecFormat")]
    pub spec: Spec,
    /// Variables that come before those of the spec, and are not recorded.
    pub base_env: Vec<(String, String)>,
    /// Whether the client will read the output from the beginning.
    pub follow: bool,
    /// Time since the client's first attempt.
    #[serde(default)]
    pub retry_age_ms: u64,
}

/// Probes a monitor by resuming the unnamed session, which never exists. A 0.2.0 monitor responds
/// that it is not found, and an older one closes only this connection. Returns false if the sandbox
/// has exited, which the caller detects on its own connection.
pub(super) async fn is_older_than_0_2(dir: &Path) -> io::Result<bool> {
    let mut connection = match Connection::open(dir).await {
        Err(error) if is_no_monitor_error(&error) => return Ok(false),
        opened => opened?,
    };
    if connection.greeting().await?.is_none() {
        return Ok(false);
    }
    let size = TerminalSize::default();
    let session = Session { name: String::new(), program: None, size, keep_ms: 0, after: None };
    // If the monitor has exited, its last report can still be read.
    let _ = connection.send(&Request::OpenWithOptions(session)).await;
    loop {
        match connection.next().await? {
            Some(Report::Ran(_) | Report::Ended(_)) => return Ok(false),
            Some(Report::Starting | Report::Running(_) | Report::LogGrew | Report::Command(_)) => {}
            None => return Ok(true),
        }
    }
}

/// The agent's ends of a program's standard streams.
pub struct Pipes {
    /// The program's stdin.
    pub input: Stdin,
    /// The program's stdout. A terminal returns an error once its last user has closed it.
    pub output: pipe::Receiver,
    /// The program's stderr, or `None` with a terminal.
    pub error_output: Option<pipe::Receiver>,
}

impl Pipes {
    /// Creates the streams. Returns the agent's ends and the program's descriptors: one for a
    /// terminal of the given size, and otherwise three. Needs a tokio runtime.
    pub fn new(terminal: Option<TerminalSize>) -> io::Result<(Self, Vec<OwnedFd>)> {
        match terminal {
            Some(size) => Self::terminal(size),
            None => Self::without_terminal(),
        }
    }

    fn terminal(size: TerminalSize) -> io::Result<(Self, Vec<OwnedFd>)> {
        let OpenptyResult { master, slave } = openpty(None, None)?;
        tcsetwinsize(&master, winsize(size))?;
        for end in [&master, &slave] {
            fcntl_setfd(end, FdFlags::CLOEXEC)?;
        }
        let input = Stdin::new(master.try_clone()?, true)?;
        let output = async_receiver(master)?;
        Ok((Self { input, output, error_output: None }, vec![slave]))
    }

    fn without_terminal() -> io::Result<(Self, Vec<OwnedFd>)> {
        let (stdin, input) = pipe_with(PipeFlags::CLOEXEC)?;
        let (output, stdout) = pipe_with(PipeFlags::CLOEXEC)?;
        let (error_output, stderr) = pipe_with(PipeFlags::CLOEXEC)?;
        let error_output = Some(async_receiver(error_output)?);
        let pipes = Self {
            input: Stdin::new(input, false)?,
            output: async_receiver(output)?,
            error_output,
        };
        Ok((pipes, vec![stdin, stdout, stderr]))
    }
}

/// The write end of a program's stdin.
#[derive(Debug)]
pub struct Stdin {
    pipe: pipe::Sender,
    is_terminal: bool,
}

impl Stdin {
    fn new(end: OwnedFd, is_terminal: bool) -> io::Result<Self> {
        ioctl_fionbio(&end, true)?;
        Ok(Self { pipe: pipe::Sender::from_owned_fd_unchecked(end)?, is_terminal })
    }

    /// Writes all bytes, waiting for the program to read them if necessary.
    pub async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.pipe.write_all(bytes).await
    }

    /// Signals EOF. A terminal is returned and stays open, because it can still be resized.
    pub async fn finish(mut self) -> Option<Self> {
        if !self.is_terminal {
            return None;
        }
        self.pipe.write_all(&[END_OF_INPUT]).await.is_ok().then_some(self)
    }

    /// Returns the descriptor if this is a terminal.
    #[must_use]
    pub fn terminal(&self) -> Option<BorrowedFd<'_>> {
        self.is_terminal.then(|| self.pipe.as_fd())
    }

    /// Resizes the terminal, if this is one.
    pub fn resize(&self, size: TerminalSize) {
        if self.is_terminal {
            // A missed resize only affects how the program draws.
            let _ = tcsetwinsize(&self.pipe, winsize(size));
        }
    }
}

fn async_receiver(end: OwnedFd) -> io::Result<pipe::Receiver> {
    ioctl_fionbio(&end, true)?;
    pipe::Receiver::from_owned_fd_unchecked(end)
}

fn winsize(TerminalSize { rows, columns }: TerminalSize) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_monitor_understands_only_requests_without_options() {
        #[derive(Deserialize)]
        enum OldRequest {
            Run {},
            Open {},
        }
        for (user, is_understood) in [("", true), ("nobody", false)] {
            let options = Options { user: user.to_owned(), ..Options::default() };
            let program = Program { options, ..Program::default() };
            let session = Session {
                name: "a".to_owned(),
                program: Some(program.clone()),
                size: TerminalSize::default(),
                keep_ms: 0,
                after: None,
            };
            for request in [Request::run(program), Request::open(session)] {
                let read =
                    serde_json::from_slice::<OldRequest>(&serde_json::to_vec(&request).unwrap());
                assert_eq!(read.is_ok(), is_understood, "{request:?}");
            }
        }
    }
}
