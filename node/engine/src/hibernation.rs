//! Hibernates a pod when its spec says so, and resumes it. A hibernated pod is a halted one that has
//! a checkpoint, and its next execution restores that.

mod calls;
mod containers;
mod import;
mod inodes;
mod space;
mod status;
mod stopped;

use std::{fs, time::Duration};

use boss_node_services::{
    Residence,
    events::Severity,
    intent::{Refusal, Role},
};
use boss_proto::{
    hibernation::{self, is_requested, run_state},
    ids::Uid,
    intent::{Reason, RestartPolicy, RunState, SandboxState},
    v1,
};
use boss_sandbox::{
    SandboxId,
    checkpoint::{Checkpoint, KEEPS_EXECS},
    files::{self, Exit, ExitKind},
};

pub(super) use self::containers::wait_if_saved;
use self::{calls::CallsWait, containers::RestoredContainers};
use super::{
    Engine,
    container::Container,
    lifecycle::{Event, Phase},
    messages::Progress,
    pod::Pod,
    reconcile::DesiredState,
    restart, serial,
};

const PROCESSES_LOST: &str = "ProcessesLost";

/// Why a pod was not hibernated.
#[derive(Debug)]
pub(crate) struct SaveFailure {
    message: String,
    /// The open files whose inode numbers the pod still relies on.
    inodes_in_use: Option<String>,
}

impl From<String> for SaveFailure {
    fn from(message: String) -> Self {
        Self { message, inodes_in_use: None }
    }
}

/// The engine's state for a pod's hibernation.
#[derive(Default)]
pub(crate) struct HibernationState {
    stage: Stage,
    /// Why the pod was not hibernated, with the generation that asked for it.
    save_failure: Option<(u32, SaveFailure)>,
    /// Why the last fetch or restore has failed.
    restore_failure: Option<String>,
    /// The number of consecutive such failures.
    failures: u32,
    /// Whether the next attempt waits for a backoff.
    is_backing_off: bool,
    /// Whether the pod's origin has been examined: a storage snapshot, or a lost checkpoint.
    is_known: bool,
    /// Whether the pod had a checkpoint and lost it, which it has yet to report.
    is_memory_lost: bool,
    /// The size of the checkpoint; an estimate while it is being written.
    checkpoint_bytes: u64,
    /// Set for the one status that reserves that estimate in the quota, before the pod is frozen.
    is_reserving: bool,
    restored: RestoredContainers,
    calls: CallsWait,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The pod has no checkpoint.
    #[default]
    Awake,
    /// The pod's state is being fetched from a storage snapshot.
    Fetching,
    /// The checkpoint is being written.
    Saving,
    /// The pod has a checkpoint. This includes the time in which that is being restored.
    Hibernated,
}

/// A message from a hibernation task.
#[derive(Debug)]
pub(crate) enum HibernationEvent {
    /// The size to reserve in the quota.
    Estimated(u64),
    Saved(Result<(), SaveFailure>),
    Fetched(Result<(), String>),
    BackoffElapsed,
    /// The hibernation that this generation has asked for no longer waits for calls.
    CallsAwaited(u32),
}

impl HibernationState {
    /// Whether the pod's next execution restores a checkpoint.
    pub(super) fn has_checkpoint(&self) -> bool {
        self.stage == Stage::Hibernated
    }

    /// Whether the pod's files must be left alone, because saved memory depends on them.
    pub(super) fn holds_files(&self) -> bool {
        self.stage != Stage::Awake
    }

    /// Forgets the open files that a failed hibernation has found, because their processes have exited.
    pub(super) fn clear_inodes_in_use(&mut self) {
        if let Some((_, failure)) = &mut self.save_failure {
            failure.inodes_in_use = None;
        }
    }
}

impl Engine {
    /// Whether the pod must not start, or continue to start, although it is not stopped.
    pub(super) fn is_held_by_hibernation(&mut self, uid: &Uid) -> bool {
        let Some(desired) = self.desired.get(uid).cloned() else { return false };
        self.examine_origin(uid, &desired);
        let Some(pod) = self.pods.get_mut(uid) else { return is_requested(&desired) };
        let phase = pod.phase();
        let state = &mut pod.hibernation;
        if state.stage == Stage::Fetching {
            return true;
        }
        if !is_requested(&desired) {
            return state.is_backing_off || self.delay_wake_under_pressure(uid);
        }
        // The next wake tries again at once.
        (state.restore_failure, state.failures, state.is_backing_off) = (None, 0, false);
        matches!(phase, Phase::Waiting | Phase::Halted)
            || (phase == Phase::Preparing && state.has_checkpoint())
    }

