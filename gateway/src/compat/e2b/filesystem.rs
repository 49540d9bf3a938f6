//! E2B's `filesystem.Filesystem` service.

use std::{collections::BTreeMap, path::Path};

use axum::body::Body;
use boss_client::sandbox::{Error, Files};
use boss_compat::pods;
use boss_proto::v1::{self, file_event, file_info::Type};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use pbjson_types::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Problem, Reply, SandboxRequest, changes,
    connect::{self, Messages},
    files::{make_dir, remove, rename},
    retry::retry,
    unsupported,
};
use crate::compat::body;

/// The union of the fields of all `filesystem.Filesystem` requests.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Request {
    path: String,
    source: String,
    destination: String,
    depth: u32,
    recursive: bool,
    include_entry: bool,
    watcher_id: String,
}

/// A change in a watched directory.
pub(super) struct Event {
    name: String,
    kind: &'static str,
    /// The absolute path, if the file's entry is to be sent with the event.
    entry_path: Option<String>,
}

pub(super) async fn call(context: &SandboxRequest, method: &str, body: Body) -> Reply {
    let request: Request = match method {
        "WatchDir" => Messages::read_single(body).await?,
        _ => body::json(body).await?,
    };
    let files = context.files();
    let watchers = &context.api.0.e2b.watchers;
    let path = context.defaults.resolve(&request.path);
    let entry_response = |info: v1::FileInfo| json!({ "entry": entry(&info) });
    let result = match method {
        "Stat" => retry(|| files.stat(&path)).await.map(entry_response),
        "MakeDir" => make_dir(&files, &path, None).await.map(entry_response),
        "Move" if request.source.is_empty() || request.destination.is_empty() => {
            return Err(Problem::invalid("source and destination: must not be empty"));
        }
        "Move" => {
            let [from, to] = [&request.source, &request.destination]
                .map(|relative| context.defaults.resolve(relative));
            rename(&files, &from, &to).await.map(entry_response)
        }
        "Remove" if request.path.is_empty() => {
            return Err(Problem::invalid("path: must not be empty"));
        }
        "Remove" => match remove(&files, &path).await {
            Ok(()) | Err(Error::FileNotFound(_)) => Ok(json!({})),
            Err(error) => Err(error),
        },
        "ListDir" => {
            let entries = retry(|| files.list(&path, request.depth)).await;
            entries.map(|all| json!({ "entries": all.iter().map(entry).collect::<Vec<_>>() }))
        }
        "WatchDir" | "CreateWatcher" => {
            let changes = Box::pin(changes::watch(files.clone(), path.clone(), request.recursive));
            let changes = changes.await.map_err(Problem::in_sandbox)?.map_err(Problem::in_sandbox);
            let directory = request.include_entry.then_some(path);
            let events = changes.map(move |change| event(change?, directory.as_deref()));
            if method == "WatchDir" {
                let events = events.and_then(move |event| {
                    let described = Box::pin(describe(files.clone(), vec![event]));
                    async move {
                        let event = described.await.pop();
                        Ok(json!({ "filesystem": event }))
                    }
                });
                let all = stream::iter([Ok(json!({ "start": {} }))]).chain(events);
                return connect::streaming(&context.parts, all, json!({ "keepalive": {} }));
            }
            Ok(json!({ "watcherId": watchers.start(context, events.boxed())? }))
        }
        "GetWatcherEvents" => {
            let events = watchers.take_events(context, &request.watcher_id)?;
            let events = describe(files, events).await;
            Ok(json!({ "events": events }))
        }
        "RemoveWatcher" => {
            watchers.remove(context, &request.watcher_id)?;
            Ok(json!({}))
        }
        _ => return Err(unsupported(&context.parts)),
    };
    connect::unary(&result.map_err(Problem::in_sandbox)?)
}

pub(super) fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Returns the target of a symbolic link as an absolute path, which is how E2B reports it.
fn absolute_target(info: &v1::FileInfo) -> String {
    Path::new(&info.path).with_file_name(&info.symlink_target).display().to_string()
}

fn entry(info: &v1::FileInfo) -> Value {
    let is_symlink = !info.symlink_target.is_empty();
    let (kind, letter) = match info.r#type() {
        Type::Directory => ("FILE_TYPE_DIRECTORY", 'd'),
        _ => ("FILE_TYPE_FILE", '-'),
    };
    let bit = |(index, letter): (usize, char)| {
        if info.mode & (0o400 >> index) == 0 { '-' } else { letter }
    };
    let letters = "rwxrwxrwx".chars().enumerate().map(bit);
    let permissions: String =
        [if is_symlink { 'L' } else { letter }].into_iter().chain(letters).collect();
    // A sandbox can set any time, but timestamps end with the year 9999.
    let seconds = info.modified_seconds.clamp(0, 253_402_300_798);
    let nanos = i32::try_from(info.modified_nanos.min(999_999_999)).unwrap_or_default();
    json!({
        "name": name_of(&info.path),
        "path": info.path,
        "type": kind,
        "isSymlink": is_symlink,
        "symlinkTarget": is_symlink.then(|| absolute_target(info)),
        "size": info.size.to_string(),
        "mode": info.mode & 0o777,
        "permissions": permissions,
        "owner": info.owner,
        "group": info.group,
        "metadata": info.attributes,
        "modifiedTime": pods::rfc3339(&Timestamp { seconds, nanos }),
    })
}

/// Converts an event. `directory` is the watched one, if the client has asked for entries.
fn event(event: v1::FileEvent, directory: Option<&str>) -> Result<Event, Problem> {
    let kind = match event.r#type() {
        file_event::Type::Create => "EVENT_TYPE_CREATE",
        file_event::Type::Write => "EVENT_TYPE_WRITE",
        file_event::Type::Remove => "EVENT_TYPE_REMOVE",
        file_event::Type::Rename => "EVENT_TYPE_RENAME",
        file_event::Type::Chmod | file_event::Type::Unspecified => "EVENT_TYPE_CHMOD",
        file_event::Type::Overflow => return Err(overflow()),
    };
    let is_gone = matches!(event.r#type(), file_event::Type::Remove | file_event::Type::Rename);
    let entry_path =
        directory.filter(|_| !is_gone).map(|parent| format!("{parent}/{}", event.path));
    Ok(Event { name: event.path, kind, entry_path })
}

/// Converts events to JSON. A file that no longer exists has no entry.
async fn describe(files: Files, events: Vec<Event>) -> Vec<Value> {
    let mut entries = BTreeMap::<String, Option<Value>>::new();
    let mut described = Vec::new();
    for Event { name, kind, entry_path } in events {
        if let Some(path) = &entry_path
            && !entries.contains_key(path)
        {
            let info = files.stat(path).await.ok();
            entries.insert(path.clone(), info.as_ref().map(entry));
        }
        let entry = entry_path.and_then(|path| entries.get(&path));
        described.push(json!({ "name": name, "type": kind, "entry": entry }));
    }
    described
}

pub(super) fn overflow() -> Problem {
    Problem::new(
        StatusCode::TOO_MANY_REQUESTS,
        "events were lost: list the directory, and watch again",
    )
}
