//! `bossctl mcp`: a Model Context Protocol server on standard input and output, one JSON-RPC message a line. This file has the
//! protocol; the tools are below it.

mod excerpt;
mod sandboxes;
mod tools;

use std::{
    collections::HashMap,
    io::{self, BufRead, Read},
    time::Duration,
};

use futures_util::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use serde_json::{Value, json};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
};

use self::sandboxes::Sandboxes;
use crate::{
    args::mcp::Mcp,
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

/// The revisions of the protocol that begin with `initialize`, the newest first. Tools are the same in all.
const VERSIONS: [&str; 4] = ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];
/// Of one message, which bounds `write_file`.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Tool calls at a time.
const CALLS_MAX: usize = 64;
/// For calls to end and for sandboxes to be given up, when the client has left.
const ENDING_MAX: Duration = Duration::from_secs(5);

const PARSE_ERROR: i32 = -32_700;
const INVALID_REQUEST: i32 = -32_600;
const METHOD_NOT_FOUND: i32 = -32_601;
const INVALID_PARAMS: i32 = -32_602;

/// A tool call, which ends with its id and its result.
type Call<'a> = LocalBoxFuture<'a, (Value, Result<String, String>)>;

/// What a message asks for.
#[derive(Debug, PartialEq)]
enum Step {
    Answer(Value),
    Call { id: Value, name: String, arguments: Value },
    Cancel(Value),
    Ignore,
}

pub(super) async fn run(args: &Mcp, session: &Session) -> Result<Exit, Failure> {
    let failed = |error: io::Error| Failure::new(Exit::Failed, "cannot serve MCP", error);
    let mut lines = read_lines().map_err(failed)?;
    let mut terminated = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupted = signal(SignalKind::interrupt()).map_err(failed)?;
    let sandboxes = Sandboxes::new(args, session);
    let mut calls: FuturesUnordered<Call<'_>> = FuturesUnordered::new();
    // By the text of their ids. Dropping one cancels its call.
    let mut wanted: HashMap<String, oneshot::Sender<()>> = HashMap::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some((id, result)) = calls.next() => {
                if wanted.remove(&id.to_string()).is_some() {
                    send(&answer(&id, &content(result)));
                }
                continue;
            }
            _ = terminated.recv() => None,
            _ = interrupted.recv() => None,
        };
        let Some(line) = line else { break };
        match step(&line) {
            Step::Answer(message) => send(&message),
            Step::Call { id, .. } if wanted.contains_key(&id.to_string()) => {
                send(&error(&id, INVALID_REQUEST, "a call with this id is still running"));
            }
            Step::Call { id, .. } if calls.len() >= CALLS_MAX => {
                let busy = format!("{CALLS_MAX} calls are running: wait for one of them");
                send(&answer(&id, &content(Err(busy))));
            }
            Step::Call { id, name, arguments } => {
                let (wants, cancelled) = oneshot::channel();
                wanted.insert(id.to_string(), wants);
                let sandboxes = &sandboxes;
                calls.push(Box::pin(async move {
                    (id, tools::call(sandboxes, &name, arguments, cancelled).await)
                }));
            }
            Step::Cancel(id) => drop(wanted.remove(&id.to_string())),
            Step::Ignore => {}
        }
    }
    wanted.clear();
    let _ = tokio::time::timeout(ENDING_MAX, calls.count()).await;
    let _ = tokio::time::timeout(ENDING_MAX, Box::pin(sandboxes.end())).await;
    Ok(Exit::Ok)
}

/// Reading cannot be cancelled, so it has a thread that ends with the process. Of a line above the limit, one byte more is kept.
fn read_lines() -> io::Result<mpsc::Receiver<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(1);
    let read = move || -> io::Result<()> {
        let mut input = io::stdin().lock();
        loop {
            let mut line = Vec::new();
            input.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
            if line.len() > LINE_BYTES_MAX && !line.ends_with(b"\n") {
                input.skip_until(b'\n')?;
            }
            if line.is_empty() || sender.blocking_send(line).is_err() {
                return Ok(());
            }
        }
    };
    std::thread::Builder::new().name("mcp-input".to_owned()).spawn(read)?;
    Ok(lines)
}

