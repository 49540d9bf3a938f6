//! Helpers for the parts of an object that only some writes may change: the spec, the status, and
//! the metadata that apply owns.

use boss_proto::{
    kind::Kind,
    v1::{self, ObjectMeta, object::Body},
};
use pbjson_types::Timestamp;

use crate::annotations;

/// Converts registry time to a timestamp.
pub(super) fn timestamp(time_ms: u64) -> Timestamp {
    let seconds = i64::try_from(time_ms / 1_000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(time_ms % 1_000 * 1_000_000).unwrap_or(0);
    Timestamp { seconds, nanos }
}

/// An empty object of the kind.
pub(super) fn empty(kind: Kind) -> v1::Object {
    v1::Object::empty(kind)
}

/// Whether the two objects differ only in metadata. Their status must already be equal.
pub(super) fn same_spec(object: &mut v1::Object, stored: &v1::Object) -> bool {
    if object.metadata() == stored.metadata() {
        return object == stored;
    }
    // Comparing in place avoids two copies of the whole object.
    let stored_metadata = stored.metadata().cloned().unwrap_or_default();
    let Some(original) =
        object.metadata_mut().map(|metadata| std::mem::replace(metadata, stored_metadata))
    else {
        return false;
    };
    let same = object == stored;
    if let Some(metadata) = object.metadata_mut() {
        *metadata = original;
    }
    same
}

/// Clears the fields that are computed on read and never stored.
pub(super) fn clear_computed(object: &mut v1::Object) {
    if let Some(Body::ResourceQuota(quota)) = object.body.as_mut() {
        quota.status = None;
    }
}

/// Restores the metadata that an update cannot change, whatever the caller sent.
pub(super) fn keep_owned_metadata(stored: &ObjectMeta, desired: &mut ObjectMeta) {
    desired.uid.clone_from(&stored.uid);
    desired.generation = stored.generation;
    desired.resource_version = stored.resource_version;
    desired.creation_timestamp.clone_from(&stored.creation_timestamp);
    desired.deletion_timestamp.clone_from(&stored.deletion_timestamp);
    desired.generate_name.clone_from(&stored.generate_name);
    for key in annotations::OWNED {
        desired.annotations.remove(key);
        if let Some(value) = stored.annotations.get(key) {
            desired.annotations.insert(key.to_owned(), value.clone());
        }
    }
}

/// Preserves a condition that another writer owns: the stored condition of this type replaces any
/// in the new list.
pub(super) fn keep_condition(
    stored: &[v1::Condition],
    desired: &mut Vec<v1::Condition>,
    condition: &str,
) {
    let Some(stored_condition) = stored.iter().find(|other| other.r#type == condition) else {
        desired.retain(|other| other.r#type != condition);
        return;
    };
    match desired.iter_mut().find(|other| other.r#type == condition) {
        Some(existing) => existing.clone_from(stored_condition),
        None => desired.push(stored_condition.clone()),
    }
}
