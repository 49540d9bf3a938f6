//! Custom resources: the JSON content of their objects, their API groups, and references to them.

mod definition;

use serde_json::{Map, Value};

pub use self::definition::{
    Column, Conversion, Definition, Names, Scale, SelectableField, Subresources, Version,
};
use crate::{kind, v1::CustomObject};

/// The kind of CustomResourceDefinitions in manifests.
pub const CRD_KIND: &str = "CustomResourceDefinition";

/// Whether an API group is one of custom resources or of an aggregated API.
#[must_use]
pub fn is_group(group: &str) -> bool {
    group.contains('.')
        && group != "boss.io"
        && !kind::Kind::ALL
            .into_iter()
            .flat_map(kind::Kind::api_groups)
            .any(|known| *known == group)
        && !matches!(group, "authentication.k8s.io" | "authorization.k8s.io")
}

/// Whether a manifest or a reference has the `apiVersion` of a custom resource.
#[must_use]
pub fn has_custom_version(fields: &Map<String, Value>) -> bool {
    let version = fields.get("apiVersion").and_then(Value::as_str);
    version.and_then(|version| version.split_once('/')).is_some_and(|(group, _)| is_group(group))
}

/// Returns the kind that an owner reference stores: `Widget.v1.example.com`. It never equals a
/// built-in kind, so no controller mistakes a custom `StatefulSet` for its own.
#[must_use]
pub fn owner_kind(api_version: &str, kind: &str) -> String {
    let (group, version) = api_version.split_once('/').unwrap_or_default();
    format!("{kind}.{version}.{group}")
}

/// Splits the result of [`owner_kind`] into kind, version and group.
#[must_use]
pub fn split_owner_kind(text: &str) -> Option<[&str; 3]> {
    let mut parts = text.splitn(3, '.');
    Some([parts.next()?, parts.next()?, parts.next()?])
}

/// Returns the object as JSON, without metadata. Admission rejects content that is not JSON.
#[must_use]
pub fn content(object: &CustomObject) -> Value {
    try_content(object).unwrap_or_else(|_| Map::new().into())
}

/// Like [`content`], for an object that has not been admitted.
pub fn try_content(object: &CustomObject) -> Result<Value, serde_json::Error> {
    let mut fields: Map<String, Value> = if object.content.is_empty() {
        Map::new()
    } else {
        serde_json::from_slice(&object.content)?
    };
    // The status has its own field, which the subresource protects.
    fields.remove("status");
    if !object.status.is_empty() {
        fields.insert("status".to_owned(), serde_json::from_slice(&object.status)?);
    }
    fields.insert("apiVersion".to_owned(), object.api_version.as_str().into());
    fields.insert("kind".to_owned(), object.kind.as_str().into());
    Ok(fields.into())
}

/// Replaces the content and the status. The type and the metadata in `value` are ignored.
pub fn set_content(object: &mut CustomObject, mut value: Value) {
    // Equal content must have equal bytes, or a write that changes nothing would be stored.
    value.sort_all_objects();
    object.status = value.get("status").map(Value::to_string).unwrap_or_default().into();
    if let Value::Object(fields) = &mut value {
        fields.retain(|name, _| {
            !matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "status")
        });
    }
    object.content = value.to_string().into();
}

/// Returns the value at a path such as `.spec.replicas`, or null.
#[must_use]
pub fn value_at<'v>(object: &'v Value, path: &str) -> &'v Value {
    path.trim_start_matches('.').split('.').fold(object, |value, name| &value[name])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_keeps_every_digit_and_cannot_carry_a_status() {
        let text = r#"{"spec":0.9424502837770503,"status":{"approved":true}}"#;
        let mut object = CustomObject { content: text.into(), ..Default::default() };
        let value = content(&object);
        set_content(&mut object, value);
        assert_eq!(&object.content[..], br#"{"spec":0.9424502837770503}"#);
        assert!(object.status.is_empty());
    }
}
