//! The `watch` stream: sends objects in batches as table rows, which are a fraction of their size.

use std::collections::BTreeMap;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Client, Query,
    watch::{EventKind, Item},
};
use boss_kubernetes::{columns, custom::Table};
use boss_proto::v1;
use futures_util::StreamExt;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{calls, params::Params, problem::Problem, secrets, socket::Sink};
use crate::health::Health;

/// The maximum number of rows in one message. They are encoded on a runtime thread, which also
/// serves heartbeats.
const ROWS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    labels: String,
    fields: String,
    full: bool,
}

/// The content of the rows of one watch.
struct Layout {
    /// Whether a row has the whole object.
    full: bool,
    /// The printer columns of a custom kind.
    custom: Option<Table>,
}

pub(super) async fn watch(client: &Client, mut params: Params, sink: &Sink) -> Result<(), Problem> {
    let Options { labels, fields, full } = params.take_args()?;
    let (key, form) = params.resolve(client).await?;
    // Custom objects can be large, and their page needs only the cells.
    let layout = Layout { full: full && form.is_none(), custom: form.as_ref().map(Table::new) };
    let kind = key.kind;
    let headers: Value = match &layout.custom {
        Some(table) => table.headers(true).into(),
        None => columns::headers(kind, true).into(),
    };
    let query = Query::all(kind).in_namespace(key.namespace).named(key.name);
    let query = query.labels(labels).fields(fields);
    let open = || client.watch(query.clone()).into_stream().boxed().ready_chunks(ROWS_MAX);
    let mut batches = open();
    let mut is_stale = false;
    while let Some(batch) = batches.next().await {
        // The changes by uid. `None` means that the object was deleted.
        let mut changes: BTreeMap<String, Option<v1::Object>> = BTreeMap::new();
        let mut interruption = None;
        for item in batch {
            match item? {
                Item::Restarted { objects, .. } => {
                    changes.clear();
                    (is_stale, interruption) = (false, None);
                    let reset = json!({ "reset": true, "columns": headers });
                    sink.data(reset).await;
                    send_all(objects, &layout, sink).await;
                }
                Item::Event { kind: change, object, .. } => {
                    let uid =
                        object.metadata().map(|metadata| metadata.uid.clone()).unwrap_or_default();
                    changes.insert(uid, (change != EventKind::Deleted).then_some(object));
                }
                Item::Interrupted(error) => interruption = Some(error.to_string()),
                Item::Bookmark(_) => {}
            }
        }
        if !changes.is_empty() {
            sink.data(encode(changes, &layout)).await;
        }
        if let Some(reason) = interruption.filter(|_| !is_stale) {
            sink.data(json!({ "stale": reason })).await;
            // A watch emits no item when it reconnects. Open a new watch, so that its initial list
            // signals the recovery.
            (batches, is_stale) = (open(), true);
        }
    }
    Ok(())
}

async fn send_all(objects: Vec<v1::Object>, layout: &Layout, sink: &Sink) {
    let mut objects = objects.into_iter();
    while !objects.as_slice().is_empty() {
        let rows: Vec<Value> =
            objects.by_ref().take(ROWS_MAX).map(|object| row(object, layout)).collect();
        sink.data(message(rows, Vec::new())).await;
        tokio::task::yield_now().await;
    }
    sink.data(json!({ "synced": true })).await;
}

fn encode(changes: BTreeMap<String, Option<v1::Object>>, layout: &Layout) -> Value {
    let mut rows = Vec::new();
    let mut deleted = Vec::new();
    for (uid, object) in changes {
        match object {
            Some(object) => rows.push(row(object, layout)),
            None => deleted.push(uid),
        }
    }
    message(rows, deleted)
}

/// Builds the message without `json!`, which would copy the rows.
fn message(rows: Vec<Value>, deleted: Vec<String>) -> Value {
    let mut message = json!({ "deleted": deleted });
    message["rows"] = Value::Array(rows);
    message
}

fn row(mut object: v1::Object, layout: &Layout) -> Value {
    calls::hide_managed_fields(&mut object);
    let Some(metadata) = object.metadata() else { return Value::Null };
    let now = SystemClock.unix_millis();
    let cells = match &layout.custom {
        Some(table) => table.text_cells(&object, true, now),
        None => columns::cells(&object, true, now),
    };
    let mut row = json!({
        "uid": metadata.uid, "name": metadata.name, "namespace": metadata.namespace,
        "created": metadata.creation_timestamp.as_ref().map(|time| time.seconds),
        "labels": metadata.labels, "cells": cells,
    });
    if let Some(owner) = metadata.owner_references.iter().find(|owner| owner.controller) {
        row["owner"] = format!("{}/{}", owner.kind, owner.name).into();
    }
    row["health"] = json!(Health::of(&object));
    if layout.full {
        row["object"] = secrets::redacted(&object);
    }
    row
}
