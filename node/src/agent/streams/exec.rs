//! Answers one request to run a program in a pod's sandbox: the sandbox's monitor starts it, its input and output go
//! through here. Knows no rights.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::Exec,
    v1::{self, exec_request::Body as Said, exec_response::Body as Answer},
};
use boss_sandbox::{
    control::{self, Connection, Options, Program, Report, Request},
    files::ExitKind,
    stdio::{Inlet, Plumbing},
};
use bytes::Bytes;
use tokio::{io::AsyncReadExt, net::unix::pipe};
use tokio_util::sync::CancellationToken;

use crate::agent::{
    sandbox::Sandbox,
    streams::{
        ends::{Input, Output},
        exec_session,
    },
};

/// What the program started and left behind may still hold its output; it is not waited for longer than this.
const DRAIN_MAX: Duration = Duration::from_millis(500);

/// One program.
pub(crate) struct ExecStream {
    /// What to run.
    pub(crate) start: v1::ExecStart,
    /// Where.
    pub(crate) sandbox: Sandbox,
    /// What the caller says.
    pub(crate) input: Input<Exec>,
    /// What the program writes, and last how it ended.
    pub(crate) output: Output<Exec>,
}

/// Why it was not run, or nobody knows how it ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("nothing of container {0:?} runs")]
    NothingRuns(String),
    #[error("{0}")]
    NotStarted(String),
    #[error("the sandbox has ended")]
    Ended,
    /// Without a word, as a monitor also does that is asked what it does not know.
    #[error("the sandbox has ended")]
    Closed,
    #[error("the sandbox's monitor cannot be used: {0}")]
    Monitor(#[from] io::Error),
}

impl ExecStream {
    /// Runs it, and says how it went. Dropped half-way, the program is hung up on.
    pub(crate) async fn run(self) -> Result<(), String> {
        let has_options = self.start.options.is_some();
        self.execute().await.map_err(|error| match error {
            Error::Closed if has_options => format!(
                "{error}, or was started by an agent that knew no options of exec: then restart the pod"
            ),
            _ => error.to_string(),
        })
    }

    async fn execute(self) -> Result<(), Error> {
        let alone = match self.start.terminal && !self.start.session.is_empty() {
            true => exec_session::run(self).await?,
            false => Some(self),
        };
        let Some(Self { start, sandbox, input, output }) = alone else { return Ok(()) };
        let connected = sandbox.connect().await?;
        let mut monitor = connected.ok_or(Error::NothingRuns(sandbox.container))?;
        if !start.session.is_empty() {
            // The sandbox is older than sessions. Its caller waits for a first word before it listens to the keyboard.
            let nothing = Answer::Output(Bytes::new());
            let _ = output.send(&v1::ExecResponse { body: Some(nothing), begun: None }).await;
        }
        let (plumbing, theirs) =
            Plumbing::new(start.terminal.then(|| size_of(start.size.as_ref())))?;
        let descriptors: Vec<_> = theirs.iter().map(OwnedFd::as_fd).collect();
        monitor.send_with(&Request::run(program_of(&start)), &descriptors).await?;
        drop(theirs);

        let sender = Sender(output);
        let late = CancellationToken::new();
        let Plumbing { input: into, output, error_output } = plumbing;
        let output = sender.pass_on(output, &late, Answer::Output);
        let error_output = async {
            if let Some(end) = error_output {
                sender.pass_on(end, &late, Answer::ErrorOutput).await;
            }
        };
        let mut writing = std::pin::pin!(async { tokio::join!(output, error_output) });
        let mut reading = std::pin::pin!(feed(into, input));
        let mut has_written = false;
        let mut has_read = false;
        let left = {
            let mut ended = std::pin::pin!(end_of(&mut monitor));
            loop {
                tokio::select! {
                    how = &mut ended => break Left::Program(how?),
                    _ = &mut writing, if !has_written => has_written = true,
                    terminal = &mut reading, if !has_read => {
                        has_read = true;
                        if let Some(terminal) = terminal {
                            break Left::Caller(terminal);
                        }
                    }
                }
            }
        };
        let how = match left {
            Left::Program(how) => how,
            Left::Caller(inlet) => {
                let terminal: Vec<_> = inlet.terminal().into_iter().collect();
                monitor.send_with(&Request::Release, &terminal).await?;
                sender.send(Answer::End(v1::ExecEnd::default())).await;
                return Ok(());
            }
        };
        if !has_written {
            tokio::select! {
                _ = &mut writing => {}
                () = tokio::time::sleep(DRAIN_MAX) => {
                    late.cancel();
                    writing.await;
                }
            }
        }
        tell_end(&sender.0, how, start.terminal).await
    }
}

/// What the monitor is to run.
pub(crate) fn program_of(start: &v1::ExecStart) -> Program {
    let mut words = start.command.iter().cloned();
    let v1::ExecOptions { env, working_dir, user, background } =
        start.options.clone().unwrap_or_default();
    let env = env.iter().filter_map(|variable| variable.split_once('='));
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Program {
        program: words.next().unwrap_or_default(),
        args: words.collect(),
        terminal: start.terminal,
        terminal_type: known_terminal(start.terminal_type.clone()),
        options: Options { env, working_dir, user, background },
    }
}

