//! Serves a session channel: a shell, a command or SFTP.

use std::sync::Arc;

use boss_client::{
    Sandbox,
    sandbox::{Command, Event, Input, Terminal},
};
use boss_proto::v1::TerminalSize;
use russh::{Channel, ChannelMsg, ChannelReadHalf, ChannelWriteHalf, server::Msg};

use crate::{Error, account::Account, end_of_write::EndOfWrite};

/// The only subsystem.
pub(crate) const SFTP: &str = "sftp";
/// The type of extended data for standard error.
const STDERR: u32 = 1;
/// The exit code that `ssh` uses for its own failures.
const EXIT_FAILED: u8 = 255;
/// The exit code that shells report for SIGPIPE.
const EXIT_BROKEN_PIPE: u8 = 141;

type Output = ChannelWriteHalf<Msg>;

pub(crate) async fn serve(
    sandbox: Sandbox,
    account: Account,
    channel: Channel<Msg>,
    end_of_write: Arc<EndOfWrite>,
) {
    let (mut messages, output) = channel.split();
    let code = match run(&sandbox, &account, &mut messages, &output, &end_of_write).await {
        Ok(code) => code,
        Err(error) => report(&output, &error.to_string()).await,
    };
    // These fail only if the client has disconnected.
    let _ = output.exit_status(code.into()).await;
    let _ = output.eof().await;
    let _ = output.close().await;
}

/// Shows an error to the user, and returns the exit code.
async fn report(output: &Output, error: &str) -> u8 {
    let error = error.replace(char::is_control, " ");
    let _ = output.extended_data_bytes(STDERR, format!("error: {error}\r\n")).await;
    EXIT_FAILED
}

/// Collects the session's settings, runs its program and returns the exit code.
async fn run(
    sandbox: &Sandbox,
    account: &Account,
    messages: &mut ChannelReadHalf,
    output: &Output,
    end_of_write: &EndOfWrite,
) -> Result<u8, Error> {
    let mut command = account.shell();
    loop {
        match messages.wait().await.ok_or(russh::Error::Disconnect)? {
            ChannelMsg::RequestPty { term, col_width: columns, row_height: rows, .. } => {
                let size = (rows > 0 && columns > 0).then_some(TerminalSize { rows, columns });
                command.terminal = Some(Terminal { size, term, session: None });
            }
            ChannelMsg::SetEnv { variable_name, variable_value, .. } => {
                command.env.push((variable_name, variable_value));
            }
            ChannelMsg::RequestShell { .. } => break,
            ChannelMsg::Exec { command: line, .. } => {
                let Ok(line) = String::from_utf8(line) else {
                    return Ok(report(output, "the command must be valid UTF-8").await);
                };
                command.args.extend(["-c".to_owned(), line]);
                break;
            }
            ChannelMsg::RequestSubsystem { name, .. } if name == SFTP => {
                return run_sftp(sandbox, account, messages, output).await;
            }
            _ => {}
        }
    }
    let agent_socket = account.agent_socket.get().cloned();
    command.env.extend(agent_socket.map(|path| ("SSH_AUTH_SOCK".to_owned(), path)));
    run_command(sandbox, command, messages, output, end_of_write).await
}

async fn run_command(
    sandbox: &Sandbox,
    command: Command,
    messages: &mut ChannelReadHalf,
    output: &Output,
    end_of_write: &EndOfWrite,
) -> Result<u8, Error> {
    let has_terminal = command.terminal.is_some();
    let mut process = sandbox.spawn(command).await?;
    let input = process.input();
    let send_output = async {
        loop {
            match process.next().await? {
                // Exec cannot close a single stream. Dropping the process hangs up on it.
                Event::Stdout(_) if end_of_write.is_output_closed() => return Ok(EXIT_BROKEN_PIPE),
                Event::Stdout(bytes) => output.data_bytes(bytes).await?,
                Event::Stderr(bytes) => output.extended_data_bytes(STDERR, bytes).await?,
                Event::Exited(status) => {
                    return Ok::<_, Error>(status.code().unwrap_or(EXIT_FAILED));
                }
            }
        }
    };
    tokio::select! {
        code = send_output => code,
        () = send_input(messages, &input, has_terminal) => Ok(EXIT_FAILED),
    }
}

/// Returns when the channel is closed.
async fn send_input(messages: &mut ChannelReadHalf, input: &Input, has_terminal: bool) {
    while let Some(message) = messages.wait().await {
        match message {
            ChannelMsg::Data { data } => _ = input.write(data).await,
            ChannelMsg::Eof if !has_terminal => input.close().await,
            ChannelMsg::WindowChange { col_width, row_height, .. } if has_terminal => {
                input.resize(row_height, col_width).await;
            }
            _ => {}
        }
    }
}

async fn run_sftp(
    sandbox: &Sandbox,
    account: &Account,
    messages: &mut ChannelReadHalf,
    output: &Output,
) -> Result<u8, Error> {
    let directory = if account.home.is_empty() { "." } else { account.home.as_str() };
    let (requests, mut responses) = sandbox.files().user(&account.user).sftp(directory).await?;
    let send_requests = async {
        while let Some(message) = messages.wait().await {
            match message {
                ChannelMsg::Data { data } => requests.write(data).await,
                ChannelMsg::Eof => requests.close().await,
                _ => {}
            }
        }
    };
    let send_responses = async {
        while let Some(bytes) = responses.next().await? {
            output.data_bytes(bytes).await?;
        }
        Ok::<_, Error>(0)
    };
    tokio::select! {
        code = send_responses => code,
        () = send_requests => Ok(EXIT_FAILED),
    }
}
