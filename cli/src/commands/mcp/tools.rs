//! The MCP tools: their descriptions and their implementations. Results and errors are text for the
//! model.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use boss_client::{
    Sandbox,
    sandbox::{Command, CommandEvent, CommandOptions, CommandStream},
};
use boss_proto::{
    containers::default_container,
    v1::{self, command::State},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::{
    excerpt::Excerpt,
    sandboxes::{Sandboxes, error_text, name_of},
};

const TIMEOUT_SECONDS_DEFAULT: u32 = 60;
const TIMEOUT_SECONDS_MAX: u32 = 86_400;
/// The size limit of one `read_file` call.
const READ_BYTES_MAX: u64 = 64 << 10;
const FORKS_MAX: usize = 50;
/// The limits of a list of processes, which must fit the model's context.
const PROCESSES_MAX: usize = 100;
const COMMAND_CHARS_MAX: usize = 200;
const LINK_LIFETIME: Duration = Duration::from_secs(3_600);

#[derive(Deserialize)]
#[serde(tag = "tool", content = "arguments", rename_all = "snake_case", deny_unknown_fields)]
enum Tool {
    CreateSandbox {
        image: Option<String>,
        env: Option<BTreeMap<String, String>>,
        keep: Option<bool>,
    },
    ListSandboxes {},
    DeleteSandbox {
        sandbox: String,
    },
    RunCommand {
        sandbox: String,
        command: String,
        timeout_seconds: Option<u32>,
        cwd: Option<String>,
    },
    ListProcesses {
        sandbox: String,
    },
    WaitProcess {
        sandbox: String,
        id: String,
        input: Option<String>,
        offset: Option<u64>,
        timeout_seconds: Option<u32>,
    },
    ReadFile {
        sandbox: String,
        path: String,
        offset: Option<u64>,
        base64: Option<bool>,
    },
    WriteFile {
        sandbox: String,
        path: String,
        content: String,
        base64: Option<bool>,
    },
    ForkSandbox {
        sandbox: String,
        count: Option<usize>,
    },
    GetPortUrl {
        sandbox: String,
        port: u16,
    },
}

/// Returns the tools as `tools/list` describes them.
pub(super) fn list() -> Vec<Value> {
    let property =
        |kind: &str, description: &str| json!({ "type": kind, "description": description });
    let tool = |name: &str, description: &str, properties: Value, required: &[&str]| {
        let schema = json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false });
        let hints = json!({ "readOnlyHint": matches!(name, "list_sandboxes" | "list_processes" | "read_file") });
        json!({ "name": name, "description": description, "inputSchema": schema, "annotations": hints })
    };
    let sandbox = property("string", "Name of the sandbox.");
    let path = property("string", "Path of the file.");
    let base64 = property("boolean", "The content is Base64, for binary files.");
    let env = json!({ "type": "object", "additionalProperties": { "type": "string" }, "description": "Environment variables for its commands." });
    vec![
        tool(
            "create_sandbox",
            "Start an isolated Linux sandbox and return its name. Its files and background processes persist between commands.",
            json!({ "image": property("string", "Container image; optional."), "env": env, "keep": property("boolean", "Keep it after this session. Only if the user asks for that.") }),
            &[],
        ),
        tool("list_sandboxes", "List the sandboxes with their images and states.", json!({}), &[]),
        tool(
            "delete_sandbox",
            "Delete a sandbox with all its files.",
            json!({ "sandbox": sandbox }),
            &["sandbox"],
        ),
        tool(
            "run_command",
            "Run a shell command and return its exit code and output. Long output is truncated in the middle. Start a server as `COMMAND >log 2>&1 &`.",
            json!({
                "sandbox": sandbox,
                "command": property("string", "Run by sh -c."),
                "timeout_seconds": property("integer", "The command is killed after this time; default 60."),
                "cwd": property("string", "Absolute path of the working directory."),
            }),
            &["sandbox", "command"],
        ),
        tool(
            "list_processes",
            "List the latest commands, terminals and the main process of a sandbox, whoever started them.",
            json!({ "sandbox": sandbox }),
            &["sandbox"],
        ),
        tool(
            "wait_process",
            "Wait for a listed process and return its exit code and output. At the timeout it keeps running.",
            json!({
                "sandbox": sandbox,
                "id": property("string", "ID of the process."),
                "input": property("string", "Written to its standard input first."),
                "offset": property("integer", "Bytes of output to skip."),
                "timeout_seconds": property("integer", "How long to wait; default 60."),
            }),
            &["sandbox", "id"],
        ),
        tool(
            "read_file",
            "Read up to 64 KiB of a file.",
            json!({ "sandbox": sandbox, "path": path, "offset": property("integer", "Bytes to skip."), "base64": base64 }),
            &["sandbox", "path"],
        ),
        tool(
            "write_file",
            "Create or replace a file, and create its directories.",
            json!({ "sandbox": sandbox, "path": path, "content": property("string", "The whole content."), "base64": base64 }),
            &["sandbox", "path", "content"],
        ),
        tool(
            "fork_sandbox",
            "Start copies of a sandbox that have its files, and return their names.",
            json!({ "sandbox": sandbox, "count": property("integer", "1 to 50; default 1.") }),
            &["sandbox"],
        ),
        tool(
            "get_port_url",
            "Return a URL that reaches an HTTP port of a sandbox for an hour. Anyone who has the URL can use it.",
            json!({ "sandbox": sandbox, "port": property("integer", "The port in the sandbox.") }),
            &["sandbox", "port"],
        ),
    ]
}

