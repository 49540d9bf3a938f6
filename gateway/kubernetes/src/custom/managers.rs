//! The field managers of a custom object.

use boss_proto::{limits::FIELD_MANAGERS_MAX, v1::ManagedFields};
use pbjson_types::Timestamp;
use serde_json::{Value, json};

use super::fields::{Fields, Shape};
use crate::{apply::Conflict, columns::rfc3339};

const APPLY: &str = "Apply";
const UPDATE: &str = "Update";
/// The maximum number of conflicts that are reported for each manager.
const CONFLICTS_MAX: usize = 16;
/// The metadata that a manager can own.
const OWNABLE_METADATA: [&str; 5] =
    ["annotations", "finalizers", "generateName", "labels", "ownerReferences"];

/// The author of a write.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    /// The name of the field manager.
    pub manager: &'a str,
    /// `status`, `scale` or empty.
    pub subresource: &'a str,
    /// The time of the write.
    pub now: Timestamp,
}

pub(super) struct Managers<'s> {
    entries: Vec<(ManagedFields, Fields)>,
    shape: Shape<'s>,
    api_version: String,
}

impl<'s> Managers<'s> {
    pub(super) fn new(stored: &[ManagedFields], shape: Shape<'s>, api_version: String) -> Self {
        let parse = |entry: &ManagedFields| {
            (
                entry.clone(),
                Fields::from_json(&serde_json::from_str(&entry.fields).unwrap_or_default()),
            )
        };
        Self { entries: stored.iter().map(parse).collect(), shape, api_version }
    }

    /// Returns the entries to store. Past the limit, the oldest updates are dropped first.
    pub(super) fn finish(mut self) -> Vec<ManagedFields> {
        self.entries.retain(|(_, fields)| !fields.is_empty());
        while self.entries.len() > FIELD_MANAGERS_MAX {
            let oldest = self.entries.iter().position(|(entry, _)| entry.operation == UPDATE);
            self.entries.remove(oldest.unwrap_or(0));
        }
        self.entries.sort_by_key(|(entry, _)| entry.operation == UPDATE);
        self.entries
            .into_iter()
            .map(|(entry, fields)| ManagedFields { fields: fields.to_json().to_string(), ..entry })
            .collect()
    }

    /// Gives the writer the fields that it changed.
    pub(super) fn record_update(&mut self, writer: Writer<'_>, before: Value, after: Value) {
        let (before, after) = (ownable(before), ownable(after));
        let changed = Fields::changed(Some(&before), &after, self.shape);
        let replaced = Fields::changed(Some(&after), &before, self.shape);
        for (_, fields) in &mut self.entries {
            fields.remove(&replaced);
        }
        if !changed.is_empty() {
            let (entry, fields) = self.entry(writer, UPDATE);
            entry.time = Some(writer.now);
            fields.add(&changed);
        }
    }

    /// Merges a manifest into the live object. Also returns the fields that it took from others.
    pub(super) fn apply(
        &mut self,
        writer: Writer<'_>,
        live: &Value,
        desired: &Value,
    ) -> (Value, Vec<Conflict>) {
        let shape = self.shape;
        let mut specified = ownable(desired.clone());
        if let Value::Object(fields) = &mut specified {
            fields.retain(|name, value| name != "metadata" || *value != json!({}));
        }
        let applied = Fields::applied(&specified, shape);
        let previous = std::mem::take(&mut self.entry(writer, APPLY).1);
        let mut owned = applied.clone();
        self.entries.iter().for_each(|(_, fields)| owned.add(fields));
        let merged = shape.remove_unowned(&shape.merge(live, desired), &previous, &owned);

        let replaced = Fields::changed(Some(&merged), live, shape);
        let mut conflicts = Vec::new();
        for (entry, fields) in &mut self.entries {
            let mut paths = Vec::new();
            fields.remove(&replaced).list_paths("", CONFLICTS_MAX, &mut paths);
            if !is_same_tool(writer.manager, &entry.manager) {
                conflicts.extend(paths.iter().map(|path| Conflict {
                    manager: entry.manager.clone(),
                    field: path.trim_start_matches('.').to_owned(),
                }));
            }
        }
        let (entry, fields) = self.entry(writer, APPLY);
        // Applying the same manifest again must not change the object.
        if applied != previous {
            entry.time = Some(writer.now);
        }
        *fields = applied;
        (merged, conflicts)
    }

    fn entry(&mut self, writer: Writer<'_>, operation: &str) -> &mut (ManagedFields, Fields) {
        let found = self.entries.iter().position(|(entry, _)| {
            entry.manager == writer.manager
                && entry.operation == operation
                && entry.subresource == writer.subresource
        });
        let index = found.unwrap_or_else(|| {
            let entry = ManagedFields {
                manager: writer.manager.to_owned(),
                operation: operation.to_owned(),
                subresource: writer.subresource.to_owned(),
                ..ManagedFields::default()
            };
            self.entries.push((entry, Fields::default()));
            self.entries.len() - 1
        });
        self.entries[index].0.api_version.clone_from(&self.api_version);
        &mut self.entries[index]
    }
}

/// Whether an apply overrides another entry without a conflict, as it does for built-in kinds.
fn is_same_tool(applier: &str, other: &str) -> bool {
    matches!(other.strip_prefix(applier), Some("" | "-client-side-apply"))
        || (applier, other) == ("bossctl", "bossctl-scale")
}

/// Returns the part of an object that managers can own. It always has `metadata`.
fn ownable(object: Value) -> Value {
    let Value::Object(mut fields) = object else { return json!({"metadata": {}}) };
    fields.retain(|name, _| name != "apiVersion" && name != "kind");
    if let Value::Object(metadata) = fields.entry("metadata").or_insert_with(|| json!({})) {
        metadata.retain(|name, _| OWNABLE_METADATA.contains(&name.as_str()));
    }
    fields.into()
}

/// Exports one entry of `metadata.managedFields`.
pub(crate) fn export_manager(entry: &ManagedFields) -> Value {
    let fields: Value = serde_json::from_str(&entry.fields).unwrap_or_default();
    let mut exported = json!({
        "apiVersion": entry.api_version, "fieldsType": "FieldsV1",
        "manager": entry.manager, "operation": entry.operation,
    });
    exported["fieldsV1"] = fields;
    if !entry.subresource.is_empty() {
        exported["subresource"] = entry.subresource.as_str().into();
    }
    if let Some(time) = entry.time {
        exported["time"] = rfc3339(time.seconds).into();
    }
    exported
}

/// Reads the entries that a client submitted. As in Kubernetes, an empty or invalid list keeps the
/// stored entries, and `[{}]` clears them.
pub(super) fn import_managers(entries: &Value) -> Option<Vec<ManagedFields>> {
    if *entries == json!([{}]) {
        return Some(Vec::new());
    }
    let import = |entry: &Value| {
        let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
        Some(ManagedFields {
            manager: text("manager"),
            operation: Some(text("operation")).filter(|name| name == APPLY || name == UPDATE)?,
            api_version: text("apiVersion"),
            time: serde_json::from_value(entry["time"].clone()).ok(),
            fields: entry["fieldsV1"].to_string(),
            subresource: text("subresource"),
        })
    };
    entries
        .as_array()
        .filter(|entries| (1..=FIELD_MANAGERS_MAX).contains(&entries.len()))?
        .iter()
        .map(import)
        .collect()
}
