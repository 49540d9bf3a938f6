//! The engine's state for one pod.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use boss_node_runtime::Runtime;
use boss_node_services::{
    Sandbox,
    intent::{self, Refusal, Role},
    probes::ProbeTarget,
};
use boss_proto::{
    ids::Uid,
    intent::{NetworkMode, RestartPolicy, SandboxClass},
    pod_restart, v1,
};
use boss_sandbox::SandboxId;
use tokio::sync::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    EngineDeps,
    container::Container,
    hibernation::HibernationState,
    lifecycle::Phase,
    order::OrderState,
    resources::PodResources,
    status::{ContainerInputs, StatusInputs},
    suspension::SuspensionState,
};

/// One pod on this node.
pub(crate) struct Pod {
    pub(crate) uid: Uid,
    /// The pod-wide phase, once one applies to all containers: finished, halted or terminating.
    pub(crate) pod_phase: Option<Phase>,
    /// The containers, in start order.
    pub(crate) containers: Vec<Container>,
    /// The latest execution number of any container; 0 before the first.
    pub(crate) attempt: u32,
    /// Restarts up to this generation of the pod are complete or in progress.
    pub(crate) generation: u32,
    /// The pod's provider, which is chosen again for each execution.
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
    pub(crate) refusal: Option<Refusal>,
    pub(crate) first_started_at_us: u64,
    /// The grace period; during a stop, the grace period of that stop.
    pub(crate) grace: Duration,
    /// The signal that the current stop request has chosen.
    pub(crate) stop_signal: Option<i32>,
    /// Ends the access to the stopped pod's files when the pod changes its phase.
    pub(crate) file_access: CancellationToken,
    pub(crate) restart_policy: RestartPolicy,
    /// The pod has failed in the registry and is being stopped on this node.
    pub(crate) is_abandoned: bool,
    /// A restored cluster does not know the pod, and its retention timer is armed.
    pub(crate) is_orphan: bool,
    /// Cancels the watch of the volumes' size limits when dropped.
    pub(crate) volume_watch: Option<DropGuard>,
    /// The armed `activeDeadlineSeconds` and the guard that cancels its timer.
    pub(crate) deadline_timer: Option<(u32, DropGuard)>,
    pub(crate) suspension: SuspensionState,
    pub(crate) hibernation: HibernationState,
    /// When a container last started without its previous writable layer, in Unix microseconds; 0
    /// if this agent knows of no such start.
    pub(crate) files_reset_at_us: u64,
    /// The status has changed since it was last reported.
    pub(crate) status_changed: bool,
    /// The last version of an object that was deleted before the pod's removal from this node.
    pub(crate) deleted_object: Option<Arc<v1::Pod>>,
    /// Whether the saving of the final record has begun.
    pub(crate) is_recorded: bool,
    /// Serializes the provider's operations on this pod.
    pub(crate) serial: Arc<Mutex<()>>,
}

impl Pod {
    pub(crate) fn new(uid: Uid) -> Self {
        Self {
            uid,
            pod_phase: None,
            containers: Vec::new(),
            attempt: 0,
            generation: 0,
            runtime: None,
            refusal: None,
            first_started_at_us: 0,
            grace: Duration::from_secs(boss_proto::limits::GRACE_PERIOD_SECONDS_DEFAULT.into()),
            restart_policy: RestartPolicy::Never,
            stop_signal: None,
            file_access: CancellationToken::new(),
            is_abandoned: false,
            is_orphan: false,
            volume_watch: None,
            deadline_timer: None,
            suspension: SuspensionState::default(),
            hibernation: HibernationState::default(),
            files_reset_at_us: 0,
            status_changed: false,
            deleted_object: None,
            is_recorded: false,
            serial: Arc::default(),
        }
    }

    /// Resets the pod and all its containers for a first start, or a start after a halt.
    pub(crate) fn begin(&mut self) {
        self.pod_phase = None;
        std::mem::take(&mut self.file_access).cancel();
        self.containers.iter_mut().for_each(Container::reset);
    }

    /// Records that no container runs. The messages about their exits may still be queued, but the
    /// status of a stopped pod must have the exit codes.
    pub(crate) fn mark_stopped(&mut self) {
        self.hibernation.clear_inodes_in_use();
        for container in &mut self.containers {
            let id = SandboxId::new(&self.uid, container.attempt);
            let runtime = container.running.take().and(self.runtime.as_ref());
            if let Some(exit) = runtime.and_then(|runtime| runtime.inspect(&id).ok()?.exit) {
                container.last_exit = Some(exit);
            }
        }
    }

