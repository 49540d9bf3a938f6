//! The `watch` stream: sends objects in batches as table rows, which are a fraction of their size.

use std::collections::BTreeMap;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Client, Query,
    rollout::blocking,
    watch::{EventKind, Item},
};
use boss_kubernetes::{columns, custom::Table};
use boss_proto::{intent::PodPhase, manifest, object::Resource, v1};
use futures_util::StreamExt;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{calls, params::Params, problem::Problem, socket::Sink};

/// The maximum number of rows in one message. They are encoded on a runtime thread, which also
/// serves heartbeats.
const ROWS_MAX: usize = 200;
/// How long a pod may stay unready, or outlast its grace period, before it counts as stuck.
const UNREADY_SECONDS: i64 = 30;
/// How long a pod may stay Pending, as during an image pull, before it counts as stuck.
const PENDING_SECONDS: i64 = 300;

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
    if let Some(problem) = v1::Pod::from_object(&object).and_then(problem) {
        row["problem"] = problem.into();
    }
    if let Some((at, cause)) = v1::Pod::from_object(&object).and_then(stuck_deadline) {
        row["stuck"] = json!({ "at": at, "cause": cause });
    }
    if layout.full {
        row["object"] = manifest::to_value(&object);
    }
    row
}

/// Returns the Unix time from which a pod in transition counts as stuck, and the reason. Its object
/// does not change at that time, so the page compares it with the clock.
fn stuck_deadline(pod: &v1::Pod) -> Option<(i64, String)> {
    let metadata = pod.metadata.as_ref()?;
    let spec = pod.spec.as_ref()?;
    if let Some(deleted) = &metadata.deletion_timestamp {
        let grace = i64::from(spec.termination_grace_period_seconds.unwrap_or_default());
        let cause = "it has not terminated within its grace period".to_owned();
        return Some((deleted.seconds + grace + UNREADY_SECONDS, cause));
    }
    let conditions = &pod.status.as_ref()?.conditions;
    let unready =
        conditions.iter().find(|ready| ready.r#type == "Ready" && ready.status == "False");
    let since = unready.and_then(|ready| ready.last_transition_time.as_ref());
    let since = since.or(metadata.creation_timestamp.as_ref())?.seconds;
    let reason = unready.map_or("", |ready| &ready.message);
    match PodPhase::of(pod) {
        PodPhase::Pending => {
            Some((since + PENDING_SECONDS, format!("it has not started. {reason}")))
        }
        PodPhase::Running if unready.is_some() => {
            // The time of the image pull does not count.
            let statuses = pod.status.iter().flat_map(|status| &status.container_statuses);
            let starts = statuses
                .filter_map(|status| status.state.as_ref()?.running.as_ref()?.started_at.as_ref());
            let since = starts.map(|start| start.seconds).fold(since, i64::max);
            let allowed = spec.containers.iter().map(startup_seconds).max().unwrap_or(0);
            Some((
                since + allowed + UNREADY_SECONDS,
                format!("it is running but not ready: {reason}"),
            ))
        }
        _ => None,
    }
}

/// How long the probes of a container allow it to start.
fn startup_seconds(container: &v1::Container) -> i64 {
    let startup = container.startup_probe.as_ref().map_or(0, |probe| {
        let period = if probe.period_seconds == 0 { 10 } else { probe.period_seconds };
        period
            .saturating_mul(probe.failure_threshold.max(3))
            .saturating_add(probe.initial_delay_seconds)
    });
    let delay = container.readiness_probe.as_ref().map_or(0, |probe| probe.initial_delay_seconds);
    i64::from(startup) + i64::from(delay)
}

/// Returns why a pod that should be running is not.
fn problem(pod: &v1::Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let is_terminating = pod.metadata.as_ref()?.deletion_timestamp.is_some();
    let phase = PodPhase::of(pod);
    if is_terminating && phase != PodPhase::Unknown {
        return None;
    }
    let reported =
        [&status.message, &status.reason].into_iter().find(|text| !text.is_empty()).cloned();
    match phase {
        PodPhase::Failed | PodPhase::Unknown => reported.or_else(|| Some(phase.to_string())),
        PodPhase::Succeeded => None,
        PodPhase::Pending if status.reason == "Stopped" => None,
        PodPhase::Running if boss_proto::lifetime::suspension(pod).is_some() => None,
        PodPhase::Pending if status.reason == "Unschedulable" => reported,
        PodPhase::Pending | PodPhase::Running => blocking::trouble(pod),
    }
}
