//! Expires pods, warns before their expiry, and recreates pods after a failure or on request. All
//! essential state is in the pods, so a new leader continues where the previous one stopped.

mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    annotations::E2B_SANDBOX,
    bind_mounts, hibernation,
    ids::Uid,
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifetime::{self, ExpiryAction},
    object::Resource,
    snapshots::{self, Phase},
    storage_snapshots,
    v1::{Pod, PodSnapshot, PodStatus},
};
use boss_raft::{WatchError, Watcher};
use boss_raft_state::{EventKind, Outcome, Record, View};
use boss_server_access::error::Refusal;
use boss_server_controller::{
    Admission, Controller, ControllerContext, Error, Failures, Leader, NextRun, Write,
    events::{EventType, NewEvent, Recorder, reference},
    successors::transfer_dependents,
    was_written,
};
use boss_server_objects::{
    derived_pod::{self, restore_blocker},
    moves::is_hibernation_supported,
    scan::scan,
    snapshots::{
        lookup,
        rollback::{check, requested},
    },
};

use self::plan::{PodAction, PodState};

/// The maximum number of pods acted on in a round, so that other writes can interleave.
const ACTIONS_MAX: usize = 256;
/// The delay before retrying a conflicting write, unless an event for the pod arrives first.
const RETRY_MS: u64 = 1_000;
/// The delay before retrying a rejected write, for example one that exceeds a quota.
const REJECTION_RETRY_MS: u64 = 10_000;
/// The longest sleep, because timers do not follow changes of the wall clock.
const SLEEP_MAX: Duration = Duration::from_secs(10);

/// The controller for pod expiry and recovery.
pub(crate) struct Lifetimes {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    failures: Failures,
    admission: Admission,
    /// `None` until all pods have been scanned.
    watcher: Option<Watcher>,
    /// The pods that have a scheduled action.
    scheduled: BTreeMap<Key, ScheduledPod>,
    /// The same pods, ordered by the time of their action.
    due: BTreeSet<(u64, Key)>,
}

struct ScheduledPod {
    uid: Uid,
    state: PodState,
    at_ms: u64,
}

