//! The objects that the workloads write. They are small, and no controller acts on them.

use std::collections::BTreeMap;

use boss_proto::v1;

/// Returns a namespace with this name.
#[must_use]
pub fn namespace(name: &str) -> v1::Namespace {
    let metadata = v1::ObjectMeta { name: name.to_owned(), ..v1::ObjectMeta::default() };
    v1::Namespace { metadata: Some(metadata), ..v1::Namespace::default() }
}

/// Returns a service account that stores `value` in a label.
#[must_use]
pub fn record(namespace: &str, name: &str, value: &str) -> v1::ServiceAccount {
    let labels = BTreeMap::from([("value".to_owned(), value.to_owned())]);
    let name = name.to_owned();
    let namespace = namespace.to_owned();
    let metadata = v1::ObjectMeta { name, namespace, labels, ..v1::ObjectMeta::default() };
    v1::ServiceAccount { metadata: Some(metadata), ..v1::ServiceAccount::default() }
}

/// Returns the name of an object, or an empty string if it has no metadata.
#[must_use]
pub fn name_of(metadata: Option<&v1::ObjectMeta>) -> &str {
    metadata.map_or("", |metadata| metadata.name.as_str())
}
