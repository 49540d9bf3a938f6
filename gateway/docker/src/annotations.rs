//! Annotations that hold JSON, for what Docker clients read back and objects have no fields for.

use boss_proto::v1::ObjectMeta;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::{container::API_LABEL, engine::Engine};

pub(crate) fn read<T: DeserializeOwned>(metadata: Option<&ObjectMeta>, key: &str) -> Option<T> {
    serde_json::from_str(metadata?.annotations.get(key)?).ok()
}

pub(crate) fn write(metadata: &mut ObjectMeta, key: &str, value: &impl Serialize) {
    metadata.annotations.insert(key.to_owned(), json!(value).to_string());
}

/// Returns the metadata of a new object of this API, with one such annotation.
pub(crate) fn metadata(
    engine: &Engine,
    name: String,
    key: &str,
    value: &impl Serialize,
) -> ObjectMeta {
    let labels = [(API_LABEL.0.to_owned(), API_LABEL.1.to_owned())].into();
    let mut metadata =
        ObjectMeta { name, namespace: engine.namespace.clone(), labels, ..ObjectMeta::default() };
    write(&mut metadata, key, value);
    metadata
}
