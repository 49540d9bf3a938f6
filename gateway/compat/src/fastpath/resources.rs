//! Converts fast-sandbox's custom resources to pods and pools, and pods to their status. Pure.

use boss_client::sandbox::IDLE_COMMAND;
use boss_proto::{
    custom,
    lifetime::{RECOVERY_SECONDS_DEFAULT, RECOVERY_SECONDS_MAX},
    pools::SIZE_MAX,
    v1,
};
use chrono::DateTime;
use pbjson_types::Timestamp;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    Settings,
    fastpath::{AGENT_POOL, Description, NAME, NAME_LABEL, RESET, info},
    pods,
};

/// The label by which fast-sandbox's users find the pods of a pool.
const POOL_LABEL: &str = "fast-sandbox.io/pool";
/// The length of a Sandbox's name that fits in the name of its pod.
const PREFIX_LEN_MAX: usize = 56;
/// fast-sandbox's default for `maxSandboxesPerPod`.
const SANDBOXES_PER_AGENT: u32 = 5;

/// The fields that a Sandbox and a container have in common.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Program {
    image: String,
    command: Vec<String>,
    args: Vec<String>,
    #[serde(alias = "envs")]
    env: Vec<v1::EnvVar>,
    working_dir: String,
}

/// The `spec` of a Sandbox.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Sandbox {
    #[serde(skip)]
    metadata: v1::ObjectMeta,
    #[serde(skip)]
    program: Program,
    /// The name of its pool.
    pub pool_ref: String,
    /// When its pod is deleted.
    pub expire_time: Option<Timestamp>,
    exposed_ports: Vec<i32>,
    failure_policy: String,
    recovery_timeout_seconds: Option<u32>,
    reset_revision: Option<String>,
}

/// The `spec` of a SandboxPool.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Pool {
    #[serde(skip)]
    metadata: v1::ObjectMeta,
    #[serde(skip)]
    agent: Agent,
    capacity: Capacity,
    max_sandboxes_per_pod: u32,
    runtime_type: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Capacity {
    pool_min: u32,
    pool_max: u32,
    buffer_min: u32,
}

/// The fields of `agentTemplate.spec` that apply. The rest gives fast-sandbox's agent access to its
/// node.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Agent {
    containers: Vec<Program>,
    node_selector: std::collections::BTreeMap<String, String>,
    tolerations: Vec<v1::Toleration>,
}

fn parse<T: DeserializeOwned + Default>(content: &Value, path: &str) -> Result<T, String> {
    let parsed = serde_path_to_error::deserialize::<_, Option<T>>(custom::value_at(content, path));
    parsed.map(Option::unwrap_or_default).map_err(|error| format!("{path}.{error}"))
}

impl Sandbox {
    /// Parses a Sandbox. Errors name the invalid field.
    pub fn parse(object: &v1::CustomObject) -> Result<Self, String> {
        let content = custom::content(object);
        let metadata = object.metadata.clone().unwrap_or_default();
        Ok(Self { metadata, program: parse(&content, "spec")?, ..parse::<Self>(&content, "spec")? })
    }

    /// Builds its pod, which has no owner yet.
    pub fn pod(&self, pool: &Pool) -> Result<v1::Pod, String> {
        let v1::ObjectMeta { name, namespace, labels, .. } = &self.metadata;
        let mut pod = pool.pod(&self.program, &self.exposed_ports)?;
        let metadata = pod.metadata.get_or_insert_default();
        let prefix: String = name.replace('.', "-").chars().take(PREFIX_LEN_MAX).collect();
        metadata.generate_name = format!("{prefix}-");
        metadata.namespace.clone_from(namespace);
        metadata
            .labels
            .extend(labels.clone().into_iter().filter(|(key, _)| !key.starts_with("boss.dev/")));
        metadata.labels.insert(POOL_LABEL.to_owned(), self.pool_ref.clone());
        metadata.labels.insert(NAME_LABEL.to_owned(), pods::derived_name("", name));
        metadata.annotations.insert(NAME.to_owned(), name.clone());
        metadata.annotations.extend(self.reset_revision.clone().map(|at| (RESET.to_owned(), at)));
        pod.spec.get_or_insert_default().recovery = Some(self.recovery());
        Ok(pod)
    }

    /// Whether the pool's warm pods already run this Sandbox's program.
    #[must_use]
    pub fn can_claim_from(&self, pool: &Pool) -> bool {
        pool.warm_program() == self.program
    }

    /// Whether a lost pod is replaced.
    #[must_use]
    pub fn is_auto_recreated(&self) -> bool {
        self.failure_policy == "AutoRecreate"
    }

    /// Returns the recovery settings of its pod.
    #[must_use]
    pub fn recovery(&self) -> v1::Recovery {
        v1::Recovery {
            policy: if self.is_auto_recreated() { "Recreate" } else { "Manual" }.to_owned(),
            after_seconds: Some(
                self.recovery_timeout_seconds
                    .unwrap_or(RECOVERY_SECONDS_DEFAULT)
                    .min(RECOVERY_SECONDS_MAX),
            ),
            ..Default::default()
        }
    }

