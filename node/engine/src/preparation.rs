//! Prepares one execution of a container: its variables and volumes, then its image and network, then its sandbox.

use std::{sync::Arc, time::Duration};

use boss_node_runtime::{self as runtime, Runtime, WaitReason};
use boss_node_services::{ConfigError, executions_kept, metrics::PhaseTimer, objects::Start};
use boss_proto::{intent::Reason, v1};
use boss_sandbox::{Spec, Values, Workload};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{
    membership, messages::Progress, resources::PodResources, sandbox_tasks::Reply, sources::Sources,
};
use crate::providers::Providers;

/// The delay before a slow preparation first reports its progress.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(1);
/// The interval between later progress reports. Each report is a write to the registry.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The preparation of one execution.
pub(super) struct Preparation {
    pub(super) pod: Arc<v1::Pod>,
    pub(super) spec: Spec,
    pub(super) runtime: Arc<dyn Runtime>,
    /// Held for every change to the pod's files on this node.
    pub(super) serial: Arc<Mutex<()>>,
    pub(super) cancel: CancellationToken,
    pub(super) sources: Sources,
    pub(super) resources: PodResources,
    pub(super) providers: Providers,
    pub(super) memory: boss_node_services::MemoryState,
    pub(super) reply: Reply,
}

impl Preparation {
    /// Starts after `delay` and reports the result, unless it is cancelled first.
    pub(super) async fn run(self, delay: Duration) {
        let read = async {
            // Even a zero-length sleep takes a millisecond.
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            self.memory.delay_start(&self.spec.limits).await;
            let timer = PhaseTimer::start(self.runtime.description().class());
            let wake = self.resources.wake_state(&*self.runtime, &self.spec.id.pod_uid());
            let start = if wake.is_some() { Start::Wake } else { Start::New };
            (self.sources.read(&self.pod, &self.spec, start).await, wake, timer)
        };
        let Some((read, wake, mut timer)) = self.cancel.run_until_cancelled(read).await else {
            return;
        };
        let _guard = self.serial.lock().await;
        if self.cancel.is_cancelled() {
            return;
        }
        let mut spec = self.spec.clone();
        let materialize = async {
            let inputs = read?;
            self.sources.raise_format(&self.pod, self.runtime.description().name())?;
            self.sources.materialize(&self.pod, &self.serial, inputs, &mut spec).await
        };
        let (values, secrets) = match materialize.await {
            Ok(outputs) => outputs,
            Err(error) => {
                return self
                    .reply
                    .report(Progress::DependencyMissing(config_wait_reason(&error, &self.spec)))
                    .await;
            }
        };
        spec.saved_variables = wake.map(|wake| wake.missing_variables(&spec)).unwrap_or_default();
        timer.finish("volumes");
        // A pull can take a long time, so it must be cancellable.
        let Some(prepared) =
            self.cancel.run_until_cancelled(self.prepare(&mut spec, &values)).await
        else {
            return;
        };
        let progress = match prepared {
            Ok(()) => Progress::Prepared(values),
            Err(error) => {
                match self.providers.classify_failure(&*self.runtime, &spec.id, error).await {
                    runtime::Error::Waiting(mut wait) => {
                        wait.message = secrets.append_errors(wait.message);
                        return self.reply.report(Progress::DependencyMissing(wait)).await;
                    }
                    error @ (runtime::Error::Sandbox { .. } | runtime::Error::Broken(_)) => {
                        Progress::NotStarted(error)
                    }
                }
            }
        };
        self.reply.report(progress).await;
        // After the reply, so that it does not delay the start.
        self.remove_older().await;
    }

    /// Prepares resources and sandbox, and reports the progress of a pull meanwhile.
    async fn prepare(&self, spec: &mut Spec, values: &Values) -> Result<(), runtime::Error> {
        if let Some(builds) = &self.resources.builds {
            builds.prepare(&self.pod, spec, values).await?;
        }
        let pull = || self.resources.pull_progress(&self.spec.id).map(|pull| pull.to_string());
        let mut preparing = Box::pin(async {
            let Self { resources, runtime, sources, pod, .. } = self;
            resources.mount_image_volumes(&**runtime, &sources.volumes, pod, spec).await?;
            resources.prepare(&**runtime, spec).await
        });
        let mut reported = None;
        let mut delay = FIRST_REPORT_DELAY;
        loop {
            tokio::select! {
                prepared = &mut preparing => break prepared?,
                () = tokio::time::sleep(delay) => delay = REPORT_INTERVAL,
            }
            let progress = pull();
            if progress != reported {
                reported.clone_from(&progress);
                self.reply.report(Progress::Preparing(progress.unwrap_or_default())).await;
            }
        }
        if let Some(pulled) = pull() {
            self.reply.report(Progress::Pulled(pulled)).await;
        }
        if let Some(networks) = &self.resources.networks {
            membership::announce(&self.sources.client, networks, &self.pod, &self.reply).await;
        }
        let delivered = self.sources.credentials.deliver(&self.pod).await;
        delivered.map_err(|error| runtime::Error::Waiting(config_wait_reason(&error, &self.spec)))
    }

    /// Removes the container's sandboxes except the current one, and those that are kept for their
    /// logs or files.
    async fn remove_older(&self) {
        let Self { runtime, spec: current, .. } = self;
        let Ok(mut remaining) = runtime.list(Some(&current.id.pod_uid())) else { return };
        let mut older = Vec::new();
        for id in remaining.iter().filter(|id| id.attempt < current.id.attempt) {
            let Ok(record) = runtime.inspect(id) else { continue };
            if record.spec.is_none_or(|spec| spec.container == current.container) {
                let has_files = current.keeps_files && record.writable_layer.is_some();
                older.push((id.clone(), record.is_kept || has_files));
            }
        }
        older.truncate((older.len() + 1).saturating_sub(executions_kept(current.keeps_files)));
        for (id, _) in older.into_iter().filter(|(_, is_kept)| !is_kept) {
            match runtime.remove(&id).await {
                Ok(()) => remaining.retain(|other| *other != id),
                Err(error) => {
                    tracing::warn!(sandbox = %id, %error, "failed to remove the sandbox of an old execution")
                }
            }
        }
        self.resources.release_older(current, &remaining);
    }
}

/// Builds the wait reason for a configuration error. Process pods keep the reason that they showed
/// in releases without containers.
fn config_wait_reason(error: &ConfigError, spec: &Spec) -> WaitReason {
    // The node is still removing the previous pod after a reset, or the servers are looking for a
    // claim's newest copy. Clients would take a configuration error as final.
    let is_recovering = matches!(
        error,
        ConfigError::Claim(boss_node_services::volumes::claims::Error::AwaitsRecovery(_))
    );
    let is_transient = is_recovering
        || matches!(
            error,
            ConfigError::SetUpVolume { source: boss_node_host::volumes::Error::ClaimInUse, .. }
        );
    let waiting = match spec.workload {
        Workload::Container(_) if is_transient => "ContainerCreating",
        Workload::Process => Reason::ConfigMissing.as_str(),
        Workload::Container(_) => "CreateContainerConfigError",
    };
    WaitReason { reason: Reason::ConfigMissing, waiting, message: error.to_string(), is_recovering }
}
