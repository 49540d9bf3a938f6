//! `bossctl attach`, and the streaming behind `run`: connects the local terminal to a container's
//! main process. After a lost connection it reconnects and resumes the output where it stopped.

use std::{io::IsTerminal, time::Duration};

use boss_client::{
    Sandbox,
    sandbox::{AttachOptions, Error, Event, ExitStatus, Input, InputHistory, Process},
};
use bossctl_args::{self as args, DetachKeys, OnDisconnect};
use bossctl_runtime::{Exit, Failure, NOT_RUN, Session, target, terminal};
use tokio::sync::watch;

use super::{
    exec,
    keyboard::{self, Keyboard, Options},
    reconnect::Reconnector,
    signals::{self, Recipient, Signals},
};

/// How long to wait for the node to confirm a detach, for a process that would otherwise be killed
/// with the connection.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a process that would only hold its output for a reconnect.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long to retry the first connection to a process that this command has started.
const STARTED_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of an attach session.
pub(super) struct Attachment {
    pub(super) sandbox: Sandbox,
    pub(super) detach_keys: DetachKeys,
    /// Whether local input is forwarded, if the process accepts input.
    pub(super) stdin: bool,
    /// Whether signals are forwarded to the process instead of terminating bossctl.
    pub(super) forwards_signals: bool,
    /// The action to take when the connection is lost.
    pub(super) on_disconnect: OnDisconnect,
    /// Whether to replay all output from the start, instead of only the current screen.
    pub(super) from_start: bool,
}

/// The reason why an attach session ended.
pub(super) enum Outcome {
    Exited(ExitStatus),
    Detached,
    /// bossctl received a signal that was not forwarded to the process.
    Signalled(u32),
    /// Standard output was closed, as in a pipe to `head`.
    StdoutClosed,
}

/// The state that persists across reconnects.
struct AttachState {
    program: Option<Process>,
    keyboard: Option<Keyboard>,
    /// The number of output bytes received so far.
    offset: Option<u64>,
    history: InputHistory,
    recipient: watch::Sender<Option<Recipient>>,
}

pub(super) async fn run(mut args: args::Attach, session: &Session) -> Result<Exit, Failure> {
    if let Some(name) = args.session.take() {
        return exec::reattach(args, name, session).await;
    }
    let pod = target::running_pod(&args.pod, session).await?;
    let attachment = Attachment {
        sandbox: session.sandbox(&pod).container(args.container),
        detach_keys: args.detach_keys,
        stdin: !args.no_stdin,
        forwards_signals: args.sig_proxy,
        on_disconnect: args.on_disconnect,
        from_start: false,
    };
    attachment.run_until_exit().await
}

/// Prints the exit status's message, and converts the status to an exit code as a shell would.
pub(super) fn exit_from_status(status: &ExitStatus) -> Exit {
    if !status.message().is_empty() {
        terminal::note(&bossctl_runtime::output::clean(status.message()));
    }
    Exit::Program(status.code().unwrap_or(NOT_RUN))
}

/// Prints that the process keeps running, and how to reattach.
pub(super) fn report_detached(pod: &str, exit: Exit) -> Exit {
    terminal::note(&format!("\npods/{pod} is still running; reattach with: bossctl attach {pod}"));
    exit
}

impl Attachment {
    fn pod(&self) -> &str {
        &self.sandbox.key().name
    }

    /// Attaches until the process exits, and returns the exit code. Used by commands that need no
    /// cleanup afterwards.
    pub(super) async fn run_until_exit(&self) -> Result<Exit, Failure> {
        let handled = if self.forwards_signals { signals::FORWARDED } else { signals::TERMINATING };
        match self.run(&mut Signals::listen(handled)).await? {
            Outcome::Exited(status) => Ok(exit_from_status(&status)),
            Outcome::Detached => Ok(report_detached(self.pod(), Exit::Ok)),
            Outcome::Signalled(number) => {
                Ok(report_detached(self.pod(), signals::exit_status(number)))
            }
            Outcome::StdoutClosed => Ok(Exit::Ok),
        }
    }

