//! The reconciliation loop shared by all workload controllers: finds the workloads that events
//! affect, computes a plan for each, and writes the plans in batches. Contains no logic specific to
//! a kind.

mod round;

use std::{collections::BTreeMap, marker::PhantomData, sync::Arc, time::Duration};

use boss_base::{clock::Clock, metric_definitions::server as metric};
use boss_proto::{key::Key, kind::Kind};
use boss_raft::{WatchError, Watcher};
use boss_raft_state::{Event, EventKind, Outcome, Record, Rejection, View};
use boss_server_access::error::Refusal;
use boss_server_controller::{
    Admission, Controller, ControllerContext, Error, Failures, Leader, NextRun, Write,
    backpressure::{Backpressure, POLL_INTERVAL},
    events::{EventType, NewEvent, Recorder, reference},
};
use boss_server_objects::scan::scan;
use boss_server_registry::writes::Placer;

use super::{
    commit,
    ownership::{controller_of, selects},
    pacing::Pacing,
    plan::{Action, Plan, PlanInput, RejectedWrite, Step, display_name},
    worklist::Worklist,
};

/// The reason for any rejected write other than a deletion.
const FAILED_CREATE: &str = "FailedCreate";
/// The number of writes admitted before the task yields. Admitting a thousand pods at once would
/// delay even heartbeats.
const ADMISSIONS_PER_YIELD: usize = 16;
/// The number of writes of one workload that may wait for webhooks at a time.
const WAITING_WRITES_MAX: usize = 16;
/// After a round that writes only statuses, the controller sleeps for this multiple of the round's
/// duration. The pods of a large workload become ready one by one, and each round visits all of
/// them.
const THROTTLE_FACTOR: u32 = 4;
const THROTTLE_MAX: Duration = Duration::from_millis(250);
/// The initial backoff after a rejected write. It doubles up to `RETRY_MS_MAX`.
const RETRY_MS: u64 = 1_000;
const RETRY_MS_MAX: u64 = 60_000;

/// The logic specific to one kind of workload.
pub(crate) trait Workload: Send + 'static {
    /// The controller's name in logs and events, and the caller name of its writes.
    const NAME: &'static str;
    /// The kind that the controller reconciles.
    const KIND: Kind;
    /// The other kinds that the controller watches. By default, a change to such an object queues
    /// its owner.
    const OWNS: &'static [Kind];

    /// After a round that writes more than statuses, the controller sleeps for this multiple of its
    /// planning time. Set it for kinds whose pods leave one by one at a high rate: each plan visits
    /// all pods, so one plan for each pod would use most of the CPU.
    const THROTTLE_FACTOR_WHILE_BUSY: u32 = 0;

    /// Whether an event is recorded for each object that the controller creates.
    const RECORDS_CREATES: bool = true;

    /// Computes the next writes for one workload. Called again after they are committed, until the
    /// plan is empty.
    fn plan(input: PlanInput<'_>) -> Plan;

    /// Whether a plan for this object can have any steps. Lets the controller cheaply skip most
    /// objects of a kind that has many, such as pods.
    fn is_relevant(_record: &Record) -> bool {
        true
    }

    /// Returns the workloads that an event about another kind affects, or `None` to decide by owner
    /// references.
    fn affected_by(_view: &View, _event: &Event) -> Option<Vec<Key>> {
        None
    }
}

/// Reconciles all workloads of one kind.
pub(crate) struct Reconciler<W: Workload> {
    leader: Leader,
    admission: Admission,
    placer: Placer,
    clock: Arc<dyn Clock>,
    events: Recorder,
    failures: Failures,
    /// The watcher of the workloads, and then those of [`Workload::OWNS`] while a workload exists.
    watchers: Vec<Watcher>,
    worklist: Worklist,
    pacing: Pacing,
    backpressure: Backpressure,
    /// Workloads whose last plan had its pod writes deferred by backpressure.
    deferred: Worklist,
    rejections: BTreeMap<Key, RejectedWrite>,
    /// The time to sleep before the next round.
    throttle: Duration,
    /// The outcome of the last writes is unknown: they may still be applied.
    is_outcome_unknown: bool,
    workload: PhantomData<W>,
}

