//! `bossctl exec`: runs a program in a pod's sandbox, optionally with a terminal. A program with a
//! terminal has a session, so bossctl can reattach after a lost connection and restore the current
//! screen.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Sandbox,
    sandbox::{Command, Error, Process, Terminal, TerminalSession},
};
use bossctl_args::{self as args, DetachKeys, OnDisconnect};
use bossctl_runtime::{Exit, Failure, Session, target, terminal};

use super::{
    attach::{Outcome, print_output},
    keyboard::{self, Keyboard, Options},
    lifetime,
    reconnect::Reconnector,
    signals::{self, Signals},
    variables,
};

/// The signal for a program whose standard output has been closed.
const SIGPIPE: u32 = 13;
/// The exit code of a program whose container stops (SIGHUP).
const EXIT_SIGHUP: u8 = 129;
/// The exit code if the program ignores SIGHUP and is killed (SIGKILL).
const EXIT_SIGKILL: u8 = 137;
/// How long to wait for the node to complete a detach or hangup request.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(args: args::Exec, session: &Session) -> Result<Exit, Failure> {
    let pod = target::running_pod(&args.pod, session).await?;
    let action =
        format!("cannot run {} in pods/{pod}", args.command.first().map_or("", |program| program));
    let tty = args.tty && !args.detach;
    if tty && args.stdin && !keyboard::is_terminal() {
        return Err(Failure::new(Exit::BadInput, &action, "standard input is not a terminal")
            .with_hint("omit --tty"));
    }
    // A TTY does not imply an interactive user: scripts request one to get coloured output.
    let is_interactive = tty && keyboard::is_terminal();
    let has_session = tty && args.on_disconnect != OnDisconnect::Kill;
    let from_files = variables::read_files(&args.env_file)?;
    let env = variables::merge(&from_files, &args.env, &variables::from_process)?;
    let stdin = (args.stdin && !args.detach) || is_interactive;
    let exec = RemoteProgram {
        sandbox: session.sandbox(&pod).container(args.container).with_stdin(stdin),
        action,
        command: Command {
            args: args.command,
            env,
            working_dir: args.workdir.unwrap_or_default(),
            user: args.user.unwrap_or_default(),
            terminal: None,
            background: args.detach,
        },
        tty,
        session: has_session.then(new_session_name),
        on_disconnect: args.on_disconnect,
        stdin,
        detach_keys: args.detach_keys,
    };
    exec.run().await
}

/// Reattaches to a program after a detach or a lost connection.
pub(super) async fn reattach(
    args: args::Attach,
    name: String,
    session: &Session,
) -> Result<Exit, Failure> {
    if !keyboard::is_terminal() {
        let location = args::ContainerRef { pod: args.pod, container: args.container };
        let process = args::CommandRef { location, id: name };
        let keys = (!args.no_stdin).then_some(args.detach_keys);
        return super::command::attach(&process, 0, keys, session).await;
    }
    let pod = target::pod(&args.pod)?;
    let action = format!("cannot attach to session {name} of pods/{pod}");
    let exec = RemoteProgram {
        sandbox: session.sandbox(&pod).container(args.container),
        action,
        command: Command::default(),
        tty: true,
        session: Some(name),
        on_disconnect: args.on_disconnect,
        stdin: !args.no_stdin,
        detach_keys: args.detach_keys,
    };
    exec.run().await
}

/// Generates a session name that is long enough to be unique within a pod.
fn new_session_name() -> String {
    format!("{:08x}", SystemClock.random_u64() >> 32)
}

/// A remote program, followed across reconnections.
struct RemoteProgram {
    sandbox: Sandbox,
    action: String,
    /// The command without its terminal settings, which are rebuilt for each connection.
    command: Command,
    tty: bool,
    /// The name of its terminal session.
    session: Option<String>,
    on_disconnect: OnDisconnect,
    stdin: bool,
    detach_keys: DetachKeys,
}

impl RemoteProgram {
    async fn run(self) -> Result<Exit, Failure> {
        // Listen before starting the program, so that an early signal does not leave a session
        // behind.
        let mut signals = Signals::listen(signals::TERMINATING);
        if self.session.is_some() {
            return self.follow(Some(signals)).await;
        }
        // Without a session, the program terminates when the connection closes.
        tokio::select! {
            exit = Box::pin(self.follow(None)) => exit,
            number = signals.termination() => Ok(signals::exit_status(number)),
        }
    }