/// Runs a tool. Only the tools that wait for a process honour `cancelled`; the others run to
/// completion, so that nothing is left half done.
pub(super) async fn call(
    sandboxes: &Sandboxes<'_>,
    name: &str,
    arguments: Value,
    cancelled: oneshot::Receiver<()>,
) -> Result<String, String> {
    let arguments = if arguments.is_null() { json!({}) } else { arguments };
    let tool: Tool = serde_json::from_value(json!({ "tool": name, "arguments": arguments }))
        .map_err(|problem| format!("bad arguments: {problem}"))?;
    match tool {
        Tool::ReadFile { path, .. } | Tool::WriteFile { path, .. }
            if path == "~" || path.starts_with("~/") =>
        {
            Err("path: `~` is not expanded; use an absolute path".to_owned())
        }
        Tool::CreateSandbox { image, env, keep } => {
            let created = sandboxes.create(image, env.unwrap_or_default(), keep == Some(true));
            Ok(created.await?.key().name.clone())
        }
        Tool::ListSandboxes {} => {
            let described = sandboxes.list().await?.into_iter().map(|pod| {
                let name = name_of(&pod);
                let image = default_container(&pod).map(|main| main.image.clone());
                let metadata = pod.metadata.unwrap_or_default();
                let status = pod.status.unwrap_or_default();
                let is_kept = metadata.owner_references.is_empty();
                json!({ "name": name, "image": image, "state": status.phase, "kept": is_kept })
            });
            Ok(described.collect::<Value>().to_string())
        }
        Tool::DeleteSandbox { sandbox } => {
            sandboxes.get(&sandbox).await?.delete(Some(0)).await.map_err(error_text)?;
            Ok(format!("deleted {sandbox}"))
        }
        Tool::RunCommand { sandbox, command, timeout_seconds, cwd } => {
            let timeout = Some(timeout(timeout_seconds)?);
            let shell = Command::new(["sh", "-c", command.as_str()]);
            let command = Command { working_dir: cwd.unwrap_or_default(), ..shell };
            let options = CommandOptions { timeout, ..CommandOptions::default() };
            let sandbox = sandboxes.get(&sandbox).await?;
            let stream = sandbox.start_command(command, options).await.map_err(error_text)?;
            let handle = stream.handle().clone();
            tokio::select! {
                result = Box::pin(collect(stream, Duration::MAX)) => result,
                _ = cancelled => {
                    // If this fails, the timeout kills the command.
                    let _ =          handle.kill() .await;
                    Err("cancelled".to_owned())
                }
            }
        }
        Tool::ListProcesses { sandbox } => {
            let mut records =
                sandboxes.get(&sandbox).await?.processes().await.map_err(error_text)?;
            records.sort_by_key(|record| record.state() == State::Running);
            Ok(records
                .iter()
                .rev()
                .take(PROCESSES_MAX)
                .map(describe)
                .collect::<Value>()
                .to_string())
        }
        Tool::WaitProcess { sandbox, id, input, offset, timeout_seconds } => {
            let timeout = timeout(timeout_seconds)?;
            let handle = sandboxes.get(&sandbox).await?.command(id);
            let waiting = Box::pin(async {
                let stream = handle.follow(offset.unwrap_or(0)).await.map_err(error_text)?;
                handle.write(input.unwrap_or_default()).await.map_err(error_text)?;
                collect(stream, timeout).await
            });
            tokio::select! {
                result = waiting => result,
                _ = cancelled => Err("cancelled".to_owned()),
            }
        }
        Tool::ReadFile { sandbox, path, offset, base64 } => {
            let sandbox = sandboxes.get(&sandbox).await?;
            read(&sandbox, &path, offset.unwrap_or(0), base64 == Some(true)).await
        }
        Tool::WriteFile { sandbox, path, content, base64 } => {
            let bytes = match base64 {
                Some(true) => BASE64_STANDARD
                    .decode(content)
                    .map_err(|problem| format!("content is not Base64: {problem}"))?,
                _ => content.into_bytes(),
            };
            let files = sandboxes.get(&sandbox).await?.files();
            let written = files.write(&path, bytes).await.map_err(error_text)?;
            Ok(format!("wrote {} bytes to {}", written.size, written.path))
        }
        Tool::ForkSandbox { sandbox, count } => {
            let count = Some(count.unwrap_or(1)).filter(|count| (1..=FORKS_MAX).contains(count));
            let count = count.ok_or_else(|| format!("count must be between 1 and {FORKS_MAX}"))?;
            let forks = sandboxes.fork(&sandbox, count).await?;
            Ok(forks.iter().map(|fork| &*fork.key().name).collect::<Vec<_>>().join("\n"))
        }
        Tool::GetPortUrl { sandbox, port } => {
            let sandbox = sandboxes.get(&sandbox).await?;
            Ok(sandbox.url(port, LINK_LIFETIME).await.map_err(error_text)?.url())
        }
    }
}