    /// Starts the fetch of a pod that comes from a storage snapshot, or notes a lost checkpoint.
    fn examine_origin(&mut self, uid: &Uid, desired: &v1::Pod) {
        let was_hibernated = hibernation::has_state(desired, SandboxState::Hibernated);
        // A pod that has run never gets the snapshot again, so that its memory cannot go back.
        let may_import = hibernation::restored_from(desired).is_some()
            && desired.status.iter().all(|status| status.attempt == 0);
        let is_known = self.pods.get(uid).is_some_and(|pod| pod.hibernation.is_known);
        let DesiredState { deleting, terminal, .. } = super::desired_state(desired);
        if !(was_hibernated || may_import) || is_known || deleting || terminal {
            return;
        }
        let pod = self.pods.entry(uid.clone()).or_insert_with(|| Pod::new(uid.clone()));
        pod.hibernation.is_known = true;
        if !(may_import && self.begin_import(uid))
            && was_hibernated
            && let Some(pod) = self.pods.get_mut(uid)
            && !pod.hibernation.has_checkpoint()
            && matches!(pod.phase(), Phase::Waiting | Phase::Halted)
        {
            // The previous agent may have died during a wake, with the sandbox only prepared.
            if checkpoint(pod).is_some_and(|checkpoint| checkpoint.is_usable()) {
                self.set_stage(uid, Stage::Hibernated);
            } else {
                pod.hibernation.is_memory_lost = true;
            }
        }
    }

    /// Saves a running pod that should be hibernated, or discards the memory of one that is stopped.
    pub(super) fn sync_hibernation(&mut self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        let request = requesting_generation(desired);
        let has_failed =
            pod.hibernation.save_failure.as_ref().is_some_and(|(failed, _)| *failed == request);
        match (run_state(desired), pod.hibernation.stage) {
            _ if pod.is_stopped_for_move(desired) => {
                (pod.hibernation.is_known, pod.hibernation.is_memory_lost) = (true, false);
                self.report(uid);
            }
            (Some(RunState::Hibernated), Stage::Awake) if !has_failed => match next_step(pod) {
                SaveStep::Wait => {}
                SaveStep::Save(_) if self.awaits_calls(uid, request) => {}
                SaveStep::Save(indexes) => self.save(uid, &indexes),
                SaveStep::Refuse(cause) => self.fail_save(uid, cause.into()),
            },
            (Some(RunState::Stopped), Stage::Hibernated) if pod.phase() == Phase::Halted => {
                if let Some(Err(error)) = checkpoint(pod).map(|checkpoint| checkpoint.discard()) {
                    tracing::warn!(pod = %uid, %error, "cannot remove the checkpoint");
                }
                inodes::release_root_device(pod);
                pod.hibernation = HibernationState { is_known: true, ..Default::default() };
                self.set_stage(uid, Stage::Awake);
                self.report(uid);
            }
            (Some(RunState::Stopped), _) => {
                pod.hibernation.is_memory_lost = false;
                // The move of the stopped pod has failed.
                if hibernation::has_state(desired, SandboxState::Hibernated) {
                    self.report(uid);
                }
            }
            _ => {}
        }
    }