    /// Records that the containers' writable layers are lost.
    pub(crate) fn mark_files_lost(&mut self) {
        self.containers.iter_mut().for_each(|container| container.has_lost_files = true);
    }

    /// Whether the registry requests a new restart. If so, clears the reason why the previous run
    /// ended.
    pub(crate) fn take_restart(&mut self, desired: &v1::Pod) -> bool {
        let generation = pod_restart::generation(desired);
        if generation <= self.generation {
            return false;
        }
        self.generation = generation;
        self.refusal = None;
        self.is_abandoned = false;
        self.first_started_at_us = 0;
        true
    }

    /// Sets the pod-wide phase. Containers are no longer managed individually.
    pub(crate) fn set_phase(&mut self, phase: Phase) {
        self.pod_phase = Some(phase);
        std::mem::take(&mut self.file_access).cancel();
        self.volume_watch = None;
        self.deadline_timer = None;
        self.suspension = SuspensionState::default();
        for container in &mut self.containers {
            container.preparation_guard = None;
            container.probe_guard = None;
            container.end_start_span(Some("Cancelled"));
        }
    }

    /// The pod-wide phase or, without one, the phase of the most active container.
    pub(crate) fn phase(&self) -> Phase {
        const MOST_ACTIVE_FIRST: [Phase; 5] = [
            Phase::Running,
            Phase::Starting,
            Phase::Preparing,
            Phase::BackingOff,
            // One container has exited and the next has not started yet. The pod is not finished.
            Phase::Ended,
        ];
        let containers = self.containers.iter().filter(|container| {
            container.role != Role::Ephemeral || container.phase != Phase::Ended
        });
        let has_phase =
            |phase: &&Phase| containers.clone().any(|container| container.phase == **phase);
        let most_active = || MOST_ACTIVE_FIRST.iter().find(has_phase).copied();
        self.pod_phase.or_else(most_active).unwrap_or(Phase::Waiting)
    }

    /// Whether the pod must terminate, whatever its restart policy.
    pub(crate) fn must_terminate(&self) -> bool {
        self.is_abandoned || self.refusal.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.containers.iter().any(|container| container.running.is_some())
    }

    /// Whether an ephemeral container was added and has not been started yet.
    pub(crate) fn has_new_container(&self) -> bool {
        self.containers
            .iter()
            .any(|container| container.role == Role::Ephemeral && container.phase == Phase::Waiting)
    }

    pub(crate) fn order_states(&self) -> Vec<OrderState> {
        self.containers.iter().map(Container::order_state).collect()
    }

    /// Finds the container whose current execution has this attempt number.
    pub(crate) fn index_of(&self, attempt: u32) -> Option<usize> {
        self.containers.iter().position(|container| container.attempt == attempt && attempt > 0)
    }

    /// Returns a handle to the sandbox of a container.
    pub(crate) fn sandbox(&self, index: usize) -> Option<Sandbox> {
        let container = self.containers.get(index)?;
        let id = SandboxId::new(&self.uid, container.attempt);
        Some(Sandbox { runtime: self.runtime.clone()?, id, container: container.name.clone() })
    }

    /// Returns the target for probes and hooks of a running container.
    pub(crate) fn probe_target(
        &self,
        index: usize,
        resources: &PodResources,
        host: Option<IpAddr>,
    ) -> Option<ProbeTarget> {
        let running = self.containers.get(index)?.running.clone()?;
        let addresses = match resources.address(&self.uid) {
            Some(address) => vec![address],
            // The pod uses the host network, or has only loopback.
            None => {
                let local = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
                local.into_iter().chain(host).collect()
            }
        };
        Some(ProbeTarget {
            guest: self.sandbox(index)?.guest(),
            started_at_us: running.started_at_us,
            addresses,
        })
    }

    /// The name of the first main container.
    pub(crate) fn main_container_name(&self) -> &str {
        let main = self.containers.iter().find(|container| container.role == Role::Main);
        main.map_or("", |container| &container.name)
    }

