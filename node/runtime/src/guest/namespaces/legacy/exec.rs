//! Runs one command: the agent creates its pipes or terminal, and the monitor starts it with them.

use std::{
    os::fd::{AsFd, OwnedFd},
    pin::pin,
    time::Duration,
};

use boss_sandbox::control::{
    Feature, Request,
    legacy::{Pipes, Stdin},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use tokio::{io::AsyncReadExt, net::unix::pipe, sync::mpsc};
use tokio_util::sync::CancellationToken;

use super::{Monitor, program, wait};
use crate::guest::{Error, Input, Io, Outcome, Output, Spec};

/// The time to wait for remaining output after the command exits. Its children may keep the pipes
/// open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The capacity of a pipe.
const READ_BYTES: usize = 64 * 1024;

pub(super) async fn run(
    monitor: &Monitor,
    spec: &Spec,
    background: bool,
    io: Io<'_>,
) -> Result<Outcome, Error> {
    let mut connection = monitor.connect().await?;
    let (agent_ends, command_ends) = Pipes::new(spec.terminal.map(Into::into))?;
    let request = Request::run(program(spec, background));
    let descriptors: Vec<_> = command_ends.iter().map(OwnedFd::as_fd).collect();
    connection.send_with(&request, &descriptors).await?;
    drop(command_ends);
    if matches!(request, Request::RunWithOptions(_)) {
        monitor.require(&mut connection, Feature::ExecOptions).await?;
    }

    let drain_expired = CancellationToken::new();
    let Pipes { input: stdin, output: stdout, error_output: stderr } = agent_ends;
    let stdout = forward(Some(stdout), &io.output, &drain_expired, Output::Stdout);
    let stderr = forward(stderr, &io.output, &drain_expired, Output::Stderr);
    let mut output_task = pin!(async { tokio::join!(stdout, stderr) });
    let mut input_task = pin!(forward_input(stdin, io.input));
    let mut is_output_done = false;
    let mut is_input_done = false;
    let outcome = loop {
        tokio::select! {
            outcome = wait(&mut connection) => break outcome?,
            _ = &mut output_task, if !is_output_done => is_output_done = true,
            detached = &mut input_task, if !is_input_done => {
                is_input_done = true;
                if let Some(stdin) = detached {
                    // This connection's greeting has already been consumed, so check on a new one.
                    monitor.require(&mut monitor.connect().await?, Feature::Detach).await?;
                    let terminal: Vec<_> = stdin.terminal().into_iter().collect();
                    connection.send_with(&Request::Release, &terminal).await?;
                    return Ok(Outcome::Detached);
                }
            }
        }
    };
    if !is_output_done && tokio::time::timeout(DRAIN_TIMEOUT, &mut output_task).await.is_err() {
        drain_expired.cancel();
        output_task.await;
    }
    Ok(outcome)
}

/// Writes the caller's input until it ends. Returns the terminal if the caller detaches.
async fn forward_input(stdin: Stdin, mut input: BoxStream<'_, Input>) -> Option<Stdin> {
    let mut stdin = Some(stdin);
    while let Some(next) = input.next().await {
        match next {
            Input::Data(bytes) => {
                if let Some(pipe_writer) = &mut stdin
                    && pipe_writer.write_all(&bytes).await.is_err()
                {
                    // A command that does not read its input may still write.
                    stdin = None;
                }
            }
            Input::End => {
                if let Some(pipe_writer) = stdin.take() {
                    stdin = pipe_writer.finish().await;
                }
            }
            Input::Resize(size) => stdin.iter().for_each(|pipe_writer| pipe_writer.resize(size)),
            Input::Detach => return stdin.filter(|pipe_writer| pipe_writer.terminal().is_some()),
        }
    }
    None
}

/// Forwards a pipe until it is closed. After the drain timeout, forwards only the data that is
/// already buffered.
async fn forward(
    source: Option<pipe::Receiver>,
    sender: &mpsc::Sender<Output>,
    drain_expired: &CancellationToken,
    wrap: fn(Bytes) -> Output,
) {
    let Some(mut pipe_reader) = source else { return };
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let length = tokio::select! {
            biased;
            length = pipe_reader.read(&mut buffer) => length.unwrap_or(0),
            () = drain_expired.cancelled() => 0,
        };
        if length == 0 {
            return;
        }
        // A caller that has stopped reading may still want the exit status.
        let _ = sender.send(wrap(Bytes::copy_from_slice(&buffer[..length]))).await;
    }
}
