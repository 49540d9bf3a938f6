//! Converts between the store's image configuration and the `config` object of an OCI image.

use boss_dockerfile::{Empty, Healthcheck, ImageConfig as OciConfig};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value, json};

use super::ImageConfig;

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

impl From<OciConfig> for ImageConfig {
    fn from(config: OciConfig) -> Self {
        let env = config.env.iter().map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (name.to_owned(), value.to_owned())
        });
        Self {
            env: env.collect(),
            entrypoint: config.entrypoint,
            command: config.cmd,
            working_dir: config.working_dir,
            user: config.user,
            stop_signal: config.stop_signal,
            exposed_ports: config.exposed_ports.into_keys().collect(),
            volumes: config.volumes.into_keys().collect(),
            labels: config.labels,
            shell: config.shell,
            on_build: config.on_build,
            healthcheck: config.healthcheck.map(Box::new),
        }
    }
}

impl From<ImageConfig> for OciConfig {
    fn from(config: ImageConfig) -> Self {
        let set = |keys: Vec<String>| keys.into_iter().map(|key| (key, Empty {})).collect();
        Self {
            env: config.env.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            entrypoint: config.entrypoint,
            cmd: config.command,
            working_dir: config.working_dir,
            user: config.user,
            stop_signal: config.stop_signal,
            exposed_ports: set(config.exposed_ports),
            volumes: set(config.volumes),
            labels: config.labels,
            shell: config.shell,
            on_build: config.on_build,
            healthcheck: config.healthcheck.map(|healthcheck| *healthcheck),
        }
    }
}
