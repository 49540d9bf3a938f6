//! The manifests of custom objects. A manifest does not name its definition, so `resource` stays
//! empty until it is looked up in a cluster.

use serde::Deserialize;
use serde_json::Value;

use super::{Problem, json};
use crate::{
    custom,
    kind::Kind,
    v1::{CustomObject, ObjectMeta},
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Header {
    api_version: String,
    kind: String,
    metadata: Option<ObjectMeta>,
}

pub(super) fn read(value: &Value) -> Result<CustomObject, Problem> {
    let Header { api_version, kind, metadata } = json::deserialize_message(value)?;
    let mut object = CustomObject { api_version, kind, metadata, ..CustomObject::default() };
    if custom::Definition::built_in().defines(&object.api_version, &object.kind) {
        object.resource = Kind::CRD.to_string();
    }
    custom::set_content(&mut object, value.clone());
    Ok(object)
}

pub(super) fn write(object: &CustomObject) -> Value {
    let mut value = custom::content(object);
    value["metadata"] = serde_json::to_value(&object.metadata).unwrap_or_default();
    json::shorten_times(&mut value["metadata"]);
    value
}