    fn save(&mut self, uid: &Uid, indexes: &[usize]) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let Some(runtime) = pod.runtime.clone() else { return };
        let mut ids = Vec::new();
        for index in indexes {
            let container = &mut pod.containers[*index];
            container.probe_guard = None;
            ids.push(SandboxId::new(uid, container.attempt));
        }
        pod.hibernation.save_failure = None;
        pod.hibernation.checkpoint_bytes = ids.iter().map(|id| runtime.checkpoint_bytes(id)).sum();
        let reply = self.sandbox_tasks.reply(pod, pod.attempt);
        let lock = serial::enqueue(&pod.serial);
        self.set_stage(uid, Stage::Saving);
        let desired = self.desired.get(uid).cloned();
        let quota = self.checkpoint_quota(uid);
        self.sandbox_tasks.spawn("hibernate", async move {
            let _guard = lock.await;
            let save = async {
                quota.reserve(&*runtime, &ids, &reply).await?;
                let keeps_execs =
                    desired.as_deref().is_some_and(hibernation::is_paused_temporarily);
                for dir in ids.iter().filter_map(|id| runtime.description().dir(id)) {
                    let marker = dir.join(KEEPS_EXECS);
                    // Without the marker, an exec ends with an error.
                    let _ =
                        if keeps_execs { fs::write(marker, "") } else { fs::remove_file(marker) };
                }
                let saved = match &ids[..] {
                    [id] => runtime.hibernate(id).await,
                    ids => runtime.hibernate_pod(ids).await,
                };
                saved.map_err(|error| error.to_string())
            };
            let checked = inodes::check_idle(desired.as_deref(), &*runtime, &ids).await;
            let mut saved = checked.map_err(SaveFailure::from);
            if saved.is_ok()
                && let Err(cause) = save.await
            {
                saved =
                    Err(inodes::add_to_failure(cause, desired.as_deref(), &*runtime, &ids).await);
            }
            reply.report(Progress::Hibernation(HibernationEvent::Saved(saved))).await;
        });
    }

    fn fail_save(&mut self, uid: &Uid, failure: SaveFailure) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        if is_requested(desired) {
            pod.hibernation.save_failure = Some((requesting_generation(desired), failure));
        }
        self.report(uid);
    }

    pub(super) fn handle_hibernation(&mut self, uid: &Uid, event: HibernationEvent) {
        match event {
            HibernationEvent::Estimated(bytes) => {
                let Some(pod) = self.pods.get_mut(uid) else { return };
                (pod.hibernation.checkpoint_bytes, pod.hibernation.is_reserving) = (bytes, true);
                self.report(uid);
                if let Some(pod) = self.pods.get_mut(uid) {
                    pod.hibernation.is_reserving = false;
                }
                return;
            }
            HibernationEvent::Saved(Ok(())) => self.halt_with_checkpoint(uid),
            HibernationEvent::Saved(Err(failure)) => self.continue_unsaved(uid, failure),
            HibernationEvent::Fetched(result) => self.finish_import(uid, result),
            HibernationEvent::CallsAwaited(generation) => self.end_wait_for_calls(uid, generation),
            HibernationEvent::BackoffElapsed => {
                let Some(pod) = self.pods.get_mut(uid) else { return };
                pod.hibernation.is_backing_off = false;
                if pod.hibernation.stage == Stage::Fetching {
                    self.fetch(uid);
                }
            }
        }
        self.reconcile_pod(uid);
    }

    /// Goes on with a pod that was not saved. Its containers may have exited meanwhile.
    fn continue_unsaved(&mut self, uid: &Uid, failure: SaveFailure) {
        self.set_stage(uid, Stage::Awake);
        self.fail_save(uid, failure);
        for index in 0..self.pods.get(uid).map_or(0, |pod| pod.containers.len()) {
            let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.pod_phase.is_none()) else {
                return;
            };
            let container = &pod.containers[index];
            if container.phase != Phase::Running {
                continue;
            }
            match container.last_exit.clone().filter(|_| container.running.is_none()) {
                Some(exit) => {
                    let message = container.termination_message.clone();
                    self.handle_container(uid, index, Progress::Exited(exit, message));
                }
                None => self.sandbox_tasks.start_probes(pod, index, true),
            }
        }
        self.sync_pod(uid);
    }

    fn halt_with_checkpoint(&mut self, uid: &Uid) {
        self.set_stage(uid, Stage::Hibernated);
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.hibernation.is_known = true;
        pod.mark_stopped();
        if pod.pod_phase.is_none() {
            self.apply(uid, Event::HaltRequested);
        }
    }

    /// Handles an exit that leaves the pod with its checkpoint: after a hibernation, a failed
    /// restore, or the loss of a suspended VM. Returns false for any other exit.
    pub(super) fn absorb_exit(&mut self, uid: &Uid, exit: &Exit) -> bool {
        let Some(pod) = self.pods.get_mut(uid) else { return false };
        if pod.hibernation.stage == Stage::Saving {
            return true;
        }
        if !checkpoint(pod).is_some_and(|checkpoint| checkpoint.is_usable()) {
            if pod.hibernation.has_checkpoint() {
                self.set_stage(uid, Stage::Awake);
                self.report_lost_memory(uid);
            }
            return false;
        }
        if let ExitKind::NotStarted { message, .. } = &exit.kind {
            self.back_off(uid, message.clone());
        }
        self.halt_with_checkpoint(uid);
        true
    }

    /// Records a failed fetch or restore, and delays the next attempt.
    fn back_off(&mut self, uid: &Uid, message: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let state = &mut pod.hibernation;
        let is_new = state.restore_failure.replace(message.clone()).as_ref() != Some(&message);
        state.failures = state.failures.saturating_add(1);
        state.is_backing_off = true;
        let delay = restart::backoff(state.failures).max(Duration::from_secs(1));
        let reply = self.sandbox_tasks.reply(pod, pod.attempt);
        self.sandbox_tasks.spawn("restore back-off", async move {
            tokio::time::sleep(delay).await;
            reply.report(Progress::Hibernation(HibernationEvent::BackoffElapsed)).await;
        });
        if is_new {
            self.emit(uid, Severity::Warning, Reason::RestoreFailed.as_str(), message);
        }
    }

    /// Frees the memory that the volumes of a halted pod use, if its checkpoint has their files.
    pub(super) fn release_if_hibernated(&self, uid: &Uid) {
        let Some(pod) = self.pods.get(uid).filter(|pod| pod.hibernation.has_checkpoint()) else {
            return;
        };
        if pod.phase() == Phase::Halting && self.deps.volumes.is_tracked(uid) {
            self.sandbox_tasks.remove_volumes(pod, true);
        }
    }

    /// Ends the suspended VMs without resuming them, so that they survive the node's shutdown.
    pub(super) async fn hibernate_suspended_vms(&self) {
        // A mount would prevent the removal of the state directory.
        self.pods.values().for_each(inodes::release_root_device);
        let is_saved =
            |pod: &&Pod| pod.is_running() && checkpoint(pod).is_some_and(|saved| saved.is_usable());
        for pod in self.pods.values().filter(is_saved) {
            let Some(sandbox) = pod.index_of(pod.attempt).and_then(|index| pod.sandbox(index))
            else {
                continue;
            };
            let runtime = &sandbox.runtime;
            let hibernated = async {
                runtime.hibernate(&sandbox.id).await?;
                runtime.keep(&sandbox.id).await
            };
            if let Err(error) = hibernated.await {
                tracing::warn!(pod = %pod.uid, %error, "cannot keep the memory of the suspended pod");
            }
        }
    }

    /// Records the checkpoint of an adopted pod that is halted.
    pub(super) fn adopt_checkpoint(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get(uid) else { return };
        let Some(checkpoint) = checkpoint(pod).filter(Checkpoint::is_usable) else { return };
        // Several containers cannot restore themselves one by one, even if they are prepared.
        if pod.phase() != Phase::Halted && !checkpoint.has_containers() {
            return;
        }
        self.set_stage(uid, Stage::Hibernated);
        // The previous agent died before the checkpoint was on disk. Halting the pod again syncs it.
        if !checkpoint.is_synced()
            && let Some(pod) = self.pods.get_mut(uid)
        {
            pod.pod_phase = Some(Phase::Running);
            self.apply(uid, Event::HaltRequested);
        }
    }

    /// Adjusts a pod that is about to start to its checkpoint, or to the loss of it.
    pub(super) fn prepare_wake(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.attempt = pod.attempt.max(import::last_attempt(&self.deps.index, uid));
        pod.hibernation.restored = RestoredContainers::default();
        if pod.hibernation.has_checkpoint() {
            pod.hibernation.restored = RestoredContainers::of(pod);
            // The init containers completed before the checkpoint, perhaps on another node.
            for init in pod.containers.iter_mut().filter(|container| container.role == Role::Init) {
                init.phase = Phase::Ended;
                init.last_exit.get_or_insert_with(|| Exit::new(ExitKind::Code(0), 0, 0));
            }
        } else if std::mem::take(&mut pod.hibernation.is_memory_lost) {
            if pod.restart_policy == RestartPolicy::Never {
                let message = "the node has lost the hibernated pod's memory, and the restart policy is Never";
                pod.refusal =
                    Some(Refusal { reason: Reason::StatusUnknown, message: message.to_owned() });
            }
            self.report_lost_memory(uid);
        }
    }

    /// Records that a container has started. Returns whether it continues saved processes.
    pub(super) fn note_start(&mut self, uid: &Uid, index: usize) -> bool {
        let Some(pod) = self.pods.get_mut(uid) else { return false };
        let dir = pod.sandbox(index).and_then(|sandbox| sandbox.dir());
        let is_resumed = dir.is_some_and(|dir| dir.join(files::RESUMED).exists());
        if pod.hibernation.has_checkpoint() {
            pod.hibernation = HibernationState { is_known: true, ..Default::default() };
            self.set_stage(uid, Stage::Awake);
            if !is_resumed {
                self.report_lost_memory(uid);
            }
        }
        if is_resumed {
            self.warn_of_changed_inodes(uid, index);
        }
        is_resumed
    }

    fn report_lost_memory(&self, uid: &Uid) {
        let message = "the node has lost the pod's saved memory, and with it the pod's processes";
        self.emit(uid, Severity::Warning, PROCESSES_LOST, message);
    }

    fn set_stage(&mut self, uid: &Uid, stage: Stage) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.hibernation.stage = stage;
        pod.hibernation.checkpoint_bytes = match stage {
            Stage::Awake | Stage::Fetching => 0,
            Stage::Saving => pod.hibernation.checkpoint_bytes,
            Stage::Hibernated => checkpoint(pod).map_or(0, |checkpoint| checkpoint.disk_bytes()),
        };
        pod.hibernation.restored = RestoredContainers::default();
        let residence = match stage {
            Stage::Awake => Residence::InMemory,
            Stage::Saving => Residence::Saving,
            Stage::Fetching | Stage::Hibernated => Residence::OnDisk,
        };
        if !pod.phase().is_terminating() || residence == Residence::InMemory {
            self.deps.index.set_residence(uid, residence);
        }
    }
}

