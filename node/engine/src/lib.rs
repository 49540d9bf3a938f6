//! The event loop that runs the pods bound to this node. It holds their desired and actual state,
//! takes decisions from the pure modules, and carries them out in background tasks. It must not know
//! any particular provider, the configuration file, or how the node registers.

// Proving that the futures of image builds are `Send` exceeds the default limit.
#![recursion_limit = "256"]
#![warn(missing_docs)]

mod adoption;
mod container;
mod container_sync;
mod credentials;
mod disk_limit;
mod disk_pressure;
mod effects;
mod env;
mod eviction;
mod handover;
mod hibernation;
mod lifecycle;
mod membership;
mod messages;
mod network;
mod order;
mod orphans;
mod pod;
mod pod_directory;
mod preparation;
mod protected_files;
mod providers;
mod reconcile;
mod records;
mod remote;
mod resize;
mod resources;
mod restart;
mod sandbox_tasks;
mod serial;
mod sources;
pub mod status;
mod stopped_files;
mod successors;
mod suspension;
mod termination;
mod termination_message;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{clock::Clock, tasks::Tasks};
use boss_client::{
    Client, Query,
    watch::{EventKind, Item},
};
use boss_node_host::state_dir::Format;
use boss_node_network::Warning;
use boss_node_runtime as runtime;
use boss_node_services::{
    FileRequest, SandboxIndex,
    events::{Events, Severity},
    intent::{self, Refusal},
    service_accounts::Accounts,
    volumes::PodVolumes,
};
use boss_proto::{
    ids::{NodeName, Uid},
    intent::{PodPhase, Reason, RestartPolicy, RunState},
    kind::Kind,
    object::Resource,
    quantity::Amounts,
    v1,
};
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, watch};

pub use self::{
    credentials::Credentials, disk_pressure::DiskPressure, eviction::Evictor,
    orphans::OrphanRetention, providers::Providers, resources::PodResources,
};
use self::{
    lifecycle::{Event, Phase},
    messages::{Message, Progress},
    pod::Pod,
    reconcile::{Action, DesiredState, ListState, reconcile},
    sandbox_tasks::SandboxTasks,
    sources::Sources,
    status::Reporter,
};

/// The capacity of the channel from background tasks to the engine. Each task has at most one
/// message pending.
const MESSAGES_MAX: usize = 1_024;
/// The shortest time between two counts of the running containers, each of which visits all pods.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);
/// The delay of the first status of a pod that is created as stopped. Most are started at once, and
/// that status would cost a write and conflict with the start.
const CREATED_REPORT_DELAY: Duration = Duration::from_millis(250);

/// The dependencies of the engine.
pub struct EngineDeps {
    /// The name of this node.
    pub node: NodeName,
    /// The node's address, as shown in pod statuses.
    pub host_ip: String,
    /// The resources available to pods.
    pub allocatable: Amounts,
    /// The providers that run sandboxes.
    pub providers: Providers,
    /// The images and networks of pods.
    pub resources: PodResources,
    /// Writes pod statuses to the registry.
    pub reporter: Reporter,
    /// Records events.
    pub events: Events,
    /// The index in which log readers find sandboxes.
    pub index: SandboxIndex,
    /// The service account tokens of pods.
    pub accounts: Accounts,
    /// The volumes of pods.
    pub volumes: PodVolumes,
    /// The format version of the state directory.
    pub format: Format,
    /// Whether this agent directly succeeds the previous one, with no state lost. If so, a sandbox
    /// that is not on disk was never started. Set before the first list arrives.
    pub is_state_intact: Arc<OnceLock<bool>>,
    /// How long pods that a restored cluster does not know are kept.
    pub orphan_retention: OrphanRetention,
    /// The API client.
    pub client: Client,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Owns the engine's background tasks.
    pub tasks: Tasks,
}