    /// Updates the containers, grace period and restart policy from the pod object.
    pub(crate) fn apply_spec(&mut self, pod: &v1::Pod) {
        let default_spec = v1::PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default_spec);
        self.restart_policy = intent::restart_policy(spec);
        self.stop_signal = intent::stop_signal(pod);
        if !self.phase().is_terminating() {
            self.grace = intent::grace_period(pod);
        }
        let mut existing = std::mem::take(&mut self.containers);
        let mut take = |name: &str| {
            let position = existing.iter().position(|container| container.name == name);
            position.map(|index| existing.remove(index))
        };
        let is_container = intent::class(spec).is_ok_and(|class| class != SandboxClass::Process);
        for (role, container_spec) in intent::containers(spec) {
            let mut container =
                take(&container_spec.name).unwrap_or_else(|| Container::new(&container_spec.name));
            container.apply_spec(container_spec, role, self.restart_policy, is_container);
            self.containers.push(container);
        }
        if self.containers.is_empty() {
            // A pod without containers runs the command of its artifact.
            let policy = self.restart_policy;
            let container = take("").unwrap_or_else(|| Container::new(""));
            self.containers.push(Container { policy, ..container });
        }
        self.containers.shrink_to_fit();
    }

    /// Raises the execution counters to those in the status: the registry may know of executions
    /// that this node has lost.
    pub(crate) fn restore_attempts(&mut self, status: Option<&v1::PodStatus>) {
        let Some(status) = status else { return };
        let lost_attempts = status.attempt.saturating_sub(self.attempt);
        self.attempt += lost_attempts;
        if let [single_container] = &mut self.containers[..] {
            single_container.runs += lost_attempts;
            return;
        }
        let statuses = status.init_container_statuses.iter().chain(&status.container_statuses);
        for reported in statuses.chain(&status.ephemeral_container_statuses) {
            let has_run = reported.last_state.is_some()
                || reported.state.as_ref().is_some_and(|state| state.waiting.is_none());
            let container =
                self.containers.iter_mut().find(|container| container.name == reported.name);
            if let Some(container) = container.filter(|_| has_run) {
                container.runs = container.runs.max(reported.restart_count + 1);
            }
        }
    }

    /// Returns the pod's IP address, which is the node's for a pod on the host network.
    fn address(&self, pod: &v1::Pod, deps: &EngineDeps) -> String {
        let network = pod.spec.as_ref().and_then(|spec| spec.network.as_ref());
        if network.is_some_and(|network| network.mode == NetworkMode::Host.as_str()) {
            return deps.host_ip.clone();
        }
        let pod_ip = deps.resources.address(&self.uid);
        pod_ip.map(|address| address.to_string()).unwrap_or_default()
    }

    pub(crate) fn status_inputs<'a>(
        &'a self,
        pod: &'a v1::Pod,
        deps: &EngineDeps,
        now_ms: u64,
    ) -> StatusInputs<'a> {
        let class = match &self.runtime {
            Some(runtime) => runtime.description().class().to_string(),
            None => {
                let requested = pod.spec.as_ref().map(intent::class);
                requested.and_then(Result::ok).map(|class| class.to_string()).unwrap_or_default()
            }
        };
        let generation =
            self.containers.iter().find_map(|container| Some(container.spec.as_ref()?.generation));
        let metadata = pod.metadata.as_ref();
        let (ephemeral_containers, containers) = self
            .containers
            .iter()
            .map(|container| self.container_inputs(container, pod, &deps.resources))
            .partition(|inputs| inputs.container.role == Role::Ephemeral);
        StatusInputs {
            phase: self.phase(),
            uid: &self.uid,
            name: metadata.map_or("", |metadata| &metadata.name),
            attempt: self.attempt,
            generation: generation
                .unwrap_or_else(|| metadata.map_or(0, |metadata| metadata.generation))
                .max(self.generation),
            class,
            provider: self.runtime.as_ref().map_or("", |runtime| runtime.description().name()),
            host_ip: deps.host_ip.clone(),
            pod_ip: self.address(pod, deps),
            has_network_groups: !boss_proto::network_groups::of(pod).is_empty(),
            refusal: self.refusal.as_ref(),
            first_started_at_us: self.first_started_at_us,
            ready: deps.resources.ready_times(&SandboxId::new(&self.uid, self.attempt)),
            containers,
            ephemeral_containers,
            now_ms,
        }
    }

    fn container_inputs<'a>(
        &'a self,
        container: &'a Container,
        pod: &'a v1::Pod,
        resources: &PodResources,
    ) -> ContainerInputs<'a> {
        let spec = pod.spec.as_ref();
        let container_spec = spec.and_then(|spec| intent::find_container(spec, &container.name));
        let id = SandboxId::new(&self.uid, container.attempt);
        ContainerInputs {
            container,
            image: container_spec.map_or("", |container| &container.image),
            image_id: resources.image_id(&id).unwrap_or_default(),
        }
    }
}