enum SaveStep {
    Wait,
    /// Save the containers with these indexes.
    Save(Vec<usize>),
    Refuse(String),
}

/// Decides what to do about a pod that should be hibernated and has no checkpoint.
fn next_step(pod: &Pod) -> SaveStep {
    let is_changing = |container: &Container| {
        container.is_unwatched
            || container.resize.is_in_flight
            || container.phase == Phase::Starting
            || container.health.is_in_hook
    };
    match pod.phase() {
        Phase::Running if pod.containers.iter().any(is_changing) => return SaveStep::Wait,
        Phase::Running | Phase::Waiting | Phase::Preparing | Phase::BackingOff | Phase::Halted => {}
        _ => return SaveStep::Wait,
    }
    let mut saved = Vec::new();
    for (index, container) in pod.containers.iter().enumerate() {
        let Container { name, role, running, stop_reason, .. } = container;
        // It could not be restored under the limit in its spec.
        if let Some((_, message)) = &container.resize.failure {
            return SaveStep::Refuse(format!("{message}; resize it again"));
        }
        match role {
            Role::Ephemeral if running.is_some() => {
                return SaveStep::Refuse(format!("the debug container {name} is running: end it"));
            }
            Role::Init | Role::Ephemeral => {}
            Role::Main | Role::Sidecar if running.is_some() && stop_reason.is_none() => {
                saved.push(index);
            }
            Role::Main | Role::Sidecar => {
                return SaveStep::Refuse(format!(
                    "container {name} is not running: wait until it has started, or suspend the pod instead"
                ));
            }
        }
    }
    if saved.is_empty() {
        return SaveStep::Refuse("the pod is not running: wait until it has started".to_owned());
    }
    SaveStep::Save(saved)
}

/// Returns the generation of the spec that last asked for hibernation, or ended it.
fn requesting_generation(pod: &v1::Pod) -> u32 {
    hibernation::transition(pod).map_or(0, |(generation, _)| generation)
}

/// Returns the pod's checkpoint, whether it exists or not.
fn checkpoint(pod: &Pod) -> Option<Checkpoint> {
    let dir = pod.runtime.as_ref()?.description().dir(&SandboxId::new(&pod.uid, pod.attempt))?;
    Some(Checkpoint::of_pod(&dir))
}
