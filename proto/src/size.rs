//! Computes the size of an object for the size limits. Manifest parsing, admission and the state
//! machine all use these pure functions.

use bytes::Bytes;

use crate::{
    kind::Kind,
    limits::{ANNOTATIONS_BYTES_MAX, LARGE_OBJECT_BYTES_MAX, OBJECT_BYTES_MAX},
    object::Resource,
    v1::{ConfigMap, Object, ObjectMeta, Pod, Secret},
};

/// Returns the maximum encoded size of this object.
#[must_use]
pub fn bytes_max(object: &Object) -> usize {
    OBJECT_BYTES_MAX + allowance_with_commands(object)
}

/// Like [`allowance`], but the command lines of a pod may use what its annotations leave.
#[must_use]
pub fn allowance_with_commands(object: &Object) -> usize {
    let Some(spec) = Pod::from_object(object).and_then(|pod| pod.spec.as_ref()) else {
        return allowance(object);
    };
    let containers = spec.containers.iter().chain(&spec.init_containers);
    let words = containers.flat_map(|container| container.command.iter().chain(&container.args));
    (allowance(object) + words.map(String::len).sum::<usize>()).min(ANNOTATIONS_BYTES_MAX)
}

/// Returns the number of bytes by which this object's encoding may exceed [`OBJECT_BYTES_MAX`].
#[must_use]
pub fn allowance(object: &Object) -> usize {
    if object.custom().is_some()
        || matches!(object.kind(), Some(Kind::Build | Kind::Secret | Kind::ConfigMap))
    {
        return LARGE_OBJECT_BYTES_MAX - OBJECT_BYTES_MAX;
    }
    object.metadata().map_or(0, of_annotations).min(ANNOTATIONS_BYTES_MAX)
}

/// Returns the total size of the annotation keys and values.
#[must_use]
pub fn of_annotations(metadata: &ObjectMeta) -> usize {
    metadata.annotations.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Returns the total size of the values of an unsealed secret.
#[must_use]
pub fn of_secret(secret: &Secret) -> usize {
    secret.data.values().map(Bytes::len).sum()
}

/// Returns the total size of the values of a config map.
#[must_use]
pub fn of_config_map(map: &ConfigMap) -> usize {
    map.data.values().map(String::len).chain(map.binary_data.values().map(Bytes::len)).sum()
}
