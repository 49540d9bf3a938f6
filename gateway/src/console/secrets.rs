//! Keeps the values of Secrets out of the browser until the user asks for one.

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_client::Client;
use boss_kubernetes::last_applied;
use boss_proto::{key::Key, kind::Kind, manifest, object::Resource, v1};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{calls::MethodResult, params::Params, problem::Problem};

/// Returns the object as JSON. The values of a Secret are replaced by their sizes.
pub(super) fn redacted(object: &v1::Object) -> Value {
    let mut value = manifest::to_value(object);
    let Some(secret) = v1::Secret::from_object(object) else { return value };
    for (key, bytes) in &secret.data {
        value["data"][key] = format!("(hidden, {} bytes)", bytes.len()).into();
    }
    // A manifest that was exported from Kubernetes repeats its values there.
    if let Some(Value::Object(annotations)) = value.pointer_mut("/metadata/annotations") {
        annotations.remove(last_applied::KEY);
    }
    value
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    key: String,
}

/// Returns one value of a Secret, in base64.
pub(super) async fn reveal(client: &Client, mut params: Params) -> MethodResult {
    let Entry { key } = params.take_args()?;
    let secret = Key::new(Kind::Secret, params.namespace.as_str(), params.name.as_str());
    let object = client.get(&secret).await?;
    let value = v1::Secret::from_object(&object).and_then(|secret| secret.data.get(&key));
    let missing = || Problem::new(StatusCode::NOT_FOUND, format!("{secret} has no key {key:?}"));
    let value = value.ok_or_else(missing)?;
    Ok(json!({ "value": STANDARD.encode(value) }))
}
