//! `bossctl attach`, and how `run` follows its program: what it writes is shown here, and what is typed here it reads. A lost
//! connection is made anew, and the output goes on where it was.

use std::{io::IsTerminal, time::Duration};

use boss_client::{
    Sandbox,
    sandbox::{AttachOptions, Error, Event, ExitStatus, Input, Process},
};
use tokio::sync::watch;

use super::{
    exec,
    interruption::{Interruption, OnDisconnect},
    keyboard::{self, DetachKeys, Keyboard, Options},
    signals::{self, Recipient, Signals},
    target,
};
use crate::{
    args,
    failure::{Exit, Failure, NOT_RUN},
    session::Session,
    terminal,
};

/// For the node to let a program go on that was to end with this connection.
const RELEASE_MAX: Duration = Duration::from_secs(5);

/// How to be attached.
pub(super) struct Attaching {
    pub(super) sandbox: Sandbox,
    pub(super) detach_keys: DetachKeys,
    /// What is typed or piped here goes to the program, if it reads anything.
    pub(super) stdin: bool,
    /// Signals go to the program, not to this command.
    pub(super) passes_signals: bool,
    /// When the connection is lost.
    pub(super) on_disconnect: OnDisconnect,
    /// All that the program has written is wanted, not what its screen shows now.
    pub(super) is_first: bool,
}

/// Why nobody is attached any more.
pub(super) enum Outcome {
    Ended(ExitStatus),
    Detached,
    /// By a signal to this command that the program did not get.
    Signalled(u32),
    /// Nobody reads standard output any more, as behind `head`.
    Unread,
}

/// What outlasts a connection to the program.
struct State {
    program: Option<Process>,
    keyboard: Option<Keyboard>,
    /// Bytes of output so far.
    seen: Option<u64>,
    recipient: watch::Sender<Option<Recipient>>,
}

pub(super) async fn run(mut args: args::Attach, session: &Session) -> Result<Exit, Failure> {
    if let Some(name) = args.session.take() {
        return exec::join(args, name, session).await;
    }
    let pod = target::running_pod(&args.pod, session).await?;
    let attaching = Attaching {
        sandbox: session.sandbox(&pod).container(args.container),
        detach_keys: args.detach_keys,
        stdin: !args.no_stdin,
        passes_signals: args.sig_proxy,
        on_disconnect: args.on_disconnect,
        is_first: false,
    };
    attaching.until_exit().await
}

/// Says what a program has ended with, as a shell would.
pub(super) fn exit(end: &ExitStatus) -> Exit {
    if !end.message().is_empty() {
        terminal::note(&crate::output::clean(end.message()));
    }
    Exit::Program(end.code().unwrap_or(NOT_RUN))
}

/// Says that the program goes on.
pub(super) fn leave(pod: &str, exit: Exit) -> Exit {
    terminal::note(&format!("\npods/{pod} runs on: bossctl attach {pod}"));
    exit
}

impl Attaching {
    fn pod(&self) -> &str {
        &self.sandbox.key().name
    }

    /// All of a command that has nothing to clean up.
    pub(super) async fn until_exit(&self) -> Result<Exit, Failure> {
        let handled = if self.passes_signals { signals::FORWARDED } else { signals::TERMINATING };
        match self.run(&mut Signals::listen(handled)).await? {
            Outcome::Ended(end) => Ok(exit(&end)),
            Outcome::Detached => Ok(leave(self.pod(), Exit::Ok)),
            Outcome::Signalled(number) => Ok(leave(self.pod(), signals::exit(number))),
            Outcome::Unread => Ok(Exit::Ok),
        }
    }

