//! Adopts the sandboxes that a previous agent left behind. No decision is made about them until the
//! first pod list arrives.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use boss_base::bugs::{self, Bug};
use boss_node_runtime::{
    self as runtime, Record, Runtime, Status,
    monitored::{is_imported, owner::OwnedSandbox},
};
use boss_node_services::{Sandbox, probes::Health};
use boss_proto::{
    ids::Uid,
    intent::{RestartPolicy, SandboxClass},
};
use boss_sandbox::{SandboxId, files};
use futures_util::future::BoxFuture;

use super::{Engine, hibernation, stopped_files};
use crate::{container::Container, lifecycle::Phase, pod::Pod};

impl Engine {
    /// Adopts the sandboxes of a previous agent; running ones keep running. No decision is made
    /// about them until the first pod list arrives. The argument lists the sandboxes on the node's
    /// disk, of any provider.
    pub fn adopt<'a>(
        &'a mut self,
        sandboxes: &'a [OwnedSandbox],
    ) -> BoxFuture<'a, Result<(), runtime::Error>> {
        Box::pin(async move {
            if bugs::on(Bug::SecondSandbox) {
                return Ok(());
            }
            let runtimes = self.deps.providers.runtimes().to_vec();
            self.mark_unsupported(sandboxes);
            let mut adopted = BTreeSet::new();
            for runtime in &runtimes {
                // Sandboxes are listed by attempt. Each replaces its container's previous sandbox,
                // whose exit status becomes `last_exit`.
                for id in runtime.list(None)? {
                    // The providers' self-tests run in the background at this point.
                    let is_self_test =
                        id == runtime::monitored::owner::trial_id(runtime.description().name());
                    if !is_self_test && !self.unsupported.contains_key(&id.pod_uid()) {
                        adopted.insert(id.pod_uid());
                        self.adopt_sandbox(runtime, id).await?;
                    }
                }
            }
            // Include stopped pods: agents of earlier releases did not release their networks and host
            // ports.
            let is_idle =
                |uid: &&Uid| self.pods.get(*uid).is_none_or(|pod| pod.phase() == Phase::Halted);
            adopted.iter().filter(is_idle).for_each(|uid| self.release_network(uid));
            adopted.iter().for_each(|uid| self.adopt_checkpoint(uid));
            let pod_uids: Vec<&Uid> = self.pods.keys().chain(self.unsupported.keys()).collect();
            self.deps.accounts.remove_orphans(pod_uids.iter().copied().cloned().collect()).await;
            self.deps.volumes.sweep(pod_uids.into_iter().cloned().collect()).await;
            self.deps.resources.adopt_image_volumes(self.deps.volumes.store());
            self.expire_saved_commands();
            self.count_running();
            Ok(())
        })
    }

    /// Marks the pods whose provider this agent lacks. Their sandboxes may be running and cannot be
    /// proven stopped, so these pods keep all their resources on the node.
    fn mark_unsupported(&mut self, sandboxes: &[OwnedSandbox]) {
        let runtimes = self.deps.providers.runtimes();
        for OwnedSandbox { id, provider, image } in sandboxes {
            if runtimes.iter().all(|runtime| runtime.description().name() != provider) {
                tracing::warn!(sandbox = %id, provider, "the sandbox's provider is not available in this agent; skipping its pod");
                self.unsupported.insert(id.pod_uid(), provider.clone());
                self.deps.resources.adopt(id, "", image.as_ref());
            }
        }
    }

    async fn adopt_sandbox(
        &mut self,
        runtime: &Arc<dyn Runtime>,
        id: SandboxId,
    ) -> Result<(), runtime::Error> {
        hibernation::wait_if_saved(&**runtime, &id).await;
        let only_holds_files = id.attempt == SandboxId::CREATED
            || runtime.description().dir(&id).is_some_and(|dir| is_imported(&dir));
        let Record { spec, image, layers, is_kept, is_suspended, .. } = runtime.inspect(&id)?;
        if id.attempt == SandboxId::FILE_SERVER || (only_holds_files && !is_kept) {
            return stopped_files::discard(&**runtime, &id).await;
        }
        let Some(spec) = spec else {
            // The start never completed, or a power cut lost the spec file: nothing can be
            // reported.
            runtime.stop(&id, Duration::ZERO).await?;
            return runtime.remove(&id).await;
        };
        self.deps.resources.adopt(&id, &spec.container, image.as_ref());
        self.deps.resources.adopt_layers(&spec, &layers);
        let status = runtime.status(&id).await?;
        let uid = id.pod_uid();
        self.deps.index.register(&uid, spec.keeps_files);
        if only_holds_files {
            let mut pod = Pod::new(uid.clone());
            let container = Container::new(&spec.container);
            let runtime = Arc::clone(runtime);
            pod.runtime = Some(Arc::clone(&runtime));
            self.deps
                .index
                .set_imported(&uid, Sandbox { runtime, id, container: spec.container.clone() });
            pod.containers.push(Container { spec: Some(spec), ..container });
            pod.pod_phase = Some(Phase::Halted);
            self.pods.entry(uid).or_insert(pod);
            return Ok(());
        }
        let sandbox = Sandbox {
            runtime: Arc::clone(runtime),
            id: id.clone(),
            container: spec.container.clone(),
        };
        self.deps.index.begin(&uid, &spec.container, sandbox);
        let pod = self.pods.entry(uid.clone()).or_insert_with(|| Pod::new(uid));
        pod.attempt = pod.attempt.max(id.attempt);
        pod.generation = pod.generation.max(spec.generation);
        pod.runtime = Some(Arc::clone(runtime));
        let existing = pod.containers.iter().position(|container| container.name == spec.container);
        let index = existing.unwrap_or_else(|| {
            pod.containers.push(Container::new(&spec.container));
            pod.containers.len() - 1
        });
        let container = &mut pod.containers[index];
        container.attempt = id.attempt;
        container.runs = spec.restarts.map_or(id.attempt, |restarts| restarts + 1);
        container.failures = spec.failures_before;
        container.policy = spec.restart_policy.parse().unwrap_or(RestartPolicy::Never);
        container.spec = Some(spec);
        container.running = None;
        // Read this again: the status may have recorded the loss of a suspended VM.
        let is_kept =
            matches!(status, Status::Ended(_)) && (is_kept || runtime.inspect(&id)?.is_kept);
        let dir = runtime.description().dir(&id);
        if dir.is_some_and(|dir| dir.join(files::RESUMED).exists()) {
            container.last_exit = None;
        }
        // A sandbox that is halted, or had not been started when the previous agent died, does not
        // count as exited.
        let is_waiting = is_kept || matches!(status, Status::Prepared | Status::Absent);
        container.is_unwatched = !is_waiting;
        container.phase = if is_waiting { Phase::Waiting } else { Phase::Running };
        // The pod is halted if its latest sandbox is.
        pod.pod_phase = is_kept.then_some(Phase::Halted);
        match status {
            Status::Running(running) => {
                tracing::info!(sandbox = %id, pid = running.pid, "adopted a running sandbox");
                let first = pod.first_started_at_us;
                pod.first_started_at_us = match first {
                    0 => running.started_at_us,
                    first => first.min(running.started_at_us),
                };
                container.running = Some(running);
                if is_suspended {
                    self.adopt_suspended(&id.pod_uid());
                }
            }
            Status::Ended(exit) => container.last_exit = Some(exit),
            Status::Prepared | Status::Absent => {}
        }
        Ok(())
    }

    /// Starts watching the adopted containers like any others. Called when a pod list arrives.
    pub(super) fn watch_adopted(&mut self) {
        let mut adopted = Vec::new();
        for pod in self.pods.values_mut() {
            for (index, container) in pod.containers.iter_mut().enumerate() {
                if std::mem::take(&mut container.is_unwatched) {
                    adopted.push((pod.uid.clone(), index));
                }
            }
        }
        for (uid, index) in &adopted {
            self.restore_health(uid, *index);
        }
        for (uid, index) in adopted {
            self.sync_suspension(&uid);
            let is_running = self.pods.get(&uid).is_some_and(Pod::is_running);
            if is_running {
                self.report(&uid);
            }
            self.adopt_volumes_and_tokens(&uid);
            self.watch_deadline(&uid);
            self.watch(&uid, index, true);
            // The previous agent may have died before it started the pod's next container.
            self.sync_pod(&uid);
        }
    }

    /// Restores the probe results that the previous agent reported for a container.
    fn restore_health(&mut self, uid: &Uid, index: usize) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let status = self.desired.get(uid).and_then(|pod| pod.status.as_ref());
        let container = &mut pod.containers[index];
        // A hook that was still running ended with the previous agent's connection.
        container.health = Health { is_in_hook: false, ..Health::at_start(&container.checks) };
        let statuses = status.into_iter().flat_map(|status| {
            status.container_statuses.iter().chain(&status.init_container_statuses)
        });
        let pid = container.running.as_ref().map(|running| running.pid);
        let reported = statuses
            .into_iter()
            .find(|reported| reported.name == container.name && Some(reported.pid) == pid);
        if let Some(reported) = reported.filter(|_| !container.checks.needs_no_worker()) {
            container.health.has_started |= reported.started == Some(true);
            container.health.is_ready |= reported.ready;
            container.health.problem =
                Some(reported.readiness_failure.clone()).filter(|failure| !failure.is_empty());
        }
        container.has_started = container.health.has_started;
    }

    /// Resumes refreshing the tokens and projected files of an adopted pod. Volumes are adopted
    /// even if nothing is running, so that they are measured when the pod runs again, or removed.
    fn adopt_volumes_and_tokens(&self, uid: &Uid) {
        let (Some(desired), Some(local)) = (self.desired.get(uid), self.pods.get(uid)) else {
            return;
        };
        let Some(runtime) = &local.runtime else { return };
        if runtime.description().class() != SandboxClass::Process {
            self.deps.volumes.adopt(desired, &local.serial);
        } else if local.is_running() {
            self.deps.accounts.adopt(desired);
        }
    }
}
