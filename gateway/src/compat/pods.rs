//! Builds and starts the pods that back the sandboxes of the compatibility APIs.

use std::time::Duration;

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Detail, Error as ApiError, Sandbox, sandbox::Error};
use boss_compat::pods::API_LABEL;
use boss_proto::{
    containers::default_container,
    intent::SandboxClass,
    quantity::{Bytes, MilliCpu},
    v1,
};

use super::Api;

/// Limits up to these millicores and MiB are not checked against the nodes, which saves a request
/// for typical sandboxes.
const UNCHECKED_LIMITS: (u64, u64) = (2_000, 1_024);
/// The time for a sandbox to start, including the image pull. Most clients give up earlier.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Whether this API created the pod.
pub(super) fn is_created_by(pod: &v1::Pod, api: &str) -> bool {
    pod.metadata
        .as_ref()
        .and_then(|metadata| metadata.labels.get(API_LABEL))
        .is_some_and(|value| value == api)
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
        let sandbox = overload_at_pod_count(Box::pin(Sandbox::create(&client, pod))).await;
        let _ = created.send(sandbox.map(|new| PodGuard::new(new, &tasks)));
    });
    received.await.map_err(|_| Error::Cancelled)?
}

/// Runs a request that creates pods, and reports an exceeded quota `count/pods` as an overload. That
/// quota also counts queued pods, so the client must retry instead of waiting in the queue.
pub(super) async fn overload_at_pod_count<T>(
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match boss_client::with_error_info(request).await {
        (Err(Error::Api(ApiError::Precondition(detail))), Some(info))
            if detail.reason == "QUOTA_EXCEEDED" && info.field == "count/pods" =>
        {
            Err(Error::Api(ApiError::Overloaded(detail)))
        }
        (result, _) => result,
    }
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
