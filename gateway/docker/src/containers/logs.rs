//! Streams the log of a container.

use std::time::Duration;

use axum::{extract::State, response::Response};
use boss_client::{
    Sandbox,
    sandbox::{Error as SandboxError, LogOptions, Logs},
};

use super::hijack::{self, Channel, Format, Output};
use crate::{
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
    request::Params,
    response,
};

#[derive(Default)]
struct Selection {
    since: Option<Duration>,
    until: Option<Duration>,
    timestamps: bool,
}

pub(super) fn format(container: &Container, params: &Params) -> Format {
    Format {
        stdout: params.flag("stdout"),
        stderr: params.flag("stderr"),
        is_raw: container.has_tty(),
    }
}

pub(super) async fn logs(
    State(engine): State<Engine>,
    container: Container,
    params: Params,
) -> Result<Response> {
    let format = format(&container, &params);
    if !format.stdout && !format.stderr {
        return Err(Error::invalid("you must choose at least one stream: stdout or stderr"));
    }
    let selection = Selection {
        since: params.time("since")?,
        until: params.time("until")?,
        timestamps: params.flag("timestamps"),
    };
    let now = Duration::from_millis(engine.clock.unix_millis());
    let options = LogOptions {
        follow: params.flag("follow") && selection.until.is_none_or(|until| until > now),
        // `all` and negative numbers select every line.
        tail_lines: params.get("tail").and_then(|lines| lines.parse().ok()),
        previous: false,
    };
    let (response, _, output) = hijack::open(&engine, None, format);
    if container.status() != Status::Created {
        let session = engine.containers.sessions.get(&container.id);
        let reader = session.readers.subscribe();
        let records = container.sandbox(&engine).all_logs(options).await?;
        engine.spawn("docker logs", async move {
            let _held = (session, reader);
            output.run(Box::pin(copy(records, selection, &output))).await;
        });
    }
    Ok(response)
}

/// Sends the whole log.
pub(super) async fn replay(sandbox: &Sandbox, follow: bool, output: &Output) -> Result<()> {
    let records = sandbox.all_logs(LogOptions { follow, ..Default::default() }).await?;
    copy(records, Selection::default(), output).await
}

async fn copy(mut records: Logs, selection: Selection, output: &Output) -> Result<()> {
    loop {
        let record = match records.next().await {
            Ok(Some(record)) => record,
            Ok(None) | Err(SandboxError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let time = record.time.unwrap_or_default();
        let time = Duration::new(time.seconds.unsigned_abs(), time.nanos.unsigned_abs());
        if selection.until.is_some_and(|until| time > until) {
            return Ok(());
        }
        if selection.since.is_some_and(|since| time < since) {
            continue;
        }
        let mut line = Vec::new();
        if selection.timestamps {
            line = format!("{} ", response::rfc3339(record.time.as_ref())).into_bytes();
        }
        line.extend_from_slice(&record.content);
        if !record.partial && !record.unterminated {
            line.push(b'\n');
        }
        let channel = if record.stream == "stderr" { Channel::Stderr } else { Channel::Stdout };
        output.send(channel, line.into()).await;
    }
}
