//! Describes a command for a sandbox, and runs it with buffered or streamed output.

use std::time::Duration;

use boss_proto::v1;
use bytes::Bytes;

use super::{Error, Event, ExitStatus, Process, Sandbox, pipes::run_alongside};

/// A command for a running container. It is not interpreted by a shell.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Command {
    /// The program, looked up in the container's `PATH` when it has no slash, and its arguments.
    pub args: Vec<String>,
    /// Environment variables, which override the container's.
    pub env: Vec<(String, String)>,
    /// An absolute path. Empty means the container's working directory.
    pub working_dir: String,
    /// `USER` or `USER:GROUP`. Empty means the container's user.
    pub user: String,
    /// An optional terminal. With one, all output arrives as standard output.
    pub terminal: Option<Terminal>,
    /// Runs the command detached, with its output discarded: [`Sandbox::spawn`] reports it as
    /// exited with 0 once it has started.
    pub background: bool,
}

/// The terminal of a command.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Terminal {
    /// The initial size. Defaults to 24 rows and 80 columns.
    pub size: Option<v1::TerminalSize>,
    /// The value of `TERM`; `xterm` when empty.
    pub term: String,
    /// An optional session, with which the command outlives the connection.
    pub session: Option<TerminalSession>,
}

/// A resumable terminal session. A command that names an existing session reattaches to it, and
/// needs no arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TerminalSession {
    /// The session's name: at most 63 letters, digits and dashes.
    pub name: String,
    /// How long the session is kept without a connection. Zero means one hour.
    pub keep: Duration,
    /// The number of output bytes already received. If unset, the stream starts with the current
    /// screen, in [`AttachInfo::screen`](super::AttachInfo::screen).
    pub after: Option<u64>,
}

/// The complete output and the exit status of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output.
    pub stdout: Vec<u8>,
    /// The standard error.
    pub stderr: Vec<u8>,
}

impl Command {
    /// Creates a command from a program and its arguments.
    pub fn new(args: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { args: args.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Formats the environment as `NAME=VALUE` strings.
    pub(super) fn variables(&self) -> Result<Vec<String>, Error> {
        if let Some((name, _)) = self.env.iter().find(|(name, _)| name.contains('=')) {
            return Err(Error::invalid(format!("env: the name {name:?} must not contain \"=\"")));
        }
        Ok(self.env.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    fn into_start(self, sandbox: &Sandbox) -> Result<v1::ExecStart, Error> {
        let options = v1::ExecOptions {
            env: self.variables()?,
            working_dir: self.working_dir,
            user: self.user,
            background: self.background,
        };
        let has_terminal = self.terminal.is_some();
        let terminal = self.terminal.unwrap_or_default();
        let session = terminal.session.unwrap_or_default();
        Ok(v1::ExecStart {
            namespace: sandbox.key.namespace.clone(),
            name: sandbox.key.name.clone(),
            container: sandbox.container.clone(),
            command: self.args,
            terminal: has_terminal,
            size: terminal.size,
            terminal_type: terminal.term,
            session: session.name,
            keep_seconds: u32::try_from(session.keep.as_secs()).unwrap_or(u32::MAX),
            after: session.after,
            resume_id: String::new(),
            resume_offsets: None,
            // Omit default options, so that older servers and nodes can run the command.
            options: Some(options).filter(|options| *options != v1::ExecOptions::default()),
        })
    }
}

impl Sandbox {
    /// Starts a command, at most once. If the container is not running, the error may only come
    /// from the first [`Process::next`].
    ///
    /// # Errors
    /// [`Error::Infrastructure`], here or from the process, if the pod has such a failure. A [named](Sandbox::named) sandbox does
    /// not read its pod for that; call [`Sandbox::explain`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> std::io::Result<()> {
    /// use std::io::{Write, stderr, stdout};
    ///
    /// use boss_client::sandbox::{Command, Event};
    ///
    /// let mut process = sandbox.spawn(Command::new(["make", "test"])).await?;
    /// process.input().close().await;
    /// let status = loop {
    ///     match process.next().await? {
    ///         Event::Stdout(bytes) => stdout().write_all(&bytes)?,
    ///         Event::Stderr(bytes) => stderr().write_all(&bytes)?,
    ///         Event::Exited(status) => break status,
    ///     }
    /// };
    /// println!("exit code: {:?}", status.code());
    /// # Ok(()) }
    /// ```
    pub async fn spawn(&self, command: Command) -> Result<Process, Error> {
        let start = command.into_start(self)?;
        let has_session = !start.session.is_empty();
        match self.client.exec_on(self.process_usage, start).await {
            Ok(exec) => Ok(Process::from_exec(self, exec, has_session)),
            Err(error) => Err(self.explain_if_bound(error).await),
        }
    }

    /// Runs a command to completion, without input. Dropping the future terminates the command.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if standard output and error together exceed `limit` bytes. The command
    /// is then terminated.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> Result<(), boss_client::sandbox::Error> {
    /// use boss_client::sandbox::Command;
    ///
    /// let command = Command { working_dir: "/etc".into(), ..Command::new(["cat", "hostname"]) };
    /// let output = sandbox.run(command, 64 * 1024).await?;
    /// // A command that fails is a result, not an error.
    /// if !output.status.success() {
    ///     eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn run(&self, command: Command, limit: usize) -> Result<Output, Error> {
        self.run_with_input(command, Bytes::new(), limit).await
    }

    /// Like [`Sandbox::run`], with this as standard input.
    pub async fn run_with_input(
        &self,
        command: Command,
        stdin: impl Into<Bytes>,
        limit: usize,
    ) -> Result<Output, Error> {
        match self.run_to_end(command, stdin.into(), limit).await {
            Err(error) if self.uid.is_none() => Err(self.explain(error).await),
            output => output,
        }
    }

    async fn run_to_end(
        &self,
        command: Command,
        stdin: Bytes,
        limit: usize,
    ) -> Result<Output, Error> {
        let process = self.spawn(command).await?;
        let input = process.input();
        let feed = async {
            input.write(stdin).await;
            input.close().await;
        };
        // A command may exit without reading its input.
        run_alongside(collect(process, limit), feed).await
    }
}

async fn collect(mut process: Process, limit: usize) -> Result<Output, Error> {
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    loop {
        match process.next().await? {
            Event::Stdout(bytes) => stdout.extend_from_slice(&bytes),
            Event::Stderr(bytes) => stderr.extend_from_slice(&bytes),
            Event::Exited(status) => return Ok(Output { status, stdout, stderr }),
        }
        if stdout.len() + stderr.len() > limit {
            return Err(Error::TooLarge { limit });
        }
    }
}
