//! Converts between fast-sandbox sandboxes and pods.

pub mod resources;

use std::collections::BTreeMap;

use boss_proto::{
    intent::{NetworkMode, PodPhase, Reason, RunState},
    lifetime::{self, InfrastructureFailure},
    v1,
};
use prost::Message;

use crate::{
    Settings,
    pods::{self, API_LABEL, PodParams, escape_literal},
};

/// The value of [`API_LABEL`].
pub const API: &str = "fastpath";
/// The label with a hash of the sandbox's name, on a pod from a pool, which keeps its original pod
/// name.
pub const NAME_LABEL: &str = "boss.dev/fastpath-name";
/// The annotation with the sandbox's name, on a pod from a pool.
pub const NAME: &str = "boss.dev/fastpath-name";
/// The label by which users select a sandbox's pod. It is omitted if the name is not a label value.
const SANDBOX_LABEL: &str = "boss.dev/fastpath-sandbox";
/// The annotation of a SandboxPool that was converted from a fast-sandbox pool.
pub const AGENT_POOL: &str = "boss.dev/fastpath-agents";
const POOL: &str = "boss.dev/fastpath-pool";
const PORTS: &str = "boss.dev/fastpath-ports";
/// The annotation with the latest reset revision.
pub const RESET: &str = "boss.dev/fastpath-reset";
/// The same grace period as fast-sandbox's agent.
const GRACE_SECONDS: u32 = 10;

/// A sandbox as described by a fast-sandbox request or manifest.
#[derive(Debug, Clone, Default)]
pub struct Description {
    /// The sandbox's name.
    pub name: String,
    /// The namespace.
    pub namespace: String,
    /// The container image.
    pub image: String,
    /// Overrides the image's entrypoint. Like arguments and variables, it is taken literally.
    pub command: Vec<String>,
    /// The command's arguments.
    pub args: Vec<String>,
    /// The environment variables.
    pub env: BTreeMap<String, String>,
    /// The working directory. Empty means the image's.
    pub working_dir: String,
    /// The ports to list as endpoints.
    pub ports: Vec<i32>,
    /// The name of the pool.
    pub pool: String,
}

impl Description {
    /// Builds the sandbox's pod, which has no resource limits, as in fast-sandbox. Errors name the
    /// invalid field.
    pub fn pod(&self, settings: &Settings) -> Result<v1::Pod, String> {
        if self.image.is_empty() {
            return Err("image is missing".to_owned());
        }
        if let Some(port) = self.ports.iter().find(|port| !(1..=65_535).contains(*port)) {
            return Err(format!("exposed port {port} is not between 1 and 65535"));
        }
        let namespace = &*self.namespace;
        let name = &*self.name;
        let image = &*self.image;
        let cpu_millis = u64::MAX;
        let memory_mib = u64::MAX;
        let params =
            PodParams { namespace, name, image, cpu_millis, memory_mib, egress: Vec::new() };
        let mut pod = pods::new_pod(settings, &params);
        let metadata = pod.metadata.get_or_insert_default();
        metadata.labels.insert(API_LABEL.to_owned(), API.to_owned());
        if !name.is_empty() && boss_proto::labels::check_value(name).is_ok() {
            metadata.labels.insert(SANDBOX_LABEL.to_owned(), name.to_owned());
        }
        let ports = self.ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let entries = [(POOL, self.pool.clone()), (PORTS, ports)].into_iter();
        let entries = entries.filter(|(_, value)| !value.is_empty());
        metadata.annotations.extend(entries.map(|(key, value)| (key.to_owned(), value)));
        let spec = pod.spec.get_or_insert_default();
        spec.termination_grace_period_seconds = Some(GRACE_SECONDS);
        for container in &mut spec.containers {
            container.command = self.command.iter().map(|word| escape_literal(word)).collect();
            container.args = self.args.iter().map(|word| escape_literal(word)).collect();
            container.env = pods::variables(&self.env);
            container.working_dir.clone_from(&self.working_dir);
            container.resources.get_or_insert_default().limits = None;
        }
        Ok(pod)
    }

    /// Whether the pool's pods run the same container as `pod`, and have an address if one is
    /// needed.
    pub fn matches(&self, pod: &v1::Pod, pool: &v1::SandboxPool) -> bool {
        let template = pool.spec.as_ref().and_then(|spec| spec.template.as_ref()?.spec.as_ref());
        let (Some(pod_spec), Some(pool_spec)) = (&pod.spec, template) else { return false };
        let ([desired], [warm]) = (&pod_spec.containers[..], &pool_spec.containers[..]) else {
            return false;
        };
        let has_same_env_shape = warm.env_from.is_empty() && warm.env.len() == desired.env.len();
        let has_address = pool_spec
            .network
            .as_ref()
            .is_some_and(|network| network.mode == NetworkMode::Nat.as_str());
        warm.image == desired.image
            && command_line(warm) == command_line(desired)
            && warm.working_dir == desired.working_dir
            && has_same_env_shape
            && desired.env.iter().all(|variable| warm.env.contains(variable))
            && (has_address || self.ports.is_empty())
    }
}

/// Returns whether the container runs its image's entrypoint, and the words that follow.
pub fn command_line(container: &v1::Container) -> (bool, Vec<String>) {
    (container.command.is_empty(), [&container.command[..], &container.args[..]].concat())
}

