//! The engine's tasks: each does one thing to a sandbox or a pod, and sends the engine the result.

use std::{net::IpAddr, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{Client, DeleteOptions, Error as ClientError, Query};
use boss_node_runtime::{self as runtime, Runtime, Status};
use boss_node_services::{
    SandboxIndex,
    metrics::PhaseTimer,
    probes::{ProbeEvent, ProbeWorker},
};
use boss_proto::{
    ids::Uid,
    intent::{Reason, SandboxClass},
    key::Key,
    object::Resource,
    streams::AWAITS_REVERSE_FORWARDS,
    v1,
};
use boss_sandbox::{
    SandboxId,
    files::{Exit, ExitKind},
};
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::{
    disk_limit::DiskWatch,
    messages::{Message, Progress},
    pod::Pod,
    pod_directory,
    preparation::Preparation,
    providers::Providers,
    resources::PodResources,
    serial,
    sources::Sources,
    termination::{self, Termination},
    termination_message,
};

/// The delay before a failed local operation is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval between self-tests of a provider that pods are waiting for.
const PROVIDER_POLL_INTERVAL_MS: u64 = 2_000;

/// Spawns the engine's background tasks.
pub(crate) struct SandboxTasks {
    settings: Settings,
    disk: DiskWatch,
}

/// The dependencies of the tasks.
pub(crate) struct Settings {
    pub(crate) client: Client,
    pub(crate) sources: Sources,
    pub(crate) providers: Providers,
    pub(crate) resources: PodResources,
    pub(crate) index: SandboxIndex,
    /// The node's address, on which containers on the host network listen.
    pub(crate) host_address: Option<IpAddr>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
    pub(crate) messages: mpsc::Sender<Message>,
}

/// Sends a task's messages to the engine.
#[derive(Clone)]
pub(crate) struct Reply {
    uid: Uid,
    attempt: u32,
    messages: mpsc::Sender<Message>,
}

impl Reply {
    async fn send(self, progress: Progress) {
        self.report(progress).await;
    }

    pub(crate) async fn report(&self, progress: Progress) {
        // The send only fails while the agent is shutting down.
        let message = Message { uid: self.uid.clone(), attempt: self.attempt, progress };
        let _ = self.messages.send(message).await;
    }
}

impl SandboxTasks {
    pub(crate) fn new(settings: Settings) -> Self {
        let disk = DiskWatch::new(Arc::clone(&settings.clock));
        Self { settings, disk }
    }

    /// Prepares the current execution of a container after `delay`, unless the container leaves
    /// that phase first.
    pub(crate) fn prepare(
        &self,
        pod: &mut Pod,
        index: usize,
        desired: Arc<v1::Pod>,
        delay: Duration,
    ) {
        let cancel = CancellationToken::new();
        pod.containers[index].preparation_guard = Some(cancel.clone().drop_guard());
        let container = &pod.containers[index];
        let (Some(runtime), Some(spec)) = (pod.runtime.clone(), container.spec.clone()) else {
            return;
        };
        let preparation = Preparation {
            pod: desired,
            spec,
            runtime,
            serial: Arc::clone(&pod.serial),
            cancel,
            sources: self.settings.sources.clone(),
            resources: self.settings.resources.clone(),
            providers: self.settings.providers.clone(),
            memory: self.settings.index.memory.clone(),
            reply: self.reply(pod, container.attempt),
        };
        let context = container.phase_span.context();
        self.spawn("prepare", boss_trace::scope(context, preparation.run(delay)));
    }

    /// Reports when it is time to check again whether a provider can run the container.
    pub(crate) fn wait_for_provider(&self, pod: &mut Pod, index: usize, desired: Arc<v1::Pod>) {
        let reply = self.reply(pod, pod.containers[index].attempt);
        let providers = self.settings.providers.clone();
        let cancel = CancellationToken::new();
        pod.containers[index].preparation_guard = Some(cancel.clone().drop_guard());
        // All waiting pods wake at the same moment, so that they share one self-test.
        let pause_ms = PROVIDER_POLL_INTERVAL_MS
            - self.settings.clock.unix_millis() % PROVIDER_POLL_INTERVAL_MS;
        self.spawn("wait for provider", async move {
            let pause = tokio::time::sleep(Duration::from_millis(pause_ms));
            if cancel.run_until_cancelled(pause).await.is_some() {
                providers.probe_for(&desired).await;
                reply.send(Progress::ProviderRetryDue).await;
            }
        });
    }

    pub(crate) fn start(&self, pod: &mut Pod, index: usize, desired: Option<&Arc<v1::Pod>>) {
        let values = std::mem::take(&mut pod.containers[index].values);
        let Some(sandbox) = pod.sandbox(index) else { return };
        let reply = self.reply(pod, sandbox.id.attempt);
        // Queue for the lock before spawning. Otherwise a later stop could run first and find
        // nothing to stop, and the sandbox of a deleted pod would run forever.
        let lock = serial::enqueue(&pod.serial);
        let providers = self.settings.providers.clone();
        let ports = self.settings.index.reverse_ports.clone();
        let awaited_ports = desired
            .and_then(|pod| pod.metadata.as_ref()?.annotations.get(AWAITS_REVERSE_FORWARDS))
            .cloned();
        self.spawn("start", async move {
            let _guard = lock.await;
            if let Some(numbers) = awaited_ports {
                ports.wait_for(&reply.uid, &numbers).await;
            }
            let mut timer = PhaseTimer::start(sandbox.runtime.description().class());
            let _slot = providers.start_slot(&*sandbox.runtime).await;
            let start = sandbox.runtime.start(&sandbox.id, &values);
            let progress = match ports.around_start(&sandbox, start).await {
                Ok(running) => {
                    timer.finish("start");
                    Progress::Started(running)
                }
                Err(error) => Progress::NotStarted(
                    providers.classify_failure(&*sandbox.runtime, &sandbox.id, error).await,
                ),
            };
            reply.send(progress).await;
        });
    }

    pub(crate) fn watch_for_exit(&self, pod: &Pod, index: usize) {
        let Some(sandbox) = pod.sandbox(index) else { return };
        let reply = self.reply(pod, sandbox.id.attempt);
        let falls_back_to_logs = pod.containers[index].falls_back_to_logs;
        self.spawn("watch for exit", async move {
            let exit = wait_for_exit(&*sandbox.runtime, &sandbox.id).await;
            let message = termination_message::read(&sandbox, &exit, falls_back_to_logs);
            reply.send(Progress::Exited(exit, message)).await;
        });
    }

    /// Runs the container's probes and postStart hook, if it has any, and reports the results.
    pub(crate) fn start_probes(&self, pod: &mut Pod, index: usize, is_adopted: bool) {
        let Some(target) =
            pod.probe_target(index, &self.settings.resources, self.settings.host_address)
        else {
            return;
        };
        let container = &pod.containers[index];
        if container.checks.needs_no_worker()
            || container.remote.is_some()
            || pod.suspension.pauses_probes()
        {
            return;
        }
        let reply = self.reply(pod, container.attempt);
        let prober = ProbeWorker {
            target,
            checks: Arc::clone(&container.checks),
            initial: container.health.clone(),
            is_adopted,
            freezes: self.settings.index.freezes(&pod.uid),
            clock: Arc::clone(&self.settings.clock),
        };
        let is_remote = pod
            .runtime
            .as_ref()
            .is_some_and(|runtime| runtime.description().class() == SandboxClass::Remote);
        let cancel = CancellationToken::new();
        pod.containers[index].probe_guard = Some(cancel.clone().drop_guard());
        self.spawn("probes", async move {
            let (sender, mut events) = mpsc::channel::<ProbeEvent>(1);
            let forward = async {
                while let Some(event) = events.recv().await {
                    if is_remote && matches!(event, ProbeEvent::Unhealthy { .. }) {
                        tokio::time::sleep(super::remote::PROBE_FAILURE_DELAY).await;
                    }
                    reply.report(Progress::Health(event)).await;
                }
            };
            let probing = async { tokio::join!(prober.run(sender), forward) };
            cancel.run_until_cancelled(probing).await;
        });
    }

    /// Reports when the sandbox exceeds its disk limit.
    pub(crate) fn watch_disk(&self, pod: &Pod, index: usize) {
        let spec = pod.containers[index].spec.as_ref();
        let bytes_max = spec.and_then(|spec| spec.limits.disk_bytes_max);
        let (Some(sandbox), Some(bytes_max)) = (pod.sandbox(index), bytes_max) else { return };
        let reply = self.reply(pod, sandbox.id.attempt);
        let disk = self.disk.clone();
        self.spawn("watch disk", async move {
            if let Some(bytes) =
                disk.wait_until_exceeded(sandbox.runtime, sandbox.id, bytes_max).await
            {
                reply.send(Progress::DiskLimitExceeded { bytes, bytes_max }).await;
            }
        });
    }

    /// Reports when a volume of the pod exceeds its size limit.
    pub(crate) fn watch_volumes(&self, pod: &mut Pod) {
        if pod.volume_watch.is_some() {
            return;
        }
        let reply = self.reply(pod, pod.attempt);
        let volumes = self.settings.sources.volumes.clone();
        let cancel = CancellationToken::new();
        pod.volume_watch = Some(cancel.clone().drop_guard());
        self.spawn("watch volumes", async move {
            let watching = volumes.wait_until_full(&reply.uid);
            if let Some(full) = cancel.run_until_cancelled(watching).await {
                reply.send(Progress::VolumeFull(full)).await;
            }
        });
    }

    /// Reports when the pod's active deadline has passed. A different `deadline_s` replaces the
    /// timer.
    pub(crate) fn watch_deadline(&self, pod: &mut Pod, deadline_s: u32, remaining: Duration) {
        if pod.deadline_timer.as_ref().is_some_and(|(armed, _)| *armed == deadline_s) {
            return;
        }
        let reply = self.reply(pod, pod.attempt);
        let cancel = CancellationToken::new();
        pod.deadline_timer = Some((deadline_s, cancel.clone().drop_guard()));
        let index = self.settings.index.clone();
        self.spawn("watch deadline", async move {
            let deadline = async {
                tokio::time::sleep(remaining).await;
                index.freezes(&reply.uid).sleep_for_frozen_time().await;
            };
            if cancel.run_until_cancelled(deadline).await.is_some() {
                reply.send(Progress::DeadlineExceeded).await;
            }
        });
    }

    /// Reports when the retention period of an orphaned pod has ended.
    pub(crate) fn expire_orphan(&self, pod: &Pod, remaining: Duration) {
        let reply = self.reply(pod, pod.attempt);
        self.spawn("orphan retention", async move {
            tokio::time::sleep(remaining).await;
            reply.send(Progress::OrphanExpired).await;
        });
    }

    pub(crate) fn wait_for_backoff(&self, pod: &Pod, index: usize) {
        let container = &pod.containers[index];
        let reply = self.reply(pod, container.attempt);
        let backoff = container.backoff;
        self.spawn("back-off", async move {
            tokio::time::sleep(backoff).await;
            reply.send(Progress::BackoffElapsed).await;
        });
    }

    /// Terminates one container. The exit is reported by the task that watches it.
    pub(crate) fn terminate(&self, pod: &Pod, index: usize, grace: Duration) {
        let Some(termination) = self.termination(pod, index) else { return };
        let reply = self.reply(pod, pod.containers[index].attempt);
        self.spawn("terminate container", async move {
            while let Err(error) = termination.run(grace, &reply).await {
                tracing::warn!(pod = %reply.uid, %error, "cannot stop the container; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
    }

    /// Stops every sandbox of the pod in every provider. There should be one per container, but the
    /// stop must prove that none is left.
    pub(crate) fn stop(&self, pod: &Pod) {
        let providers = self.settings.providers.clone();
        let resources = self.settings.resources.clone();
        let grace = pod.grace;
        let uid = pod.uid.clone();
        let reply = self.reply(pod, pod.attempt);
        let terminations = self.terminations(pod);
        self.spawn_serialized(pod, "stop", Progress::Absent, async move {
            for dir in terminations.iter().filter_map(|termination| termination.sandbox.dir()) {
                // Without the file, the stop only takes longer.
                let _ = std::fs::File::create(dir.join(boss_sandbox::files::DELETING));
            }
            termination::terminate_all(terminations, grace, &reply).await?;
            stop_all(&providers, &resources, &uid, grace).await
        });
    }

    /// Stops a pod that will run again: its containers keep the files of their latest executions.
    pub(crate) fn halt(&self, pod: &Pod) {
        let providers = self.settings.providers.clone();
        let resources = self.settings.resources.clone();
        let grace = pod.grace;
        let uid = pod.uid.clone();
        let reply = self.reply(pod, pod.attempt);
        let terminations = self.terminations(pod);
        let current: Vec<_> =
            (0..pod.containers.len()).filter_map(|index| pod.sandbox(index)).collect();
        self.spawn_serialized(pod, "halt", Progress::Absent, async move {
            for sandbox in &current {
                sandbox.runtime.keep(&sandbox.id).await?;
            }
            termination::terminate_all(terminations, grace, &reply).await?;
            stop_all(&providers, &resources, &uid, grace).await?;
            // Call `keep` again to sync the files to disk, now that the sandboxes have stopped.
            for sandbox in &current {
                sandbox.runtime.keep(&sandbox.id).await?;
            }
            Ok(())
        });
    }

    /// Updates the node's address.
    pub(crate) fn set_host_address(&mut self, address: Option<IpAddr>) {
        self.settings.host_address = address;
    }

    /// Shortens a stop in progress, after a later deletion with a shorter grace period.
    pub(crate) fn shorten_grace_period(&self, pod: &Pod) {
        let grace = pod.grace;
        let running =
            (0..pod.containers.len()).filter(|index| pod.containers[*index].running.is_some());
        for sandbox in running.filter_map(|index| pod.sandbox(index)) {
            let resources = self.settings.resources.clone();
            self.spawn("shorten grace period", async move {
                // The stop that is already in progress reports the result.
                let _ = resources.stop(&*sandbox.runtime, &sandbox.id, grace).await;
            });
        }
    }

    /// Terminates the running containers of these pods, with their hooks. Works even after the
    /// agent's tasks are cancelled.
    pub(crate) async fn terminate_all(
        &self,
        pods: impl Iterator<Item = &Pod>,
        grace_max: Duration,
    ) {
        let stops = pods.map(|pod| {
            let terminations = self.terminations(pod);
            let grace = pod.grace.min(grace_max);
            let reply = self.reply(pod, pod.attempt);
            async move {
                if let Err(error) = termination::terminate_all(terminations, grace, &reply).await {
                    tracing::warn!(pod = %reply.uid, %error, "cannot stop the pod");
                }
            }
        });
        futures_util::future::join_all(stops).await;
    }

    /// Returns a termination for each running container.
    fn terminations(&self, pod: &Pod) -> Vec<Termination> {
        (0..pod.containers.len()).filter_map(|index| self.termination(pod, index)).collect()
    }

    fn termination(&self, pod: &Pod, index: usize) -> Option<Termination> {
        let container = pod.containers.get(index)?;
        Some(Termination {
            sandbox: pod.sandbox(index)?,
            target: pod.probe_target(
                index,
                &self.settings.resources,
                self.settings.host_address,
            )?,
            checks: Arc::clone(&container.checks),
            role: container.role,
            signal: pod.stop_signal,
            resources: self.settings.resources.clone(),
            clock: Arc::clone(&self.settings.clock),
        })
    }

    /// Removes everything that the pod has on this node: its sandboxes, then its images, network
    /// and volumes.
    pub(crate) fn remove(&self, pod: &Pod) {
        let providers = self.settings.providers.clone();
        let resources = self.settings.resources.clone();
        let volumes = self.settings.sources.volumes.clone();
        let uid = pod.uid.clone();
        self.spawn_serialized(pod, "remove", Progress::Removed, async move {
            for runtime in providers.runtimes() {
                for id in runtime.list(Some(&uid))? {
                    runtime.remove(&id).await?;
                }
            }
            pod_directory::remove(&providers, &uid).await?;
            resources.release(&uid);
            volumes.remove(&uid).await.map_err(|error| {
                let message = format!("cannot remove the pod's volumes: {error}");
                runtime::Error::sandbox(Reason::RemoveFailed, message)
            })
        });
    }

    /// Removes the volumes of a finished pod. If it may be restarted, the data in its disk-backed
    /// volumes is kept.
    pub(crate) fn remove_volumes(&self, pod: &Pod, may_restart: bool) {
        let volumes = self.settings.sources.volumes.clone();
        // The pod may be started again at once, which must create its volumes after this.
        let lock = serial::enqueue(&pod.serial);
        let uid = pod.uid.clone();
        self.spawn("remove volumes", async move {
            let _guard = lock.await;
            let removed = if may_restart {
                volumes.release(&uid).await
            } else {
                volumes.remove(&uid).await
            };
            if let Err(error) = removed {
                tracing::warn!(pod = %uid, %error, "cannot remove the volumes; they remain until the pod is deleted");
            }
        });
    }

    /// Reports to the registry that nothing of a deleted pod is left on this node.
    pub(crate) fn release(&self, uid: &Uid, pod: &v1::Pod) {
        let metadata = pod.metadata().cloned().unwrap_or_default();
        let key = Key::new(v1::Pod::KIND, metadata.namespace, metadata.name);
        let options = DeleteOptions {
            uid: Some(uid.clone()),
            absence_proven: true,
            ..DeleteOptions::default()
        };
        let client = self.settings.client.clone();
        let uid = uid.clone();
        self.spawn("release", async move {
            loop {
                match client.delete(&key, &options).await {
                    // The pod is deleted, or the name now belongs to another pod.
                    Ok(_) | Err(ClientError::NotFound(_) | ClientError::Precondition(_)) => return,
                    Err(error) => {
                        tracing::warn!(pod = %uid, %error, "cannot release the pod in the registry; retrying")
                    }
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
    }

    /// Checks with a linearizable read whether the pod is deleted, retrying until it gets a
    /// response.
    pub(crate) fn confirm_deleted(&self, pod: &Pod, query: Query) {
        let client = self.settings.client.clone();
        let reply = self.reply(pod, pod.attempt);
        self.spawn("confirm deleted", async move {
            loop {
                match is_deleted(client.list(&query).await.map(|list| list.objects), &reply.uid) {
                    Some(true) => return reply.send(Progress::DeletionConfirmed).await,
                    // The watch will deliver the pod.
                    Some(false) => return,
                    None => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        });
    }

    /// Runs `work` under the pod's lock. Reports the given progress on success, or `RetryDue` after
    /// a delay on failure.
    fn spawn_serialized(
        &self,
        pod: &Pod,
        name: &'static str,
        on_success: Progress,
        work: impl Future<Output = Result<(), runtime::Error>> + Send + 'static,
    ) {
        let reply = self.reply(pod, pod.attempt);
        let serial = Arc::clone(&pod.serial);
        self.spawn(name, async move {
            let _guard = serial.lock().await;
            match work.await {
                Ok(()) => reply.send(on_success).await,
                Err(error) => {
                    tracing::warn!(pod = %reply.uid, %error, "{name} failed; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                    reply.send(Progress::RetryDue).await;
                }
            }
        });
    }

    pub(super) fn sources(&self) -> &Sources {
        &self.settings.sources
    }

    pub(super) fn reply(&self, pod: &Pod, attempt: u32) -> Reply {
        Reply { uid: pod.uid.clone(), attempt, messages: self.settings.messages.clone() }
    }

    /// Spawns a task that is cancelled when the agent stops. Sandboxes do not depend on it.
    pub(super) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(name, Box::pin(work));
    }

    fn spawn_boxed(&self, name: &'static str, work: BoxFuture<'static, ()>) {
        let token = self.settings.tasks.token();
        self.settings.tasks.spawn(name, OnExit::Log, async move {
            token.run_until_cancelled_owned(work).await;
        });
    }
}

/// Stops all of the pod's sandboxes, in every provider.
async fn stop_all(
    providers: &Providers,
    resources: &PodResources,
    pod: &Uid,
    grace: Duration,
) -> Result<(), runtime::Error> {
    for runtime in providers.runtimes() {
        for id in runtime.list(Some(pod))? {
            resources.stop(&**runtime, &id, grace).await?;
        }
    }
    Ok(())
}

/// Waits until the sandbox has exited, retrying while its state cannot be read.
async fn wait_for_exit(runtime: &dyn Runtime, id: &SandboxId) -> Exit {
    loop {
        let error = match runtime.wait(id).await {
            Ok(exit) => return exit,
            Err(error) => error,
        };
        if matches!(runtime.status(id).await, Ok(Status::Absent | Status::Prepared)) {
            let message = "the sandbox's directory was removed".to_owned();
            return Exit::new(ExitKind::Lost { message }, 0, 0);
        }
        tracing::warn!(sandbox = %id, %error, "cannot determine the state of the sandbox");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Whether the response shows that the pod is deleted; `None` if the request failed.
fn is_deleted(response: Result<Vec<v1::Object>, ClientError>, uid: &Uid) -> Option<bool> {
    match response {
        Ok(objects) => Some(
            objects
                .iter()
                .filter_map(v1::Object::metadata)
                .all(|metadata| metadata.uid != uid.as_str()),
        ),
        Err(ClientError::NotFound(_)) => Some(true),
        Err(_) => None,
    }
}