fn step(line: &[u8]) -> Step {
    let refuse = |code, why: &str| Step::Answer(error(&Value::Null, code, why));
    if line.len() > LINE_BYTES_MAX {
        return refuse(INVALID_REQUEST, &format!("a message has at most {LINE_BYTES_MAX} bytes"));
    }
    if line.trim_ascii().is_empty() {
        return Step::Ignore;
    }
    let mut message = match serde_json::from_slice(line) {
        Ok(Value::Object(message)) => message,
        Ok(_) => return refuse(INVALID_REQUEST, "a message is one JSON object"),
        Err(problem) => return refuse(PARSE_ERROR, &problem.to_string()),
    };
    let params = message.remove("params").unwrap_or_default();
    let id = message.remove("id");
    let (method, id) = match (message.get("method").and_then(Value::as_str), id) {
        (Some("notifications/cancelled"), None) => {
            return Step::Cancel(params["requestId"].clone());
        }
        (Some(method), Some(id)) => (method, id),
        // Other notifications, and answers, for which we never ask.
        _ => return Step::Ignore,
    };
    Step::Answer(match (method, params["name"].as_str()) {
        ("initialize", _) => {
            let known = VERSIONS.into_iter().find(|it| params["protocolVersion"] == *it);
            let result = json!({
                "protocolVersion": known.unwrap_or(VERSIONS[0]),
                "capabilities": { "tools": {} },
                "serverInfo": { "name": "boss", "version": env!("CARGO_PKG_VERSION") },
            });
            answer(&id, &result)
        }
        ("ping", _) => answer(&id, &json!({})),
        ("tools/list", _) => answer(&id, &json!({ "tools": tools::list() })),
        ("tools/call", Some(name)) if tools::list().iter().any(|tool| tool["name"] == name) => {
            return Step::Call {
                id,
                name: name.to_owned(),
                arguments: params["arguments"].clone(),
            };
        }
        ("tools/call", _) => error(&id, INVALID_PARAMS, "there is no such tool: see tools/list"),
        _ => error(&id, METHOD_NOT_FOUND, "this server has only tools"),
    })
}

/// A tool's failure is a result, so that the model reads it.
fn content(result: Result<String, String>) -> Value {
    let is_error = result.is_err();
    let (Ok(text) | Err(text)) = result;
    json!({ "content": [{ "type": "text", "text": text }], "isError": is_error })
}

fn answer(id: &Value, result: &Value) -> Value {
    json!({ "jsonrpc": "2.0", "id": id, "result": result })
}

fn error(id: &Value, code: i32, message: &str) -> Value {
    json!({ "jsonrpc": "2.0", "id": id, "error": { "code": code, "message": message } })
}

fn send(message: &Value) {
    terminal::print(&format!("{message}\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_messages_get_their_json_rpc_error() {
        let long = " ".repeat(LINE_BYTES_MAX + 1);
        for (line, code) in [
            ("{", PARSE_ERROR),
            ("[]", INVALID_REQUEST),
            (&*long, INVALID_REQUEST),
            (r#"{"id": 1, "method": "resources/list"}"#, METHOD_NOT_FOUND),
            (r#"{"id": 1, "method": "tools/call", "params": 3}"#, INVALID_PARAMS),
            (r#"{"id": 1, "method": "tools/call", "params": {"name": "x"}}"#, INVALID_PARAMS),
        ] {
            let Step::Answer(told) = step(line.as_bytes()) else { panic!("{line}") };
            assert_eq!(told["error"]["code"], code, "{told}");
        }
        assert_eq!(step(br#"{"method": "notifications/initialized"}"#), Step::Ignore);
    }

    #[test]
    fn a_client_gets_its_version_or_else_the_newest() {
        for (asked, expected) in [("2024-11-05", "2024-11-05"), ("1999", VERSIONS[0])] {
            let line =
                json!({"id": "a", "method": "initialize", "params": {"protocolVersion": asked}});
            let Step::Answer(told) = step(line.to_string().as_bytes()) else { panic!("{line}") };
            assert_eq!(told["result"]["protocolVersion"], expected);
        }
    }
}
