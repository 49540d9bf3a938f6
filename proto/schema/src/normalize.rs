//! Pruning and defaulting.

use serde_json::Value;

use crate::{
    error::Path,
    node::{Node, RESOURCE_FIELDS},
};

/// Defaulting stops after adding this much. The object is then too large to be stored, and a long
/// list with a large default for each item cannot exhaust memory.
const DEFAULT_BYTES_MAX: usize = 4 << 20;
/// The number of unknown fields that are reported. All of them are removed.
const UNKNOWN_FIELDS_MAX: usize = 100;

/// Removes unknown fields and returns their paths.
pub(crate) fn prune(node: &Node, value: &mut Value) -> Vec<String> {
    let mut unknown = Vec::new();
    prune_value(node, value, Path::Root, false, &mut unknown);
    unknown
}

fn prune_value(
    node: &Node,
    value: &mut Value,
    path: Path<'_>,
    in_preserved_list: bool,
    unknown: &mut Vec<String>,
) {
    let preserves = node.preserves_unknown_fields || in_preserved_list;
    if let (Some(node), Value::Array(items)) = (node.items(), &mut *value) {
        for (index, item) in items.iter_mut().enumerate() {
            prune_value(node, item, Path::Index(&path, index), preserves, unknown);
        }
    }
    let Value::Object(fields) = value else { return };
    fields.retain(|name, value| {
        if node.is_resource && RESOURCE_FIELDS.contains(&name.as_str()) {
            return true;
        }
        if let Some(node) = node.field(name) {
            prune_value(node, value, path.field(name), false, unknown);
            return !value.is_null() || node.is_nullable || node.default.is_some();
        }
        if !preserves && unknown.len() < UNKNOWN_FIELDS_MAX {
            unknown.push(path.field(name).to_string());
        }
        preserves
    });
}

/// Applies the defaults, and returns whether the value changed.
pub(crate) fn apply_defaults(node: &Node, value: &mut Value) -> bool {
    let mut added_bytes = 0;
    default_value(node, value, &mut added_bytes);
    added_bytes > 0
}

fn default_value(node: &Node, value: &mut Value, added_bytes: &mut usize) {
    if !node.contains_defaults || *added_bytes > DEFAULT_BYTES_MAX {
        return;
    }
    if let Some(default) = node.default_value().filter(|_| value.is_null() && !node.is_nullable) {
        *added_bytes += default.to_string().len();
        *value = default.clone();
    }
    if let (Some(node), Value::Array(items)) = (node.items(), &mut *value) {
        items.iter_mut().for_each(|item| default_value(node, item, added_bytes));
    }
    let Value::Object(fields) = value else { return };
    for (name, property) in &node.properties {
        if let Some(default) = property.default_value().filter(|_| !fields.contains_key(name)) {
            *added_bytes += name.len() + default.to_string().len();
            fields.insert(name.clone(), default.clone());
        }
    }
    for (name, value) in fields {
        if let Some(node) = node.field(name) {
            default_value(node, value, added_bytes);
        }
    }
}