/// The state of the event loop.
pub struct Engine {
    deps: EngineDeps,
    /// Delivers the credentials of pods to the node's proxy.
    pub credentials: Credentials,
    desired: BTreeMap<Uid, Arc<v1::Pod>>,
    pods: BTreeMap<Uid, Pod>,
    /// Pods with sandboxes of a provider that this agent lacks, with the provider's name. The
    /// engine leaves them alone.
    unsupported: BTreeMap<Uid, String>,
    list: ListState,
    /// Whether the first pod list has been handled. Only pods in that list can have run under an
    /// earlier agent.
    has_listed: bool,
    messages: mpsc::Receiver<Message>,
    sandbox_tasks: SandboxTasks,
    traffic: suspension::Traffic,
    running: Arc<AtomicU32>,
    evictor: Evictor,
    evictions: mpsc::Receiver<eviction::Request>,
    file_requests: mpsc::Receiver<FileRequest>,
    /// Warnings from the network about pods, such as blocked traffic.
    network_warnings: mpsc::Receiver<Warning>,
    /// The node's current address.
    address: watch::Receiver<Option<IpAddr>>,
}

impl Engine {
    /// Creates an engine with no pods.
    #[must_use]
    pub fn new(deps: EngineDeps) -> Self {
        let (sender, messages) = mpsc::channel(MESSAGES_MAX);
        let credentials =
            Credentials::start(deps.client.clone(), deps.resources.networks.clone(), &deps.tasks);
        let sources = Sources {
            credentials: credentials.clone(),
            client: deps.client.clone(),
            accounts: deps.accounts.clone(),
            volumes: deps.volumes.clone(),
            format: deps.format.clone(),
        };
        let sandbox_tasks = SandboxTasks::new(sandbox_tasks::Settings {
            client: deps.client.clone(),
            sources,
            providers: deps.providers.clone(),
            resources: deps.resources.clone(),
            index: deps.index.clone(),
            host_address: deps.host_ip.parse().ok(),
            clock: Arc::clone(&deps.clock),
            tasks: deps.tasks.clone(),
            messages: sender,
        });
        let (evictor, evictions) = mpsc::channel(1);
        let (requester, file_requests) = mpsc::channel(1);
        deps.index.file_requests.get_or_init(|| requester);
        Self {
            deps,
            credentials,
            evictor: Evictor(evictor),
            evictions,
            file_requests,
            desired: BTreeMap::new(),
            pods: BTreeMap::new(),
            unsupported: BTreeMap::new(),
            list: ListState::Incomplete,
            has_listed: false,
            messages,
            sandbox_tasks,
            traffic: suspension::Traffic::default(),
            running: Arc::default(),
            // Placeholders until `follow_network` is called.
            network_warnings: mpsc::channel(1).1,
            address: watch::channel(None).1,
        }
    }

