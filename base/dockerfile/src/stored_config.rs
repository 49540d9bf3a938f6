//! The form in which nodes and snapshots store an image configuration.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Empty, Healthcheck, ImageConfig};

/// An image's defaults for its containers, which a pod may override.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredConfig {
    /// The command, which precedes the arguments.
    pub entrypoint: Vec<String>,
    /// The arguments, or the whole command if there is no entrypoint.
    pub command: Vec<String>,
    /// The environment variables, in the image's order.
    pub env: Vec<(String, String)>,
    /// The working directory; empty means `/`.
    pub working_dir: String,
    /// `user`, `uid`, `user:group` or `uid:gid`; empty means root.
    pub user: String,
    /// `SIGTERM`, `15` or empty.
    pub stop_signal: String,
    /// Ports such as `8080/tcp`. They are informational and publish nothing.
    pub exposed_ports: Vec<String>,
    /// The directories whose contents should outlive the container's file system.
    pub volumes: Vec<String>,
    /// The image's labels.
    pub labels: BTreeMap<String, String>,
    /// The shell of builds that start from the image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<String>,
    /// The instructions that run first in such builds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub on_build: Vec<String>,
    /// Kept for builds and pushes. Pods use probes instead, as in Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Box<Healthcheck>>,
    /// For a snapshot, the variables of its source that other declarations referred to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaced_env: Vec<ReplacedVariable>,
}

/// A variable that the source of a snapshot declared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedVariable {
    /// The variable's name.
    pub name: String,
    /// The value as the pod wrote it.
    pub declaration: String,
    /// The value in the source's image, if it had one.
    pub previous: Option<String>,
}

impl StoredConfig {
    /// Returns the variables for a container that declares these. One that repeats a declaration
    /// of the snapshot's source, such as `PATH=/app:$(PATH)`, starts from the same value as it did.
    #[must_use]
    pub fn env_for(&self, declared: &[(String, String)]) -> Vec<(String, String)> {
        let is_repeated = |replaced: &&ReplacedVariable| {
            declared
                .iter()
                .any(|(name, value)| *name == replaced.name && *value == replaced.declaration)
        };
        let variable = |(name, value): &(String, String)| {
            let mut replaced = self.replaced_env.iter().filter(|replaced| replaced.name == *name);
            let value = replaced.find(is_repeated).map_or(Some(value), |old| old.previous.as_ref());
            Some((name.clone(), value?.clone()))
        };
        self.env.iter().filter_map(variable).collect()
    }
}

impl From<ImageConfig> for StoredConfig {
    fn from(config: ImageConfig) -> Self {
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
            replaced_env: Vec::new(),
        }
    }
}

impl From<StoredConfig> for ImageConfig {
    fn from(config: StoredConfig) -> Self {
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