/// Returns the value of one of the pod's annotations.
pub fn annotation<'a>(pod: &'a v1::Pod, key: &str) -> Option<&'a str> {
    pod.metadata.as_ref()?.annotations.get(key).map(String::as_str)
}

/// Returns the name of the sandbox that the pod represents.
pub fn name_of(pod: &v1::Pod) -> &str {
    annotation(pod, NAME)
        .or(pod.metadata.as_ref().map(|metadata| &*metadata.name))
        .unwrap_or_default()
}

/// Describes the pod as a sandbox. An expired sandbox has no ID, node or endpoints.
pub fn info(pod: &v1::Pod) -> SandboxInfo {
    let metadata = pod.metadata.as_ref();
    let spec = pod.spec.as_ref();
    let phase = phase(pod);
    let unless_expired =
        |text: Option<&str>| text.filter(|_| phase != "Expired").unwrap_or_default().to_owned();
    let address = unless_expired(pod.status.as_ref().map(|status| &*status.pod_ip));
    let ports = annotation(pod, PORTS).filter(|_| !address.is_empty()).into_iter();
    SandboxInfo {
        sandbox_id: unless_expired(Some(lifetime::sandbox_uid(pod))),
        phase: phase.to_owned(),
        agent_pod: unless_expired(spec.map(|pod_spec| &*pod_spec.node_name)),
        endpoints: ports
            .flat_map(|list| list.split(','))
            .map(|port| format!("{address}:{port}"))
            .collect(),
        created_at: metadata.and_then(|meta| meta.creation_timestamp).map_or(0, |at| at.seconds),
        image: spec
            .and_then(|pod_spec| pod_spec.containers.first())
            .map(|container| container.image.clone())
            .unwrap_or_default(),
        pool_ref: annotation(pod, POOL).unwrap_or_default().to_owned(),
        sandbox_name: name_of(pod).to_owned(),
    }
}

/// Maps the pod's state to a fast-sandbox phase, such as `Bound` or `Expired`.
pub fn phase(pod: &v1::Pod) -> &'static str {
    let Some(spec) = &pod.spec else { return "Pending" };
    let is_reset = spec.recovery.as_ref().is_some_and(|recovery| recovery.reset);
    let lacks_image = pod
        .status
        .as_ref()
        .is_some_and(|status| status.reason == Reason::ArtifactFetchFailed.as_str());
    match (InfrastructureFailure::of(pod), PodPhase::of(pod)) {
        _ if pod
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.deletion_timestamp.is_some()) =>
        {
            "Terminating"
        }
        _ if is_reset => "Pending",
        (Some(InfrastructureFailure::NodeLost), _) => "Lost",
        _ if RunState::of(spec) == Ok(RunState::Stopped) => "Expired",
        (_, PodPhase::Running) => "Running",
        (_, PodPhase::Pending) if spec.node_name.is_empty() => "Pending",
        (_, PodPhase::Pending) if !lacks_image => "Bound",
        _ => "Failed",
    }
}

/// A sandbox in a response of `fastpath.v1`.
#[derive(Clone, PartialEq, Message)]
pub struct SandboxInfo {
    /// The uid that the sandbox keeps when its pod is recreated.
    #[prost(string, tag = "1")]
    pub sandbox_id: String,
    /// See [`phase`].
    #[prost(string, tag = "2")]
    pub phase: String,
    /// The pod's node.
    #[prost(string, tag = "3")]
    pub agent_pod: String,
    /// The exposed ports, as `ADDRESS:PORT`.
    #[prost(string, repeated, tag = "4")]
    pub endpoints: Vec<String>,
    /// Unix seconds.
    #[prost(int64, tag = "5")]
    pub created_at: i64,
    /// The image of the first container.
    #[prost(string, tag = "6")]
    pub image: String,
    /// The name of its pool.
    #[prost(string, tag = "7")]
    pub pool_ref: String,
    /// The name that the caller chose.
    #[prost(string, tag = "8")]
    pub sandbox_name: String,
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    #[test]
    fn a_pool_matches_only_requests_for_its_template() {
        let text = "apiVersion: boss.dev/v1\nkind: SandboxPool\nmetadata: {name: p}\nspec: {template: {spec: \
                    {containers: [{image: i, command: [sleep, '9'], env: [{name: A, value: b}]}]}}}";
        let pool =
            v1::SandboxPool::try_from_object(manifest::from_yaml(text).unwrap().remove(0)).unwrap();
        let same = Description {
            image: "i".into(),
            command: vec!["sleep".into()],
            args: vec!["9".into()],
            env: [("A".into(), "b".into())].into(),
            ..Description::default()
        };
        for (description, expected) in [
            (same.clone(), true),
            (Description { image: "j".into(), ..same.clone() }, false),
            (Description { args: Vec::new(), ..same.clone() }, false),
            (Description { env: BTreeMap::new(), ..same.clone() }, false),
            (Description { working_dir: "/a".into(), ..same.clone() }, false),
            (Description { ports: vec![80], ..same.clone() }, false),
        ] {
            let pod = description.pod(&Settings::default()).unwrap();
            assert_eq!(description.matches(&pod, &pool), expected, "{description:?}");
        }
    }
}
