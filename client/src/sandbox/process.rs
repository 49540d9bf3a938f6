//! The input, output and exit of a process in a sandbox: a started command or the main process.

use boss_proto::v1::{self, attach_response::Body as Attach, exec_response::Body as Exec};
use bytes::Bytes;

use super::{Error, Sandbox};
pub use crate::input::{Input, InputHistory};
use crate::{Attached, exec::Position};

/// The offset that shells add to a signal number to form an exit code.
const SIGNAL_BASE: u32 = 128;

/// A connection to a process. When it and its [`Input`]s are dropped, a command gets a hangup
/// unless it has a [session](super::TerminalSession). The main process keeps running.
pub struct Process {
    pub(super) sandbox: Box<Sandbox>,
    stream: Box<Stream>,
    /// Whether the node may still send the initial attach information.
    expects_attach_info: bool,
    /// An event that was read ahead.
    pending: Option<Event>,
    /// The stream's error, stored while its cause is looked up in the pod's status, so that
    /// [`Process::next`] is cancel-safe.
    error: Option<Box<crate::Error>>,
}

enum Stream {
    Exec(crate::Exec),
    Attach(Attached),
}

/// An event of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Output on standard output or the terminal.
    Stdout(Bytes),
    /// Output on standard error.
    Stderr(Bytes),
    /// The process exited. This is the last event.
    Exited(ExitStatus),
}

/// The exit status of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExitStatus {
    exit_code: i32,
    signal: u32,
    message: String,
}

/// The state, at the time of attaching, of a process that may have run before this connection or
/// may outlive it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttachInfo {
    /// The offset, in the process's output, of the bytes that follow.
    pub offset: u64,
    /// Escape sequences that redraw the terminal's current screen. They do not count as output.
    pub screen: Bytes,
    /// Whether the process has a terminal.
    pub terminal: bool,
    /// Whether the process accepts input.
    pub input: bool,
}

/// Options for attaching to the main process.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AttachOptions {
    /// The size of the caller's terminal.
    pub size: Option<v1::TerminalSize>,
    /// Starts the output at this byte offset. If unset, the terminal output that the node has
    /// retained comes first.
    pub after: Option<u64>,
    /// Requests [`AttachInfo::screen`] instead of old output.
    pub screen: bool,
    /// Terminates the process when the connection is lost.
    pub end_when_lost: bool,
}

impl ExitStatus {
    /// Returns the exit code as a shell reports it: 128 plus the number of a signal, 127 if the
    /// command was not found, 126 if it cannot be executed. `None` if it is unknown.
    #[must_use]
    pub fn code(&self) -> Option<u8> {
        match self.signal() {
            Some(number) => u8::try_from(SIGNAL_BASE.saturating_add(number)).ok(),
            None => u8::try_from(self.exit_code).ok(),
        }
    }

    /// Whether it exited with 0.
    #[must_use]
    pub fn success(&self) -> bool {
        self.code() == Some(0)
    }

    /// Returns the signal that terminated the process.
    #[must_use]
    pub fn signal(&self) -> Option<u32> {
        Some(self.signal).filter(|number| *number > 0)
    }

    /// Returns the reason why a main process has no exit code, or an empty string.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl Sandbox {
    /// Connects to the container's main process.
    pub async fn attach(&self, options: AttachOptions) -> Result<Process, Error> {
        self.open_attach(options, None).await
    }

    /// Like [`Sandbox::attach`], for a caller that attaches again after a lost connection, with the
    /// same `history`. [`Input::repeat_lost`] then completes the process's input.
    pub async fn attach_with_history(
        &self,
        options: AttachOptions,
        history: &InputHistory,
    ) -> Result<Process, Error> {
        self.open_attach(options, Some(history.clone())).await
    }

    async fn open_attach(
        &self,
        AttachOptions { size, after, screen, end_when_lost }: AttachOptions,
        history: Option<InputHistory>,
    ) -> Result<Process, Error> {
        let continues_input = history.as_ref().is_some_and(|history| !history.is_empty());
        let start = v1::AttachStart {
            size,
            after,
            screen,
            end_when_lost,
            continues_input,
            ..self.attach_start()
        };
        let mut attached = self.client.attach_on(self.process_usage, start).await?;
        attached.history = history;
        Ok(Process::new(self, Stream::Attach(attached), true))
    }

