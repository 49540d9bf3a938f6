//! E2B's code interpreter. It is a sandbox command, started by the first request, that reads
//! requests from stdin and writes responses as lines. It therefore needs no port, and its variables
//! survive a restart of the gateway.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::tasks::{OnExit, Tasks};
use boss_client::sandbox::{CommandEvent, CommandHandle, CommandOptions, CommandStream, Error};
use boss_proto::v1::{self, command::State};
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Problem, Reply, SandboxRequest, retry::retry, while_holding};
use crate::compat::body;

const LOADER: &str = include_str!("interpreter/loader.py");
/// The names and sources of the Python modules.
const MODULES: [[&str; 2]; 5] = [
    ["boss_builtin", include_str!("interpreter/boss_builtin.py")],
    ["boss_jupyter", include_str!("interpreter/boss_jupyter.py")],
    ["boss_results", include_str!("interpreter/boss_results.py")],
    ["boss_supervisor", include_str!("interpreter/boss_supervisor.py")],
    ["boss_worker", include_str!("interpreter/boss_worker.py")],
];
/// The prefix of the interpreter's command id, in every release.
const ID_PREFIX: &str = "e2b-code-";
/// The most request data in one line. Each line is a single write, so concurrent requests do not
/// interleave within a line.
const CHUNK_BYTES: usize = 48 << 10;
/// The maximum length of a response line. The interpreter stays below it.
const LINE_BYTES_MAX: usize = 24 << 20;
/// The maximum number of interpreters per sandbox. Each restart needs a new id, because exited
/// commands keep theirs.
const GENERATIONS_MAX: usize = 64;
const KEEPALIVE: Duration = Duration::from_secs(5);

/// The union of the fields of all requests.
#[derive(Deserialize, Serialize)]
struct Arguments {
    code: Option<String>,
    context_id: Option<String>,
    language: Option<String>,
    cwd: Option<String>,
    env_vars: Option<BTreeMap<String, String>>,
}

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
    let (arguments, permit) =
        body::large_json::<Arguments>(body, &context.api.0.e2b.large_requests).await?;
    let method = context.parts.method.as_str();
    let path = context.parts.uri.path();
    let request = json!({ "method": method, "path": path, "body": arguments }).to_string();
    drop(arguments);
    let command = ensure_running(context).await?;
    let output = Box::new(command.follow(u64::MAX).await.map_err(Problem::in_sandbox)?);
    let id = format!("{:016x}", context.api.clock().random_u64());
    let tasks = Some(context.api.tasks().clone());
    let mut exchange = Exchange { id, output, buffer: BytesMut::new(), searched: 0, tasks };
    while_holding(permit, Box::pin(send(&command, &exchange.id, request))).await?;
    let status =
        exchange.next_line().await?.and_then(|line| StatusCode::from_bytes(line.trim_ascii()).ok());
    let mut response = body::with_content_type("application/json", lines(exchange));
    *response.status_mut() =
        status.filter(|code| code.as_u16() >= 200).unwrap_or(StatusCode::BAD_GATEWAY);
    Ok(response)
}

async fn send(command: &CommandHandle, id: &str, request: String) -> Result<(), Problem> {
    let mut pieces = request.as_bytes().chunks(CHUNK_BYTES).peekable();
    while let Some(piece) = pieces.next() {
        let verb = if pieces.peek().is_some() { "more" } else { "last" };
        let line = format!("{id} {verb} {}\n", STANDARD.encode(piece));
        command.write(line).await.map_err(Problem::in_sandbox)?;
    }
    Ok(())
}

pub(super) fn is_interpreter(record: &v1::Command) -> bool {
    record.id.starts_with(ID_PREFIX)
}

/// Returns the running interpreter, starting one if needed. An interpreter of an earlier release is
/// used as long as it runs, so that an upgrade loses no variables.
async fn ensure_running(context: &SandboxRequest) -> Result<CommandHandle, Problem> {
    let first = context.sandbox.command(format!("{ID_PREFIX}0"));
    match first.get().await {
        Ok(record) if record.state() == State::Running => return Ok(first),
        Ok(_) | Err(Error::CommandNotFound(_)) => {}
        Err(error) => return Err(Problem::in_sandbox(error)),
    }
    let mut records = retry(|| context.sandbox.commands()).await.map_err(Problem::in_sandbox)?;
    records.retain(is_interpreter);
    if let Some(running) = records.iter().find(|record| record.state() == State::Running) {
        return Ok(context.sandbox.command(&running.id));
    }
    for generation in 0..GENERATIONS_MAX {
        let id = format!("{ID_PREFIX}{generation}");
        let is_used = records.iter().any(|record| record.id == id);
        if !is_used && start(context, &id).await? {
            return Ok(context.sandbox.command(id));
        }
    }
    Err(format!("the code interpreter has exited {GENERATIONS_MAX} times: create another sandbox")
        .into())
}

/// Starts an interpreter, and returns whether it runs. Starting a known id is idempotent, so
/// concurrent requests share one interpreter.
async fn start(context: &SandboxRequest, id: &str) -> Result<bool, Problem> {
    let args = [&["python3", "-c", LOADER, "boss_supervisor", LOADER][..], MODULES.as_flattened()]
        .concat();
    let mut command = context.command(args.into_iter().map(str::to_owned).collect(), "");
    command.background = true;
    let options = CommandOptions {
        id: id.to_owned(),
        stdin: true,
        allow_idle: true,
        ..CommandOptions::default()
    };
    let record = match context.sandbox.start_command(command, options).await {
        // A server of another release has just started it, or its record has been discarded.
        Err(Error::CommandExists(_)) => context.sandbox.command(id).get().await,
        started => started.map(|started| started.record().clone()),
    };
    match record {
        Ok(record) if record.state() == State::NotStarted => {
            Err(format!("run_code needs python3 in the sandbox's image: {}", record.message).into())
        }
        Ok(record) => Ok(record.state() == State::Running),
        Err(Error::CommandNotFound(_)) => Ok(false),
        Err(error) => Err(Problem::in_sandbox(error)),
    }
}

fn lines(exchange: Exchange) -> Body {
    let lines = stream::unfold(Some(exchange), |exchange| async move {
        let mut exchange = exchange?;
        let line = |value: Value| Ok::<_, String>(Bytes::from(format!("{value}\n")));
        let next = tokio::time::timeout(KEEPALIVE, Box::pin(exchange.next_line())).await;
        match next {
            Err(_) => Some((line(json!({ "type": "keepalive" })), Some(exchange))),
            Ok(Ok(next)) => Some((Ok(next?), Some(exchange))),
            // The SDKs recognize the end of a sandbox by an aborted response.
            Ok(Err(problem)) if problem.status == StatusCode::BAD_GATEWAY => {
                Some((Err(problem.message), None))
            }
            Ok(Err(Problem { message, .. })) => {
                let error = json!({ "type": "error", "name": "SandboxError", "value": message, "traceback": "" });
                Some((line(error), None))
            }
        }
    });
    Body::from_stream(lines)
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
                CommandEvent::Finished(record) if record.state() == State::Interrupted => {
                    return Err(Problem::gone("it terminated while the code was running"));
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
