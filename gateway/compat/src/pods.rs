//! Builds the pods that back the sandboxes of the compatibility APIs.

use std::{collections::BTreeMap, time::Duration};

use boss_client::sandbox;
use boss_proto::{
    intent::{NetworkMode, SandboxClass},
    v1,
};
use pbjson_types::Timestamp;
use ring::digest::{SHA256, digest};

use crate::Settings;

/// The label that names the API which created an object.
pub const API_LABEL: &str = "boss.dev/api";

/// The parameters of a sandbox's pod.
pub struct PodParams<'a> {
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The pod's name.
    pub name: &'a str,
    /// The container image.
    pub image: &'a str,
    /// The CPU limit.
    pub cpu_millis: u64,
    /// The memory limit.
    pub memory_mib: u64,
    /// The entries of `spec.network.egress`.
    pub egress: Vec<String>,
}

/// Builds a pod that has no main program.
pub fn new_pod(settings: &Settings, params: &PodParams<'_>) -> v1::Pod {
    let mut pod = sandbox::pod(params.namespace, params.name, params.image, sandbox::IDLE_COMMAND);
    let list = |cpu_millis: u64, memory_mib: u64| {
        let cpu = format!("{cpu_millis}m");
        let memory = format!("{memory_mib}Mi");
        Some(v1::ResourceList { cpu, memory, ..v1::ResourceList::default() })
    };
    let spec = pod.spec.get_or_insert_default();
    spec.sandbox_class = settings.class.to_string();
    spec.host_users = (settings.class == SandboxClass::Container).then_some(false);
    spec.network = Some(v1::Network {
        mode: NetworkMode::Nat.to_string(),
        egress: params.egress.clone(),
        ..Default::default()
    });
    for container in &mut spec.containers {
        container.image_pull_policy = "IfNotPresent".to_owned();
        container.resources = Some(v1::Resources {
            requests: list(
                params.cpu_millis.min(settings.cpu_request.0),
                params.memory_mib.min(settings.memory_request.0.div_ceil(1 << 20)),
            ),
            limits: list(params.cpu_millis, params.memory_mib),
        });
    }
    pod
}

/// Escapes the text, so that a pod does not expand `$(NAME)` in it.
pub fn escape_literal(text: &str) -> String {
    if text.contains("$(") || text.contains("$$") {
        text.replace('$', "$$")
    } else {
        text.to_owned()
    }
}

/// Converts environment variables whose values are taken literally.
pub fn variables(env: &BTreeMap<String, String>) -> Vec<v1::EnvVar> {
    let variable = |(name, value): (&String, &String)| v1::EnvVar {
        name: name.clone(),
        value: escape_literal(value),
        value_from: None,
    };
    env.iter().map(variable).collect()
}

/// Hashes a name from another API into a DNS label. Using the label as an object name makes the
/// registry enforce that the original name is unique.
pub fn derived_name(prefix: &str, foreign: &str) -> String {
    let hash = digest(&SHA256, foreign.as_bytes());
    hash.as_ref()[..10].iter().fold(prefix.to_owned(), |name, byte| format!("{name}{byte:02x}"))
}

/// Formats a time as RFC 3339 with milliseconds.
pub fn rfc3339(time: &Timestamp) -> String {
    let at = std::time::UNIX_EPOCH + Duration::from_millis(boss_proto::lifetime::unix_ms(time));
    humantime::format_rfc3339_millis(at).to_string()
}