    /// Until the program has ended, or the user leaves it.
    pub(super) async fn run(&self, signals: &mut Signals) -> Result<Outcome, Failure> {
        let recipient = signals.recipient();
        let mut state = State { program: None, keyboard: None, seen: None, recipient };
        // Whether the program has a terminal is not known yet.
        state.recipient.send_replace(self.recipient(self.stdin && keyboard::is_terminal(), None));
        let outcome = tokio::select! {
            outcome = Box::pin(self.follow(&mut state)) => outcome,
            number = signals.termination() => Ok(Outcome::Signalled(number)),
        };
        state.recipient.send_replace(None);
        if matches!(outcome, Ok(Outcome::Detached | Outcome::Signalled(signals::SIGINT)))
            && self.on_disconnect == OnDisconnect::Kill
            && let Some(program) = &mut state.program
        {
            let released = async {
                program.input().detach().await;
                print_output(program, &mut state.seen).await
            };
            let _ = tokio::time::timeout(RELEASE_MAX, released).await;
        }
        outcome.map_err(|error| {
            Failure::from_sandbox(format!("cannot follow pods/{}", self.pod()), &error)
        })
    }

    /// Over one connection after the other.
    async fn follow(&self, state: &mut State) -> Result<Outcome, Error> {
        let mut interruption = Interruption::new(self.on_disconnect);
        loop {
            let before = state.seen;
            let error = match self.converse(state).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            state.program = None;
            state.recipient.send_modify(|recipient| {
                recipient.iter_mut().for_each(|recipient| recipient.input = None);
            });
            if state.seen != before {
                interruption.is_over();
            }
            if interruption.bear(error, state.seen.is_some(), state.keyboard.as_mut()).await? {
                return Ok(Outcome::Detached);
            }
        }
    }

    /// In raw mode keys do what signals would, and a window that closes must not take the program with it.
    fn recipient(&self, is_raw: bool, input: Option<Input>) -> Option<Recipient> {
        (self.passes_signals && !is_raw).then(|| Recipient { sandbox: self.sandbox.clone(), input })
    }

    fn options(&self, seen: Option<u64>) -> AttachOptions {
        AttachOptions {
            size: keyboard::size(),
            after: seen.or(self.is_first.then_some(0)),
            screen: std::io::stdout().is_terminal(),
            end_when_lost: self.on_disconnect == OnDisconnect::Kill,
        }
    }

    /// Over one connection.
    async fn converse(&self, state: &mut State) -> Result<Outcome, Error> {
        let State { program, keyboard, seen, recipient } = state;
        let program = program.insert(self.sandbox.attach(self.options(*seen)).await?);
        let Some(begun) = program.begun().await? else { return print_output(program, seen).await };
        terminal::print_bytes(&begun.screen);
        if let Some(missing) = seen
            .and_then(|seen| begun.offset.checked_sub(seen))
            .filter(|missing| *missing > 0 && begun.screen.is_empty())
        {
            terminal::note(&format!(
                "\r\n{missing} bytes of output came meanwhile: bossctl logs {} has them\r",
                self.pod()
            ));
        }
        *seen = Some(begun.offset);
        let stdin = self.stdin && begun.input;
        let raw = stdin && begun.terminal && keyboard::is_terminal();
        let keyboard = keyboard.get_or_insert_with(|| {
            Keyboard::open(Options { stdin, raw, detach_keys: self.detach_keys.clone() })
        });
        let input = program.input();
        recipient.send_replace(self.recipient(raw, Some(input.clone())));
        tokio::select! {
            end = print_output(program, seen) => end,
            () = keyboard.pass_on(input) => Ok(Outcome::Detached),
        }
    }
}

async fn print_output(program: &mut Process, seen: &mut Option<u64>) -> Result<Outcome, Error> {
    let mut count = |bytes: usize| *seen.get_or_insert(0) += bytes as u64;
    loop {
        // Output can arrive faster than it is printed, and keys and signals must still get their turn.
        tokio::task::yield_now().await;
        match program.next().await? {
            Event::Stdout(bytes) => {
                count(bytes.len());
                if !terminal::is_read(&bytes) {
                    return Ok(Outcome::Unread);
                }
            }
            Event::Stderr(bytes) => {
                count(bytes.len());
                terminal::note_bytes(&bytes);
            }
            Event::Exited(end) => return Ok(Outcome::Ended(end)),
        }
    }
}