/// A write in flight, with the workload that it belongs to.
struct PendingWrite {
    owner: Arc<Record>,
    is_create: bool,
    is_status: bool,
    /// The name is generated, so a name collision only needs a retry.
    is_generated: bool,
    event: Option<(&'static str, String)>,
}

impl<W: Workload> Reconciler<W> {
    /// Creates the reconciler for one leadership term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext) -> Self {
        let ControllerContext {
            leader,
            clock,
            events,
            failures,
            sealer,
            placer,
            backpressure,
            webhooks,
            ..
        } = context;
        let admission = Admission::new(W::NAME, sealer, clock.clone()).with_webhooks(webhooks);
        let mut reconciler = Self {
            leader,
            admission,
            placer,
            clock,
            events,
            failures,
            watchers: Vec::new(),
            worklist: Worklist::default(),
            pacing: Pacing::default(),
            backpressure,
            deferred: Worklist::default(),
            rejections: BTreeMap::new(),
            throttle: Duration::ZERO,
            is_outcome_unknown: false,
            workload: PhantomData,
        };
        reconciler.resync();
        reconciler
    }

    /// Restarts the watches and queues every workload.
    fn resync(&mut self) {
        let view = self.leader.view();
        self.watchers = vec![self.leader.watch(W::KIND, view.revision())];
        self.update_owned_watchers(&view);
        let now_ms = self.now_ms(&view);
        scan(&view, || {
            for record in view.list(W::KIND, None).filter(|record| W::is_relevant(record)) {
                self.worklist.add(record.key.clone(), now_ms);
            }
        });
    }

    /// Watches the other kinds only while a workload exists, so that an unused controller adds
    /// nothing to the cost of a pod. The first workload is queued by its own event, and its plan
    /// sees all changes up to `view`.
    fn update_owned_watchers(&mut self, view: &View) {
        if view.list(W::KIND, None).next().is_none() {
            self.watchers.truncate(1);
        } else if self.watchers.len() == 1 {
            let watch = |kind: &Kind| self.leader.watch(*kind, view.revision());
            self.watchers.extend(W::OWNS.iter().map(watch));
        }
    }

    /// Returns the later of the wall clock and the registry's time.
    fn now_ms(&self, view: &View) -> u64 {
        self.clock.unix_millis().max(view.time_ms())
    }

    /// Queues the workloads affected by events up to this view.
    fn catch_up(&mut self, view: &View) {
        let now_ms = self.now_ms(view);
        let mut needs_resync = false;
        for watcher in &mut self.watchers {
            loop {
                match watcher.take(view) {
                    Ok(events) if events.is_empty() => break,
                    Ok(events) => events
                        .iter()
                        .flat_map(|event| affected_workloads::<W>(view, event))
                        .for_each(|key| self.worklist.add(key, now_ms)),
                    Err(_) => {
                        needs_resync = true;
                        break;
                    }
                }
            }
        }
        if needs_resync {
            self.resync();
        } else {
            self.update_owned_watchers(view);
        }
    }

    /// Plans the next few workloads and converts the plans to writes.
    async fn plan(&mut self, view: &View) -> (Vec<Write>, Vec<PendingWrite>) {
        let now_ms = self.now_ms(view);
        let plans = match self.next_workload(view, now_ms) {
            Some(first) => self.plan_round(view, first, now_ms),
            None => Vec::new(),
        };
        let mut writes = Vec::new();
        let mut pending = Vec::new();
        self.admission.begin_round();
        for (record, plan) in plans {
            if let Some(requeue_at_ms) = plan.requeue_at_ms {
                self.worklist.add_later(record.key.clone(), requeue_at_ms);
            }
            self.prepare_all(view, record, plan.steps, &mut writes, &mut pending).await;
        }
        (writes, pending)
    }

