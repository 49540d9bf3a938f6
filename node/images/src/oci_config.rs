//! Parses the `config` object of an OCI image.

use boss_dockerfile::{Healthcheck, ImageConfig as OciConfig};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value, json};

/// Parses the `config` of a pulled or imported image. What containers do not need must not make the
/// image unusable: the values in sets are ignored, and so are malformed settings for builds.
pub(super) fn lenient<'de, D: Deserializer<'de>>(input: D) -> Result<Option<OciConfig>, D::Error> {
    let mut fields = Option::<Map<String, Value>>::deserialize(input)?.unwrap_or_default();
    for name in ["ExposedPorts", "Volumes"] {
        if let Some(Value::Object(set)) = fields.get_mut(name) {
            set.values_mut().for_each(|value| *value = json!({}));
        }
    }
    fields.retain(|name, value| match name.as_str() {
        "Shell" | "OnBuild" => Vec::<String>::deserialize(&*value).is_ok(),
        "Healthcheck" => Healthcheck::deserialize(&*value).is_ok(),
        _ => true,
    });
    serde_json::from_value(Value::Object(fields)).map_err(de::Error::custom)
}
