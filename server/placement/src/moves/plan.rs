//! Computes the next step of a pod's move. Pure.
//!
//! The source is replaced only while it is proven hibernated, by a successor that starts from a
//! snapshot of that very hibernation. Two copies therefore never run, and memory never goes back.

use boss_base::bugs::{self, Bug};
use boss_proto::{
    hibernation::{self as state, MovePhase},
    ids::NodeName,
    inodes::{self, Cause},
    intent::{PodPhase, Reason, RunState, SandboxState},
    lifetime, queue,
    v1::{Pod, PodMove, PodStatus, QueueRequest, StorageSnapshot},
};
use boss_raft_state::{ApplyVersion, Record, View};
use boss_server_controller::{Write, events::EventType};
use boss_server_objects::{
    derived_pod::{self, Derivation},
    moves::{self, deleted_image, obstacle, unready_node},
};

use super::{
    RETRY_MS,
    copies::{Copies, Progress},
    hibernation,
};

/// The longest id of a move that an annotation may request.
const ID_BYTES_MAX: usize = 64;

/// What the controller does next for a pod.
pub(super) enum MoveStep {
    /// Nothing before this time.
    Wait(u64),
    /// Write the pod's metadata, its spec and `status.lastMove`.
    Update(Box<Pod>, Option<Note>),
    /// Ask the scheduler, and continue with [`with_target`].
    ChooseTarget,
    Create(Vec<StorageSnapshot>),
    /// Change a PodSnapshot that the pod started from.
    UpdateImage(Box<Write>),
    /// Replace the pod with its successor.
    Replace {
        run_state: String,
        status: Box<PodStatus>,
        note: Option<Note>,
    },
}

