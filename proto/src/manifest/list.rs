//! Reads and writes `kind: List`, which tools use to pass several objects as one value.

use std::mem::take;

use serde_json::{Map, Value, json};

use super::{Manifest, Problem, boss_io, read_object, to_value};
use crate::{API_VERSION, custom, kubernetes, v1};

const KIND: &str = "List";

/// Returns the objects as one JSON list, which [`documents`](super::documents) can parse.
#[must_use]
pub fn to_list<'a>(objects: impl IntoIterator<Item = &'a v1::Object>) -> Value {
    let items: Vec<Value> = objects.into_iter().map(to_value).collect();
    json!({ "apiVersion": API_VERSION, "kind": KIND, "items": items })
}

/// Parses a document into its object, or into its items if it is a list.
pub(super) fn parse_document(mut value: Value) -> Vec<Result<Manifest, Problem>> {
    match value.as_object_mut().and_then(take_items) {
        None => vec![parse_manifest(value)],
        Some(items) => {
            let read_item = |(index, item)| {
                parse_manifest(item)
                    .map_err(|problem| Problem::InItem { index, problem: Box::new(problem) })
            };
            items.into_iter().enumerate().map(read_item).collect()
        }
    }
}

/// Takes the items out of a list. Older versions wrote lists without a kind.
fn take_items(fields: &mut Map<String, Value>) -> Option<Vec<Value>> {
    let is_list = fields.get("kind").is_none_or(|kind| kind == KIND);
    match fields.get_mut("items").filter(|_| is_list) {
        Some(Value::Array(items)) => Some(take(items)),
        Some(Value::Null) => Some(Vec::new()),
        _ => None,
    }
}

fn parse_manifest(mut value: Value) -> Result<Manifest, Problem> {
    let is_custom = value.as_object().is_some_and(custom::has_custom_version);
    let is_for_kubernetes =
        is_custom || value["apiVersion"].as_str().is_some_and(kubernetes::is_version);
    let source = (is_for_kubernetes && !is_custom).then(|| value.clone());
    let mut ignored = kubernetes::adapt(&mut value).map_err(Problem::Kubernetes)?;
    ignored.extend(boss_io::adapt(&mut value)?);
    let mut object = read_object(&mut value)?;
    let preconditions = object
        .metadata_mut()
        .filter(|_| is_for_kubernetes)
        .map(|metadata| (take(&mut metadata.resource_version), take(&mut metadata.uid)));
    Ok(Manifest { object, ignored, explicit: value, source, preconditions })
}