    /// Attaches until the process exits or the user detaches.
    pub(super) async fn run(&self, signals: &mut Signals) -> Result<Outcome, Failure> {
        let recipient = signals.recipient();
        let mut state = AttachState {
            program: None,
            keyboard: None,
            offset: None,
            history: InputHistory::default(),
            recipient,
        };
        // It is not yet known whether the process has a terminal.
        state.recipient.send_replace(self.recipient(self.stdin && keyboard::is_terminal(), None));
        let outcome = tokio::select! {
            outcome = Box::pin(self.stream_with_reconnect(&mut state)) => outcome,
            number = signals.termination() => Ok(Outcome::Signalled(number)),
        };
        state.recipient.send_replace(None);
        if matches!(outcome, Ok(Outcome::Detached | Outcome::Signalled(signals::SIGINT)))
            && let Some(program) = &mut state.program
        {
            let detach = async {
                program.input().detach().await;
                print_output(program, &mut state.offset).await
            };
            let is_killed = self.on_disconnect == OnDisconnect::Kill;
            let timeout = if is_killed { DETACH_TIMEOUT } else { RELEASE_TIMEOUT };
            let _ = tokio::time::timeout(timeout, detach).await;
        }
        outcome.map_err(|error| {
            Failure::from_sandbox(format!("cannot follow pods/{}", self.pod()), &error)
        })
    }

    /// Streams the session, reconnecting as needed.
    async fn stream_with_reconnect(&self, state: &mut AttachState) -> Result<Outcome, Error> {
        let mut reconnector = Reconnector::new(self.on_disconnect);
        if self.from_start {
            reconnector.first_timeout = STARTED_CONNECT_TIMEOUT;
        }
        loop {
            let previous_offset = state.offset;
            let error = match self.stream_once(state).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            state.program = None;
            state.recipient.send_modify(|recipient| {
                recipient.iter_mut().for_each(|recipient| recipient.input = None);
            });
            if state.offset != previous_offset {
                reconnector.reset();
            }
            if reconnector
                .wait_before_retry(error, state.offset.is_some(), state.keyboard.as_mut())
                .await?
            {
                return Ok(Outcome::Detached);
            }
        }
    }

    /// Returns the recipient of forwarded signals, or `None` in raw mode. In raw mode, keys such as
    /// Ctrl-C are sent as input, and closing the terminal window must not kill the process.
    fn recipient(&self, is_raw: bool, input: Option<Input>) -> Option<Recipient> {
        (self.forwards_signals && !is_raw)
            .then(|| Recipient { sandbox: self.sandbox.clone(), input })
    }

    fn options(&self, offset: Option<u64>) -> AttachOptions {
        AttachOptions {
            size: keyboard::size(),
            after: offset.or(self.from_start.then_some(0)),
            screen: std::io::stdout().is_terminal(),
            end_when_lost: self.on_disconnect == OnDisconnect::Kill,
        }
    }

    /// Streams the session over one connection.
    async fn stream_once(&self, state: &mut AttachState) -> Result<Outcome, Error> {
        let AttachState { program, keyboard, offset: received, history, recipient } = state;
        let program = program
            .insert(self.sandbox.attach_with_history(self.options(*received), history).await?);
        let Some(info) = program.attach_info().await? else {
            return print_output(program, received).await;
        };
        terminal::print_bytes(&info.screen);
        if let Some(missing) = received
            .or(self.from_start.then_some(0))
            .and_then(|received| info.offset.checked_sub(received))
            .filter(|missing| *missing > 0 && info.screen.is_empty())
        {
            terminal::note(&format!(
                "\r\n{missing} bytes of output were missed; see bossctl logs {}\r",
                self.pod()
            ));
        }
        *received = Some(info.offset);
        let stdin = self.stdin && info.input;
        let raw = stdin && info.terminal && keyboard::is_terminal();
        let keyboard = keyboard.get_or_insert_with(|| {
            Keyboard::open(Options { stdin, raw, detach_keys: self.detach_keys.clone() })
        });
        let input = program.input();
        recipient.send_replace(self.recipient(raw, Some(input.clone())));
        let forward_input = async {
            input.repeat_lost().await?;
            keyboard.forward(input).await;
            Ok(Outcome::Detached)
        };
        tokio::select! {
            status = print_output(program, received) => status,
            outcome = forward_input => outcome,
        }
    }
}

/// Prints the output until the process exits. An offset is kept up to date.
pub(super) async fn print_output(
    program: &mut Process,
    offset: &mut Option<u64>,
) -> Result<Outcome, Error> {
    loop {
        // Output can arrive faster than it is printed, and keys and signals must not be starved.
        tokio::task::yield_now().await;
        let event = program.next().await?;
        *offset = offset.map(|_| program.offset());
        match event {
            Event::Stdout(bytes) => {
                if !terminal::try_print(&bytes) {
                    return Ok(Outcome::StdoutClosed);
                }
            }
            Event::Stderr(bytes) => terminal::note_bytes(&bytes),
            Event::Exited(status) => return Ok(Outcome::Exited(status)),
        }
    }
}
