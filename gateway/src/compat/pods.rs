//! Builds and starts the pods that back the sandboxes of the compatibility APIs.

use std::{collections::BTreeMap, time::Duration};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{
    Client, Detail, Error as ApiError, Sandbox,
    sandbox::{self, Error},
};
use boss_proto::{
    containers::default_container,
    intent::{NetworkMode, SandboxClass},
    quantity::{Bytes, MilliCpu},
    v1,
};
use pbjson_types::Timestamp;
use ring::digest::{SHA256, digest};

use super::{Api, Settings};

/// The label that names the API which created an object.
pub(super) const API_LABEL: &str = "boss.dev/api";
/// Limits up to these millicores and MiB are not checked against the nodes, which saves a request
/// for typical sandboxes.
const UNCHECKED_LIMITS: (u64, u64) = (2_000, 1_024);
/// The time for a sandbox to start, including the image pull. Most clients give up earlier.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The parameters of a sandbox's pod.
pub(super) struct PodParams<'a> {
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) image: &'a str,
    pub(super) cpu_millis: u64,
    pub(super) memory_mib: u64,
    pub(super) egress: Vec<String>,
}

/// Builds a pod that has no main program.
pub(super) fn new(settings: &Settings, params: &PodParams<'_>) -> v1::Pod {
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

/// Whether this API created the pod.
pub(super) fn is_created_by(pod: &v1::Pod, api: &str) -> bool {
    pod.metadata
        .as_ref()
        .and_then(|metadata| metadata.labels.get(API_LABEL))
        .is_some_and(|value| value == api)
}

/// Escapes the text, so that a pod does not expand `$(NAME)` in it.
pub(crate) fn escape_literal(text: &str) -> String {
    if text.contains("$(") || text.contains("$$") {
        text.replace('$', "$$")
    } else {
        text.to_owned()
    }
}

/// Converts environment variables whose values are taken literally.
pub(crate) fn variables(env: &BTreeMap<String, String>) -> Vec<v1::EnvVar> {
    let variable = |(name, value): (&String, &String)| v1::EnvVar {
        name: name.clone(),
        value: escape_literal(value),
        value_from: None,
    };
    env.iter().map(variable).collect()
}

/// Returns the limits of the default container, in millicores and MiB.
pub(super) fn limits(pod: &v1::Pod) -> (u64, u64) {
    let limits = default_container(pod).and_then(|main| main.resources.as_ref()?.limits.as_ref());
    limits.map_or((0, 0), amounts)
}

fn amounts(list: &v1::ResourceList) -> (u64, u64) {
    let cpu = list.cpu.parse::<MilliCpu>().map_or(0, |millis| millis.0);
    (cpu, list.memory.parse::<Bytes>().map_or(0, |bytes| bytes.0 >> 20))
}

/// Creates the pod and waits until it runs. It is deleted if that fails, or if the client
/// disconnects.
pub(super) async fn launch(
    api: &Api,
    client: &Client,
    pod: v1::Pod,
) -> Result<(Sandbox, v1::Pod), Error> {
    let guard = create(api, client, pod).await?;
    let pod = guard.wait_started().await?;
    Ok((guard.keep(), pod))
}

/// Creates the pod without waiting for it.
pub(super) async fn create(api: &Api, client: &Client, pod: v1::Pod) -> Result<PodGuard, Error> {
    check_limits(client, api.settings().class, limits(&pod)).await?;
    // Use a task, so that the pod is also deleted if the client disconnects while it is being
    // created.
    let (created, received) = tokio::sync::oneshot::channel();
    let client = client.clone();
    let tasks = api.tasks().clone();
    api.tasks().spawn("create sandbox", OnExit::Log, async move {
        let sandbox = Sandbox::create(&client, pod).await;
        let _ = created.send(sandbox.map(|new| PodGuard::new(new, &tasks)));
    });
    received.await.map_err(|_| Error::Cancelled)?
}

/// Rejects limits that exceed every node. Limits are not reserved, so the scheduler would not
/// reject them.
async fn check_limits(
    client: &Client,
    class: SandboxClass,
    (cpu, memory): (u64, u64),
) -> Result<(), Error> {
    if cpu <= UNCHECKED_LIMITS.0 && memory <= UNCHECKED_LIMITS.1 {
        return Ok(());
    }
    let classes = client.sandbox_classes().await?.items;
    let sizes = classes
        .iter()
        .filter(|item| item.class == class.as_str())
        .flat_map(|item| &item.largest_nodes);
    if sizes
        .map(amounts)
        .any(|node| cpu.min(node.0.max(UNCHECKED_LIMITS.0)) == cpu && memory <= node.1)
    {
        return Ok(());
    }
    let message = format!("no node has {cpu}m of CPU and {memory} MiB of memory: lower the limits");
    let detail = Detail { reason: "EXCEEDS_EVERY_NODE".to_owned(), message, ..Detail::default() };
    Err(Error::Api(ApiError::Precondition(detail)))
}

/// Waits until the pod runs, for at most [`START_TIMEOUT`].
pub(super) async fn wait_started(sandbox: &Sandbox) -> Result<v1::Pod, Error> {
    tokio::time::timeout(START_TIMEOUT, Box::pin(sandbox.wait_started())).await.map_err(|_| {
        Error::TimedOut(format!("the sandbox did not start within {} s", START_TIMEOUT.as_secs()))
    })?
}

/// Waits until the pod runs. On failure the pod is removed first, so that its name is free when the
/// client gets the error.
pub(super) async fn wait_started_or_remove(sandbox: &Sandbox) -> Result<v1::Pod, Error> {
    let started = wait_started(sandbox).await;
    if started.is_err() {
        let _ = sandbox.remove(Some(0)).await;
    }
    started
}

/// A guard that deletes a pod on drop, unless it is kept.
pub(super) struct PodGuard {
    pub(super) sandbox: Sandbox,
    tasks: Option<Tasks>,
}

impl PodGuard {
    pub(super) fn new(sandbox: Sandbox, tasks: &Tasks) -> Self {
        Self { sandbox, tasks: Some(tasks.clone()) }
    }

    /// See [`wait_started_or_remove`].
    pub(super) async fn wait_started(&self) -> Result<v1::Pod, Error> {
        wait_started_or_remove(&self.sandbox).await
    }

    pub(super) fn keep(mut self) -> Sandbox {
        self.tasks = None;
        self.sandbox.clone()
    }
}

impl Drop for PodGuard {
    fn drop(&mut self) {
        let Some(tasks) = &self.tasks else { return };
        let sandbox = self.sandbox.clone();
        tasks.spawn("delete sandbox", OnExit::Log, async move {
            if let Err(error) = sandbox.delete(Some(0)).await {
                tracing::warn!(pod = %sandbox.key(), %error, "failed to delete an unused sandbox");
            }
        });
    }
}

/// Hashes a name from another API into a DNS label. Using the label as an object name makes the
/// registry enforce that the original name is unique.
pub(super) fn derived_name(prefix: &str, foreign: &str) -> String {
    let hash = digest(&SHA256, foreign.as_bytes());
    hash.as_ref()[..10].iter().fold(prefix.to_owned(), |name, byte| format!("{name}{byte:02x}"))
}

/// Formats a time as RFC 3339 with milliseconds.
pub(super) fn rfc3339(time: &Timestamp) -> String {
    let at = std::time::UNIX_EPOCH + Duration::from_millis(boss_proto::lifetime::unix_ms(time));
    humantime::format_rfc3339_millis(at).to_string()
}
