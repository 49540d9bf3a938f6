//! E2B's code interpreter. It is a sandbox command, started by the first request, that reads
//! requests from stdin and writes responses as lines. It therefore needs no port, and its variables
//! survive a restart of the gateway.

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::tasks::{OnExit, Tasks};
use boss_client::sandbox::{CommandEvent, CommandHandle, CommandOptions, CommandStream, Error};
use boss_proto::v1::command::State;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use serde_json::{Value, json};

use super::{Problem, Reply, SandboxRequest, tokens::Defaults};
use crate::compat::{body, pods};

const PROGRAM: &str = include_str!("interpreter.py");
/// The most request data in one line. Each line is a single write, so concurrent requests do not
/// interleave within a line.
const CHUNK_BYTES: usize = 48 << 10;
/// The maximum length of a response line. The interpreter stays below it.
const LINE_BYTES_MAX: usize = 24 << 20;
/// The maximum number of interpreters per sandbox. Each restart needs a new id, because exited
/// commands keep theirs.
const GENERATIONS_MAX: usize = 64;
const KEEPALIVE: Duration = Duration::from_secs(5);

/// One request to the interpreter. Dropping it before the response ends interrupts the execution.
struct Exchange {
    id: String,
    output: Box<CommandStream>,
    buffer: BytesMut,
    /// The length of the buffer's prefix that is known to contain no newline.
    searched: usize,
    /// Used to send the interrupt. `None` once the response has ended.
    tasks: Option<Tasks>,
}

pub(super) async fn call(context: &SandboxRequest, body: Body) -> Reply {
    let arguments: Value = body::json(body).await?;
    let method = context.parts.method.as_str();
    let path = context.parts.uri.path();
    let request = json!({ "method": method, "path": path, "body": arguments }).to_string();
    let command = Box::pin(ensure_running(context)).await?;
    let output = Box::new(command.follow(u64::MAX).await.map_err(Problem::in_sandbox)?);
    let id = format!("{:016x}", context.api.clock().random_u64());
    let tasks = Some(context.api.tasks().clone());
    let mut exchange = Exchange { id, output, buffer: BytesMut::new(), searched: 0, tasks };
    let mut pieces = request.as_bytes().chunks(CHUNK_BYTES).peekable();
    while let Some(piece) = pieces.next() {
        let verb = if pieces.peek().is_some() { "more" } else { "last" };
        let line = format!("{} {verb} {}\n", exchange.id, STANDARD.encode(piece));
        command.write(line).await.map_err(Problem::in_sandbox)?;
    }
    let status =
        exchange.next_line().await?.and_then(|line| StatusCode::from_bytes(line.trim_ascii()).ok());
    let mut response = body::with_content_type("application/json", lines(exchange));
    *response.status_mut() =
        status.filter(|code| code.as_u16() >= 200).unwrap_or(StatusCode::BAD_GATEWAY);
    Ok(response)
}

/// Returns the prefix of the interpreter's command id. The prefix hashes the whole command spec,
/// because reusing an id with a different spec is rejected.
fn command_name(defaults: &Defaults) -> String {
    pods::derived_name("e2b-code-", &format!("{defaults:?}{PROGRAM}"))
}

/// Returns the running interpreter, starting one if needed. Starting a known id is idempotent, so
/// concurrent requests share one interpreter.
async fn ensure_running(context: &SandboxRequest) -> Result<CommandHandle, Problem> {
    let name = command_name(&context.defaults);
    for generation in 0..GENERATIONS_MAX {
        let mut command =
            context.command(["python3", "-c", PROGRAM, PROGRAM].map(str::to_owned).into(), "");
        command.background = true;
        let id = format!("{name}-{generation}");
        let handle = context.sandbox.command(&id);
        let options =
            CommandOptions { id, stdin: true, allow_idle: true, ..CommandOptions::default() };
        let record = match context.sandbox.start_command(command, options).await {
            // A copy of a microVM has the interpreter of its source, with that sandbox's variables.
            Err(error @ Error::CommandExists(_)) => handle.get().await.or(Err(error)),
            started => started.map(|started| started.record().clone()),
        };
        let record = record.map_err(Problem::in_sandbox)?;
        match record.state() {
            State::Running => return Ok(handle),
            State::NotStarted => {
                let reason = &record.message;
                return Err(
                    format!("run_code needs python3 in the sandbox's image: {reason}").into()
                );
            }
            _ => {}
        }
    }
    Err(format!("the code interpreter has exited {GENERATIONS_MAX} times: create another sandbox")
        .into())
}

fn lines(exchange: Exchange) -> Body {
    let lines = stream::unfold(Some(exchange), |exchange| async move {
        let mut exchange = exchange?;
        let line = |value: Value| Bytes::from(format!("{value}\n"));
        let next = tokio::time::timeout(KEEPALIVE, Box::pin(exchange.next_line())).await;
        match next {
            Err(_) => Some((line(json!({ "type": "keepalive" })), Some(exchange))),
            Ok(Ok(next)) => Some((next?, Some(exchange))),
            Ok(Err(Problem { message, .. })) => {
                let error = json!({ "type": "error", "name": "SandboxError", "value": message, "traceback": "" });
                Some((line(error), None))
            }
        }
    });
    Body::from_stream(lines.map(Ok::<_, Infallible>))
}

impl Exchange {
    /// Returns the next line with its newline, or `None` at the end of the response. Cancel-safe.
    async fn next_line(&mut self) -> Result<Option<Bytes>, Problem> {
        loop {
            while let Some(at) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n')
            {
                let line =
                    self.buffer.split_to(std::mem::take(&mut self.searched) + at + 1).freeze();
                match line.strip_prefix(self.id.as_bytes()) {
                    Some(b"\n") => {
                        self.tasks = None;
                        return Ok(None);
                    }
                    Some(_) => return Ok(Some(line.slice(self.id.len() + 1..))),
                    None => {}
                }
            }
            self.searched = self.buffer.len();
            let reason = match self.output.next().await.map_err(Problem::in_sandbox)? {
                CommandEvent::Stdout(bytes) if self.searched <= LINE_BYTES_MAX => {
                    self.buffer.extend_from_slice(&bytes);
                    continue;
                }
                CommandEvent::Stderr(_) => continue,
                CommandEvent::Stdout(_) | CommandEvent::Skipped(_) => {
                    "its output exceeded the buffer limit"
                }
                CommandEvent::Finished(_) => "it has exited; the next call starts a new one",
            };
            return Err(Problem::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("code interpreter: {reason}"),
            ));
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let Some(tasks) = &self.tasks else { return };
        let command = self.output.handle().clone();
        let line = format!("{} cancel -\n", self.id);
        tasks.spawn("e2b interrupt", OnExit::Log, async move {
            // If the write fails, the interpreter has exited and there is nothing to interrupt.
            let _ = command.write(line).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the id changes, running sandboxes start a new interpreter after an upgrade and lose their
    /// variables. Change `interpreter.py` only for a fix that justifies this loss, and add an
    /// upgrade note.
    #[test]
    fn the_interpreter_has_the_command_id_that_it_had_in_release_0_3_0() {
        assert_eq!(command_name(&Defaults::default()), "e2b-code-55ac817069840817adbb");
    }
}