    async fn follow(&self, mut termination_signals: Option<Signals>) -> Result<Exit, Failure> {
        let failed = |error: &Error| Failure::from_sandbox(self.action.clone(), error);
        let mut keyboard = None;
        let mut reconnector = Reconnector::new(self.on_disconnect);
        let mut offset = None;
        let outcome = loop {
            let previous_offset = offset;
            let opened = self.sandbox.spawn(self.command(offset));
            let error = match terminal::with_spinner("querying", opened).await {
                Ok(program) => {
                    let streaming = self.stream_connection(
                        program,
                        &mut keyboard,
                        &mut termination_signals,
                        &mut offset,
                    );
                    match streaming.await {
                        Ok(outcome) => break outcome,
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if offset != previous_offset {
                reconnector.reset();
            }
            // Without a session, there is nothing to reattach to.
            let (Some(_), Some(termination_signals)) = (offset, &mut termination_signals) else {
                return Err(failed(&self.sandbox.explain(error).await));
            };
            tokio::select! {
                has_detached = reconnector.wait_before_retry(error, true, keyboard.as_mut()) => {
                    if has_detached.map_err(|error| failed(&error))? {
                        break Outcome::Detached;
                    }
                }
                number = termination_signals.termination() => break Outcome::Signalled(number),
            }
        };
        drop(keyboard);
        if matches!(&outcome, Outcome::Exited(status) if matches!(status.code(), Some(EXIT_SIGHUP | EXIT_SIGKILL)))
        {
            lifetime::explain_interruption(&self.sandbox).await;
        }
        Ok(self.exit(&outcome, offset.is_some()))
    }

    fn command(&self, after: Option<u64>) -> Command {
        let keep = self.on_disconnect.reconnect_timeout();
        let terminal = self.tty.then(|| Terminal {
            size: keyboard::size(),
            term: std::env::var("TERM").unwrap_or_default(),
            session: self.session.clone().map(|name| TerminalSession { name, keep, after }),
        });
        Command { terminal, ..self.command.clone() }
    }

    /// Streams input and output over one connection. For a program with a session, `offset` tracks
    /// the output offset received so far.
    async fn stream_connection(
        &self,
        mut program: Process,
        keyboard: &mut Option<Keyboard>,
        termination_signals: &mut Option<Signals>,
        offset: &mut Option<u64>,
    ) -> Result<Outcome, Error> {
        if let Some(started) = program.attach_info().await? {
            terminal::print_bytes(&started.screen);
            let missed = started.offset.saturating_sub(offset.unwrap_or(0));
            if missed > 0 && started.screen.is_empty() {
                terminal::note(&format!("\r\n{missed} bytes of output were missed\r"));
            }
            *offset = Some(started.offset);
        }
        let keyboard = keyboard.get_or_insert_with(|| {
            Keyboard::open(Options {
                stdin: self.stdin,
                raw: self.tty,
                detach_keys: self.detach_keys.clone(),
            })
        });
        let input = program.input();
        let terminated = async {
            match termination_signals {
                Some(termination_signals) => termination_signals.termination().await,
                None => std::future::pending().await,
            }
        };
        let outcome = tokio::select! {
            status = print_output(&mut program, offset) => match status? {
                exited @ Outcome::Exited(_) => return Ok(exited),
                closed => closed,
            },
            () = keyboard.forward(input.clone()) => Outcome::Detached,
            number = terminated => Outcome::Signalled(number),
        };
        let release = async {
            match outcome {
                Outcome::Detached => input.detach().await,
                _ => input.hang_up().await,
            }
            print_output(&mut program, offset).await
        };
        // An older node supports neither detach nor hangup, and terminates the program when the
        // client disconnects.
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, release).await;
        Ok(outcome)
    }

    fn exit(&self, outcome: &Outcome, has_session: bool) -> Exit {
        match outcome {
            Outcome::Exited(status) => Exit::Program(status.code().unwrap_or(u8::MAX)),
            Outcome::Signalled(number) => signals::exit_status(*number),
            Outcome::StdoutClosed => signals::exit_status(SIGPIPE),
            Outcome::Detached => {
                if let Some(session) = self.session.as_ref().filter(|_| has_session) {
                    let name = &self.sandbox.key().name;
                    terminal::note(&format!(
                        "\nthe program is still running; reattach with: bossctl attach {name} --session {session}"
                    ));
                }
                Exit::Ok
            }
        }
    }
}
