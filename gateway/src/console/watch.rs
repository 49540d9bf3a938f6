//! The stream `watch`: objects as table rows, which are a fraction of their size, in batches.

use std::collections::BTreeMap;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Client, Query,
    rollout::blocking,
    watch::{EventKind, Item},
};
use boss_kubernetes::columns;
use boss_proto::{intent::PodPhase, manifest, object::Resource, v1};
use futures_util::StreamExt;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{calls, params::Params, problem::Problem, socket::Sink};

/// In one message. They are encoded on a thread of the runtime, which also serves heartbeats.
const ROWS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    labels: String,
    fields: String,
    full: bool,
}

pub(super) async fn watch(client: &Client, mut params: Params, sink: &Sink) -> Result<(), Problem> {
    let Options { labels, fields, full } = params.own()?;
    let key = params.key()?;
    let kind = key.kind;
    let query = Query::all(kind).in_namespace(key.namespace).named(key.name);
    let query = query.labels(labels).fields(fields);
    let open = || client.watch(query.clone()).into_stream().boxed().ready_chunks(ROWS_MAX);
    let (mut batches, mut is_stale) = (open(), false);
    while let Some(batch) = batches.next().await {
        // By uid; `None` if it is gone.
        let mut changes: BTreeMap<String, Option<v1::Object>> = BTreeMap::new();
        let mut interruption = None;
        for item in batch {
            match item? {
                Item::Restarted { objects, .. } => {
                    changes.clear();
                    (is_stale, interruption) = (false, None);
                    let reset = json!({ "reset": true, "columns": columns::headers(kind, true) });
                    sink.data(reset).await;
                    send_all(objects, full, sink).await;
                }
                Item::Event { kind: change, object, .. } => {
                    let uid = object.metadata().map(|it| it.uid.clone()).unwrap_or_default();
                    changes.insert(uid, (change != EventKind::Deleted).then_some(object));
                }
                Item::Interrupted(error) => interruption = Some(error.to_string()),
                Item::Bookmark(_) => {}
            }
        }
        if !changes.is_empty() {
            sink.data(encode(changes, full)).await;
        }
        if let Some(why) = interruption.filter(|_| !is_stale) {
            sink.data(json!({ "stale": why })).await;
            // A watch that resumes does not say so. A new one does, with its list.
            (batches, is_stale) = (open(), true);
        }
    }
    Ok(())
}

async fn send_all(objects: Vec<v1::Object>, full: bool, sink: &Sink) {
    let mut objects = objects.into_iter();
    while !objects.as_slice().is_empty() {
        let rows: Vec<Value> = objects.by_ref().take(ROWS_MAX).map(|it| row(it, full)).collect();
        sink.data(message(rows, Vec::new())).await;
        tokio::task::yield_now().await;
    }
    sink.data(json!({ "synced": true })).await;
}

fn encode(changes: BTreeMap<String, Option<v1::Object>>, full: bool) -> Value {
    let (mut rows, mut deleted) = (Vec::new(), Vec::new());
    for (uid, object) in changes {
        match object {
            Some(object) => rows.push(row(object, full)),
            None => deleted.push(uid),
        }
    }
    message(rows, deleted)
}

/// `json!` would copy the rows.
fn message(rows: Vec<Value>, deleted: Vec<String>) -> Value {
    let mut message = json!({ "deleted": deleted });
    message["rows"] = Value::Array(rows);
    message
}

fn row(mut object: v1::Object, full: bool) -> Value {
    calls::hide_managed_fields(&mut object);
    let Some(metadata) = object.metadata() else { return Value::Null };
    let mut row = json!({
        "uid": metadata.uid, "name": metadata.name, "namespace": metadata.namespace,
        "created": metadata.creation_timestamp.as_ref().map(|time| time.seconds),
        "labels": metadata.labels, "cells": columns::cells(&object, true, SystemClock.unix_millis()),
    });
    if let Some(owner) = metadata.owner_references.iter().find(|owner| owner.controller) {
        row["owner"] = format!("{}/{}", owner.kind, owner.name).into();
    }
    if let Some(problem) = v1::Pod::from_object(&object).and_then(problem) {
        row["problem"] = problem.into();
    }
    if full {
        row["object"] = manifest::to_value(&object);
    }
    row
}

/// Why a pod does not run although it should.
fn problem(pod: &v1::Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let is_leaving = pod.metadata.as_ref()?.deletion_timestamp.is_some();
    let phase = PodPhase::of(pod);
    if is_leaving && phase != PodPhase::Unknown {
        return None;
    }
    let said = [&status.message, &status.reason].into_iter().find(|text| !text.is_empty()).cloned();
    match phase {
        PodPhase::Failed | PodPhase::Unknown => said.or_else(|| Some(phase.to_string())),
        PodPhase::Succeeded => None,
        PodPhase::Pending if status.reason == "Stopped" => None,
        PodPhase::Running if boss_proto::lifetime::suspension(pod).is_some() => None,
        PodPhase::Pending if status.reason == "Unschedulable" => said,
        PodPhase::Pending | PodPhase::Running => blocking::trouble(pod),
    }
}