    /// Whether `resetRevision` is later than the one that `status` has accepted.
    #[must_use]
    pub fn needs_reset(&self, status: &Value) -> bool {
        let time = |text: Option<&str>| DateTime::parse_from_rfc3339(text?).ok();
        time(self.reset_revision.as_deref()) > time(status["acceptedResetRevision"].as_str())
    }
}

/// Returns the status of the Sandbox that has this pod.
#[must_use]
pub fn status_of(pod: &v1::Pod) -> Value {
    let info = info(pod);
    let metadata = pod.metadata.clone().unwrap_or_default();
    json!({
        "phase": info.phase, "assignedPod": metadata.name, "nodeName": info.agent_pod,
        "sandboxID": info.sandbox_id, "endpoints": info.endpoints,
        "acceptedResetRevision": metadata.annotations.get(RESET),
    })
}

impl Pool {
    /// Parses a SandboxPool. Errors name the invalid field.
    pub fn parse(object: &v1::CustomObject) -> Result<Self, String> {
        const AGENT: &str = "spec.agentTemplate.spec";
        let content = custom::content(object);
        for field in ["affinity", "nodeName", "runtimeClassName"] {
            if !custom::value_at(&content, AGENT)[field].is_null() {
                return Err(format!(
                    "{AGENT}.{field} is not supported: use nodeSelector, tolerations and runtimeType"
                ));
            }
        }
        let metadata = object.metadata.clone().unwrap_or_default();
        Ok(Self { metadata, agent: parse(&content, AGENT)?, ..parse::<Self>(&content, "spec")? })
    }

    /// The maximum number of its Sandboxes that have a pod, if there is one.
    #[must_use]
    pub fn limit(&self) -> Option<usize> {
        let per_agent = if self.max_sandboxes_per_pod == 0 {
            SANDBOXES_PER_AGENT
        } else {
            self.max_sandboxes_per_pod
        };
        Some(self.capacity.pool_max.saturating_mul(per_agent) as usize).filter(|limit| *limit > 0)
    }

    /// The label selector of the pods that its sandboxes use.
    #[must_use]
    pub fn busy_selector(&self) -> String {
        format!("{POOL_LABEL}={},{NAME_LABEL}", self.metadata.name)
    }

    /// Builds the pool of its warm pods, which has no owner yet.
    pub fn warm_pool(&self) -> Result<v1::SandboxPool, String> {
        let v1::ObjectMeta { name, namespace, .. } = self.metadata.clone();
        let labels = [(POOL_LABEL.to_owned(), name.clone())].into();
        let template = v1::PodTemplateSpec {
            metadata: Some(v1::ObjectMeta { labels, ..v1::ObjectMeta::default() }),
            spec: self
                .pod(&self.warm_program(), &[])
                .map_err(|error| format!("spec.agentTemplate: {error}"))?
                .spec,
        };
        let annotations = [(AGENT_POOL.to_owned(), "true".to_owned())].into();
        Ok(v1::SandboxPool {
            metadata: Some(v1::ObjectMeta {
                name,
                namespace,
                annotations,
                ..v1::ObjectMeta::default()
            }),
            spec: Some(v1::SandboxPoolSpec {
                template: Some(template),
                buffer: Some(self.capacity.buffer_min.min(SIZE_MAX)),
                min: self.capacity.pool_min.min(SIZE_MAX),
                ..v1::SandboxPoolSpec::default()
            }),
            ..v1::SandboxPool::default()
        })
    }

    /// A container without a command idles, because its entrypoint may be fast-sandbox's agent.
    fn warm_program(&self) -> Program {
        let mut program = self.agent.containers.first().cloned().unwrap_or_default();
        if program.command.is_empty() {
            program.command = IDLE_COMMAND.map(str::to_owned).into();
            program.args.clear();
        }
        program
    }

    fn pod(&self, program: &Program, ports: &[i32]) -> Result<v1::Pod, String> {
        let Program { image, command, args, mut env, working_dir } = program.clone();
        let pool = self.metadata.name.clone();
        let description = Description {
            image,
            command,
            args,
            working_dir,
            ports: ports.to_vec(),
            pool,
            ..Description::default()
        };
        let mut pod = description.pod(&Settings::default())?;
        let spec = pod.spec.get_or_insert_default();
        env.iter_mut().for_each(|variable| variable.value = pods::escape_literal(&variable.value));
        spec.containers.iter_mut().for_each(|container| container.env.clone_from(&env));
        spec.node_selector.clone_from(&self.agent.node_selector);
        spec.tolerations.clone_from(&self.agent.tolerations);
        if !matches!(self.runtime_type.as_str(), "" | "container") {
            spec.runtime_class_name.clone_from(&self.runtime_type);
            spec.sandbox_class.clear();
            spec.host_users = None;
        }
        Ok(pod)
    }
}