    /// Converts the steps of one plan to writes, as far as they do not wait for webhooks.
    async fn prepare_all(
        &mut self,
        view: &View,
        owner: &Arc<Record>,
        steps: Vec<Step>,
        writes: &mut Vec<Write>,
        pending: &mut Vec<PendingWrite>,
    ) {
        // Requeue until a plan is empty: there may be more to do, even if the writes fail.
        let has_steps = !steps.is_empty();
        let mut delays_ms = Vec::new();
        let mut waiting_action = None;
        for step in steps {
            // A later step may rely on the waiting one, unless it does the same to another pod.
            let action = (std::mem::discriminant(&step.action), step.starts_or_stops_pod());
            if waiting_action.is_some_and(|waiting| waiting != action || !action.1)
                || delays_ms.len() == WAITING_WRITES_MAX
            {
                break;
            }
            if let Some(delay_ms) = self.prepare(view, owner, step, writes, pending) {
                delays_ms.push(delay_ms);
                waiting_action = Some(action);
            }
            if writes.len().is_multiple_of(ADMISSIONS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
        }
        let now_ms = self.now_ms(view);
        match delays_ms.into_iter().min() {
            Some(delay_ms) => self.worklist.add_later(owner.key.clone(), now_ms + delay_ms),
            None if has_steps => self.worklist.add(owner.key.clone(), now_ms),
            None => {}
        }
    }

    /// Converts a step to a write. Returns the delay in milliseconds if it waits for a webhook.
    fn prepare(
        &mut self,
        view: &View,
        owner: &Arc<Record>,
        step: Step,
        writes: &mut Vec<Write>,
        pending: &mut Vec<PendingWrite>,
    ) -> Option<u64> {
        let is_create = matches!(step.action, Action::Create(_) | Action::Claim(_));
        let is_status = matches!(step.action, Action::Status(_) | Action::Transaction(..));
        let is_generated = match &step.action {
            Action::Create(object) => {
                object.metadata().is_some_and(|metadata| metadata.name.is_empty())
            }
            _ => false,
        };
        let deleted = match &step.action {
            Action::Delete(record) | Action::DeleteUnchanged(record) => Some(record.clone()),
            _ => None,
        };
        let write = match action_to_write(&self.admission, view, owner, step.action) {
            Ok(write) => write,
            Err(Refusal::WebhookPending { retry_after_ms, .. }) => {
                return Some(retry_after_ms.into());
            }
            Err(refusal) => {
                let (mut reason, mut message) = (FAILED_CREATE, refusal.to_string());
                if let Some(record) = deleted {
                    let name = display_name(record.kind(), &record.key.name);
                    (reason, message) =
                        ("FailedDelete", format!("failed to delete {name}: {message}"));
                    self.failures.report(&record, W::NAME, reason, message.clone());
                }
                self.record_rejection(owner, view, reason, &message, false);
                return None;
            }
        };
        writes.push(write);
        let owner = owner.clone();
        pending.push(PendingWrite { owner, is_create, is_status, is_generated, event: step.event });
        None
    }

    /// Handles the outcome of a write.
    fn handle_outcome(&mut self, view: &View, pending: PendingWrite, outcome: &Outcome) {
        match outcome {
            Outcome::Written { record, .. } if pending.is_create => {
                self.forget_rejection(&pending.owner);
                if W::RECORDS_CREATES {
                    let message =
                        format!("created {}", display_name(record.kind(), &record.key.name));
                    self.record_event(
                        &pending.owner,
                        "SuccessfulCreate",
                        message,
                        EventType::Normal,
                    );
                }
            }
            Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::Txn { .. } => {
                if let Some((reason, message)) = pending.event {
                    self.record_event(&pending.owner, reason, message, EventType::Normal);
                }
            }
            Outcome::Rejected(Rejection::AlreadyExists { .. }) if pending.is_generated => {}
            // The registry has changed since planning. The next plan sees the change.
            Outcome::Readmit => {}
            Outcome::Rejected(rejection) if is_stale_write(rejection) => {}
            Outcome::Rejected(rejection) => {
                self.record_rejection(
                    &pending.owner,
                    view,
                    FAILED_CREATE,
                    &rejection.to_string(),
                    pending.is_status,
                );
            }
        }
    }

    /// Records a rejected write. Later plans report it in the status and retry after a backoff.
    fn record_rejection(
        &mut self,
        owner: &Arc<Record>,
        view: &View,
        reason: &'static str,
        message: &str,
        is_status: bool,
    ) {
        let now_ms = self.now_ms(view);
        let mut previous = self.rejections.get_mut(&owner.key);
        if let Some(rejection) = previous.as_mut().filter(|before| before.retry_at_ms > now_ms) {
            // Another rejected write of the same plan.
            rejection.is_status |= is_status;
            return;
        }
        let retries = previous.map_or(0, |rejection| rejection.count.saturating_add(1));
        let backoff_ms = RETRY_MS_MAX.min(RETRY_MS << retries.min(16));
        let retry_at_ms = now_ms + backoff_ms;
        let rejection = RejectedWrite {
            reason,
            message: message.to_owned(),
            count: retries,
            retry_at_ms,
            is_status,
        };
        self.rejections.insert(owner.key.clone(), rejection);
        self.worklist.add(owner.key.clone(), now_ms);
        self.record_event(owner, reason, message.to_owned(), EventType::Warning);
        self.failures.set_condition(owner, W::NAME, reason, message.to_owned());
    }

    fn forget_rejection(&mut self, owner: &Record) {
        if self.rejections.remove(&owner.key).is_some() {
            self.failures.resolve(&owner.metadata().uid, W::NAME);
        }
    }

    fn record_event(
        &self,
        object: &Record,
        reason: &'static str,
        message: String,
        event_type: EventType,
    ) {
        self.events.record(NewEvent {
            involved_object: reference(object),
            source: W::NAME,
            reason,
            message,
            event_type,
        });
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
    fn report_metrics(&self, view: &View) {
        let oldest_ms = self.worklist.oldest_ms();
        let lag_ms = oldest_ms.map_or(0, |since| self.now_ms(view).saturating_sub(since));
        metrics::gauge!(metric::CONTROLLER_WAITING, "controller" => W::NAME)
            .set(self.worklist.len() as f64);
        metrics::gauge!(metric::CONTROLLER_LAG_SECONDS, "controller" => W::NAME)
            .set(lag_ms as f64 / 1_000.0);
    }
}

impl<W: Workload> Drop for Reconciler<W> {
    /// Resets the gauges, because the next leader takes over the queue.
    fn drop(&mut self) {
        metrics::gauge!(metric::CONTROLLER_WAITING, "controller" => W::NAME).set(0.0);
        metrics::gauge!(metric::CONTROLLER_LAG_SECONDS, "controller" => W::NAME).set(0.0);
    }
}

impl<W: Workload> Controller for Reconciler<W> {
    const NAME: &'static str = W::NAME;
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        tokio::time::sleep(std::mem::take(&mut self.throttle)).await;
        if self.is_outcome_unknown {
            // A plan that does not see the last writes would create the same pods again.
            self.leader.barrier().await?;
        }
        let view = self.leader.view();
        let started = self.clock.monotonic();
        self.catch_up(&view);
        self.report_metrics(&view);
        let (writes, pending) = self.plan(&view).await;
        if pending.iter().all(|write| write.is_status) {
            let elapsed = self.clock.monotonic().saturating_sub(started);
            self.throttle = self.throttle.max(elapsed * THROTTLE_FACTOR).min(THROTTLE_MAX);
        }
        let outcomes = commit::commit(&self.leader, &self.placer, &view, writes).await;
        self.is_outcome_unknown = outcomes.is_err();
        let outcomes = outcomes?;
        for (write, outcome) in pending.into_iter().zip(&outcomes) {
            self.handle_outcome(&view, write, outcome);
        }
        self.report_metrics(&view);
        if self.worklist.len() > 0 {
            return Ok(NextRun::Within(Duration::ZERO));
        }
        if self.deferred.len() > 0 {
            return Ok(NextRun::Within(POLL_INTERVAL));
        }
        Ok(match self.worklist.next_ms() {
            Some(next_ms) => {
                let delay_ms = next_ms.saturating_sub(self.now_ms(&self.leader.view()));
                NextRun::Within(Duration::from_millis(delay_ms))
            }
            None => NextRun::OnChange,
        })
    }

    async fn changed(&mut self) {
        let next_change = std::future::poll_fn(|cx| {
            let mut polled = self.watchers.iter_mut().map(|watcher| watcher.poll_ready(cx));
            polled.find(std::task::Poll::is_ready).unwrap_or(std::task::Poll::Pending)
        });
        if let Err(WatchError::Closed) = next_change.await {
            // The server is shutting down, and so is the task that drives this controller.
            // Reconciling again would only delay that.
            std::future::pending::<()>().await;
        }
    }
}

/// Whether the write was rejected because the object had changed since it was read.
fn is_stale_write(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::InTxn { rejection, .. } => is_stale_write(rejection),
        Rejection::Conflict { .. } | Rejection::NotFound | Rejection::UidMismatch { .. } => true,
        _ => false,
    }
}