impl Lifetimes {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        Self {
            admission: Admission::new(Self::NAME, context.sealer, Arc::clone(&context.clock))
                .with_webhooks(context.webhooks),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            failures: context.failures,
            watcher: None,
            scheduled: BTreeMap::new(),
            due: BTreeSet::new(),
        }
    }

    /// Schedules the pod's next action, not before `earliest_ms`, and returns it if it is due.
    fn schedule(&mut self, record: &Record, earliest_ms: u64) -> Option<PodAction> {
        let before = self.forget(&record.key).filter(|scheduled| scheduled.uid == record.uid());
        let mut state = before.map(|scheduled| scheduled.state).unwrap_or_default();
        record.pod_summary().filter(|pod| pod.has_lifetime && !pod.is_terminating)?;
        let now_ms = self.clock.unix_millis();
        let (at_ms, action) =
            record.inspect_pod(|pod| plan::next_action(pod, &mut state, now_ms))?;
        let at_ms = at_ms.max(earliest_ms);
        self.scheduled.insert(record.key.clone(), ScheduledPod { uid: record.uid(), state, at_ms });
        self.due.insert((at_ms, record.key.clone()));
        (at_ms <= now_ms).then_some(action)
    }

    fn forget(&mut self, key: &Key) -> Option<ScheduledPod> {
        let scheduled = self.scheduled.remove(key)?;
        self.due.remove(&(scheduled.at_ms, key.clone()));
        Some(scheduled)
    }

    /// Returns the action that is due for the pod in its current state, with its write.
    fn write_for(
        &mut self,
        view: &View,
        record: &Record,
        now_ms: u64,
    ) -> Option<(PodAction, Write)> {
        let mut pod_action = self.schedule(record, 0)?;
        let pod = record.pod()?;
        if pod_action == PodAction::Recreate(plan::RESTORE)
            && let Some(blocker) = restore_blocker(pod, |key| Some(&*view.get(key)?.object))
        {
            if pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Stopped)) {
                self.failures.report(record, Self::NAME, "RestoreWaiting", blocker);
                self.schedule(record, now_ms + REJECTION_RETRY_MS);
                return None;
            }
            pod_action = PodAction::StopForReset;
        }
        let is_reset =
            matches!(pod_action, PodAction::StopForReset | PodAction::Recreate(plan::RESET));
        let requested = requested(record).filter(|_| is_reset);
        let rollback = match requested.map(|name| check(view, record, name)).transpose() {
            Ok(snapshot) => snapshot,
            Err(problem) => {
                self.report_rejection(record, &problem, now_ms);
                return None;
            }
        };
        let write = match pod_action {
            PodAction::Warn(action, at_ms) => {
                self.scheduled.get_mut(&record.key)?.state.warned_for_ms = Some(at_ms);
                self.schedule(record, 0);
                if at_ms > now_ms {
                    let remaining_s = (at_ms - now_ms).div_ceil(1_000);
                    let verb = past_tense(action);
                    let message =
                        format!("the pod will be {verb} in {remaining_s} s, unless it is extended");
                    self.record_event(record, "Expiring", message, EventType::Warning);
                }
                return None;
            }
            // A concurrent extension makes the write fail, which keeps the pod.
            PodAction::Expire(action) => match action.run_state() {
                Some(RunState::Suspended) if pauses_on_disk(view, record, pod) => {
                    set_run_state(record, pod, RunState::Hibernated)
                }
                Some(state) => set_run_state(record, pod, state),
                None => {
                    let admitted = self.admission.check_delete(view, record);
                    self.unless_refused(record, admitted, now_ms)?;
                    Write::delete_unchanged(record)
                }
            },
            PodAction::Postpone(by_ms) => Write::update(record, plan::postponed(pod, by_ms)?),
            PodAction::StopForReset => {
                // A pod whose successor would be rejected keeps running.
                self.recreate_write(view, record, "", now_ms)?;
                set_run_state(record, pod, RunState::Stopped)
            }
            PodAction::Recreate(plan::RESTORE) => self
                .recreate_write(view, record, plan::RESTORE, now_ms)?
                .with_sandbox_uid(lifetime::sandbox_uid(pod)),
            PodAction::Recreate(cause) => {
                // A reset was reviewed when it was requested.
                if cause != plan::RESET {
                    let admitted = self.admission.check_delete(view, record);
                    self.unless_refused(record, admitted, now_ms)?;
                }
                let (snapshot, restore_cause) = if cause == plan::RESET {
                    (rollback, plan::RESTORE)
                } else {
                    (lookup::latest(view, record), plan::RECOVERY)
                };
                match snapshot.and_then(|snapshot| snapshot.metadata.as_ref()) {
                    Some(snapshot) => {
                        let status = PodStatus {
                            sandbox_uid: lifetime::sandbox_uid(pod).to_owned(),
                            restored_from: snapshot.name.clone(),
                            ..PodStatus::default()
                        };
                        self.recreate_write(view, record, restore_cause, now_ms)?
                            .with_state("", status)
                    }
                    None => {
                        let write = self.recreate_write(view, record, cause, now_ms)?;
                        // This shows the scheduler that the leader has created the pod.
                        let uid = write.created_uid()?.to_owned();
                        write.with_sandbox_uid(&uid)
                    }
                }
            }
        };
        self.schedule(record, now_ms + RETRY_MS);
        Some((pod_action, write))
    }

    fn recreate_write(
        &mut self,
        view: &View,
        old: &Record,
        cause: &str,
        now_ms: u64,
    ) -> Option<Write> {
        if let Some(name) = unusable_snapshot(view, old) {
            let reason = format!(
                "snapshot {name} is missing or unusable: create it again, from this pod to keep its files"
            );
            self.report_rejection(old, &reason, now_ms);
            return None;
        }
        let mut successor = plan::successor(old.pod()?, cause, now_ms);
        if bind_mounts::are_synchronized(&successor) && !restores_volumes(view, old.pod()?, cause) {
            successor.spec.get_or_insert_default().run_state = RunState::Stopped.to_string();
            let annotations = &mut successor.metadata.get_or_insert_default().annotations;
            annotations.insert(bind_mounts::AWAITS_COPY.to_owned(), "true".to_owned());
        }
        let admitted = self.admission.create(view, successor.into());
        Some(self.unless_refused(old, admitted, now_ms)?.replace_if_unchanged(old))
    }

    /// Returns the result of admission, or schedules another attempt.
    fn unless_refused<T>(
        &mut self,
        record: &Record,
        admitted: Result<T, Refusal>,
        now_ms: u64,
    ) -> Option<T> {
        match admitted {
            Ok(value) => return Some(value),
            Err(Refusal::WebhookPending { retry_after_ms, .. }) => {
                self.schedule(record, now_ms + u64::from(retry_after_ms));
            }
            Err(refusal) => self.report_rejection(record, &refusal.to_string(), now_ms),
        }
        None
    }

    fn report_rejection(&mut self, record: &Record, reason: &str, now_ms: u64) {
        let message = format!("failed to update the pod, will retry: {reason}");
        self.failures.report(record, Self::NAME, "FailedLifetimeAction", message);
        self.schedule(record, now_ms + REJECTION_RETRY_MS);
    }

    fn report_done(&mut self, record: &Record, pod_action: PodAction) {
        self.failures.resolve(&record.metadata().uid, Self::NAME);
        match pod_action {
            PodAction::Expire(action) => {
                let message = format!("the pod has expired, and is {}", past_tense(action));
                self.record_event(record, "Expired", message, EventType::Normal);
            }
            PodAction::Recreate(cause) => {
                let view = self.leader.view();
                let Some(new) = view.get(&record.key) else { return };
                let snapshot = new.pod().and_then(hibernation::restored_from).and_then(|name| {
                    let snapshot =
                        view.get(&Key::new(Kind::StorageSnapshot, &*record.key.namespace, name))?;
                    Some((name, boss_proto::v1::StorageSnapshot::from_object(&snapshot.object)?))
                });
                let loss = match snapshot {
                    Some((name, snapshot)) => {
                        let age_ms = self
                            .clock
                            .unix_millis()
                            .saturating_sub(storage_snapshots::captured_at_ms(snapshot));
                        format!(
                            "its files come from StorageSnapshot {name}, and are {} s old; processes and later changes were lost",
                            age_ms / 1_000
                        )
                    }
                    None if new.pod().is_some_and(|pod| derived_pod::restores_memory(pod, |key| Some(&*view.get(key)?.object))) => {
                        "its processes and files outside persistent volumes are those of the snapshot".to_owned()
                    }
                    None => "processes and files outside persistent volumes were lost".to_owned(),
                };
                let cause =
                    if snapshot.is_some() && cause == plan::RESET { plan::RESTORE } else { cause };
                let message = format!("{cause}: the pod replaces {}; {loss}", record.uid());
                self.record_event(new, "Recreated", message, EventType::Warning);
            }
            PodAction::Postpone(by_ms) => {
                let scheduled = self.scheduled.get_mut(&record.key);
                if let Some((_, postponed_ms)) = scheduled.and_then(|it| it.state.pause.as_mut()) {
                    *postponed_ms += by_ms;
                }
            }
            PodAction::Warn(..) | PodAction::StopForReset => {}
        }
    }

    fn record_event(
        &self,
        record: &Record,
        reason: &'static str,
        message: String,
        event_type: EventType,
    ) {
        self.events.record(NewEvent {
            involved_object: reference(record),
            source: Self::NAME,
            reason,
            message,
            event_type,
        });
    }
}

