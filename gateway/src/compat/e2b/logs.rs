//! The log of an E2B sandbox. Its entries are derived from the records of the sandbox's commands.

use std::collections::BTreeMap;

use boss_client::{
    Sandbox,
    sandbox::{CommandEvent, Error},
};
use boss_compat::pods;
use boss_proto::{lifetime, v1};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use serde_json::{Value, json};

use super::{Problem, Reply, RestRequest, interpreter, number, query, retry::retry, sandboxes};
use crate::compat::body;

const ENTRIES_MAX: usize = 1_000;
/// The most bytes of output, and characters of a command line, in one entry.
const TEXT_MAX: usize = 2_048;
/// The number of commands whose output is read concurrently.
const CONCURRENCY: usize = 4;
/// The levels in ascending order.
const LEVELS: [&str; 4] = ["debug", "info", "warn", "error"];

#[derive(Clone, Default)]
struct Entry {
    unix_ms: u64,
    level: &'static str,
    message: String,
    fields: BTreeMap<&'static str, String>,
    /// The id of the command whose latest output the entry shows, and the size of that output.
    output: Option<(String, u64)>,
}

/// Serves both versions of the endpoint.
pub(super) async fn get(call: &RestRequest, id: &str) -> Reply {
    let found = sandboxes::find(call, id).await?;
    let records = match retry(|| found.sandbox.commands()).await {
        Err(Error::Suspended(_) | Error::NotRunning(_)) => Vec::new(),
        records => records?,
    };
    let mut entries = vec![Entry {
        unix_ms: found.created_ms(),
        level: "info",
        message: "Sandbox created".to_owned(),
        fields: [("logger", "sandbox".to_owned())].into(),
        output: None,
    }];
    entries.extend(
        records.iter().filter(|record| !interpreter::is_interpreter(record)).flat_map(entries_of),
    );
    select(&mut entries, &query(&call.parts))?;
    let reads: Vec<_> =
        entries.into_iter().map(|entry| Box::pin(with_output(&found.sandbox, entry))).collect();
    let entries: Vec<Entry> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
    let structured: Vec<Value> = entries.iter().map(Entry::structured).collect();
    let response = if call.parts.uri.path().starts_with("/v2/") {
        json!({ "logs": structured })
    } else {
        let lines: Vec<Value> = entries.iter().map(Entry::line).collect();
        json!({ "logs": lines, "logEntries": structured })
    };
    Ok(body::reply(StatusCode::OK, &response))
}

/// Returns the entries for the start and the end of a command. The last one shows the output.
fn entries_of(record: &v1::Command) -> Vec<Entry> {
    let line = record.spec.as_ref().map(|spec| spec.args.join(" ")).unwrap_or_default();
    let line: String = line.chars().take(TEXT_MAX).collect();
    let output = (record.output_bytes > 0).then(|| (record.id.clone(), record.output_bytes));
    let started = Entry {
        unix_ms: record.started_at.as_ref().map_or(0, lifetime::unix_ms),
        level: "info",
        message: format!("Process started: {line}"),
        fields: [("logger", "process".to_owned()), ("pid", record.pid.to_string())].into(),
        output: None,
    };
    let Some(finished_at) = &record.finished_at else { return vec![Entry { output, ..started }] };
    let mut fields = started.fields.clone();
    fields.insert("state", record.state().as_str_name().to_lowercase());
    fields.extend(record.exit_code.map(|code| ("exit_code", code.to_string())));
    let level = if record.exit_code == Some(0) { "info" } else { "warn" };
    let message = format!("Process ended: {line}");
    vec![started, Entry { unix_ms: lifetime::unix_ms(finished_at), level, message, fields, output }]
}

/// Filters, sorts and limits the entries as the query asks.
fn select(entries: &mut Vec<Entry>, query: &BTreeMap<String, String>) -> Result<(), Problem> {
    let text = |name: &str| query.get(name).map(String::as_str);
    let lowest = LEVELS.iter().position(|level| *level == text("level").unwrap_or("debug"));
    let lowest =
        lowest.ok_or_else(|| Problem::invalid("level: must be debug, info, warn or error"))?;
    let is_backward = text("direction") == Some("backward");
    let times = match number(query, "cursor")?.or(number(query, "start")?) {
        Some(ms) if is_backward => 0..=ms as u64,
        ms => ms.unwrap_or(0) as u64..=u64::MAX,
    };
    entries.retain(|entry| {
        times.contains(&entry.unix_ms)
            && LEVELS[lowest..].contains(&entry.level)
            && entry.message.contains(text("search").unwrap_or_default())
    });
    entries.sort_by_key(|entry| entry.unix_ms);
    if is_backward {
        entries.reverse();
    }
    entries.truncate(number(query, "limit")?.unwrap_or(ENTRIES_MAX).min(ENTRIES_MAX));
    Ok(())
}

/// Adds the end of the command's output, unless the node has discarded it.
async fn with_output(sandbox: &Sandbox, mut entry: Entry) -> Entry {
    let Some((id, size)) = entry.output.take() else { return entry };
    let length = size.min(TEXT_MAX as u64);
    let Ok(mut events) = sandbox.command(id).follow(size - length).await else { return entry };
    let mut output = Vec::new();
    while output.len() < length as usize {
        let Ok(CommandEvent::Stdout(bytes) | CommandEvent::Stderr(bytes)) = events.next().await
        else {
            break;
        };
        output.extend_from_slice(&bytes);
    }
    output.truncate(TEXT_MAX);
    entry.fields.insert("output", String::from_utf8_lossy(&output).into_owned());
    entry
}

impl Entry {
    fn timestamp(&self) -> String {
        pods::rfc3339(&lifetime::timestamp(self.unix_ms))
    }

    fn structured(&self) -> Value {
        let Self { level, message, fields, .. } = self;
        json!({ "timestamp": self.timestamp(), "level": level, "message": message, "fields": fields })
    }

    /// Returns the form that E2B's CLI reads, in which the entry is a line of JSON.
    fn line(&self) -> Value {
        let mut fields = self.fields.clone();
        fields.extend([("level", self.level.to_owned()), ("message", self.message.clone())]);
        json!({ "timestamp": self.timestamp(), "line": json!(fields).to_string() })
    }
}
