//! An interactive shell in a box over a WebSocket. The shell exits when the connection closes.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Body;
use boss_base::tasks::OnExit;
use boss_client::{
    Sandbox,
    sandbox::{Command, Event, Input, Process, Terminal},
};
use boss_proto::v1;
use futures_util::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use http::{HeaderValue, Response, StatusCode, header, request::Parts};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};

use super::problem::Problem;
use crate::compat::{Api, body};

/// The idle time after which a ping checks that the client is still there.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long the client has to read the remaining messages and close.
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);

type Socket = WebSocketStream<TokioIo<Upgraded>>;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Control {
    Resize { cols: u32, rows: u32 },
}

/// Accepts the upgrade. Errors about the box or the query are reported on the socket.
pub(super) fn accept(
    api: &Api,
    request: &Parts,
    query: &BTreeMap<String, String>,
    sandbox: Result<Sandbox, Problem>,
) -> Result<Response<Body>, Problem> {
    let key = request.headers.get(header::SEC_WEBSOCKET_KEY);
    let (Some(key), Some(upgrade)) = (key, request.extensions.get::<OnUpgrade>().cloned()) else {
        return Err(Problem::malformed("attach needs a WebSocket over HTTP/1.1"));
    };
    let mut response = body::empty(StatusCode::SWITCHING_PROTOCOLS);
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    let headers = response.headers_mut();
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept.map_err(|error| error.to_string())?);
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    let shell = sandbox.and_then(|sandbox| Ok((sandbox, command(query)?)));
    let shutdown = api.tasks().token();
    let session = async move {
        let Ok(upgraded) = upgrade.await else { return };
        let limit = Some(body::BYTES_MAX);
        let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
        run(
            Socket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await,
            shell,
        )
        .await;
    };
    api.tasks().spawn("attach", OnExit::Log, async move {
        shutdown.run_until_cancelled(Box::pin(session)).await;
    });
    Ok(response)
}

fn command(query: &BTreeMap<String, String>) -> Result<Command, String> {
    let text =
        |name: &str, default: &str| query.get(name).map_or(default, String::as_str).to_owned();
    let dimension = |name: &str, default: &str| {
        text(name, default)
            .parse::<u16>()
            .map(u32::from)
            .map_err(|error| format!("{name}: {error}"))
    };
    let size = Some(v1::TerminalSize {
        rows: dimension("rows", "24")?,
        columns: dimension("cols", "80")?,
    });
    let terminal = Some(Terminal { size, term: text("term", "xterm-256color"), session: None });
    Ok(Command { terminal, ..Command::new([text("shell", "/bin/bash")]) })
}

async fn run(socket: Socket, shell: Result<(Sandbox, Command), Problem>) {
    let (mut sink, mut stream) = socket.split();
    let session = async {
        let (sandbox, command) = shell?;
        let process = sandbox.spawn(command).await?;
        let input = process.input();
        tokio::select! {
            final_message = forward_output(process, &mut sink) => final_message,
            () = forward_input(&mut stream, &input) => Ok(None),
        }
    };
    let final_message = match session.await {
        Ok(Some(exit)) => exit,
        Ok(None) => return drop(sink.close().await),
        Err(Problem { code, message, .. }) => {
            json!({ "type": "error", "code": code, "message": message })
        }
    };
    let close = async {
        sink.send(Message::text(final_message.to_string())).await.ok()?;
        sink.close().await.ok()?;
        while stream.next().await?.is_ok() {}
        Some(())
    };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, close).await;
}

/// Forwards the output, and returns the exit message, or `None` if the client disconnected.
async fn forward_output(
    mut process: Process,
    sink: &mut SplitSink<Socket, Message>,
) -> Result<Option<Value>, Problem> {
    loop {
        let message = match tokio::time::timeout(PING_INTERVAL, process.next()).await {
            Err(_) => Message::Ping(Default::default()),
            Ok(event) => match event? {
                Event::Stdout(bytes) | Event::Stderr(bytes) => Message::Binary(bytes),
                Event::Exited(status) => {
                    return Ok(Some(json!({ "type": "exit", "code": status.code() })));
                }
            },
        };
        if sink.send(message).await.is_err() {
            return Ok(None);
        }
    }
}

/// Forwards input and resize messages until the client disconnects.
async fn forward_input(stream: &mut SplitStream<Socket>, input: &Input) {
    while let Some(Ok(message)) = stream.next().await {
        match message {
            Message::Binary(bytes) => {
                input.write(bytes).await;
            }
            Message::Text(text) => {
                if let Ok(Control::Resize { cols, rows }) = serde_json::from_str(text.as_str()) {
                    input.resize(rows, cols).await;
                }
            }
            Message::Close(_) => return,
            _ => {}
        }
    }
}
