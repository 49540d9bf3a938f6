//! `bossctl mcp`: a Model Context Protocol server on standard input and output, with one JSON-RPC
//! message per line. This file implements the protocol, and its submodules the tools.

mod excerpt;
mod malformed;
mod sandboxes;
mod tools;

use std::{
    collections::HashMap,
    io::{self, BufRead, Read},
    time::Duration,
};

use bossctl_args::Mcp;
use bossctl_runtime::{Exit, Failure, Session, terminal};
use futures_util::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use serde_json::{Value, json};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
};

use self::{malformed::Outline, sandboxes::Sandboxes};

/// The protocol revisions that begin with `initialize`, newest first. The tools are the same in all
/// of them.
const VERSIONS: [&str; 4] = ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];
/// The size limit of one message, which also limits `write_file`.
const LINE_BYTES_MAX: usize = 16 << 20;
/// The limit on concurrent tool calls.
const CALLS_MAX: usize = 64;
/// The time for calls to finish, and then for sandboxes to be released, after the client
/// disconnects.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

const PARSE_ERROR: i32 = -32_700;
const INVALID_REQUEST: i32 = -32_600;
const METHOD_NOT_FOUND: i32 = -32_601;
const INVALID_PARAMS: i32 = -32_602;

/// A running tool call, which resolves to its id and its result.
type Call<'a> = LocalBoxFuture<'a, (Value, Result<String, String>)>;

/// The action that a message requires.
#[derive(Debug, PartialEq)]
enum MessageAction {
    Respond(Value),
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
    // The running calls, by serialized id. Dropping a sender cancels its call.
    let mut pending: HashMap<String, oneshot::Sender<()>> = HashMap::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some((id, result)) = calls.next() => {
                if pending.remove(&id.to_string()).is_some() {
                    send(&response(&id, &content(result)));
                }
                continue;
            }
            _ = terminated.recv() => None,
            _ = interrupted.recv() => None,
        };
        let Some(line) = line else { break };
        match line.map_or_else(|id| too_long_response(&id), |line| classify_message(&line)) {
            MessageAction::Respond(message) => send(&message),
            MessageAction::Call { id, .. } if pending.contains_key(&id.to_string()) => {
                send(&error(&id, INVALID_REQUEST, "a call with this id is still running"));
            }
            MessageAction::Call { id, .. } if calls.len() >= CALLS_MAX => {
                let busy = format!("{CALLS_MAX} calls are running: wait for one of them");
                send(&response(&id, &content(Err(busy))));
            }
            MessageAction::Call { id, name, arguments } => {
                let (cancel, cancelled) = oneshot::channel();
                pending.insert(id.to_string(), cancel);
                let sandboxes = &sandboxes;
                calls.push(Box::pin(async move {
                    (id, tools::call(sandboxes, &name, arguments, cancelled).await)
                }));
            }
            MessageAction::Cancel(id) => drop(pending.remove(&id.to_string())),
            MessageAction::Ignore => {}
        }
    }
    pending.clear();
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, calls.count()).await;
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, Box::pin(sandboxes.release())).await;
    Ok(Exit::Ok)
}

/// An input line, or `Err` with the request id if the line exceeds `LINE_BYTES_MAX`.
type Line = Result<Vec<u8>, Value>;

/// Reads standard input on a dedicated thread, because a blocking read cannot be cancelled.
fn read_lines() -> io::Result<mpsc::Receiver<Line>> {
    let (sender, lines) = mpsc::channel(1);
    let read = move || {
        let mut input = io::stdin().lock();
        while let Ok(Some(line)) = read_line(&mut input)
            && sender.blocking_send(line).is_ok()
        {}
    };
    std::thread::Builder::new().name("mcp-input".to_owned()).spawn(read)?;
    Ok(lines)
}

fn read_line(input: &mut impl BufRead) -> io::Result<Option<Line>> {
    let mut read = || {
        let mut chunk = Vec::new();
        input.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut chunk).map(|_| chunk)
    };
    let mut chunk = read()?;
    if chunk.len() <= LINE_BYTES_MAX {
        return Ok((!chunk.is_empty()).then_some(Ok(chunk)));
    }
    // Scan the whole oversized line for the request id, because the JavaScript SDK writes the id
    // last.
    let mut outline = Outline::default();
    loop {
        outline.push(&chunk);
        if chunk.last().is_none_or(|last| *last == b'\n') {
            return Ok(Some(Err(outline.id())));
        }
        chunk = read()?;
    }
}

fn too_long_response(id: &Value) -> MessageAction {
    let reason = format!("a message must have at most {LINE_BYTES_MAX} bytes");
    MessageAction::Respond(error(id, INVALID_REQUEST, &reason))
}

