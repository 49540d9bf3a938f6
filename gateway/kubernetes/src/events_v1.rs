//! Events in `events.k8s.io/v1`, which differs from the core form only in the names of fields.

use serde_json::Value;

pub(crate) const API_VERSION: &str = "events.k8s.io/v1";
/// The name of the form's message in the schema.
pub(crate) const MESSAGE: &str = "EventsV1Event";
/// The core name of each renamed field, then its name in this form.
pub(crate) const RENAMED: [(&str, &str); 7] = [
    ("count", "deprecatedCount"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("involvedObject", "regarding"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
];

pub(crate) fn from_core(event: Value) -> Value {
    convert(event, RENAMED, API_VERSION)
}

pub(crate) fn to_core(event: Value) -> Value {
    convert(event, RENAMED.map(|(core, name)| (name, core)), "v1")
}

fn convert(mut event: Value, names: [(&str, &str); RENAMED.len()], api_version: &str) -> Value {
    if let Value::Object(fields) = &mut event {
        for (from, to) in names {
            if let Some(value) = fields.remove(from) {
                fields.insert(to.to_owned(), value);
            }
        }
        fields.insert("apiVersion".to_owned(), api_version.into());
    }
    event
}
