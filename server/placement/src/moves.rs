//! Hibernates idle pods, stores hibernated pods in the bucket, and moves pods between nodes. All
//! essential state is in the pods and their StorageSnapshots, so a new leader continues where the
//! previous one stopped.

mod copies;
mod hibernation;
mod memory_pressure;
mod plan;
mod restore;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{ids::Uid, key::Key, kind::Kind, lifetime};
use boss_raft::{WatchError, Watcher};
use boss_raft_state::{ApplyVersion, EventKind, Outcome, Record, Rejection, View};
use boss_server_access::error::Refusal;
use boss_server_controller::{
    Admission, Controller, ControllerContext, Error, Failures, Leader, NextRun, Timers, Write,
    events::{NewEvent, Recorder, reference},
    successors::transfer_dependents,
};
use boss_server_objects::scan::scan;

pub(super) use self::hibernation::hibernate_victim;
use self::plan::{MoveStep, Note};
pub(crate) use self::{memory_pressure::MemoryPressure, restore::successor};
use crate::place_on_create::PlaceOnCreate;

/// The maximum number of pods acted on in a round, so that other writes can interleave.
const PODS_MAX: usize = 256;
/// The delay before a step is repeated, unless an event for the pod or its snapshots arrives first.
/// Nodes are not watched, so a move notices the loss of one this late.
const RETRY_MS: u64 = 1_000;
/// The delay before a step is repeated after a rejection, for example for a quota.
const REJECTION_RETRY_MS: u64 = 10_000;
/// The longest sleep, because timers do not follow changes of the wall clock.
const SLEEP_MAX: Duration = Duration::from_secs(10);

/// The controller for hibernation and moves.
pub(crate) struct Moves {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    failures: Failures,
    admission: Admission,
    scheduler: PlaceOnCreate,
    /// The watches of pods and StorageSnapshots. `None` until both kinds have been scanned.
    watchers: Option<(Watcher, Watcher)>,
    /// When each pod is looked at next.
    timers: Timers,
    /// Since when this leader has seen each pod idle. A new leader starts the delay again.
    idle_since_ms: HashMap<Key, u64>,
    /// The snapshots that this controller has created, by their pod.
    snapshots: HashMap<Key, BTreeSet<Key>>,
}

/// What is done about the outcome of a write.
enum Followup {
    Nothing,
    /// The write is a step for this pod.
    Step(Arc<Record>, Option<Note>),
}

