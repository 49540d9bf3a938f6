//! `bossctl attach`, and how `run` follows its program: what it writes is shown here, and what is typed here it reads. A lost
//! connection is made anew, and the output goes on where it was.

use std::{io::IsTerminal, time::Duration};

use boss_client::{Attached, Error};
use boss_proto::v1::{self, attach_response::Body as Answer};

use super::{
    exec,
    interruption::{Interruption, OnDisconnect},
    keyboard::{self, DetachKeys, Keyboard, Left, Options},
    target,
};
use crate::{
    args,
    failure::{Exit, Failure, NOT_RUN},
    session::Session,
    terminal,
};

/// Those that end a program or tell it something, where no key does.
const SIGNALS: [u32; 6] = [1, 2, 3, 10, 12, 15];
/// Ctrl-C: it ends this command.
const INTERRUPT: [u32; 1] = [2];
/// Who presses it so often means this command, not its program.
const INTERRUPTS_MAX: usize = 3;
/// What a shell adds to the number of a signal.
const SIGNAL_BASE: u32 = 128;
/// For the node to let a program go on that was to end with this connection.
const RELEASE_MAX: Duration = Duration::from_secs(5);

/// How to be attached.
pub(super) struct Attaching<'a> {
    pub(super) session: &'a Session,
    pub(super) pod: &'a str,
    pub(super) container: &'a str,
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
    Ended(v1::AttachEnd),
    Left(Left),
    /// Nobody reads standard output any more, as behind `head`.
    Unread,
}

pub(super) async fn run(mut args: args::Attach, session: &Session) -> Result<Exit, Failure> {
    if let Some(name) = args.session.take() {
        return exec::join(args, name, session).await;
    }
    let pod = target::pod(&args.pod)?;
    let attaching = Attaching {
        session,
        pod: &pod,
        container: &args.container,
        detach_keys: args.detach_keys,
        stdin: !args.no_stdin,
        passes_signals: args.sig_proxy,
        on_disconnect: args.on_disconnect,
        is_first: false,
    };
    attaching.until_exit().await
}

/// Says what a program has ended with, as a shell would.
pub(super) fn exit(end: &v1::AttachEnd) -> Exit {
    if !end.message.is_empty() {
        terminal::note(&crate::output::clean(&end.message));
    }
    let code = match end.signal {
        0 => u8::try_from(end.exit_code).unwrap_or(NOT_RUN),
        signal => u8::try_from(SIGNAL_BASE + signal).unwrap_or(u8::MAX),
    };
    Exit::Program(code)
}

/// Says that the program goes on.
pub(super) fn leave(left: Left, pod: &str) -> Exit {
    terminal::note(&format!("\npods/{pod} runs on: bossctl attach {pod}"));
    match left {
        Left::Detached => Exit::Ok,
        Left::Forced => Exit::Interrupted,
    }
}

impl Attaching<'_> {
    /// All of a command that has nothing to clean up.
    pub(super) async fn until_exit(&self) -> Result<Exit, Failure> {
        match self.run().await? {
            Outcome::Ended(end) => Ok(exit(&end)),
            Outcome::Left(left) => Ok(leave(left, self.pod)),
            Outcome::Unread => Ok(Exit::Ok),
        }
    }

    /// Until the program has ended, or somebody leaves it.
    pub(super) async fn run(&self) -> Result<Outcome, Failure> {
        let mut keyboard = None;
        let mut seen = None;
        let mut interruption = Interruption::new(self.on_disconnect);
        loop {
            let before = seen;
            let error = match self.session.client.attach(self.start(seen)).await {
                Ok(mut program) => {
                    match self.converse(&mut program, &mut keyboard, &mut seen).await {
                        Ok(outcome) => return Ok(outcome),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if seen != before {
                interruption.is_over();
            }
            let left = interruption.bear(error, seen.is_some(), keyboard.as_mut()).await;
            let left = left.map_err(|error| {
                Failure::from_client(format!("cannot follow pods/{}", self.pod), &error)
            })?;
            if let Some(left) = left {
                return Ok(Outcome::Left(left));
            }
        }
    }

    fn start(&self, seen: Option<u64>) -> v1::AttachStart {
        v1::AttachStart {
            namespace: self.session.namespace.clone(),
            name: self.pod.to_owned(),
            container: self.container.to_owned(),
            size: keyboard::size(),
            after: seen.or(self.is_first.then_some(0)),
            signal: 0,
            screen: std::io::stdout().is_terminal(),
            end_when_lost: self.on_disconnect == OnDisconnect::Kill,
        }
    }

    /// Over one connection. Counts what has been `seen` of the output.
    async fn converse(
        &self,
        program: &mut Attached,
        keyboard: &mut Option<Keyboard>,
        seen: &mut Option<u64>,
    ) -> Result<Outcome, Error> {
        let begun = match program.next().await? {
            Answer::Begun(begun) => begun,
            Answer::End(end) => return Ok(Outcome::Ended(end)),
            Answer::Output(_) | Answer::ErrorOutput(_) => v1::AttachBegun::default(),
        };
        terminal::print_bytes(&begun.screen);
        if let Some(missing) = seen
            .and_then(|seen| begun.offset.checked_sub(seen))
            .filter(|missing| *missing > 0 && begun.screen.is_empty())
        {
            terminal::note(&format!(
                "\r\n{missing} bytes of output came meanwhile: bossctl logs {} has them\r",
                self.pod
            ));
        }
        *seen = Some(begun.offset);
        let keyboard = keyboard.get_or_insert_with(|| {
            let stdin = self.stdin && begun.input;
            let raw = stdin && begun.terminal && keyboard::is_terminal();
            // Keys do it where there are some; and a window that closes must not take the program with it.
            let passes_signals = self.passes_signals && !raw;
            Keyboard::open(Options {
                stdin,
                raw,
                detach_keys: self.detach_keys.clone(),
                signals: if passes_signals { &SIGNALS } else { &INTERRUPT },
                interrupts_max: if passes_signals { INTERRUPTS_MAX } else { 1 },
            })
        });
        let input = program.input();
        tokio::select! {
            end = print_output(program, seen) => end,
            left = keyboard.pass_on(input.clone()) => {
                if self.on_disconnect == OnDisconnect::Kill {
                    let released = async {
                        input.detach().await;
                        print_output(program, seen).await
                    };
                    let _ = tokio::time::timeout(RELEASE_MAX, released).await;
                }
                Ok(Outcome::Left(left))
            }
        }
    }
}

async fn print_output(program: &mut Attached, seen: &mut Option<u64>) -> Result<Outcome, Error> {
    let mut count = |bytes: usize| *seen.get_or_insert(0) += bytes as u64;
    loop {
        match program.next().await? {
            Answer::Output(bytes) => {
                count(bytes.len());
                if !terminal::is_read(&bytes) {
                    return Ok(Outcome::Unread);
                }
            }
            Answer::ErrorOutput(bytes) => {
                count(bytes.len());
                terminal::note_bytes(&bytes);
            }
            Answer::End(end) => return Ok(Outcome::Ended(end)),
            Answer::Begun(_) => {}
        }
    }
}
