//! The life cycle of single containers: starts them in order, reacts to probes and exits, and restarts them.

use std::{sync::Arc, time::Duration};

use boss_node_runtime::{self as runtime, WaitReason};
use boss_node_services::{
    events::Severity,
    intent::{self, Execution, Node, Refusal, Role},
    probes::{Health, ProbeEvent},
};
use boss_proto::{
    ids::Uid,
    intent::{PodPhase, Reason, RestartPolicy, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId,
    files::{Exit, ExitKind, Running},
};

use super::{Engine, desired_state};
use crate::{
    container::StopReason,
    lifecycle::{Effect, Event, Phase, step},
    messages::Progress,
    order::{self, NextStep},
    reconcile::DesiredState,
    restart::{self, RestartDecision},
    status,
};

/// The maximum backoff when polling for objects that a container references, and between starts
/// that fail because of the node.
const LOCAL_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The waiting reason after a failed image pull.
const PULL_FAILED: &str = "ErrImagePull";
/// The waiting reason after repeated failed image pulls.
const PULL_BACKOFF: &str = "ImagePullBackOff";

impl Engine {
    /// Advances the pod's containers as far as possible, then reports the status if it changed.
    pub(super) fn sync_pod(&mut self, uid: &Uid) {
        while let Some(pod) = self.pods.get(uid).filter(|pod| pod.pod_phase.is_none()) {
            match order::next(&pod.order_states(), pod.must_terminate()) {
                NextStep::Start(indexes) if self.may_start(uid) => {
                    let indexes = pod.containers_to_begin(indexes);
                    if indexes.is_empty() {
                        break;
                    }
                    indexes.into_iter().for_each(|index| self.step(uid, index, Event::Begin));
                }
                NextStep::Wait | NextStep::Start(_) => break,
                NextStep::Stop(indexes) => {
                    indexes.into_iter().for_each(|index| self.stop_container(uid, index))
                }
                NextStep::Finished => {
                    self.finish(uid);
                    break;
                }
            }
        }
        self.sync_suspension(uid);
        self.sync_size(uid);
        self.sync_hibernation(uid);
        if self.pods.get_mut(uid).is_some_and(|pod| std::mem::take(&mut pod.status_changed)) {
            self.report(uid);
        }
    }

    /// Whether containers may be started. An adopted pod may have been failed or deleted in the
    /// meantime.
    fn may_start(&self, uid: &Uid) -> bool {
        let desired = self.desired.get(uid).map(|pod| desired_state(pod));
        matches!(desired, Some(DesiredState { deleting: false, terminal: false, halted: false }))
    }

    /// Stops a container that is no longer needed. It is not restarted.
    fn stop_container(&mut self, uid: &Uid, index: usize) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        if container.phase != Phase::Running {
            return self.step(uid, index, Event::ExitedWithoutRestart);
        }
        container.stop_reason = Some(StopReason::Final);
        container.probe_guard = None;
        self.sandbox_tasks.terminate(pod, index, pod.grace);
    }

    /// Applies an event to one container.
    pub(super) fn step(&mut self, uid: &Uid, index: usize, event: Event) {
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.pod_phase.is_none()) else {
            return;
        };
        let container = &mut pod.containers[index];
        let (phase, effects) = step(container.phase, event);
        let attempt = container.attempt;
        tracing::debug!(pod = %uid, container = container.name, attempt, from = ?container.phase, ?event, to = ?phase, "step");
        if container.phase != phase {
            container.phase = phase;
            container.trace_phase();
        }
        if phase != Phase::Preparing {
            container.preparation_guard = None;
        }
        if phase == Phase::Ended {
            self.deps.index.end_container(uid, &container.name);
        }
        for effect in effects {
            match effect {
                Effect::Prepare => self.prepare(uid, index),
                Effect::WatchForExit => self.watch(uid, index, false),
                effect => self.perform_for_container(uid, index, effect),
            }
        }
    }

    fn perform_for_container(&mut self, uid: &Uid, index: usize, effect: Effect) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        match effect {
            Effect::Start => {
                if let (Some(sandbox), Some(desired)) = (pod.sandbox(index), self.desired.get(uid))
                {
                    super::handover::take_commands(&sandbox, desired);
                }
                if !pod.is_restored_together() {
                    self.sandbox_tasks.start(pod, index, self.desired.get(uid));
                }
            }
            Effect::ArmBackoff => self.sandbox_tasks.wait_for_backoff(pod, index),
            Effect::Report => pod.status_changed = true,
            // These apply to whole pods, or are handled by the caller.
            Effect::Prepare
            | Effect::WatchForExit
            | Effect::Halt
            | Effect::Stop
            | Effect::Remove
            | Effect::Release => {}
        }
    }

    /// Starts the tasks that watch a running container.
    pub(super) fn watch(&mut self, uid: &Uid, index: usize, is_adopted: bool) {
        self.watch_remote(uid, index);
        let Some(pod) = self.pods.get_mut(uid) else { return };
        self.sandbox_tasks.watch_for_exit(pod, index);
        self.sandbox_tasks.watch_disk(pod, index);
        self.sandbox_tasks.watch_volumes(pod);
        let is_continued = is_adopted || pod.containers[index].is_resumed;
        self.sandbox_tasks.start_probes(pod, index, is_continued);
    }

    /// Handles a task's message about the current execution of a container.
    pub(super) fn handle_container(&mut self, uid: &Uid, index: usize, progress: Progress) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        let is_preparing = container.phase == Phase::Preparing && pod.pod_phase.is_none();
        match progress {
            Progress::Preparing(message) if is_preparing => {
                container.pull_progress = Some(message);
                pod.status_changed = true;
            }
            Progress::Prepared(values) if is_preparing => {
                container.values = values;
                container.pull_progress = None;
                container.wait_reason = None;
                container.retries = 0;
                self.start_prepared(uid, index);
            }
            Progress::DependencyMissing(missing) if is_preparing => {
                self.retry_preparation(uid, index, missing)
            }
            Progress::ProviderRetryDue if is_preparing => self.plan(uid, index),
            Progress::Started(running) => self.handle_start(uid, index, running),
            Progress::NotStarted(runtime::Error::Sandbox { reason, message }) => {
                container.end_start_span(Some(reason.as_str()));
                let kind = ExitKind::NotStarted { reason: reason.to_string(), message };
                let finished_at_us = self.deps.clock.unix_millis() * 1_000;
                self.handle_exit(uid, index, Exit::new(kind, 0, finished_at_us), String::new());
            }
            Progress::Exited(exit, message) => self.handle_exit(uid, index, exit, message),
            Progress::Resize(event) => self.handle_resize(uid, index, event),
            Progress::Health(event) => self.handle_health(uid, index, &event),
            Progress::DiskLimitExceeded { bytes, bytes_max } => {
                self.fail_for_disk_limit(uid, bytes, bytes_max)
            }
            Progress::Remote(status_override) => self.handle_remote(uid, index, status_override),
            Progress::BackoffElapsed => self.step(uid, index, Event::BackoffElapsed),
            _ => {}
        }
    }

    fn handle_start(&mut self, uid: &Uid, index: usize, running: Running) {
        let is_resumed = self.note_start(uid, index);
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if pod.first_started_at_us == 0 {
            pod.first_started_at_us = running.started_at_us;
        }
        if pod.pod_phase.is_some_and(Phase::is_halted) {
            // The start was in flight when the stop completed.
            return self.perform(uid, Effect::Halt);
        }
        let is_multi_container = pod.containers.len() > 1;
        let container = &mut pod.containers[index];
        if container.phase != Phase::Starting || pod.pod_phase.is_some() {
            return;
        }
        let attempt = container.attempt;
        let prefix = if is_multi_container {
            format!("container {}, ", container.name)
        } else {
            String::new()
        };
        let (reason, verb) =
            if is_resumed { ("Resumed", "resumed") } else { ("Started", "started") };
        let message = format!("{verb} {prefix}attempt {attempt} with pid {}", running.pid);
        // A process sandbox writes to the node's file system, so its files persist.
        let has_files = pod
            .runtime
            .as_ref()
            .is_some_and(|runtime| runtime.description().class() != SandboxClass::Process);
        let is_reset = std::mem::take(&mut container.has_lost_files)
            && has_files
            && matches!(container.role, Role::Main | Role::Sidecar);
        let reset = is_reset.then(|| {
            format!(
                "container {} restarted without the files that it had written outside volumes",
                container.name
            )
        });
        if is_reset {
            pod.files_reset_at_us = running.started_at_us;
        }
        container.running = Some(running);
        container.health = Health::at_start(&container.checks);
        container.is_resumed = is_resumed;
        if is_resumed {
            // Its postStart hook and its startup probe succeeded before it was saved.
            container.health.apply_event(&ProbeEvent::Started, &container.checks);
            container.last_exit = None;
        }
        container.has_started |= container.health.has_started;
        self.step(uid, index, Event::Started);
        self.emit(uid, Severity::Normal, reason, message);
        if let Some(message) = reset {
            self.emit(uid, Severity::Warning, "FilesReset", message);
        }
        // The pod may have been marked as failed in the meantime.
        self.reconcile_pod(uid);
    }

    fn handle_health(&mut self, uid: &Uid, index: usize, event: &ProbeEvent) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if pod.suspension.pauses_probes() {
            return;
        }
        let grace = pod.grace;
        let container = &mut pod.containers[index];
        // A container that is being stopped need not pass its probes.
        if container.phase != Phase::Running
            || container.stop_reason.is_some()
            || pod.pod_phase.is_some()
        {
            return;
        }
        container.health.apply_event(event, &container.checks);
        container.has_started |= container.health.has_started;
        let name = container.name.clone();
        match event {
            ProbeEvent::HookSucceeded
            | ProbeEvent::Started
            | ProbeEvent::Ready
            | ProbeEvent::Unready(_) => pod.status_changed = true,
            ProbeEvent::Failed(cause) => {
                self.emit(
                    uid,
                    Severity::Warning,
                    "Unhealthy",
                    format!("container {name}: {cause}"),
                );
            }
            ProbeEvent::Unhealthy { reason, message: cause, grace: probe_grace } => {
                container.stop_reason = Some(StopReason::Unhealthy);
                container.probe_guard = None;
                let consequence = match container.policy {
                    RestartPolicy::Never => {
                        "it will not be restarted, because of its restart policy"
                    }
                    RestartPolicy::Always | RestartPolicy::OnFailure => "it will be restarted",
                };
                pod.status_changed = true;
                self.sandbox_tasks.terminate(pod, index, probe_grace.unwrap_or(grace));
                self.emit(uid, Severity::Warning, reason, format!("container {name}: {cause}"));
                let message = format!("stopping container {name}: {cause}; {consequence}");
                self.emit(uid, Severity::Normal, "Killing", message);
            }
        }
    }

    /// Handles a container that has exited or failed to start.
    fn handle_exit(&mut self, uid: &Uid, index: usize, exit: Exit, termination_message: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let must_terminate = pod.must_terminate();
        let is_multi_container = pod.containers.len() > 1;
        pod.hibernation.clear_inodes_in_use();
        let container = &mut pod.containers[index];
        container.running = None;
        container.probe_guard = None;
        container.last_exit = Some(exit.clone());
        container.termination_message = termination_message;
        // The exit predates the halt of the pod, which has not been started again yet.
        if pod.pod_phase.is_some() || container.phase == Phase::Waiting {
            return;
        }
        if !must_terminate && self.absorb_exit(uid, &exit) {
            return;
        }
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        let policy = match (container.stop_reason, container.policy) {
            // An unhealthy container counts as failed, whatever its exit code.
            (Some(StopReason::Unhealthy), RestartPolicy::OnFailure) => RestartPolicy::Always,
            (_, policy) => policy,
        };
        let spec = self.desired.get(uid).and_then(|pod| pod.spec.as_ref());
        // Sidecars have their own restart policy.
        let limit =
            spec.filter(|_| container.role != Role::Sidecar).map_or(0, |spec| spec.restart_limit);
        let decision = if must_terminate || container.stop_reason == Some(StopReason::Final) {
            RestartDecision::Final
        } else {
            restart::decide(policy, &exit, container.failures).with_limit(limit)
        };
        let prefix = if is_multi_container {
            format!("container {}: ", container.name)
        } else {
            String::new()
        };
        match decision {
            RestartDecision::Final => {
                let is_stopped_sidecar =
                    container.role == Role::Sidecar && container.stop_reason.is_some();
                let is_reported =
                    self.desired.get(uid).is_some_and(|pod| PodPhase::of(pod).is_terminal());
                self.step(uid, index, Event::ExitedWithoutRestart);
                if !exit.is_success() && !is_reported && !is_stopped_sidecar {
                    let message = format!("{prefix}{}", describe(&exit));
                    self.emit(uid, Severity::Warning, "Failed", message);
                }
            }
            RestartDecision::Restart { delay: backoff, failures } => {
                let is_node_fault = matches!(&exit.kind, ExitKind::NotStarted { reason, .. } if reason == Reason::ProviderUnavailable.as_str());
                let delay = if is_node_fault { backoff.min(LOCAL_BACKOFF_MAX) } else { backoff };
                container.has_lost_files |= !spec.is_some_and(|spec| spec.keep_files_on_restart)
                    && !matches!(exit.kind, ExitKind::NotStarted { .. });
                container.failures = failures;
                container.backoff = delay;
                self.step(uid, index, Event::ExitedForRestart);
                let message = format!("{prefix}{}; starting again in {delay:?}", describe(&exit));
                self.emit(uid, Severity::Warning, "BackOff", message);
            }
        }
    }

    /// Creates the container's next execution.
    fn prepare(&mut self, uid: &Uid, index: usize) {
        let pod = self.pods.get_mut(uid).filter(|_| self.desired.contains_key(uid));
        let Some(pod) = pod else { return };
        pod.attempt += 1;
        let container = &mut pod.containers[index];
        container.begin_execution(pod.attempt);
        if pod.hibernation.has_checkpoint() {
            // A wake is not a restart.
            container.runs = container.runs.saturating_sub(1).max(1);
        } else if container.runs > 1 {
            boss_node_services::metrics::count_restart();
        }
        self.plan(uid, index);
    }

    /// Assigns the current execution to a provider. The pod fails here if the node cannot run it at
    /// all.
    fn plan(&mut self, uid: &Uid, index: usize) {
        let Some(desired) = self.desired.get(uid).cloned() else { return };
        // Check this before choosing a provider. If the self-test finished in between, the opposite
        // order would treat a temporary refusal as final.
        let is_starting = self.deps.providers.is_starting_for(&desired);
        let awaits_self_test = self.deps.providers.awaits_self_test(&desired);
        let limit_refusal = self.check_concurrency_limit(uid, index, &desired).err();
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let main = pod.main_container_name().to_owned();
        let container = &mut pod.containers[index];
        let restarts = container.runs.saturating_sub(1);
        let planned = limit_refusal
            .map_or_else(|| self.deps.providers.choose(&desired), Err)
            .and_then(|runtime| {
                let node = Node {
                    name: self.deps.node.as_str(),
                    address: &self.deps.host_ip,
                    allocatable: self.deps.allocatable,
                };
                let execution = Execution {
                    id: SandboxId::new(uid, container.attempt),
                    container: &container.name,
                    restarts,
                    failures_before: container.failures,
                };
                Ok((runtime, intent::sandbox(&desired, execution, node)?))
            });
        match planned {
            Ok((runtime, sandbox)) => {
                self.deps.index.register(uid, sandbox.keeps_files);
                container.spec = Some(sandbox);
                container.begin_start_span(&desired, runtime.description().name());
                container.wait_reason = None;
                pod.runtime = Some(runtime);
                if let Some(sandbox) = pod.sandbox(index) {
                    self.deps.index.begin(uid, &main, sandbox);
                }
                self.prepare_after(uid, index, &desired, Duration::ZERO);
            }
            Err(refusal)
                if refusal.is_temporary()
                    && (pod.restart_policy != RestartPolicy::Never
                        || is_starting
                        || pod.hibernation.has_checkpoint()) =>
            {
                let Refusal { reason, message } = refusal;
                let wait_reason = WaitReason {
                    is_recovering: awaits_self_test && reason == Reason::ProviderUnavailable,
                    ..WaitReason::new(reason, reason.as_str(), message.clone())
                };
                let is_changed =
                    container.wait_reason.replace(wait_reason.clone()) != Some(wait_reason);
                pod.status_changed |= is_changed;
                self.sandbox_tasks.wait_for_provider(pod, index, desired);
                if is_changed {
                    self.emit(uid, Severity::Warning, reason.as_str(), message);
                }
            }
            Err(Refusal { reason, message }) if container.role == Role::Ephemeral => {
                let kind = ExitKind::NotStarted { reason: reason.to_string(), message };
                let exit = Exit::new(kind, 0, self.deps.clock.unix_millis() * 1_000);
                self.handle_exit(uid, index, exit, String::new());
            }
            Err(refusal) => {
                let message = format!("{}: {}", refusal.reason, refusal.message);
                pod.refusal = Some(refusal);
                self.step(uid, index, Event::ExitedWithoutRestart);
                self.emit(uid, Severity::Warning, "Failed", message);
            }
        }
    }

    fn prepare_after(&mut self, uid: &Uid, index: usize, desired: &Arc<v1::Pod>, delay: Duration) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        self.sandbox_tasks.prepare(pod, index, Arc::clone(desired), delay);
    }

    /// Retries the preparation until the sandbox's dependencies exist: they may be about to be
    /// created.
    fn retry_preparation(&mut self, uid: &Uid, index: usize, mut wait_reason: WaitReason) {
        let Some(desired) = self.desired.get(uid).cloned() else { return };
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        container.trace_retry(wait_reason.waiting);
        container.retries = container.retries.saturating_add(1);
        container.pull_progress = None;
        if wait_reason.waiting == PULL_FAILED && container.retries > 1 {
            wait_reason.waiting = PULL_BACKOFF;
        }
        let is_config = wait_reason.reason == Reason::ConfigMissing;
        let delay = restart::backoff(container.retries);
        // Poll an image registry less often than the cluster's own servers.
        let is_local = is_config || wait_reason.reason == Reason::ProviderUnavailable;
        let delay = if is_local { delay.min(LOCAL_BACKOFF_MAX) } else { delay };
        let is_changed = container.wait_reason.as_ref() != Some(&wait_reason);
        container.wait_reason = Some(wait_reason.clone());
        pod.status_changed |= is_changed;
        self.prepare_after(uid, index, &desired, delay);
        if is_changed {
            let WaitReason { reason, waiting, message, .. } = wait_reason;
            match waiting {
                _ if is_config => self.emit(uid, Severity::Warning, reason.as_str(), message),
                PULL_BACKOFF => {
                    self.emit(uid, Severity::Warning, "BackOff", format!("{waiting}: {message}"))
                }
                _ => self.emit(uid, Severity::Warning, "Failed", format!("{waiting}: {message}")),
            }
        }
    }

    /// Checks the provider's own concurrency limit, if it has one.
    fn check_concurrency_limit(
        &self,
        uid: &Uid,
        index: usize,
        desired: &v1::Pod,
    ) -> Result<(), Refusal> {
        let runtime = self.deps.providers.choose(desired)?;
        let reports = self.deps.providers.reports();
        let limit = reports
            .iter()
            .find(|report| report.name == runtime.description().name())
            .map_or(0, |report| report.concurrency_max);
        if limit == 0 {
            return Ok(());
        }
        let is_same_provider = |other: &Arc<dyn runtime::Runtime>| {
            other.description().name() == runtime.description().name()
        };
        let provider_pods =
            self.pods.values().filter(|pod| pod.runtime.as_ref().is_some_and(is_same_provider));
        let active = provider_pods.flat_map(|pod| {
            let others = pod.containers.iter().enumerate();
            others.filter(|(position, container)| {
                container.is_active() && (pod.uid != *uid || *position != index)
            })
        });
        let active = active.count();
        if active < limit as usize {
            return Ok(());
        }
        let message = format!(
            "provider {} is at its limit of {active} sandboxes",
            runtime.description().name()
        );
        Err(Refusal { reason: Reason::InsufficientResources, message })
    }
}

fn describe(exit: &Exit) -> String {
    let cause = match &exit.kind {
        ExitKind::Code(code) => format!("the sandbox exited with code {code}"),
        ExitKind::Signal { out_of_memory: true, .. } => {
            "the kernel killed the sandbox at its memory limit, or because its node had no memory left".to_owned()
        }
        ExitKind::Signal { number, .. } => format!("the sandbox was killed by signal {number}"),
        ExitKind::NotStarted { reason, message } => format!("{reason}: {message}"),
        ExitKind::Lost { message } => message.clone(),
    };
    status::describe_oom_kills(exit).map_or(cause.clone(), |killed| format!("{cause}; {killed}"))
}