/// The last that a caller hears of a program.
pub(crate) async fn tell_end(
    output: &Output<Exec>,
    how: ExitKind,
    terminal: bool,
) -> Result<(), Error> {
    let sender = Sender(output.clone());
    if let ExitKind::NotStarted { reason, message } = &how
        && let Some(exit_code) = shell_code(reason)
    {
        sender.send(refusal(terminal, message)).await;
        sender.send(Answer::End(v1::ExecEnd { exit_code, signal: 0 })).await;
        return Ok(());
    }
    sender.send(Answer::End(end(how)?)).await;
    Ok(())
}

/// In rows and columns.
pub(crate) fn size_of(size: Option<&v1::TerminalSize>) -> (u16, u16) {
    let side = |length: u32| u16::try_from(length).unwrap_or(u16::MAX);
    size.map_or((24, 80), |size| (side(size.rows), side(size.columns)))
}

/// How the program ended that was run over this connection.
pub(crate) async fn end_of(monitor: &mut Connection) -> Result<ExitKind, Error> {
    loop {
        match monitor.next().await? {
            Some(Report::Ran(how)) => return Ok(how),
            Some(Report::Ended(_)) => return Err(Error::Ended),
            None => return Err(Error::Closed),
            Some(Report::Starting | Report::Running(_) | Report::LogGrew) => {}
        }
    }
}

/// The names of terminals are short words; anything else is no reason to run nothing.
fn known_terminal(name: String) -> String {
    let is_word = name.len() <= 64 && name.bytes().all(|byte| byte.is_ascii_graphic());
    if is_word { name } else { String::new() }
}

/// What a shell would exit with: scripts tell these from other failures.
pub(crate) fn shell_code(reason: &str) -> Option<i32> {
    match reason {
        control::PROGRAM_NOT_FOUND => Some(127),
        control::PROGRAM_NOT_RUNNABLE => Some(126),
        _ => None,
    }
}

/// As a shell would say it. A terminal that its owner has made raw needs the carriage return.
fn refusal(terminal: bool, message: &str) -> Answer {
    match terminal {
        true => Answer::Output(format!("{message}\r\n").into()),
        false => Answer::ErrorOutput(format!("{message}\n").into()),
    }
}

fn end(how: ExitKind) -> Result<v1::ExecEnd, Error> {
    match how {
        ExitKind::Code(exit_code) => Ok(v1::ExecEnd { exit_code, signal: 0 }),
        ExitKind::Signal { number, .. } => {
            Ok(v1::ExecEnd { exit_code: 0, signal: u32::try_from(number).unwrap_or_default() })
        }
        ExitKind::NotStarted { message, .. } | ExitKind::Lost { message } => {
            Err(Error::NotStarted(message))
        }
    }
}

/// Who is no more.
enum Left {
    Program(ExitKind),
    /// And lets the program have its terminal alone.
    Caller(Inlet),
}

/// Gives the program what the caller says, until there is no more or nobody reads it. Gives back the terminal of a program that
/// is to go on alone.
async fn feed(into: Inlet, mut input: Input<Exec>) -> Option<Inlet> {
    let mut into = Some(into);
    while let Some(request) = input.next().await {
        match request.body {
            Some(Said::Input(bytes)) => {
                if let Some(inlet) = &mut into
                    && inlet.write_all(&bytes).await.is_err()
                {
                    // A program that does not read its input may still write.
                    into = None;
                }
            }
            Some(Said::InputEnd(_)) => {
                if let Some(inlet) = into.take() {
                    into = inlet.finish().await;
                }
            }
            Some(Said::Resize(size)) => {
                if let Some(inlet) = &into {
                    inlet.resize(size_of(Some(&size)));
                }
            }
            Some(Said::Detach(_)) => return into.filter(|inlet| inlet.terminal().is_some()),
            // These are about sessions, and this has none.
            Some(Said::HangUp(_) | Said::Away(_)) => return None,
            Some(Said::Start(_) | Said::StartWithOptions(_)) | None => {}
        }
    }
    None
}

/// The way back to the caller.
struct Sender(Output<Exec>);

impl Sender {
    /// Everything that comes out of an end, until it is closed; once it is late, only what is there already.
    async fn pass_on(
        &self,
        mut from: pipe::Receiver,
        late: &CancellationToken,
        answer: fn(Bytes) -> Answer,
    ) {
        let mut buffer = vec![0; EXEC_MESSAGE_BYTES_MAX];
        loop {
            let length = tokio::select! {
                biased;
                length = from.read(&mut buffer) => length.unwrap_or(0),
                () = late.cancelled() => 0,
            };
            if length == 0 {
                return;
            }
            self.send(answer(Bytes::copy_from_slice(&buffer[..length]))).await;
        }
    }

    /// Waits until there is room. If nobody listens any more, this stream is dropped anyway.
    async fn send(&self, body: Answer) {
        let _ = self.0.send(&v1::ExecResponse { body: Some(body), begun: None }).await;
    }
}
