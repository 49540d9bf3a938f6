//! Multiplexes all streams of a page over one WebSocket, because a browser opens only six HTTP/1.1
//! connections to a host.
//!
//! The page sends `{id, method, params}` to open a stream and `{id}` to cancel it. It receives
//! `{id, data}`, and finally `{id, end}` or `{id, error}`. Nothing is buffered, so a page that does
//! not read blocks only its own streams.

use std::{collections::HashMap, time::Duration};

use axum::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use boss_client::{
    Client,
    sandbox::{CommandEvent, Error, LogOptions},
};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture, abortable},
    stream::{self, FuturesUnordered},
};
use http::{Response, StatusCode, request::Parts};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Console, calls, images, params::Params, problem::Problem, watch};
use crate::kubernetes::streams::websocket::{Handshake, Outgoing, Socket};

const PROTOCOL: &str = "boss.console.v1";
const STREAMS_MAX: usize = 64;
/// The maximum size of a message from the page.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of log records in one message.
const LOG_RECORDS_MAX: usize = 64;
/// A browser cannot see why a handshake failed, so an unauthenticated socket stays open this long
/// to report the error.
const UNAUTHENTICATED_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Request {
    id: u64,
    method: Option<String>,
    #[serde(default)]
    params: Map<String, Value>,
}

/// The destination of one stream's messages.
pub(super) struct Sink {
    id: u64,
    outgoing: Outgoing,
}

impl Sink {
    pub(super) async fn data(&self, data: Value) {
        self.send("data", data).await;
    }

    async fn send(&self, field: &str, value: Value) {
        let message = format!(r#"{{"id":{},"{field}":{value}}}"#, self.id);
        self.outgoing.send(message.into()).await;
    }
}

pub(super) fn accept(
    console: &Console,
    request: &Parts,
    client: Result<Client, Problem>,
) -> Result<Response<Body>, Problem> {
    let session = move |socket: Socket| async move {
        let lifetime = if client.is_ok() { Duration::MAX } else { UNAUTHENTICATED_LIFETIME };
        let _ = tokio::time::timeout(lifetime, serve(socket, client)).await;
    };
    Ok(Handshake::from_request(request, &[PROTOCOL])?.accept(&console.config().tasks, session)?)
}

/// Serves the socket until the page disconnects or violates the protocol. This loop never sends,
/// because it would block behind streams that only it can poll.
async fn serve(socket: Socket, client: Result<Client, Problem>) {
    let Socket { mut incoming, outgoing } = socket;
    let mut open: HashMap<u64, AbortHandle> = HashMap::new();
    let mut running: FuturesUnordered<Abortable<BoxFuture<'static, u64>>> = FuturesUnordered::new();
    while running.len() <= 4 * STREAMS_MAX {
        let message = tokio::select! {
            biased;
            Some(result) = running.next() => {
                if let Ok(id) = result {
                    open.remove(&id);
                }
                continue;
            }
            message = incoming.recv() => message,
        };
        let message = message.filter(|bytes| bytes.len() <= REQUEST_BYTES_MAX);
        let request = message.and_then(|bytes| serde_json::from_slice::<Request>(&bytes).ok());
        let Some(Request { id, method, params }) = request else { return };
        if let Some(stream) = open.remove(&id) {
            stream.abort();
        }
        let Some(method) = method else { continue };
        let client = if open.len() < STREAMS_MAX {
            client.clone()
        } else {
            let message = format!("a socket is limited to {STREAMS_MAX} streams");
            Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, message))
        };
        let sink = Sink { id, outgoing: outgoing.clone() };
        let (stream, handle) = abortable(run(client, method, params, sink).boxed());
        open.insert(id, handle);
        running.push(stream);
    }
}

/// Runs one stream, and returns its id.
async fn run(
    client: Result<Client, Problem>,
    method: String,
    params: Map<String, Value>,
    sink: Sink,
) -> u64 {
    let result = match (client, Params::from_map(params)) {
        (Err(problem), _) | (_, Err(problem)) => Err(problem),
        (Ok(client), Ok(params)) => match method.as_str() {
            "ping" => Ok(()),
            "watch" => watch::watch(&client, params, &sink).await,
            "logs" => logs(&client, params, &sink).await,
            "command" => command(&client, params, &sink).await,
            "build" => images::follow_build(&client, params, &sink).await,
            _ => Err(calls::unknown_method(&method)),
        },
    };
    match result {
        Ok(()) => sink.send("end", true.into()).await,
        Err(problem) => sink.send("error", problem.to_json()).await,
    }
    sink.id
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Logs {
    tail: Option<u32>,
    previous: bool,
}

async fn logs(client: &Client, mut params: Params, sink: &Sink) -> Result<(), Problem> {
    let Logs { tail, previous } = params.take_args()?;
    let sandbox = params.sandbox(client);
    let logs = sandbox.logs(LogOptions { follow: true, tail_lines: tail, previous }).await?;
    let records = stream::try_unfold(logs, |mut logs| async move {
        let record = logs.next().await?;
        Ok::<_, Error>(record.map(|record| (record, logs)))
    });
    let mut batches = Box::pin(records).ready_chunks(LOG_RECORDS_MAX);
    while let Some(batch) = batches.next().await {
        let mut records = Vec::new();
        let mut outcome = Ok(());
        for record in batch {
            match record {
                Ok(record) => records.push(record),
                Err(error) => outcome = Err(error),
            }
        }
        sink.data(json!({ "records": records })).await;
        outcome?;
    }
    Ok(())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Follow {
    id: String,
    #[serde(default)]
    offset: u64,
}

async fn command(client: &Client, mut params: Params, sink: &Sink) -> Result<(), Problem> {
    let Follow { id, offset } = params.take_args()?;
    let handle = params.sandbox(client).command(id);
    let mut output = handle.follow(offset).await?;
    let first = json!({ "command": output.record() });
    sink.data(first).await;
    loop {
        let event = output.next().await?;
        let stderr = matches!(event, CommandEvent::Stderr(_));
        let data = match event {
            CommandEvent::Stdout(bytes) | CommandEvent::Stderr(bytes) => {
                let data = STANDARD.encode(&bytes);
                json!({ "offset": output.offset(), "data": data, "stderr": stderr })
            }
            CommandEvent::Skipped(bytes) => json!({ "offset": output.offset(), "lost": bytes }),
            CommandEvent::Finished(record) => {
                let last = json!({ "finished": record });
                sink.data(last).await;
                return Ok(());
            }
        };
        sink.data(data).await;
    }
}
