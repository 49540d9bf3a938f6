//! The size of an object as the limits count it. Manifests, admission and apply all ask here. Pure.

use bytes::Bytes;

use crate::{
    kind::Kind,
    limits::{ANNOTATIONS_BYTES_MAX, LARGE_OBJECT_BYTES_MAX, OBJECT_BYTES_MAX},
    v1::{ConfigMap, Object, ObjectMeta, Secret},
};

/// The limit for the encoding of this object.
#[must_use]
pub fn bytes_max(object: &Object) -> usize {
    OBJECT_BYTES_MAX + allowance(object)
}

/// By how much the encoding of this object may exceed [`OBJECT_BYTES_MAX`].
#[must_use]
pub fn allowance(object: &Object) -> usize {
    if matches!(object.kind(), Some(Kind::Secret | Kind::ConfigMap)) {
        return LARGE_OBJECT_BYTES_MAX - OBJECT_BYTES_MAX;
    }
    object.metadata().map_or(0, of_annotations).min(ANNOTATIONS_BYTES_MAX)
}

/// Bytes in the keys and values of all annotations.
#[must_use]
pub fn of_annotations(metadata: &ObjectMeta) -> usize {
    metadata.annotations.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Bytes in the values of a secret that is not sealed.
#[must_use]
pub fn of_secret(secret: &Secret) -> usize {
    secret.data.values().map(Bytes::len).sum()
}

/// Bytes in the values of a config map.
#[must_use]
pub fn of_config_map(map: &ConfigMap) -> usize {
    map.data.values().map(String::len).chain(map.binary_data.values().map(Bytes::len)).sum()
}