fn timeout(seconds: Option<u32>) -> Result<Duration, String> {
    match seconds.unwrap_or(TIMEOUT_SECONDS_DEFAULT) {
        seconds @ 1..=TIMEOUT_SECONDS_MAX => Ok(Duration::from_secs(seconds.into())),
        _ => Err(format!("timeout_seconds must be between 1 and {TIMEOUT_SECONDS_MAX}")),
    }
}

fn describe(record: &v1::Command) -> Value {
    let args = record.spec.as_ref().map(|spec| spec.args.join(" ")).unwrap_or_default();
    let command: String = args.chars().take(COMMAND_CHARS_MAX).collect();
    let state = record.state().as_str_name();
    json!({ "id": record.id, "pid": record.pid, "command": command, "state": state })
}

/// Collects the output of a process until it ends, or until the timeout. Any exit code is a result,
/// but a process that did not exit by itself is an error.
async fn collect(mut stream: CommandStream, timeout: Duration) -> Result<String, String> {
    let mut timed_out = pin!(tokio::time::sleep(timeout));
    let mut stdout = Excerpt::default();
    let mut stderr = Excerpt::default();
    let record = loop {
        let event = tokio::select! {
            event = Box::pin(stream.next()) => event.map_err(error_text)?,
            () = &mut timed_out => {
                break Box::new(v1::Command { state: State::Running.into(), ..Default::default() });
            }
        };
        match event {
            CommandEvent::Stdout(bytes) => stdout.push(&bytes),
            CommandEvent::Stderr(bytes) => stderr.push(&bytes),
            CommandEvent::Skipped(bytes) => {
                stdout.push(format!("\n[{bytes} bytes lost]\n").as_bytes());
            }
            CommandEvent::Finished(record) => break record,
        }
    };
    let mut text = match record.state() {
        State::Exited => format!("exit code {}", record.exit_code.unwrap_or_default()),
        State::Running => format!("still running; continue with offset {}", stream.offset()),
        State::TimedOut => {
            let seconds = record.spec.as_ref().map_or(0, |spec| spec.timeout_ms / 1_000);
            format!("killed after {seconds} seconds: raise timeout_seconds if it needs longer")
        }
        State::OutOfMemory => "killed at the sandbox's memory limit".to_owned(),
        State::NotStarted => format!("the command failed to start: {}", record.message),
        State::Interrupted | State::Unspecified => {
            "the sandbox ended while the command ran".to_owned()
        }
    };
    for (name, output) in [("stdout", stdout.into_text()), ("stderr", stderr.into_text())] {
        if !output.is_empty() {
            text = format!("{text}\n--- {name}\n{output}");
        }
    }
    if matches!(record.state(), State::Exited | State::Running) { Ok(text) } else { Err(text) }
}

async fn read(
    sandbox: &Sandbox,
    path: &str,
    offset: u64,
    as_base64: bool,
) -> Result<String, String> {
    let files = sandbox.files();
    let mut reader = files.open(path, offset, Some(READ_BYTES_MAX)).await.map_err(error_text)?;
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < READ_BYTES_MAX
        && let Some(chunk) = reader.next().await.map_err(error_text)?
    {
        bytes.extend_from_slice(&chunk);
    }
    let size = reader.info().size;
    let is_truncated = offset.saturating_add(bytes.len() as u64) < size;
    let text = if as_base64 {
        BASE64_STANDARD.encode(&bytes)
    } else {
        match str::from_utf8(&bytes) {
            Ok(_) => {}
            // The next read starts at the character that the limit split.
            Err(problem) if is_truncated && problem.error_len().is_none() => {
                bytes.truncate(problem.valid_up_to())
            }
            Err(_) => {
                return Err("the file is not UTF-8 text: read it with base64: true".to_owned());
            }
        }
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let next = offset.saturating_add(bytes.len() as u64);
    Ok(if is_truncated {
        format!("{text}\n[truncated: the file has {size} bytes; continue with offset {next}]")
    } else {
        text
    })
}