/// The event to record once a step is applied.
pub(super) struct Note {
    pub(super) event_type: EventType,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Note {
    pub(super) fn normal(reason: &'static str, message: String) -> Self {
        Self { event_type: EventType::Normal, reason, message }
    }

    pub(super) fn warning(reason: &'static str, message: String) -> Self {
        Self { event_type: EventType::Warning, reason, message }
    }
}

/// Returns the pod's next step, or `None` if only a change of the pod can cause one.
pub(super) fn next_step(
    view: &View,
    record: &Record,
    idle_since_ms: u64,
    now_ms: u64,
) -> Option<MoveStep> {
    let pod = record.pod()?;
    let Some((progress, phase)) = state::active_move(pod) else {
        return start(pod).or_else(|| hibernation::next_step(view, record, idle_since_ms, now_ms));
    };
    if let Some(step) = keep_inodes(pod, progress, phase) {
        return Some(step);
    }
    let step = match phase {
        MovePhase::Pending => match obstacle(view, record, progress) {
            Some(problem) => Some(fail(pod, "CannotMove", problem)),
            None => Some(MoveStep::ChooseTarget),
        },
        MovePhase::Copying => copy_ahead(view, record, progress, now_ms),
        MovePhase::Transferring => transfer(view, record, progress, now_ms),
        MovePhase::Restoring => return finish(pod, progress),
        MovePhase::Succeeded | MovePhase::Failed => return None,
    };
    Some(step.unwrap_or(MoveStep::Wait(now_ms + RETRY_MS)))
}

/// Ends an automatic move of a pod that relies on inode numbers. Only its checkpoint shows that for
/// certain, so the pod is hibernated by now, and it stays so.
fn keep_inodes(pod: &Pod, progress: &PodMove, phase: MovePhase) -> Option<MoveStep> {
    let is_wake = !progress.paused && progress.run_state == RunState::Running.as_str();
    let is_returning = !progress.reason.is_empty();
    if phase == MovePhase::Restoring || is_returning || !(is_wake || is_automatic(progress)) {
        return None;
    }
    let problem = inodes::obstacle(pod)?;
    let mut pod = pod.clone();
    pod.status.as_mut()?.last_move.as_mut()?.paused = false;
    Some(fail(&pod, inodes::IN_USE, problem))
}

fn is_automatic(progress: &PodMove) -> bool {
    progress.id.starts_with(inodes::DRAIN_FIELD_MANAGER)
        || progress.id.starts_with(super::memory_pressure::MOVE_ID_PREFIX)
}

/// Returns the warning for a hibernated pod that leaves its node.
pub(super) fn inode_warning(pod: &Pod) -> Option<String> {
    inodes::condition(pod, inodes::IN_USE).map(|files| inodes::warning(&files.message))
}

/// Turns a request into a move.
fn start(pod: &Pod) -> Option<MoveStep> {
    // Most pods have none, and are not cloned.
    state::move_request(pod)?;
    let mut pod = pod.clone();
    let request = state::take_move_request(&mut pod)?;
    let progress = PodMove {
        id: request.id.chars().take(ID_BYTES_MAX).collect(),
        source_node: pod.spec.as_ref()?.node_name.clone(),
        target_node: request.node_name,
        ..PodMove::default()
    };
    Some(enter(pod, progress, MovePhase::Pending, None))
}

/// Continues a pending move with the scheduler's answer.
pub(super) fn with_target(view: &View, pod: &Pod, target: Result<NodeName, String>) -> MoveStep {
    match target {
        Ok(target) => {
            let progress = state::last_move(pod).cloned().unwrap_or_default();
            let note = Note::normal("Moving", format!("moving the pod to node {target}"));
            let progress = PodMove { target_node: target.to_string(), ..progress };
            enter(pod.clone(), progress, MovePhase::Copying, Some(note))
        }
        Err(problem) => match state::last_move(pod) {
            // The scheduler is asked again, for a node that can store the pod.
            Some(progress) if may_queue(view, pod, progress) => {
                let progress = PodMove { queue_resume: true, ..progress.clone() };
                enter(pod.clone(), progress, MovePhase::Pending, None)
            }
            _ => fail(pod, Reason::Unschedulable.as_str(), problem),
        },
    }
}

/// Whether the pod may arrive hibernated, because no node has room to run it.
fn may_queue(view: &View, pod: &Pod, progress: &PodMove) -> bool {
    view.apply_version() >= ApplyVersion::WITH_DRAINS
        && progress.id.starts_with(inodes::QUEUEING_DRAIN_FIELD_MANAGER)
        && !progress.queue_resume
        && matches!(state::run_state(pod), Some(RunState::Running | RunState::Suspended))
}

/// Copies the files while the pod runs, and then hibernates it.
fn copy_ahead(view: &View, record: &Record, progress: &PodMove, now_ms: u64) -> Option<MoveStep> {
    let pod = record.pod()?;
    if let Some(problem) = unready_node(view, progress) {
        return Some(fail(pod, "NodeNotReady", problem));
    }
    if let Some(problem) = obstacle(view, record, progress) {
        return Some(fail(pod, "CannotMove", problem));
    }
    let mut progress = progress.clone();
    if state::is_requested(pod) {
        if progress.run_state.is_empty() {
            progress.run_state = RunState::Hibernated.to_string();
        }
        return Some(enter(pod.clone(), progress, MovePhase::Transferring, None));
    }
    // A node that is short of memory cannot wait for a copy over the network.
    let copied = if progress.id.starts_with(super::memory_pressure::MOVE_ID_PREFIX) {
        Progress::Ready
    } else {
        Copies::ahead(view, record, &progress).progress(view, now_ms)
    };
    match copied {
        Progress::Missing(snapshots) => Some(MoveStep::Create(snapshots)),
        Progress::Pending => None,
        Progress::Failed(problem) => Some(fail(pod, "TransferFailed", problem)),
        Progress::Ready => {
            progress.run_state = state::run_state(pod)?.to_string();
            progress.paused = true;
            let pod = if is_automatic(&progress) {
                hibernation::hibernated_for(pod, Cause::Eviction)
            } else {
                with_run_state(pod, RunState::Hibernated)
            };
            Some(enter(pod, progress, MovePhase::Transferring, None))
        }
    }
}

/// Copies the checkpoint and the last changes, and then replaces the pod.
fn transfer(view: &View, record: &Record, progress: &PodMove, now_ms: u64) -> Option<MoveStep> {
    let pod = record.pod()?;
    if !state::is_requested(pod) || PodPhase::of(pod).is_terminal() {
        return Some(fail(
            pod,
            "Interrupted",
            "the pod was resumed, stopped or ended during the move".to_owned(),
        ));
    }
    if let Some(message) = state::checkpoint_failure(pod) {
        if progress.run_state == RunState::Stopped.as_str() {
            let node = &progress.source_node;
            let problem = format!("the agent of node {node} cannot move a stopped pod: upgrade it");
            return Some(fail(pod, "CannotMove", problem));
        }
        let pod = hibernation::reverted(pod, message);
        return Some(fail(&pod, Reason::CheckpointFailed.as_str(), message.to_owned()));
    }
    let copies = Copies::last(view, record, progress);
    let waiting = match state::is_hibernated(pod).then(|| copies.progress(view, now_ms)) {
        Some(Progress::Ready) => {
            if let Some(problem) = deleted_image(view, record) {
                return Some(fail(pod, "CannotMove", problem));
            }
            let mut progress = PodMove {
                phase: MovePhase::Restoring.to_string(),
                paused: false,
                ..progress.clone()
            };
            let hibernated = RunState::Hibernated.as_str();
            if progress.queue_resume && progress.run_state != hibernated {
                let before = std::mem::replace(&mut progress.run_state, hibernated.to_owned());
                progress.queue_resume = before == RunState::Running.as_str();
            }
            // The successor does not inherit a request to resume.
            progress.queue_resume |= progress.run_state == hibernated
                && queue::request(pod).is_some()
                && view.apply_version() >= ApplyVersion::WITH_DRAINS;
            let note = inode_warning(pod).map(|warning| Note::warning(inodes::IN_USE, warning));
            return Some(replace(pod, &copies, progress, note));
        }
        Some(Progress::Failed(problem)) => return Some(fail(pod, "TransferFailed", problem)),
        Some(Progress::Missing(snapshots)) => Some(MoveStep::Create(snapshots)),
        Some(Progress::Pending) | None => None,
    };
    unready_node(view, progress).map(|problem| fail(pod, "NodeNotReady", problem)).or(waiting)
}

/// Replaces the pod with one that starts from the copies.
pub(super) fn replace(
    pod: &Pod,
    copies: &Copies,
    mut progress: PodMove,
    note: Option<Note>,
) -> MoveStep {
    if progress.reason.is_empty() {
        progress.message = inode_warning(pod).unwrap_or_default();
    }
    let run_state = progress.run_state.clone();
    let status = PodStatus {
        sandbox_uid: lifetime::sandbox_uid(pod).to_owned(),
        provider: state::annotation(pod, boss_proto::annotations::PROVIDER)
            .unwrap_or_default()
            .to_owned(),
        restored_from: if bugs::on(Bug::MoveLosesMemory) { String::new() } else { copies.of_pod() },
        last_move: Some(PodMove { claims: copies.of_claims(), ..progress }),
        ..PodStatus::default()
    };
    MoveStep::Replace { run_state, status: Box::new(status), note }
}

/// Ends the move once the successor is there. If the target cannot restore it, for example with
/// another CPU or without the image, the checkpoint goes back to the source.
fn finish(pod: &Pod, progress: &PodMove) -> Option<MoveStep> {
    let PodMove { source_node, target_node, .. } = progress;
    let has_returned = !progress.reason.is_empty();
    let start_failure = pod.status.as_ref().filter(|status| {
        !status.start_failure.is_empty() && PodPhase::of(pod) == PodPhase::Pending
    });
    let start_failure =
        start_failure.filter(|_| !state::is_requested(pod)).map(|status| &*status.message);
    if let Some(message) = state::restore_failure(pod).or(start_failure) {
        if has_returned {
            return Some(fail(pod, Reason::RestoreFailed.as_str(), message.to_owned()));
        }
        let message = format!(
            "node {target_node} cannot restore the pod, so it returns to node {source_node}: {message}"
        );
        let back = PodMove {
            source_node: target_node.clone(),
            target_node: source_node.clone(),
            run_state: state::run_state(pod)?.to_string(),
            paused: true,
            queue_resume: false,
            reason: Reason::RestoreFailed.to_string(),
            message: message.clone(),
            ..progress.clone()
        };
        let note = Note::warning(Reason::RestoreFailed.as_str(), message);
        return Some(enter(
            with_run_state(pod, RunState::Hibernated),
            back,
            MovePhase::Transferring,
            Some(note),
        ));
    }
    let is_restored = match state::run_state(pod) {
        Some(RunState::Hibernated) => true,
        Some(RunState::Suspended) => {
            state::has_state(pod, SandboxState::Suspended)
                || pod.status.iter().any(|status| status.reason == lifetime::SUSPEND_FAILED)
        }
        Some(RunState::Running | RunState::Stopped) | None => {
            !state::has_state(pod, SandboxState::Hibernated)
        }
    };
    if moves::has_own_copy(pod) && is_restored {
        if has_returned {
            return Some(fail(pod, &progress.reason, progress.message.clone()));
        }
        let note = Note::normal(
            "Moved",
            format!("the pod has moved from node {source_node} to node {target_node}"),
        );
        let mut pod = pod.clone();
        if progress.queue_resume && state::is_requested(&pod) {
            let timeout_seconds = queue::DRAIN_TIMEOUT_SECONDS;
            let request = QueueRequest { resume: true, timeout_seconds, ..Default::default() };
            pod.spec.as_mut()?.queue = Some(request);
        }
        return Some(enter(pod, progress.clone(), MovePhase::Succeeded, Some(note)));
    }
    let was_stopped = state::run_state(pod) == Some(RunState::Stopped)
        && progress.run_state != RunState::Stopped.as_str();
    let has_ended = PodPhase::of(pod).is_terminal() || was_stopped;
    has_ended.then(|| {
        let message = format!(
            "the pod was stopped or ended before node {target_node} restored it: see its events"
        );
        fail(pod, "Interrupted", message)
    })
}

/// Returns the step after a write for the pod was refused.
pub(super) fn give_up(pod: &Pod, problem: &str) -> Option<MoveStep> {
    match state::active_move(pod) {
        Some(_) => Some(fail(pod, "Rejected", problem.to_owned())),
        None => hibernation::report_upload_failure(pod, problem),
    }
}

/// Ends the move, and wakes the pod if the move has hibernated it.
fn fail(pod: &Pod, reason: &str, message: String) -> MoveStep {
    let pod = match state::lasting_run_state(pod) {
        Some(run_state) if Some(run_state) != state::run_state(pod) => {
            with_run_state(pod, run_state)
        }
        _ => pod.clone(),
    };
    let note = Note::warning("MoveFailed", format!("{reason}: {message}"));
    let progress = state::last_move(&pod).cloned().unwrap_or_default();
    enter(
        pod,
        PodMove { reason: reason.to_owned(), message, ..progress },
        MovePhase::Failed,
        Some(note),
    )
}

fn enter(mut pod: Pod, progress: PodMove, phase: MovePhase, note: Option<Note>) -> MoveStep {
    pod.status.get_or_insert_default().last_move =
        Some(PodMove { phase: phase.to_string(), ..progress });
    MoveStep::Update(Box::new(pod), note)
}

pub(super) fn with_run_state(pod: &Pod, run_state: RunState) -> Pod {
    let mut pod = pod.clone();
    pod.spec.get_or_insert_default().run_state = run_state.to_string();
    pod
}

/// Builds the pod that continues `old`.
pub(super) fn successor(old: &Pod, now_ms: u64) -> Pod {
    let mut pod = derived_pod::derive(old, Derivation::Successor);
    // The deadline counts from the start of each pod. Whole minutes keep the pod the same while a
    // webhook is being asked about it.
    let started_ms = old
        .status
        .as_ref()
        .and_then(|status| status.start_time.as_ref())
        .map_or(now_ms, lifetime::unix_ms);
    let elapsed_s =
        u32::try_from(now_ms.saturating_sub(started_ms) / 60_000 * 60).unwrap_or(u32::MAX);
    if let Some(seconds) = &mut pod.spec.get_or_insert_default().active_deadline_seconds {
        *seconds = seconds.saturating_sub(elapsed_s).max(1);
    }
    pod
}
