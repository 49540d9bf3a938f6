//! `bossctl command`: starts, lists, follows and signals commands that outlive bossctl.

use boss_client::{
    Sandbox,
    sandbox::{
        Command, CommandEvent, CommandHandle, CommandOptions, CommandStream, Error, Terminal,
    },
};
use boss_proto::v1::{self, command::State};
use bossctl_args::{
    CommandRef, Commands, ContainerRef, DetachKeys, ListCommands, ReportFormat, RunCommand,
};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, clean},
    target, terminal,
};
use tokio::sync::mpsc;

use super::{
    keyboard::{self, Keyboard, Options},
    kill, lifetime,
    signals::{self, Signals},
    variables,
};

const HEADERS: [&str; 7] = ["ID", "STATE", "EXIT", "PID", "OUTPUT", "AGE", "COMMAND"];
/// The maximum width of the `COMMAND` column.
const COMMAND_CHARS_MAX: usize = 60;
/// The exit code for a command that timed out, as in timeout(1).
const TIMED_OUT: u8 = 124;
/// The exit code for a failure that the program did not cause, as in `docker run`.
const NO_EXIT_CODE: u8 = 125;
/// `SIGPIPE`: the reader of standard output has closed it.
const SIGPIPE: u32 = 13;

pub(super) async fn run(args: Commands, session: &Session) -> Result<Exit, Failure> {
    match args {
        Commands::Run(args) => start(*args, session).await,
        Commands::Ls(args) => list(&args, session).await,
        Commands::Follow(args) => {
            attach(&args.command, args.offset, args.stdin.then_some(args.detach_keys), session)
                .await
        }
        Commands::Wait(command) => {
            let (handle, to_failure) = find("wait for", &command, session)?;
            let record = handle.wait().await.map_err(to_failure)?;
            Ok(explain_exit(&record, &sandbox(&command.location, session)?).await)
        }
        Commands::Input { command, close } => {
            let (handle, to_failure) = find("send input to", &command, session)?;
            send_input(&handle, close).await.map(|()| Exit::Ok).map_err(to_failure)
        }
        Commands::Kill { command, signal } => {
            let (handle, to_failure) = find("signal", &command, session)?;
            handle.signal(kill::parse_signal(&signal)?).await.map(|()| Exit::Ok).map_err(to_failure)
        }
    }
}

/// Follows any process from an offset. With `keys`, standard input is forwarded.
pub(super) async fn attach(
    command: &CommandRef,
    offset: u64,
    keys: Option<DetachKeys>,
    session: &Session,
) -> Result<Exit, Failure> {
    let (handle, to_failure) = find("follow", command, session)?;
    let mut signals = Signals::listen(signals::TERMINATING);
    let stream = tokio::select! {
        stream = terminal::with_spinner("querying", handle.follow(offset)) => stream,
        number = signals.termination() => return Ok(signals::exit_status(number)),
    };
    let pod = sandbox(&command.location, session)?;
    follow(stream.map_err(&to_failure)?, &pod, keys, signals).await.map_err(to_failure)
}

fn sandbox(location: &ContainerRef, session: &Session) -> Result<Sandbox, Failure> {
    Ok(session.sandbox(&target::pod(&location.pod)?).container(&location.container))
}

/// Returns the command's handle, and a function that converts its errors to failures.
fn find(
    verb: &str,
    command: &CommandRef,
    session: &Session,
) -> Result<(CommandHandle, impl Fn(Error) -> Failure + use<>), Failure> {
    let sandbox = sandbox(&command.location, session)?;
    let action = format!("cannot {verb} command {} of {}", command.id, sandbox.key());
    Ok((sandbox.command(&command.id), move |error: Error| Failure::from_sandbox(&action, &error)))
}

async fn start(args: RunCommand, session: &Session) -> Result<Exit, Failure> {
    let sandbox = sandbox(&args.location, session)?;
    let action = format!(
        "cannot run {} in {}",
        args.command.first().map_or("", |program| program),
        sandbox.key()
    );
    let failed = |error: Error| Failure::from_sandbox(&action, &error);
    let from_files = variables::read_files(&args.env_file)?;
    let term = std::env::var("TERM").unwrap_or_default();
    let command = Command {
        args: args.command,
        env: variables::merge(&from_files, &args.env, &variables::from_process)?,
        working_dir: args.workdir.unwrap_or_default(),
        user: args.user.unwrap_or_default(),
        terminal: args.tty.then(|| Terminal { size: keyboard::size(), term, session: None }),
        background: args.detach,
    };
    let options = CommandOptions {
        id: args.id.unwrap_or_default(),
        stdin: args.stdin,
        timeout: args.time_limit,
        labels: args.label.into_iter().collect(),
        allow_idle: false,
    };
    let starting = terminal::with_spinner("querying", sandbox.start_command(command, options));
    if args.detach {
        let stream = starting.await.map_err(failed)?;
        terminal::print(&format!("{}\n", stream.handle().id()));
        let has_failed = stream.record().state() == State::NotStarted;
        return Ok(if has_failed { exit_for_record(stream.record()) } else { Exit::Ok });
    }
    let mut signals = Signals::listen(signals::TERMINATING);
    let stream = tokio::select! {
        stream = starting => stream.map_err(failed)?,
        number = signals.termination() => return Ok(signals::exit_status(number)),
    };
    let keys = args.stdin.then_some(args.detach_keys);
    follow(stream, &sandbox, keys, signals).await.map_err(failed)
}