    /// The number of running sandboxes, for heartbeats.
    #[must_use]
    pub fn running(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.running)
    }

    /// Runs until the tasks are cancelled or a provider is broken. Only a restart of the agent
    /// repairs the latter.
    pub fn run(
        &mut self,
        mut items: mpsc::Receiver<Item>,
    ) -> BoxFuture<'_, Result<(), runtime::Error>> {
        Box::pin(async move {
            self.sandbox_tasks.spawn("pod traffic", self.traffic.clone().run());
            let token = self.deps.tasks.token();
            let mut counts = tokio::time::interval(COUNT_INTERVAL);
            counts.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            let mut read_failures = self.deps.resources.read_failures();
            let mut is_count_stale = false;
            loop {
                tokio::select! {
                    () = token.cancelled() => return Ok(()),
                    _ = counts.tick(), if is_count_stale => {
                        self.count_running();
                        is_count_stale = false;
                        continue;
                    }
                    Some(item) = items.recv() => self.handle_item(item),
                    Some(failure) = read_failures.recv() => self.fail_for_image(&failure),
                    Some(request) = self.evictions.recv() => self.handle_eviction(request),
                    Some(request) = self.file_requests.recv() => self.handle_file_request(request),
                    Some(message) = self.messages.recv() => self.handle_message(message)?,
                    Some(warning) = self.network_warnings.recv() => self.handle_warning(warning),
                    Ok(()) = self.address.changed() => self.handle_address(),
                }
                is_count_stale = true;
            }
        })
    }

    /// Terminates all pods as a deletion would, but within `grace_max`, and keeps their objects and
    /// files. The engine must not be used afterwards.
    pub fn terminate_all(&mut self, grace_max: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The channel is no longer read, so senders must not block on it.
            self.messages.close();
            self.hibernate_suspended_vms().await;
            self.sandbox_tasks.terminate_all(self.pods.values(), grace_max).await;
        })
    }

    /// Stops all running sandboxes for a node shutdown. Pod objects are left unchanged.
    pub fn stop_all(&self, grace: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.hibernate_suspended_vms().await;
            let running = self.pods.values().flat_map(|pod| {
                let is_running = |index: &usize| {
                    matches!(pod.containers[*index].phase, Phase::Starting | Phase::Running)
                };
                (0..pod.containers.len()).filter(is_running).filter_map(|index| pod.sandbox(index))
            });
            let stops = running.map(|sandbox| async move {
                if let Err(error) =
                    self.deps.resources.stop(&*sandbox.runtime, &sandbox.id, grace).await
                {
                    tracing::warn!(sandbox = %sandbox.id, %error, "failed to stop the sandbox");
                }
            });
            futures_util::future::join_all(stops).await;
        })
    }

    fn count_running(&self) {
        let containers = self.pods.values().flat_map(|pod| &pod.containers);
        let count = containers.filter(|container| container.running.is_some()).count();
        self.running.store(u32::try_from(count).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    fn handle_item(&mut self, item: Item) {
        match item {
            Item::Restarted { objects, .. } => {
                self.desired = objects.into_iter().filter_map(parse_pod).collect();
                self.list = ListState::Complete;
                self.orphan_retention();
                if !self.has_listed {
                    self.adopt_pod_directories();
                }
                self.refresh_all();
                let uids: Vec<Uid> = self.desired.keys().chain(self.pods.keys()).cloned().collect();
                for uid in uids {
                    self.restart_if_requested(&uid);
                    self.reconcile_pod(&uid);
                    self.sync_suspension(&uid);
                }
                self.has_listed = true;
                self.watch_adopted();
                self.report_stopped();
            }
            Item::Event { kind, object, .. } => {
                let Some((uid, pod)) = parse_pod(object) else { return };
                match kind {
                    EventKind::Added | EventKind::Modified => self.handle_changed(uid, pod),
                    EventKind::Deleted => {
                        // The records of a hibernated pod are in its storage snapshot.
                        if boss_proto::snapshots::is_restoring(&pod)
                            && !boss_proto::hibernation::is_requested(&pod)
                        {
                            self.save_commands(&uid, &pod);
                        }
                        if let Some(local) = self.pods.get_mut(&uid) {
                            local.deleted_object = Some(pod);
                        }
                        self.handle_deleted(&uid);
                    }
                }
            }
            Item::Bookmark(_) => {}
            Item::Interrupted(error) => {
                tracing::warn!(%error, "no server can be reached; running pods keep running");
            }
        }
    }

    /// Reports stopped pods that were marked Unknown while this node was unreachable. Nothing else
    /// would update their status.
    fn report_stopped(&self) {
        for (uid, desired) in &self.desired {
            let is_halted = self.pods.get(uid).is_some_and(|pod| pod.phase() == Phase::Halted);
            // The previous agent may have died before it reported a hibernation.
            let is_unreported =
                self.pods.get(uid).is_some_and(|pod| pod.hibernation.has_checkpoint())
                    && !boss_proto::hibernation::is_hibernated(desired);
            if is_halted && (PodPhase::of(desired) == PodPhase::Unknown || is_unreported) {
                self.report(uid);
            }
        }
    }

    fn handle_changed(&mut self, uid: Uid, pod: Arc<v1::Pod>) {
        self.desired.insert(uid.clone(), Arc::clone(&pod));
        self.deps.volumes.update_pod(&pod);
        self.restart_if_requested(&uid);
        if let Some(local) = self.pods.get_mut(&uid) {
            let (phase, previous_grace) = (local.phase(), local.grace);
            local.apply_spec(&pod);
            let grace = intent::grace_period(&pod);
            // A later request may shorten a stop, as `docker kill` does during `docker stop`.
            if matches!(phase, Phase::Halting | Phase::Stopping) && grace < previous_grace {
                local.grace = grace;
                self.sandbox_tasks.shorten_grace_period(local);
            }
            // A controller may have overwritten the status, for example when the node was
            // considered lost.
            let is_steady = match local.phase() {
                Phase::Halted => {
                    local.attempt > 0
                        || desired_state(&pod).halted
                        || local.hibernation.holds_files()
                }
                phase => matches!(phase, Phase::Running | Phase::BackingOff | Phase::Ended),
            };
            if is_steady && !local.containers.iter().any(|container| container.is_unwatched) {
                self.report(&uid);
            }
            self.watch_deadline(&uid);
        }
        self.reconcile_pod(&uid);
        self.sync_suspension(&uid);
    }

    /// Handles a deletion event. It is authoritative, so it needs no confirmation.
    fn handle_deleted(&mut self, uid: &Uid) {
        self.desired.remove(uid);
        self.deps.index.usage.update(uid, None);
        self.deps.index.memory.track(uid, None);
        self.deps.resources.set_desired(uid, None);
        self.credentials.forget(uid);
        match self.pods.get(uid).map(Pod::phase) {
            Some(Phase::Gone) => drop(self.pods.remove(uid)),
            Some(phase) if !phase.is_terminating() => self.apply(uid, Event::StopRequested),
            _ => {}
        }
    }

    fn refresh_all(&mut self) {
        for (uid, pod) in &self.desired {
            if let Some(local) = self.pods.get_mut(uid) {
                local.apply_spec(pod);
            }
        }
        for uid in self.pods.keys().cloned().collect::<Vec<_>>() {
            self.watch_deadline(&uid);
        }
        let desired = &self.desired;
        self.pods.retain(|uid, pod| pod.phase() != Phase::Gone || desired.contains_key(uid));
    }

    fn reconcile_pod(&mut self, uid: &Uid) {
        match self.desired.get(uid) {
            Some(pod) => self.credentials.track(pod),
            None => self.credentials.forget(uid),
        }
        // This wakes the calls that confirm a change, which need the tracked credentials.
        self.deps.resources.set_desired(uid, self.desired.get(uid));
        self.deps.index.usage.update(uid, self.desired.get(uid).map(|pod| &**pod));
        self.deps.index.memory.track(uid, self.desired.get(uid));
        if let Some(provider) = self.unsupported.get(uid) {
            let message = format!(
                "the pod has a sandbox of provider {provider}, which this agent does not have: the pod is not started, stopped or \
                 deleted until the node runs an agent with that provider"
            );
            return self.emit(
                uid,
                Severity::Warning,
                Reason::ProviderUnavailable.as_str(),
                message,
            );
        }
        if self.reconcile_recovery(uid) {
            return;
        }
        let is_held = self.is_held_by_hibernation(uid);
        let desired = self.desired.get(uid).map(|pod| desired_state(pod));
        let desired =
            desired.map(|state| DesiredState { halted: state.halted || is_held, ..state });
        let desired = desired.map(|state| (uid.clone(), state)).into_iter().collect();
        let local = self.pods.get(uid).map(|pod| (uid.clone(), pod.phase())).into_iter().collect();
        for action in reconcile(&desired, &local, self.list) {
            match action {
                Action::Begin(uid) => self.start_pod(&uid),
                Action::Halt(uid) => self.halt(&uid),
                Action::Stop(uid) => {
                    if self.pods.get(&uid).is_none_or(|pod| pod.phase() != Phase::Ended) {
                        let message = "stopping the sandbox: the pod is being deleted";
                        self.emit(&uid, Severity::Normal, "Killing", message);
                    }
                    self.apply(&uid, Event::StopRequested);
                }
                Action::Abandon(uid) => self.abandon(&uid),
                Action::Release(uid) => {
                    // Track the pod as `Gone`, so that only one release request is in flight at a
                    // time.
                    let mut pod = Pod::new(uid.clone());
                    pod.pod_phase = Some(Phase::Gone);
                    self.pods.insert(uid.clone(), pod);
                    self.release(&uid);
                }
                Action::ConfirmDeleted(uid) => self.confirm_deleted(&uid),
            }
        }
        if self.has_listed && self.pods.get(uid).is_some_and(Pod::has_new_container) {
            self.sync_pod(uid);
        }
        self.sync_size(uid);
        self.sync_hibernation(uid);
    }

    fn start_pod(&mut self, uid: &Uid) {
        let Some(desired) = self.desired.get(uid).cloned() else { return };
        let is_lost = !self.pods.contains_key(uid) && !self.was_never_started(&desired);
        let may_have_run = self.may_have_run_unreported(&desired);
        let pod = self.pods.entry(uid.clone()).or_insert_with(|| Pod::new(uid.clone()));
        pod.apply_spec(&desired);
        pod.take_restart(&desired);
        // Continue from the attempt numbers in the registry, even if this node lost its state.
        pod.restore_attempts(desired.status.as_ref());
        if is_lost
            && (pod.attempt > 0 || may_have_run)
            && pod.restart_policy == RestartPolicy::Never
        {
            let message =
                "the node has lost the sandbox's state, and the restart policy is Never".to_owned();
            pod.refusal = Some(Refusal { reason: Reason::StatusUnknown, message });
        }
        pod.begin();
        if is_lost && pod.attempt > 0 {
            pod.mark_files_lost();
        }
        self.prepare_wake(uid);
        self.watch_deadline(uid);
        self.sync_pod(uid);
    }

    /// Handles a restart request. An exited pod restarts the same way as a stopped one, so it is
    /// halted first, which keeps its files.
    fn restart_if_requested(&mut self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        let DesiredState { deleting, terminal, .. } = desired_state(desired);
        if !deleting && !terminal && pod.take_restart(desired) {
            self.apply(uid, Event::HaltRequested);
        }
    }

    /// Whether the previous agent never started the pod, because it was waiting for an image or for
    /// configuration.
    fn was_never_started(&self, desired: &v1::Pod) -> bool {
        let is_pending = desired.status.as_ref().is_some_and(|status| status.phase == "Pending");
        is_pending && self.deps.is_state_intact.get() == Some(&true)
    }

    /// Whether a previous agent, whose state may be lost, could have started the pod while no
    /// server was reachable. A node is only taken over after its lease has expired, which sets the
    /// phase of the pods bound by then to Unknown.
    fn may_have_run_unreported(&self, desired: &v1::Pod) -> bool {
        let is_state_lost = self.deps.is_state_intact.get() != Some(&true);
        is_state_lost && !self.has_listed && PodPhase::of(desired) == PodPhase::Unknown
    }

    /// Stops the pod but keeps it on the node, so that it can be started again.
    fn halt(&mut self, uid: &Uid) {
        let Some(desired) = self.desired.get(uid).cloned() else { return };
        let pod = self.pods.entry(uid.clone()).or_insert_with(|| Pod::new(uid.clone()));
        pod.apply_spec(&desired);
        pod.take_restart(&desired);
        pod.restore_attempts(desired.status.as_ref());
        if pod.attempt == 0 {
            pod.set_phase(Phase::Halted);
            let reply = self.sandbox_tasks.reply(pod, 0);
            return self.sandbox_tasks.spawn("report created pod", async move {
                tokio::time::sleep(CREATED_REPORT_DELAY).await;
                reply.report(Progress::ReportDue).await;
            });
        }
        if pod.is_running() {
            let message = "stopping the sandbox: the pod is being stopped, and keeps its files";
            self.emit(uid, Severity::Normal, "Stopping", message);
        }
        self.apply(uid, Event::HaltRequested);
    }

    /// Terminates a pod that was marked as failed while this node was considered lost. That phase
    /// is final. The pod's logs stay until it is deleted.
    fn abandon(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if std::mem::replace(&mut pod.is_abandoned, true) {
            return;
        }
        self.sync_pod(uid);
        let message =
            "stopping the sandbox: the pod was marked as failed while this node was unreachable";
        self.emit(uid, Severity::Warning, "Killing", message);
    }

    fn release(&self, uid: &Uid) {
        if let Some(desired) = self.desired.get(uid).filter(|pod| is_deleting(pod)) {
            // A finalizer keeps the object visible, so it needs a final status.
            if has_finalizers(desired) {
                self.report(uid);
            }
            self.sandbox_tasks.release(uid, desired);
        }
    }

    /// Confirms that a pod is deleted before its sandboxes are stopped. The list may have come from
    /// a lagging server; this read does not.
    fn confirm_deleted(&self, uid: &Uid) {
        let Some(pod) = self.pods.get(uid) else { return };
        // List with a node selector: the agent may not get a pod of the same name that is now on
        // another node.
        let mut query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", self.deps.node));
        if let Some(spec) = pod.containers.iter().find_map(|container| container.spec.as_ref()) {
            query = query.in_namespace(&*spec.namespace).named(&*spec.name);
        }
        self.sandbox_tasks.confirm_deleted(pod, query);
    }

    fn handle_message(&mut self, message: Message) -> Result<(), runtime::Error> {
        let Message { uid, attempt, progress } = message;
        let Some(pod) = self.pods.get(&uid) else { return Ok(()) };
        let index = pod.index_of(attempt);
        match progress {
            Progress::Pulled(message) => self.emit(&uid, Severity::Normal, "Pulled", message),
            Progress::HookFailed(cause) => {
                self.emit(&uid, Severity::Warning, "FailedPreStopHook", cause);
            }
            Progress::NotStarted(error @ runtime::Error::Broken(_)) => return Err(error),
            Progress::VolumeFull(full) => {
                self.fail_for_disk_usage(&uid, Reason::DiskLimitExceeded, full.to_string())
            }
            Progress::Suspension(event) => self.handle_suspension(&uid, event),
            Progress::Hibernation(event) => self.handle_hibernation(&uid, event),
            Progress::ReportDue if pod.phase() == Phase::Halted => self.report(&uid),
            Progress::DeadlineExceeded => self.fail_for_deadline(&uid),
            Progress::DeletionConfirmed if !self.desired.contains_key(&uid) => {
                self.handle_missing(&uid);
            }
            Progress::OrphanExpired => {
                // A later cluster restore may have brought the pod back, or restarted the retention
                // period.
                self.pods.entry(uid.clone()).and_modify(|pod| pod.is_orphan = false);
                self.reconcile_pod(&uid);
            }
            Progress::Absent => {
                self.pods.entry(uid.clone()).and_modify(Pod::mark_stopped);
                // A duplicate stop may complete after the pod has started again.
                if self.pods.get(&uid).is_some_and(|pod| pod.pod_phase.is_some()) {
                    self.release_network(&uid);
                }
                self.release_if_hibernated(&uid);
                self.apply(&uid, Event::Absent);
                // The pod may have been asked to run again in the meantime.
                self.reconcile_pod(&uid);
            }
            Progress::Removed => self.apply(&uid, Event::Removed),
            Progress::RetryDue => self.apply(&uid, Event::RetryDue),
            progress => {
                if let Some(index) = index {
                    self.handle_container(&uid, index, progress);
                    self.sync_pod(&uid);
                }
            }
        }
        Ok(())
    }
}

fn parse_pod(object: v1::Object) -> Option<(Uid, Arc<v1::Pod>)> {
    let pod = v1::Pod::try_from_object(object).ok()?;
    let uid = Uid::from(&*pod.metadata()?.uid);
    // A decoded list has room for four items, while a clone has no spare capacity. A node can hold
    // thousands of hibernated pods.
    Some((uid, Arc::new(pod.clone())))
}

fn desired_state(pod: &v1::Pod) -> DesiredState {
    let halted = match pod.spec.as_ref().map(RunState::of) {
        Some(Ok(RunState::Running | RunState::Suspended | RunState::Hibernated)) | None => false,
        Some(Ok(RunState::Stopped)) => true,
        // A run state from a newer release: neither start nor stop the pod.
        Some(Err(_)) => PodPhase::of(pod) != PodPhase::Running,
    };
    DesiredState { deleting: is_deleting(pod), terminal: PodPhase::of(pod).is_terminal(), halted }
}

fn is_deleting(pod: &v1::Pod) -> bool {
    pod.metadata().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

fn has_finalizers(pod: &v1::Pod) -> bool {
    pod.metadata().is_some_and(|metadata| !metadata.finalizers.is_empty())
}
