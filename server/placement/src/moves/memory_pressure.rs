//! Passes the measured memory of nodes to the scheduler, and hibernates or moves the pods that a node
//! names when it is short of memory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_proto::{
    hibernation::{self, MOVE_REQUEST, MovePhase},
    ids::NodeName,
    inodes::{AUTOMATIC, Cause},
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    v1::{MemoryVictim, Pod},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{
    Controller, ControllerContext, Error, Leader, NextRun, Write,
    events::{EventType, NewEvent, Recorder, reference},
    was_written,
};
use boss_server_objects::moves::is_hibernation_supported;
use boss_server_sessions::{Sessions, waking::MEMORY_PRESSURE};

use super::hibernation::{evicted, hibernated_for, is_reached_by_address};
use crate::place_on_create::PlaceOnCreate;

/// The prefix of the IDs of this controller's moves.
pub(super) const MOVE_ID_PREFIX: &str = "memory-pressure";
const INTERVAL: Duration = Duration::from_secs(1);

/// The controller for the memory reports of nodes.
pub(crate) struct MemoryPressure {
    leader: Leader,
    sessions: Arc<Sessions>,
    scheduler: PlaceOnCreate,
    events: Recorder,
}

impl MemoryPressure {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext, scheduler: PlaceOnCreate) -> Self {
        let ControllerContext { leader, sessions, events, .. } = context;
        // These may be from an earlier term.
        sessions.take_memory_reports();
        Self { leader, sessions, scheduler, events }
    }

    /// Returns the changed pod, and what happens to it.
    fn evict(
        &self,
        view: &View,
        record: &Record,
        victim: &MemoryVictim,
    ) -> Option<(Pod, &'static str)> {
        let pod = record.pod()?;
        if !pod.spec.as_ref()?.hibernation.as_ref().is_some_and(|policy| policy.on_preemption) {
            let may_hibernate = !is_reached_by_address(view, record);
            return may_hibernate.then(|| (hibernated_for(pod, Cause::Idle), "hibernated"));
        }
        let has_failed_to_move = hibernation::last_move(pod).is_some_and(|progress| {
            progress.id.starts_with(MOVE_ID_PREFIX) && progress.phase == MovePhase::Failed.as_str()
        });
        let has_room =
            self.scheduler.with_state(view, |state| state.has_free_memory(victim.used_bytes))?;
        if victim.idle || has_failed_to_move || !has_room {
            let mut pod = evicted(view, pod, 0);
            let annotations = &mut pod.metadata.as_mut()?.annotations;
            annotations.insert(MEMORY_PRESSURE.to_owned(), annotations.get(AUTOMATIC)?.clone());
            return Some((pod, "hibernated"));
        }
        let mut pod = pod.clone();
        let id = format!("{MOVE_ID_PREFIX}-{}", view.revision());
        if view.apply_version() >= boss_raft_state::ApplyVersion::WITH_REQUEST_FIELDS {
            let request = boss_proto::v1::PodMoveRequest { id, node_name: String::new() };
            pod.spec.as_mut()?.move_request = Some(request);
        } else {
            pod.metadata.as_mut()?.annotations.insert(MOVE_REQUEST.to_owned(), id);
        }
        Some((pod, "moved"))
    }
}

/// Returns the victim's pod, if it runs on the node that names it and allows hibernation.
fn find_victim<'v>(
    view: &'v View,
    node: &NodeName,
    victim: &MemoryVictim,
) -> Option<&'v Arc<Record>> {
    let record = view.get(&Key::new(Kind::Pod, &*victim.namespace, &*victim.name))?;
    let pod = record.pod()?;
    let is_running = PodPhase::of(pod) == PodPhase::Running
        && matches!(hibernation::run_state(pod), Some(RunState::Running | RunState::Suspended))
        && !record.is_terminating();
    let is_moving =
        hibernation::active_move(pod).is_some() || hibernation::move_request(pod).is_some();
    let is_own = record.metadata().uid == victim.uid && record.bound_to().as_ref() == Some(node);
    let is_allowed =
        hibernation::is_allowed_under_pressure(pod) && is_hibernation_supported(view, record);
    (is_own && is_running && !is_moving && is_allowed).then_some(record)
}

impl Controller for MemoryPressure {
    const NAME: &'static str = "memory-pressure";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let reports = self.sessions.take_memory_reports();
        let view = self.leader.view();
        // A node falls silent without an event that would wake the scheduler.
        let silent_nodes = self.sessions.silent_nodes(&view);
        self.scheduler.with_state(&view, |state| {
            state.tick_memory(&reports);
            state.set_silent_nodes(silent_nodes);
        });
        // A node names a pod once for each of its containers.
        let mut evictions = BTreeMap::new();
        for (node, report) in &reports {
            for victim in &report.victims {
                let Some(record) = find_victim(&view, node, victim) else { continue };
                let Some((pod, action)) = self.evict(&view, record, victim) else { continue };
                let event = NewEvent {
                    involved_object: reference(record),
                    source: Self::NAME,
                    reason: "MemoryPressure",
                    message: format!(
                        "the pod is {action}: node {node} is short of memory, and the pod uses {} MiB, more than its request",
                        victim.used_bytes >> 20
                    ),
                    event_type: EventType::Warning,
                };
                evictions.insert(record.key.clone(), (Write::update(record, pod), event));
            }
        }
        for (key, (write, event)) in evictions {
            let outcomes = self.leader.write(vec![write]).await?;
            if outcomes.iter().any(|outcome| matches!(was_written(outcome, &key), Ok(true))) {
                self.events.record(event);
            }
        }
        Ok(NextRun::Within(INTERVAL))
    }

    async fn changed(&mut self) {
        std::future::pending().await
    }
}