/// Streams a command's output until it exits or the user detaches. With `detach_keys`, standard
/// input is forwarded.
async fn follow(
    mut stream: CommandStream,
    sandbox: &Sandbox,
    detach_keys: Option<DetachKeys>,
    mut signals: Signals,
) -> Result<Exit, Error> {
    let handle = stream.handle().clone();
    let has_terminal = stream.record().spec.as_ref().is_some_and(|spec| spec.terminal.is_some());
    let raw = has_terminal && keyboard::is_terminal();
    let mut keyboard =
        detach_keys.map(|detach_keys| Keyboard::open(Options { stdin: true, raw, detach_keys }));
    let forward_input = async {
        let Some(keyboard) = &mut keyboard else { return std::future::pending().await };
        if let Some(size) = keyboard::size().filter(|_| raw) {
            // The command may already have finished.
            let _ = handle.resize(size).await;
        }
        keyboard.forward(handle.clone()).await;
    };
    let outcome = tokio::select! {
        record = print_output(&mut stream) => record?.ok_or(signals::exit_status(SIGPIPE)),
        () = Box::pin(forward_input) => Err(Exit::Ok),
        number = signals.termination() => Err(signals::exit_status(number)),
    };
    drop(keyboard);
    Ok(match outcome {
        Ok(record) => explain_exit(&record, sandbox).await,
        Err(exit_code) => {
            let pod = &sandbox.key().name;
            terminal::note(&format!(
                "\nthe command is still running; follow it with: bossctl command follow {pod} {}",
                handle.id()
            ));
            exit_code
        }
    })
}

/// Prints the output and returns the final record, or `None` if standard output was closed, for
/// example by `head`.
async fn print_output(stream: &mut CommandStream) -> Result<Option<Box<v1::Command>>, Error> {
    loop {
        // Output can arrive faster than it is printed, and keys and signals must not be starved.
        tokio::task::yield_now().await;
        match stream.next().await? {
            CommandEvent::Stdout(bytes) => {
                if !terminal::try_print(&bytes) {
                    return Ok(None);
                }
            }
            CommandEvent::Stderr(bytes) => terminal::note_bytes(&bytes),
            CommandEvent::Skipped(bytes) => {
                terminal::note(&format!(
                    "warning: {bytes} bytes of output are no longer available"
                ));
            }
            CommandEvent::Finished(record) => return Ok(Some(record)),
        }
    }
}

/// Like [`exit_for_record`], but also reports why the container of an interrupted command stopped.
async fn explain_exit(record: &v1::Command, sandbox: &Sandbox) -> Exit {
    let code = exit_for_record(record);
    if record.state() == State::Interrupted {
        lifetime::explain_interruption(sandbox).await;
    }
    code
}

/// Maps the command's state to an exit code, and prints the reason unless the command exited by
/// itself.
fn exit_for_record(record: &v1::Command) -> Exit {
    if record.state() != State::Exited {
        terminal::note(&format!(
            "error: command {}: {}",
            clean(&record.id),
            clean(&record.message)
        ));
    }
    let code = record.exit_code.and_then(|code| u8::try_from(code).ok());
    Exit::Program(match record.state() {
        State::TimedOut => TIMED_OUT,
        State::Exited | State::OutOfMemory | State::NotStarted => code.unwrap_or(NO_EXIT_CODE),
        State::Interrupted | State::Running | State::Unspecified => NO_EXIT_CODE,
    })
}

async fn send_input(handle: &CommandHandle, close: bool) -> Result<(), Error> {
    let (sender, mut input) = mpsc::channel(1);
    // Use a dedicated thread, because it may still be blocked in a read when the process exits.
    std::thread::spawn(move || keyboard::read_input(&sender));
    while let Some(bytes) = input.recv().await {
        handle.write(bytes).await?;
    }
    if close { handle.close_input().await } else { Ok(()) }
}

async fn list(args: &ListCommands, session: &Session) -> Result<Exit, Failure> {
    let sandbox = sandbox(&args.location, session)?;
    let records = match &args.id {
        Some(id) => sandbox.command(id).get().await.map(|record| vec![record]),
        None if args.all => sandbox.processes().await,
        None => sandbox.commands().await,
    };
    let action = format!("cannot list the commands of {}", sandbox.key());
    let records = records.map_err(|error| Failure::from_sandbox(action, &error))?;
    match args.output {
        ReportFormat::Table if records.is_empty() => terminal::note("no commands"),
        ReportFormat::Table => {
            let rows: Vec<_> = records.iter().map(|record| row(record, session.now())).collect();
            terminal::print(&output::plain(&HEADERS, &rows));
        }
        ReportFormat::Json => {
            terminal::print(&format!("{:#}\n", serde_json::json!({ "items": records })))
        }
    }
    Ok(Exit::Ok)
}

fn row(record: &v1::Command, now: u64) -> Vec<String> {
    let line = record.spec.as_ref().map(|spec| spec.args.join(" ")).unwrap_or_default();
    let or_dash =
        |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    vec![
        clean(&record.id),
        format!("{:?}", record.state()),
        or_dash(record.exit_code.map(i64::from)),
        or_dash(Some(i64::from(record.pid)).filter(|pid| *pid > 0)),
        record.output_bytes.to_string(),
        output::age(record.started_at.map(|time| time.seconds), now),
        clean(&line.chars().take(COMMAND_CHARS_MAX).collect::<String>()),
    ]
}