fn classify_message(line: &[u8]) -> MessageAction {
    let refuse = |code, reason: &str| {
        let mut outline = Outline::default();
        outline.push(line);
        MessageAction::Respond(error(&outline.id(), code, reason))
    };
    if line.trim_ascii().is_empty() {
        return MessageAction::Ignore;
    }
    let parsed = serde_json::from_slice(line)
        .or_else(|_| serde_json::from_slice(&malformed::replace_lone_surrogates(line)));
    let mut message = match parsed {
        Ok(Value::Object(message)) => message,
        Ok(_) => return refuse(INVALID_REQUEST, "a message must be one JSON object"),
        Err(problem) => return refuse(PARSE_ERROR, &problem.to_string()),
    };
    let params = message.remove("params").unwrap_or_default();
    let id = message.remove("id");
    let (method, id) = match (message.get("method").and_then(Value::as_str), id) {
        (Some("notifications/cancelled"), None) => {
            return MessageAction::Cancel(params["requestId"].clone());
        }
        (Some(method), Some(id)) => (method, id),
        // Ignore other notifications, and responses, since this server sends no requests.
        _ => return MessageAction::Ignore,
    };
    MessageAction::Respond(match (method, params["name"].as_str()) {
        ("initialize", _) => {
            let supported =
                VERSIONS.into_iter().find(|version| params["protocolVersion"] == *version);
            let result = json!({
                "protocolVersion": supported.unwrap_or(VERSIONS[0]),
                "capabilities": { "tools": {} },
                "serverInfo": { "name": "boss", "version": env!("CARGO_PKG_VERSION") },
            });
            response(&id, &result)
        }
        ("ping", _) => response(&id, &json!({})),
        ("tools/list", _) => response(&id, &json!({ "tools": tools::list() })),
        ("tools/call", Some(name)) if tools::list().iter().any(|tool| tool["name"] == name) => {
            return MessageAction::Call {
                id,
                name: name.to_owned(),
                arguments: params["arguments"].clone(),
            };
        }
        ("tools/call", _) => error(&id, INVALID_PARAMS, "unknown tool: see tools/list"),
        _ => error(&id, METHOD_NOT_FOUND, "method not found: this server supports only tools"),
    })
}

/// Builds a tool result. A tool's failure is a result too, so that the model can read it.
fn content(result: Result<String, String>) -> Value {
    let is_error = result.is_err();
    let (Ok(text) | Err(text)) = result;
    json!({ "content": [{ "type": "text", "text": text }], "isError": is_error })
}

fn response(id: &Value, result: &Value) -> Value {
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
        for (line, code) in [
            ("{", PARSE_ERROR),
            ("[]", INVALID_REQUEST),
            (r#"{"id": 1, "method": "resources/list"}"#, METHOD_NOT_FOUND),
            (r#"{"id": 1, "method": "tools/call", "params": 3}"#, INVALID_PARAMS),
            (r#"{"id": 1, "method": "tools/call", "params": {"name": "x"}}"#, INVALID_PARAMS),
        ] {
            let MessageAction::Respond(reply) = classify_message(line.as_bytes()) else {
                panic!("{line}")
            };
            assert_eq!(reply["error"]["code"], code, "{reply}");
        }
        assert_eq!(
            classify_message(br#"{"method": "notifications/initialized"}"#),
            MessageAction::Ignore
        );
    }

    #[test]
    fn a_client_gets_its_version_or_else_the_newest() {
        for (requested, expected) in [("2024-11-05", "2024-11-05"), ("1999", VERSIONS[0])] {
            let line = json!({"id": "a", "method": "initialize", "params": {"protocolVersion": requested}});
            let MessageAction::Respond(reply) = classify_message(line.to_string().as_bytes())
            else {
                panic!("{line}")
            };
            assert_eq!(reply["result"]["protocolVersion"], expected);
        }
    }

    #[test]
    fn an_error_has_the_id_of_a_request_that_is_too_long_or_malformed() {
        let text = "x".repeat(LINE_BYTES_MAX);
        let lines =
            format!("{{\"params\": {{\"id\": 1, \"a\": \"{text}\\\"}}\"}}, \"id\": 7}}\nnext\n");
        let mut input = lines.as_bytes();
        assert_eq!(read_line(&mut input).unwrap(), Some(Err(json!(7))));
        assert_eq!(read_line(&mut input).unwrap(), Some(Ok(b"next\n".to_vec())));
        assert_eq!(read_line(&mut input).unwrap(), None);

        let deep = format!(r#"{{"id": "a", "params": {}{}}}"#, "[".repeat(200), "]".repeat(200));
        for line in [&*deep, r#"{"params": {"a": NaN}, "id": "a"}"#] {
            let MessageAction::Respond(reply) = classify_message(line.as_bytes()) else {
                panic!("{line}")
            };
            assert_eq!((&reply["id"], &reply["error"]["code"]), (&json!("a"), &json!(PARSE_ERROR)));
        }
    }

    #[test]
    fn a_lone_surrogate_becomes_the_replacement_character() {
        let name = &tools::list()[0]["name"];
        let arguments = r#""\ud83d \ude00 \ud83d\ude00 \\ud83d \ud83d""#;
        let line = format!(
            r#"{{"id": 1, "method": "tools/call", "params": {{"name": {name}, "arguments": {arguments}}}}}"#
        );
        let MessageAction::Call { arguments, .. } = classify_message(line.as_bytes()) else {
            panic!("{line}")
        };
        assert_eq!(arguments, "\u{fffd} \u{fffd} \u{1f600} \\ud83d \u{fffd}");
    }
}