impl Controller for Lifetimes {
    const NAME: &'static str = "lifetimes";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if self.watcher.is_none() {
            scan(&view, || {
                for record in view.list(Kind::Pod, None) {
                    self.schedule(record, 0);
                }
            });
            self.watcher = Some(self.leader.watch(Kind::Pod, view.revision()));
        }
        let now_ms = self.clock.unix_millis();
        let due = self.due.iter().take_while(|(at_ms, _)| *at_ms <= now_ms).take(ACTIONS_MAX);
        let due: Vec<Key> = due.map(|(_, key)| key.clone()).collect();
        let mut actions = Vec::new();
        let mut writes = Vec::new();
        for key in due {
            let Some(record) = view.get(&key) else {
                self.forget(&key);
                continue;
            };
            if let Some((action, write)) = self.write_for(&view, record, now_ms) {
                for (dependent, write) in transfer_dependents(&view, record, &write) {
                    actions.push((dependent, None));
                    writes.push(write);
                }
                actions.push((Arc::clone(record), Some(action)));
                writes.push(write);
            }
        }
        let outcomes: Vec<Outcome> = self.leader.write(writes).await?;
        for (outcome, (record, action)) in outcomes.iter().zip(actions) {
            let Some(action) = action else { continue };
            match was_written(outcome, &record.key) {
                Ok(true) => self.report_done(&record, action),
                Ok(false) => {}
                Err(refusal) => self.report_rejection(&record, &refusal.to_string(), now_ms),
            }
        }
        let now_ms = self.clock.unix_millis();
        Ok(self.due.first().map_or(NextRun::OnChange, |(at_ms, _)| {
            NextRun::Within(Duration::from_millis(at_ms.saturating_sub(now_ms)).min(SLEEP_MAX))
        }))
    }

    async fn changed(&mut self) {
        let Some(watcher) = &mut self.watcher else { return };
        match watcher.next().await {
            Ok(events) => {
                for event in events.iter() {
                    match event.kind {
                        EventKind::Deleted => drop(self.forget(&event.record.key)),
                        EventKind::Added | EventKind::Modified => {
                            self.schedule(&event.record, 0);
                        }
                    }
                }
            }
            Err(WatchError::Expired { .. }) => self.watcher = None,
            // The server is stopping, and will cancel this controller.
            Err(WatchError::Closed) => std::future::pending().await,
        }
    }
}