impl Moves {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext, scheduler: PlaceOnCreate) -> Self {
        Self {
            admission: Admission::new(Self::NAME, context.sealer, Arc::clone(&context.clock))
                .with_webhooks(context.webhooks),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            failures: context.failures,
            scheduler,
            watchers: None,
            timers: Timers::default(),
            idle_since_ms: HashMap::new(),
            snapshots: HashMap::new(),
        }
    }

    /// Schedules the pod that a changed pod or snapshot concerns.
    fn observe(&mut self, record: &Record, exists: bool) {
        if record.kind() == Kind::Pod {
            let is_relevant = exists && record.is_pod_matching(|pod| pod.uses_hibernation);
            if is_relevant || self.snapshots.contains_key(&record.key) {
                self.timers.set(&record.key, Some(0));
            }
            if !is_relevant || record.inspect_pod(lifetime::suspension).is_none() {
                self.idle_since_ms.remove(&record.key);
            }
        } else if let Some(pod) = copies::pod_of(record) {
            self.timers.set(&pod, Some(0));
            let snapshots = self.snapshots.entry(pod.clone()).or_default();
            if exists {
                snapshots.insert(record.key.clone());
            } else if snapshots.remove(&record.key) && snapshots.is_empty() {
                self.snapshots.remove(&pod);
            }
        }
    }

    /// Forgets the snapshots that were detached from the pod, because a claim's files are retained.
    fn forget_retained(&mut self, view: &View, pod: &Key) {
        let Some(snapshots) = self.snapshots.get_mut(pod) else { return };
        snapshots.retain(|key| view.get(key).is_none_or(|record| copies::pod_of(record).is_some()));
        if snapshots.is_empty() {
            self.snapshots.remove(pod);
        }
    }

    /// Adds the writes of the pod's next step, and returns when to look at the pod again.
    fn advance(
        &mut self,
        view: &View,
        record: &Arc<Record>,
        now_ms: u64,
        writes: &mut Vec<(Write, Followup)>,
    ) -> Option<u64> {
        let pod = record.pod().filter(|_| !record.is_terminating())?;
        // A pod that is hibernated, and has a failure, could not be stored in the bucket.
        match boss_proto::hibernation::failure(pod)
            .filter(|_| boss_proto::hibernation::is_hibernated(pod))
        {
            Some(problem) => {
                self.failures.set_condition(record, Self::NAME, "UploadFailed", problem)
            }
            None => self.failures.resolve(&record.metadata().uid, Self::NAME),
        }
        let idle_since_ms = lifetime::suspension(pod)
            .map_or(now_ms, |_| *self.idle_since_ms.entry(record.key.clone()).or_insert(now_ms));
        let mut step = restore::next_step(view, &self.scheduler, record, now_ms)
            .or_else(|| plan::next_step(view, record, idle_since_ms, now_ms))?;
        if matches!(step, MoveStep::ChooseTarget) {
            // A move that cannot end must not pause the pod.
            step = match self.admission.create(view, restore::successor(view, pod, now_ms).into()) {
                Err(refusal) => refused(record, &refusal, now_ms),
                Ok(_) => match self.scheduler.with_state(view, |state| state.place_move(record)) {
                    Some(target) => plan::with_target(view, pod, target),
                    None => MoveStep::Wait(now_ms + RETRY_MS),
                },
            };
        }
        if let MoveStep::Replace { run_state, mut status, note } = step {
            status.hibernation = Some(restore::inherited_progress(view, pod));
            step = match self.admission.create(view, restore::successor(view, pod, now_ms).into()) {
                Ok(create) => {
                    let write = create.with_state(&run_state, *status).replace_if_unchanged(record);
                    let transfers = transfer_dependents(view, record, &write);
                    writes
                        .extend(transfers.into_iter().map(|(_, write)| (write, Followup::Nothing)));
                    writes.push((write, Followup::Step(Arc::clone(record), note)));
                    MoveStep::Wait(now_ms + RETRY_MS)
                }
                Err(refusal) => refused(record, &refusal, now_ms),
            };
        }
        match step {
            MoveStep::Wait(at_ms) => return Some(at_ms),
            MoveStep::Update(pod, note) => {
                writes
                    .push((Write::update(record, *pod), Followup::Step(Arc::clone(record), note)));
            }
            MoveStep::Create(snapshots) => {
                for mut snapshot in snapshots {
                    snapshot.metadata.get_or_insert_default().uid = Uid::random().to_string();
                    writes
                        .push((Write::create(snapshot), Followup::Step(Arc::clone(record), None)));
                }
            }
            MoveStep::UpdateImage(write) => {
                writes.push((*write, Followup::Step(Arc::clone(record), None)))
            }
            MoveStep::ChooseTarget | MoveStep::Replace { .. } => {}
        }
        Some(now_ms + RETRY_MS)
    }

    /// Records the event of a step that was applied. Returns the write that gives up after a step that
    /// was rejected for good.
    fn follow_up(
        &mut self,
        outcome: &Outcome,
        record: &Arc<Record>,
        note: Option<Note>,
        now_ms: u64,
    ) -> Option<(Write, Followup)> {
        let rejection = match outcome {
            Outcome::Readmit
            | Outcome::Rejected(
                Rejection::Conflict { .. }
                | Rejection::NotFound
                | Rejection::UidMismatch { .. }
                | Rejection::AlreadyExists { .. },
            ) => return None,
            Outcome::Rejected(rejection) => rejection,
            Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::Txn { .. } => {
                let Note { event_type, reason, message } = note?;
                let view = self.leader.view();
                let involved_object = reference(view.get(&record.key).unwrap_or(record));
                self.events.record(NewEvent {
                    involved_object,
                    source: Self::NAME,
                    reason,
                    message,
                    event_type,
                });
                return None;
            }
        };
        self.timers.set(&record.key, Some(now_ms + REJECTION_RETRY_MS));
        match plan::give_up(record.pod()?, &rejection.to_string())? {
            MoveStep::Update(pod, note) => {
                Some((Write::update(record, *pod), Followup::Step(Arc::clone(record), note)))
            }
            _ => None,
        }
    }
}

