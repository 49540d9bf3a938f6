//! exec and attach over Kubernetes' channel protocols, in which the first byte of each message
//! identifies its stream.

use axum::body::Body;
use boss_client::{
    Sandbox,
    sandbox::{self, AttachOptions, Command, Event, ExitStatus, Input, Process, Terminal},
};
use bytes::Bytes;
use http::Response;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{
    StreamRequest, to_status,
    websocket::{Handshake, Outgoing, Socket, channel_message},
};
use crate::kubernetes::{route::PodStream, status::Status};

/// Like [`V4`], but the client can close standard input.
const V5: &str = "v5.channel.k8s.io";
pub(super) const V4: &str = "v4.channel.k8s.io";

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
/// The channel that reports the process's exit, as a `Status`.
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
/// The close signal, followed by the channel to close.
const CLOSE: u8 = 255;

/// A valid request for exec or attach.
pub(super) struct Upgrade {
    handshake: Handshake,
    streams: RequestedStreams,
    /// The command to execute, or `None` to attach.
    command: Option<Command>,
}

/// The streams that a client has requested.
#[derive(Debug, Clone, Copy)]
struct RequestedStreams {
    stdin: bool,
    stdout: bool,
    stderr: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Size {
    #[serde(alias = "width")]
    width: u16,
    #[serde(alias = "height")]
    height: u16,
}

impl Upgrade {
    pub(super) fn parse(call: &StreamRequest<'_>) -> Result<Self, Status> {
        let flag = |name| call.params.flag(name);
        let streams = RequestedStreams {
            stdin: flag("stdin"),
            stdout: flag("stdout"),
            stderr: flag("stderr"),
        };
        if !(streams.stdin || streams.stdout || streams.stderr) {
            return Err(Status::bad_request(
                "you must specify at least 1 of stdin, stdout, stderr",
            ));
        }
        let command = matches!(call.stream, PodStream::Exec).then(|| Command {
            terminal: flag("tty").then(Terminal::default),
            ..Command::new(call.params.all("command"))
        });
        if command.as_ref().is_some_and(|command| command.args.is_empty()) {
            return Err(Status::bad_request("you must specify at least 1 command"));
        }
        Ok(Self { handshake: Handshake::from_request(call.parts, &[V5, V4])?, streams, command })
    }
}

pub(super) async fn serve(
    call: &StreamRequest<'_>,
    sandbox: &Sandbox,
    Upgrade { handshake, streams, command }: Upgrade,
) -> Result<Response<Body>, Status> {
    let is_exec = command.is_some();
    let process = match command {
        Some(command) => sandbox.spawn(command).await,
        None => sandbox.attach(AttachOptions::default()).await,
    };
    // Errors on the node are reported on the status channel, where kubectl shows them.
    if let Err(error) = &process
        && !matches!(error.api(), Some(boss_client::Error::Unavailable(_)))
    {
        return Err(to_status(error, &call.pod));
    }
    handshake.accept(call.tasks, move |Socket { incoming, outgoing }| async move {
        // Clients take the first message as the sign that the streams are open.
        let first =
            [(streams.stdout, STDOUT), (streams.stderr, STDERR)].into_iter().find(|entry| entry.0);
        outgoing.send(channel_message(first.map_or(STATUS, |entry| entry.1), &[])).await;
        let ended = async {
            let process = process?;
            if is_exec && !streams.stdin {
                process.input().close().await;
            }
            let input = forward_input(incoming, process.input(), streams.stdin);
            tokio::select! {
                ended = forward_output(process, &outgoing, streams) => ended,
                never = input => match never {},
            }
        };
        let status = match ended.await {
            // As in Kubernetes, the main process's exit code is in the pod's status.
            Ok(status) => exit_status(if is_exec { status } else { ExitStatus::default() }.code()),
            Err(error) => Status::internal(error.to_string()).to_json(),
        };
        outgoing.send(channel_message(STATUS, status.to_string().as_bytes())).await;
    })
}

/// Forwards the client's messages to the process, and closes its input when the client disconnects.
async fn forward_input(
    mut incoming: mpsc::Receiver<Bytes>,
    input: Input,
    mut is_open: bool,
) -> std::convert::Infallible {
    while let Some(message) = incoming.recv().await {
        match &message[..] {
            [STDIN, ..] if is_open => is_open = input.write(message.slice(1..)).await,
            [CLOSE, STDIN] if is_open => {
                is_open = false;
                input.close().await;
            }
            [RESIZE, sizes @ ..] => {
                let sizes = serde_json::Deserializer::from_slice(sizes).into_iter::<Size>();
                if let Some(size) = sizes.map_while(Result::ok).last() {
                    input.resize(size.height.into(), size.width.into()).await;
                }
            }
            _ => {}
        }
    }
    if is_open {
        input.close().await;
    }
    std::future::pending().await
}

async fn forward_output(
    mut process: Process,
    outgoing: &Outgoing,
    streams: RequestedStreams,
) -> Result<ExitStatus, sandbox::Error> {
    loop {
        let skipped_bytes = process.skipped_bytes();
        match process.next().await? {
            Event::Stdout(bytes) if streams.stdout => {
                outgoing.send(channel_message(STDOUT, &bytes)).await
            }
            Event::Stderr(bytes) if streams.stderr => {
                outgoing.send(channel_message(STDERR, &bytes)).await
            }
            // A client with a terminal has no standard error for the notice about skipped output.
            Event::Stderr(bytes) if streams.stdout && process.skipped_bytes() > skipped_bytes => {
                outgoing.send(channel_message(STDOUT, &bytes)).await
            }
            Event::Stdout(_) | Event::Stderr(_) => {}
            Event::Exited(status) => return Ok(status),
        }
    }
}

fn exit_status(code: Option<u8>) -> Value {
    match code {
        Some(0) => json!({ "metadata": {}, "status": "Success" }),
        Some(code) => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("command terminated with non-zero exit code: {code}"),
            "reason": "NonZeroExitCode",
            "details": { "causes": [{ "reason": "ExitCode", "message": code.to_string() }] },
        }),
        None => Status::internal("the command terminated without an exit code").to_json(),
    }
}
