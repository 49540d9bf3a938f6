//! E2B's `process.Process` service. Its processes are commands with a record on the node, looked up
//! by pid.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use boss_client::sandbox::{CommandEvent, CommandHandle, CommandOptions, CommandStream, Terminal};
use boss_proto::{
    commands::{MAIN_PROCESS_ID, skipped_notice},
    v1::{self, command::State},
};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Problem, Reply, SandboxRequest,
    connect::{self, Messages},
    header,
    retry::retry,
    unsupported, while_holding,
};
use crate::compat::body;

/// The label with the caller's tag.
const TAG_LABEL: &str = "e2b.tag";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Start {
    process: Config,
    pty: Option<Pty>,
    stdin: Option<bool>,
    tag: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Config {
    cmd: String,
    args: Vec<String>,
    envs: BTreeMap<String, String>,
    cwd: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Pty {
    size: Size,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Size {
    cols: u32,
    rows: u32,
}

/// The union of the requests about a running process.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProcessRequest {
    process: Selector,
    signal: Value,
    input: Input,
    pty: Option<Pty>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Selector {
    pid: Option<u32>,
    tag: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Input {
    stdin: String,
    pty: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamedInput {
    start: Option<ProcessRequest>,
    data: Option<ProcessRequest>,
}

impl From<Pty> for v1::TerminalSize {
    fn from(Pty { size }: Pty) -> Self {
        Self { rows: size.rows, columns: size.cols }
    }
}

impl Input {
    async fn send(&self, command: &CommandHandle) -> Result<(), Problem> {
        let bytes = STANDARD.decode(if self.pty.is_empty() { &self.stdin } else { &self.pty });
        let bytes = bytes.map_err(|_| Problem::invalid("input: must be base64"))?;
        command.write(bytes).await.map_err(Problem::in_sandbox)
    }
}

pub(super) async fn call(context: &SandboxRequest, method: &str, body: Body) -> Reply {
    match method {
        "Start" => start(context, Messages::read_single(body).await?).await,
        "Connect" => {
            let request: ProcessRequest = Messages::read_single(body).await?;
            let command = find(context, &request.process).await?;
            events(context, command.follow(u64::MAX).await.map_err(Problem::in_sandbox)?)
        }
        "List" => {
            let processes: Vec<Value> =
                running_commands(context).await?.iter().map(list_entry).collect();
            connect::unary(&json!({ "processes": processes }))
        }
        "StreamInput" => stream_input(context, Messages::new(body)).await,
        "SendInput" | "SendSignal" | "CloseStdin" | "Update" => {
            let (request, permit) =
                body::large_json(body, &context.api.0.e2b.large_requests).await?;
            let sending = Box::pin(control(context, method, request));
            while_holding(permit, sending).await?;
            connect::unary(&json!({}))
        }
        _ => Err(unsupported(&context.parts)),
    }
}

async fn start(context: &SandboxRequest, start: Start) -> Reply {
    let Config { cmd, args, envs, cwd } = start.process;
    let mut command = context.command([cmd].into_iter().chain(args).collect(), &cwd);
    command.env.extend(envs);
    command.terminal =
        start.pty.map(|pty| Terminal { size: Some(pty.into()), ..Terminal::default() });
    let timeout =
        header(&context.parts, "connect-timeout-ms").and_then(|value| value.parse::<u32>().ok());
    let options = CommandOptions {
        // Old SDKs omit the field and expect stdin to be open.
        stdin: start.stdin.unwrap_or(true),
        timeout: timeout.filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms.into())),
        labels: [(TAG_LABEL.to_owned(), start.tag)].into(),
        allow_idle: true,
        ..CommandOptions::default()
    };
    let starting = Box::pin(context.sandbox.start_command(command, options));
    let namespace = &context.sandbox.key().namespace;
    let output =
        context.api.0.e2b.starts.run(namespace, starting).await.map_err(Problem::in_sandbox)?;
    match output.record().state() {
        State::NotStarted => Err(Problem::invalid(&*output.record().message)),
        _ => events(context, output),
    }
}

async fn control(
    context: &SandboxRequest,
    method: &str,
    request: ProcessRequest,
) -> Result<(), Problem> {
    let command = find(context, &request.process).await?;
    let done = match (method, request.pty) {
        ("SendInput", _) => return request.input.send(&command).await,
        ("CloseStdin", _) => command.close_input().await,
        ("Update", Some(pty)) => command.resize(pty.into()).await,
        ("Update", None) => Ok(()),
        _ if request.signal == "SIGNAL_SIGKILL" || request.signal == 9 => command.kill().await,
        _ if request.signal == "SIGNAL_SIGTERM" || request.signal == 15 => command.signal(15).await,
        _ => return Err(Problem::invalid("signal: must be SIGNAL_SIGTERM or SIGNAL_SIGKILL")),
    };
    done.map_err(Problem::in_sandbox)
}

async fn stream_input(context: &SandboxRequest, mut messages: Messages) -> Reply {
    let mut command = None;
    while let Some(StreamedInput { start, data }) = messages.next().await? {
        if let Some(start) = start {
            command = Some(find(context, &start.process).await?);
        }
        if let Some(data) = data {
            let command =
                command.as_ref().ok_or_else(|| Problem::invalid("data came before start"))?;
            data.input.send(command).await?;
        }
    }
    connect::streaming(&context.parts, stream::iter([Ok(json!({}))]), json!({}))
}

async fn running_commands(context: &SandboxRequest) -> Result<Vec<v1::Command>, Problem> {
    let mut all = retry(|| context.sandbox.processes()).await.map_err(Problem::in_sandbox)?;
    all.retain(|record| record.state() == State::Running && is_visible(record));
    Ok(all)
}

/// Hides the processes that make up the sandbox itself, so that a client that kills everything it
/// lists does not end it: the main process, the code interpreter and the template's start command.
fn is_visible(record: &v1::Command) -> bool {
    let is_of_template =
        record.spec.as_ref().is_some_and(|spec| spec.labels.contains_key("e2b.template"));
    record.id != MAIN_PROCESS_ID && !record.id.starts_with("e2b-") && !is_of_template
}

fn tag(record: &v1::Command) -> Option<&String> {
    record.spec.as_ref()?.labels.get(TAG_LABEL)
}

async fn find(context: &SandboxRequest, selector: &Selector) -> Result<CommandHandle, Problem> {
    let record = if let Some(pid) = selector.pid {
        retry(|| context.sandbox.process_by_pid(pid))
            .await
            .map_err(Problem::in_sandbox)?
            .filter(is_visible)
    } else {
        let has_tag =
            |record: &v1::Command| selector.tag.is_some() && tag(record) == selector.tag.as_ref();
        running_commands(context).await?.into_iter().find(has_tag)
    };
    let record = record.ok_or_else(|| Problem::not_found("no such process is running"))?;
    Ok(context.sandbox.command(record.id))
}

fn list_entry(record: &v1::Command) -> Value {
    let spec = record.spec.clone().unwrap_or_default();
    let envs = spec.env.iter().filter_map(|variable| variable.split_once('='));
    let implied = ["HOME", "USER", "LOGNAME", "E2B_SANDBOX", "E2B_SANDBOX_ID"];
    let envs: BTreeMap<_, _> = envs.filter(|(name, _)| !implied.contains(name)).collect();
    let cmd = spec.args.first();
    let args = spec.args.get(1..);
    json!({
        "pid": record.pid,
        "tag": tag(record).filter(|tag| !tag.is_empty()),
        "config": { "cmd": cmd, "args": args, "envs": envs, "cwd": spec.working_dir },
    })
}

fn events(context: &SandboxRequest, output: CommandStream) -> Reply {
    let started = json!({ "start": { "pid": output.record().pid } });
    let has_terminal = output.record().spec.as_ref().is_some_and(|spec| spec.terminal.is_some());
    let stdout = if has_terminal { "pty" } else { "stdout" };
    let stderr = if has_terminal { "pty" } else { "stderr" };
    let rest = stream::unfold(Some(Box::new(output)), move |output| async move {
        let mut output = output?;
        let (name, bytes) = match output.next().await {
            Ok(CommandEvent::Stdout(bytes)) => (stdout, bytes),
            Ok(CommandEvent::Stderr(bytes)) => ("stderr", bytes),
            Ok(CommandEvent::Skipped(bytes)) => (stderr, skipped_notice(bytes).into()),
            Ok(CommandEvent::Finished(record)) => return Some((end_event(&record), None)),
            Err(error) => return Some((Err(Problem::in_sandbox(error)), None)),
        };
        Some((Ok(json!({ "data": { name: STANDARD.encode(bytes) } })), Some(output)))
    });
    let all = stream::iter([Ok(started)]).chain(rest);
    let messages = all.map(|event| event.map(|event| json!({ "event": event })));
    connect::streaming(&context.parts, messages, json!({ "event": { "keepalive": {} } }))
}

fn end_event(record: &v1::Command) -> Result<Value, Problem> {
    let (code, status) = match (record.state(), record.exit_code, record.signal) {
        (State::TimedOut, ..) => {
            return Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "the command has timed out"));
        }
        (State::OutOfMemory, ..) => (-1, "killed: out of memory".to_owned()),
        (State::Exited, Some(code), 0) => (code, format!("exit status {code}")),
        (State::Exited, _, signal) => (-1, format!("signal: {signal}")),
        (State::NotStarted, ..) => return Err(Problem::invalid(&*record.message)),
        // These are the words with which E2B's SDKs report it.
        _ => return Err(Problem::gone("the sandbox was killed or reached its end of life")),
    };
    let error = (code != 0).then_some(&status);
    Ok(
        json!({ "end": { "exitCode": code, "exited": code >= 0, "status": status, "error": error } }),
    )
}