/// Converts a planned action to a write.
pub(super) fn action_to_write(
    admission: &Admission,
    view: &View,
    owner: &Record,
    action: Action,
) -> Result<Write, Refusal> {
    if let Action::Delete(record) | Action::DeleteUnchanged(record) = &action {
        admission.check_delete(view, record)?;
    }
    Ok(match action {
        Action::Create(object) => admission.create(view, object)?,
        Action::Claim(request) => admission.claim(view, &request)?,
        Action::Update(record, object) => admission.update(view, &record, object)?,
        Action::Status(object) => Write::status(owner, object),
        Action::Delete(record) => Write::delete(&record),
        Action::DeleteUnchanged(record) => Write::delete_unchanged(&record),
        Action::Transaction(status, others) => {
            let others = others.into_iter().map(|(record, object)| Write::update(&record, object));
            Write::transaction([Write::status(owner, status)].into_iter().chain(others))
        }
    })
}

/// Returns the workloads that an event may affect.
pub(super) fn affected_workloads<W: Workload>(view: &View, event: &Event) -> Vec<Key> {
    let record = &event.record;
    if record.kind() == W::KIND {
        return W::is_relevant(record).then(|| record.key.clone()).into_iter().collect();
    }
    if let Some(keys) = W::affected_by(view, event) {
        return keys;
    }
    let namespace = &record.key.namespace;
    let controllers = [event.previous.as_deref(), Some(&**record)].into_iter().flatten();
    let owners = controllers.filter_map(controller_of);
    let owners = owners.filter(|reference| reference.kind == W::KIND.as_str());
    let owners = owners.map(|reference| Key::new(W::KIND, &**namespace, &*reference.name));
    let mut keys: Vec<Key> = owners.collect();
    if is_adoptable(event) {
        let labels = &record.metadata().labels;
        let adopters = view.list(W::KIND, Some(namespace));
        let adopters = adopters.filter(|workload| selects(&workload.object, labels));
        keys.extend(adopters.map(|workload| workload.key.clone()));
    }
    keys
}

/// Whether the object has no controller, and is new or has changed labels or owner references.
fn is_adoptable(event: &Event) -> bool {
    let current = event.record.metadata();
    let has_changed = event.previous.as_ref().is_none_or(|previous| {
        let before = previous.metadata();
        before.labels != current.labels || before.owner_references != current.owner_references
    });
    event.kind != EventKind::Deleted && controller_of(&event.record).is_none() && has_changed
}