/// Returns the step after admission has refused the pod's successor.
fn refused(record: &Record, refusal: &Refusal, now_ms: u64) -> MoveStep {
    if let Refusal::WebhookPending { retry_after_ms, .. } = refusal {
        return MoveStep::Wait(now_ms + u64::from(*retry_after_ms));
    }
    let step = record.pod().and_then(|pod| plan::give_up(pod, &refusal.to_string()));
    step.unwrap_or(MoveStep::Wait(now_ms + REJECTION_RETRY_MS))
}

impl Controller for Moves {
    const NAME: &'static str = "moves";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if view.apply_version() < ApplyVersion::WITH_HIBERNATION {
            return Ok(NextRun::Within(Duration::from_millis(RETRY_MS)));
        }
        if self.watchers.is_none() {
            self.snapshots.clear();
            self.idle_since_ms.clear();
            scan(&view, || {
                for record in
                    view.list(Kind::StorageSnapshot, None).chain(view.list(Kind::Pod, None))
                {
                    self.observe(record, true);
                }
            });
            let watch = |kind| self.leader.watch(kind, view.revision());
            self.watchers = Some((watch(Kind::Pod), watch(Kind::StorageSnapshot)));
        }
        let now_ms = self.clock.unix_millis();
        let due: Vec<Key> =
            self.timers.due(now_ms).take(PODS_MAX).map(|(_, key)| key.clone()).collect();
        let mut writes = Vec::new();
        for key in due {
            let mut next_ms =
                view.get(&key).and_then(|record| self.advance(&view, record, now_ms, &mut writes));
            self.forget_retained(&view, &key);
            for snapshot in
                self.snapshots.get(&key).into_iter().flatten().filter_map(|key| view.get(key))
            {
                match copies::retention(&view, snapshot, now_ms) {
                    copies::Retention::Needed => continue,
                    copies::Retention::NeededByClaim => {}
                    copies::Retention::Obsolete => {
                        writes.push((Write::delete(snapshot), Followup::Nothing))
                    }
                }
                // Claims are not watched.
                next_ms = next_ms.or(Some(now_ms + REJECTION_RETRY_MS));
            }
            self.timers.set(&key, next_ms);
        }
        drop(view);
        // The second pass has the writes that give up. Their own rejections wait for the timer.
        for _ in 0..2 {
            let (batch, followups): (Vec<_>, Vec<_>) =
                std::mem::take(&mut writes).into_iter().unzip();
            let outcomes = self.leader.write(batch).await?;
            for (outcome, followup) in outcomes.iter().zip(followups) {
                if let Followup::Step(record, note) = followup {
                    writes.extend(self.follow_up(outcome, &record, note, now_ms));
                }
            }
        }
        let now_ms = self.clock.unix_millis();
        Ok(self.timers.next_ms().map_or(NextRun::OnChange, |at_ms| {
            NextRun::Within(Duration::from_millis(at_ms.saturating_sub(now_ms)).min(SLEEP_MAX))
        }))
    }

    async fn changed(&mut self) {
        // Without watches, the last reconcile has asked to be repeated.
        let Some((pods, snapshots)) = &mut self.watchers else {
            return std::future::pending().await;
        };
        let result = tokio::select! {
            result = pods.next() => result,
            result = snapshots.next() => result,
        };
        match result {
            Ok(events) => {
                for event in &events {
                    self.observe(&event.record, event.kind != EventKind::Deleted);
                }
            }
            Err(WatchError::Expired { .. }) => self.watchers = None,
            // The server is stopping, and will cancel this controller.
            Err(WatchError::Closed) => std::future::pending().await,
        }
    }
}