    /// Sends a signal to the main process, and returns once its node has delivered it.
    pub async fn signal(&self, number: u32) -> Result<(), Error> {
        if number == 0 {
            return Err(Error::invalid("0 is not a valid signal"));
        }
        let start = v1::AttachStart { signal: number, ..self.attach_start() };
        self.client.attach(start).await?.next().await?;
        Ok(())
    }

    fn attach_start(&self) -> v1::AttachStart {
        v1::AttachStart {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            container: self.container.clone(),
            ..v1::AttachStart::default()
        }
    }
}

impl Process {
    fn new(sandbox: &Sandbox, stream: Stream, expects_attach_info: bool) -> Self {
        let sandbox = Box::new(sandbox.clone());
        let stream = Box::new(stream);
        Self { sandbox, stream, expects_attach_info, pending: None, error: None }
    }

    pub(super) fn from_exec(sandbox: &Sandbox, exec: crate::Exec, has_session: bool) -> Self {
        Self::new(sandbox, Stream::Exec(exec), has_session)
    }

    /// Returns a handle to the process's input.
    #[must_use]
    pub fn input(&self) -> Input {
        match &*self.stream {
            Stream::Exec(exec) => exec.input(),
            Stream::Attach(attached) => attached.input(),
        }
    }

    /// Returns the offset of the next output, at which another connection can resume.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.position().offset
    }

    /// Returns how many bytes of output were skipped so far because this reader was too slow. Each
    /// gap also arrives as a notice in an [`Event::Stderr`]. A process waits for the caller that
    /// started it, but for no other reader.
    #[must_use]
    pub fn skipped_bytes(&self) -> u64 {
        self.position().skipped_bytes
    }

    fn position(&self) -> Position {
        match &*self.stream {
            Stream::Exec(exec) => exec.position,
            Stream::Attach(attached) => attached.position,
        }
    }

    /// Returns the process's state at the time of attaching. Call it before [`Process::next`].
    /// `None` for a command without a session, and for a main process that never ran.
    pub async fn attach_info(&mut self) -> Result<Option<AttachInfo>, Error> {
        if !self.expects_attach_info {
            return Ok(None);
        }
        let info = match &mut *self.stream {
            Stream::Exec(exec) => exec.begun().await?.map(|v1::ExecBegun { offset, screen }| {
                AttachInfo { offset, screen, terminal: true, input: true }
            }),
            Stream::Attach(attached) => match attached.next().await? {
                Attach::Begun(v1::AttachBegun { offset, terminal, input, screen, .. }) => {
                    Some(AttachInfo { offset, screen, terminal, input })
                }
                other => {
                    self.pending = attach_event(other);
                    None
                }
            },
        };
        self.expects_attach_info = false;
        Ok(info)
    }

    /// The former name of [`Self::attach_info`].
    #[deprecated(since = "0.4.0", note = "renamed to `attach_info`")]
    pub async fn begun(&mut self) -> Result<Option<AttachInfo>, Error> {
        self.attach_info().await
    }

    /// Returns the next event. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::ConnectionLost`] if the stream ends before the process has exited.
    pub async fn next(&mut self) -> Result<Event, Error> {
        let error = match self.error.clone() {
            Some(error) => error,
            None => match self.receive().await {
                Ok(event) => return Ok(event),
                Err(error) => self.error.insert(Box::new(error)).clone(),
            },
        };
        Err(self.sandbox.explain_if_bound(*error).await)
    }

    pub(super) async fn receive(&mut self) -> Result<Event, crate::Error> {
        loop {
            if let Some(event) = self.pending.take() {
                return Ok(event);
            }
            self.pending = match &mut *self.stream {
                Stream::Exec(exec) => Some(exec_event(exec.next().await?)),
                Stream::Attach(attached) => attach_event(attached.next().await?),
            };
            self.expects_attach_info = false;
        }
    }
}

fn exec_event(body: Exec) -> Event {
    match body {
        Exec::Output(bytes) => Event::Stdout(bytes),
        Exec::ErrorOutput(bytes) => Event::Stderr(bytes),
        Exec::End(v1::ExecEnd { exit_code, signal }) => {
            Event::Exited(ExitStatus { exit_code, signal, message: String::new() })
        }
    }
}

fn attach_event(body: Attach) -> Option<Event> {
    match body {
        Attach::Begun(_) => None,
        Attach::Output(bytes) => Some(Event::Stdout(bytes)),
        Attach::ErrorOutput(bytes) => Some(Event::Stderr(bytes)),
        Attach::End(v1::AttachEnd { exit_code, signal, message }) => {
            Some(Event::Exited(ExitStatus { exit_code, signal, message }))
        }
    }
}
