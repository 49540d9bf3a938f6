//! Serves an [`Open`] with the requests of a monitor of release 0.3.0 or earlier, which has a
//! separate request for each use of a process.

mod attach;
mod exec;
mod session;

use std::{
    io,
    os::{fd::AsFd, unix::net::UnixStream as StdUnixStream},
};

use boss_sandbox::{
    commands,
    control::{
        self, Connection, Feature, Report, Request,
        legacy::{Options, Program, StartCommand},
    },
    files::ExitKind,
};
use futures_util::stream::BoxStream;
use tokio::net::{
    UnixStream,
    unix::{OwnedReadHalf, OwnedWriteHalf},
};

use super::{
    monitor::{self, Monitor},
    process::{Sink, write_frame},
    stored::{self, StoredCommand},
};
use crate::guest::{Error, Input, Io, Open, Outcome, Spec, Start};

pub(super) async fn open(
    monitor: &Monitor,
    open: &Open,
    input: BoxStream<'_, Input>,
    sink: &mut Sink,
) -> Result<Outcome, Error> {
    match &open.start {
        _ if open.is_main() && open.is_starter => attach::run(monitor, open, input, sink).await,
        _ if open.screen => session::run(monitor, open, input, sink).await,
        Some(start) if !start.keep_output => {
            let io = Io { input, output: sink.output.clone() };
            exec::run(monitor, &start.spec, open.detach, io).await
        }
        // Such a monitor takes no streamed input for a command, so the input must be empty.
        _ if open.is_main() || input.size_hint().1 != Some(0) => {
            Err(Error::Unsupported(Feature::Processes))
        }
        _ => command(monitor, open, sink).await,
    }
}

/// Starts or follows a command. The monitor only reports when its files grow.
async fn command(monitor: &Monitor, open: &Open, sink: &mut Sink) -> Result<Outcome, Error> {
    let mut connection = match open.start.clone() {
        Some(Start { spec, base_env, retry_age_ms, .. }) => {
            let start = StartCommand {
                id: open.id.clone(),
                spec,
                base_env,
                follow: !open.detach,
                retry_age_ms,
            };
            monitor
                .call(&Request::Command(commands::Request::Start(start)), &[], Feature::Commands)
                .await?
        }
        None => monitor.connect().await?,
    };
    let mut stored =
        StoredCommand::open(monitor, open).ok_or_else(|| stored::not_found(&open.id))?;
    stored.attach(sink).await?;
    let mut offset = sink.offset.unwrap_or(0);
    while sink.outcome.is_none() {
        let wait = commands::Request::Wait { id: open.id.clone(), offset };
        let _ = connection.send(&Request::Command(wait)).await;
        let Ok(length @ 1..) = monitor::response(&mut connection).await else { break };
        // The length exceeds what is on disk if the disk was full.
        offset = if stored.forward_output(sink).await? { sink.offset.unwrap_or(0) } else { length };
    }
    stored.forward(sink).await
}

fn program(spec: &Spec, background: bool) -> Program {
    let Spec { args, env, working_dir, user, terminal, .. } = spec.clone();
    let pairs = env.iter().filter_map(|variable| variable.split_once('='));
    let mut env = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).peekable();
    // Monitors before 0.2.0 support no other variable.
    let term =
        env.next_if(|(name, value)| terminal.is_some() && name == "TERM" && !value.is_empty());
    let mut args = args.into_iter();
    Program {
        program: args.next().unwrap_or_default(),
        args: args.collect(),
        terminal: terminal.is_some(),
        terminal_type: term.map(|(_, value)| value).unwrap_or_default(),
        options: Options { env: env.collect(), working_dir, user, background },
    }
}

/// Waits for the command that was started over this connection to exit.
async fn wait(connection: &mut Connection) -> Result<Outcome, Error> {
    loop {
        match connection.next().await? {
            Some(Report::Ran(ExitKind::NotStarted { message, .. }))
                if message == control::SANDBOX_STOPPING =>
            {
                return Err(Error::Ended);
            }
            Some(Report::Ran(kind)) => return Ok(kind.into()),
            Some(Report::Ended(_)) | None => return Err(Error::Ended),
            Some(Report::Starting | Report::Running(_) | Report::LogGrew | Report::Command(_)) => {}
        }
    }
}

/// Sends a request with a new socket, over which the monitor then exchanges attach frames.
async fn send_with_socket(
    connection: &mut Connection,
    request: &Request,
) -> io::Result<(OwnedReadHalf, OwnedWriteHalf)> {
    let (agent_end, monitor_end) = StdUnixStream::pair()?;
    connection.send_with(request, &[monitor_end.as_fd()]).await?;
    agent_end.set_nonblocking(true)?;
    Ok(UnixStream::from_std(agent_end)?.into_split())
}

#[cfg(test)]
mod tests;