/// Builds the pod that a reset makes of `old`.
pub(crate) fn reset_successor(old: &Pod, now_ms: u64) -> Pod {
    plan::successor(old, plan::RESET, now_ms)
}

/// Returns a snapshot that was deleted or lost after the pod's restore was requested. Replacing the
/// pod would then lose its files for a pod that cannot start.
fn unusable_snapshot<'r>(view: &View, record: &'r Record) -> Option<&'r str> {
    let pod = record.pod().filter(|pod| snapshots::is_restoring(pod))?;
    snapshots::used_by(pod.spec.as_ref()?).find(|name| {
        view.get(&Key::new(Kind::PodSnapshot, &*record.key.namespace, *name))
            .and_then(|snapshot| PodSnapshot::from_object(&snapshot.object))
            .is_none_or(|snapshot| !Phase::of(snapshot).is_usable())
    })
}

/// Whether the successor of `old` gets its `emptyDir` volumes from a checkpoint or a StorageSnapshot.
fn restores_volumes(view: &View, old: &Pod, cause: &str) -> bool {
    if snapshots::is_restoring(old) {
        derived_pod::restores_memory(old, |key| Some(&*view.get(key)?.object))
    } else {
        [plan::RESTORE, plan::RECOVERY].contains(&cause)
    }
}

/// Whether an expiry hibernates the pod instead of suspending it. In E2B, a paused sandbox holds no memory.
fn pauses_on_disk(view: &View, record: &Record, pod: &Pod) -> bool {
    record.metadata().annotations.contains_key(E2B_SANDBOX)
        && PodPhase::of(pod) == PodPhase::Running
        && hibernation::failure(pod).is_none()
        && is_hibernation_supported(view, record)
}

fn set_run_state(record: &Record, pod: &Pod, state: RunState) -> Write {
    let mut pod = pod.clone();
    pod.spec.get_or_insert_default().run_state = state.to_string();
    Write::update(record, pod)
}

fn past_tense(action: ExpiryAction) -> &'static str {
    match action {
        ExpiryAction::Delete => "deleted",
        ExpiryAction::Stop => "stopped",
        ExpiryAction::Suspend => "suspended",
    }
}
