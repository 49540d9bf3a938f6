//! The scheduler's control loop: updates the scheduler state from events, commits each plan as one
//! log entry, and records events. The placement decisions are in the scheduler's crate.

mod lookups;
mod requests;

use std::{sync::Arc, time::Duration};

use boss_base::{
    bugs::{self, Bug},
    clock::Clock,
    failpoints,
    metric_definitions::server as metric,
};
use boss_proto::{
    intent::{PodPhase, Reason},
    key::Key,
    kind::Kind,
    raft::v1::Bind,
    v1::Pod,
};
use boss_raft::{WatchError, Watcher};
use boss_raft_state::{ApplyVersion, Event, EventKind, Outcome, Record, Rejection, annotations};
use boss_server_controller::{
    Controller, ControllerContext, Deletions, Error, Leader, NextRun, Write,
    backpressure::{Backpressure, POLL_INTERVAL},
    conditions::{self, DesiredCondition},
    disruption,
    events::{EventType, NewEvent, Recorder, reference},
};
use boss_server_objects::{nodes::is_ready, scan::scan};
use boss_server_scheduler::{
    Cause, Placement, Preemption,
    cluster::priority_of,
    state::{Decision, Plan, PlanContext, SchedulerState},
};
use boss_server_sessions::Sessions;
use boss_trace::{Span, TraceContext};

use self::{lookups::Lookups, requests::Requests};
use crate::{
    moves,
    place_on_create::{PlaceOnCreate, schedule_span},
};

/// The delay before retrying a pod whose binding the registry rejected although it fits. Such a
/// rejection means that the scheduler state is stale.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How often the timeouts, Leases and quotas of queued pods are checked.
const QUEUE_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of pods named in one event.
const EVENT_POD_NAMES_MAX: usize = 8;

/// Binds pods to nodes.
pub(crate) struct Scheduling {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    place_on_create: PlaceOnCreate,
    backpressure: Backpressure,
    sessions: Arc<Sessions>,
    lookups: Lookups,
    deletions: Deletions,
    watches: Option<Watches>,
}

/// The watches that keep the scheduler state up to date.
struct Watches {
    /// The registry's apply version when the scheduler state was built.
    version: ApplyVersion,
    nodes: Watcher,
    pods: Watcher,
    claims: Watcher,
    snapshots: Watcher,
    /// Pod affinity terms can select namespaces by label.
    namespaces: Watcher,
    /// Events received between reconciliations.
    buffered: Vec<Arc<Event>>,
    requests: Requests,
    /// The monotonic time at which the requests are checked next.
    check_requests_at: Duration,
}

impl Scheduling {
    /// Creates the controller for one leadership term. Writes that create pods share its state
    /// through `PlaceOnCreate`.
    #[must_use]
    pub(crate) fn new(context: ControllerContext, place_on_create: PlaceOnCreate) -> Self {
        let deletions = Deletions::new(Self::NAME, &context);
        let lookups = Lookups::new(Arc::clone(&context.sessions), context.sealer);
        let ControllerContext { leader, clock, events, backpressure, sessions, .. } = context;
        Self {
            leader,
            clock,
            events,
            place_on_create,
            backpressure,
            sessions,
            lookups,
            deletions,
            watches: None,
        }
    }

    /// Applies new events to the scheduler state, building the state first if there is none.
    fn catch_up(&mut self) {
        let version = self.leader.view().apply_version();
        if self.watches.as_ref().is_some_and(|watches| watches.version != version) {
            self.reset();
        }
        let watches = self.watches.get_or_insert_with(|| {
            Watches::start(&self.leader, &self.place_on_create, &self.sessions)
        });
        let mut buffered = std::mem::take(&mut watches.buffered);
        let view = self.leader.view();
        let Watches { nodes, claims, snapshots, namespaces, pods, requests, .. } = watches;
        for watcher in [nodes, claims, snapshots, namespaces, pods] {
            // An expired watch reports its error again in `changed`.
            while let Some(events) = watcher.take(&view).ok().filter(|events| !events.is_empty()) {
                buffered.extend(events);
            }
        }
        buffered.iter().for_each(|event| requests.apply_event(event));
        let silent_nodes = self.sessions.silent_nodes(&view);
        let protected = self.deletions.denied().cloned().collect();
        let nodes = self.with_state(|state| {
            state.set_protected(protected);
            state.set_silent_nodes(silent_nodes);
            state.apply_events(&buffered);
            state.node_count()
        });
        self.backpressure.apply_events(&buffered, nodes, |name| {
            let record = view.get(&Key::cluster(Kind::Node, name.as_str()));
            record.and_then(|record| record.node()).is_some_and(is_ready)
        });
        buffered
            .iter()
            .filter_map(|event| scheduled_event(event))
            .for_each(|event| self.events.record(event));
    }

    /// Drops the abandoned requests and retries the others, if that is due.
    async fn check_requests(&mut self) -> Result<(), Error> {
        let now = self.clock.monotonic();
        let Some(watches) = &mut self.watches else { return Ok(()) };
        if watches.requests.is_empty() || now < watches.check_requests_at {
            return Ok(());
        }
        watches.check_requests_at = now + QUEUE_INTERVAL;
        let abandoned = watches.requests.abandoned(&self.leader.view(), self.clock.unix_millis());
        let writes = abandoned.iter().map(|(pod, _)| requests::drop_request(pod)).collect();
        for ((pod, reason), outcome) in abandoned.iter().zip(self.leader.write(writes).await?) {
            if matches!(outcome, Outcome::Written { .. } | Outcome::Deleted { .. }) {
                record_drop(&self.events, pod, reason, "its request was dropped from the queue");
            }
        }
        self.catch_up();
        self.with_state(SchedulerState::retry_queued);
        Ok(())
    }

    /// Postpones each preemption of which a victim may not be deleted now, so that the other
    /// victims are not deleted in vain.
    fn review_preemptions(&mut self, plan: &mut Plan) {
        let view = self.leader.view();
        plan.preempting.retain(|(pending, preemption)| {
            let victims = preemption.victims.iter().filter(|_| preemption.cause == Cause::Priority);
            let deleted = victims.filter(|victim| moves::hibernate_victim(&view, victim).is_none());
            let refused = deleted.filter(|victim| !self.deletions.allows(&view, victim)).count();
            for victim in preemption.victims.iter().filter(|_| refused > 0) {
                self.with_state(|state| state.cancel_preemption(&victim.key, pending.clone()));
            }
            refused == 0
        });
    }

    /// Runs `work` on the scheduler state, which exists between `catch_up` and `reset`.
    fn with_state<T: Default>(&self, work: impl FnOnce(&mut SchedulerState) -> T) -> T {
        self.place_on_create.with_state(&self.leader.view(), work).unwrap_or_default()
    }

    fn reset(&mut self) {
        self.watches = None;
        self.place_on_create.close();
    }
}

impl Drop for Scheduling {
    fn drop(&mut self) {
        self.place_on_create.close();
    }
}

impl Controller for Scheduling {
    const NAME: &'static str = "scheduler";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        self.catch_up();
        self.check_requests().await?;
        loop {
            // Check backpressure as for a small batch: the pending pods may belong to any workload.
            if !self.with_state(|state| state.is_idle()) && !self.backpressure.allows(1) {
                return Ok(NextRun::Within(POLL_INTERVAL));
            }
            let mut plan = self.with_state(|state| {
                if state.is_idle() {
                    return Plan::default();
                }
                let view = self.leader.view();
                state.set_budgets(&view);
                let context = PlanContext {
                    view: &view,
                    now_ms: self.clock.unix_millis(),
                    needs_status: needs_status_update,
                    can_hibernate: |view, victim| {
                        view.apply_version() >= ApplyVersion::WITH_QUEUES
                            && moves::hibernate_victim(view, victim).is_some()
                    },
                };
                scan(&view, || state.plan(&context))
            });
            let unresolved = self.with_state(SchedulerState::take_unresolved);
            self.lookups.start(&self.leader.view(), unresolved);
            if plan.is_empty() {
                break;
            }
            let is_full = plan.is_full();
            self.review_preemptions(&mut plan);
            let committed = commit(&self.leader, &*self.clock, &plan).await;
            let Ok(outcomes) = committed else {
                // The plan's outcome is unknown, so the state must be rebuilt from the registry.
                self.reset();
                return committed.map(|_| NextRun::OnChange);
            };
            self.with_state(|state| apply_outcomes(state, plan, outcomes, &self.events));
            if is_full {
                // Bindings count toward backpressure only after their events have been processed.
                return Ok(NextRun::Within(Duration::ZERO));
            }
        }
        let next = if self.with_state(|state| state.has_postponed()) {
            NextRun::Within(RETRY_DELAY)
        } else if self.watches.as_ref().is_some_and(|watches| !watches.requests.is_empty()) {
            NextRun::Within(QUEUE_INTERVAL)
        } else {
            NextRun::OnChange
        };
        Ok(self.deletions.end_round(&self.leader.view(), next))
    }

    async fn changed(&mut self) {
        let Some(watches) = &mut self.watches else { return };
        let result = tokio::select! {
            received = watches.receive() => received,
            () = self.place_on_create.unconfirmed_added() => Ok(()),
            (image, found) = self.lookups.next() => {
                self.with_state(|state| state.set_architectures(image, found));
                Ok(())
            }
        };
        match result {
            Ok(()) => {}
            Err(WatchError::Expired { .. }) => self.reset(),
            // The server is shutting down, and so is the task that drives this controller.
            // Reconciling again would only delay that.
            Err(WatchError::Closed) => std::future::pending().await,
        }
    }
}

impl Watches {
    /// Builds the scheduler state from the registry, shares it with the writes that create pods,
    /// and starts the watches.
    fn start(leader: &Leader, place_on_create: &PlaceOnCreate, sessions: &Sessions) -> Self {
        let view = leader.view();
        let mut state = scan(&view, || SchedulerState::from_view(&view));
        state.set_silent_nodes(sessions.silent_nodes(&view));
        if bugs::on(Bug::DoubleBind) {
            let bound = view.list(Kind::Pod, None).filter(|pod| pod.bound_to().is_some());
            bound.for_each(|pod| state.forget_binding(pod));
        }
        let binder = leader.clone();
        place_on_create.open(state, move |pod, placement| {
            binder.operation(Write::bind(binding(pod, placement)))
        });
        Self {
            version: view.apply_version(),
            nodes: leader.watch(Kind::Node, view.revision()),
            pods: leader.watch(Kind::Pod, view.revision()),
            claims: leader.watch(Kind::PersistentVolumeClaim, view.revision()),
            snapshots: leader.watch(Kind::PodSnapshot, view.revision()),
            namespaces: leader.watch(Kind::Namespace, view.revision()),
            buffered: Vec::new(),
            requests: scan(&view, || Requests::from_view(&view)),
            check_requests_at: Duration::ZERO,
        }
    }

    /// Waits for the next events and buffers them.
    async fn receive(&mut self) -> Result<(), WatchError> {
        let events = tokio::select! {
            events = self.nodes.next() => events?,
            events = self.pods.next() => events?,
            events = self.claims.next() => events?,
            events = self.snapshots.next() => events?,
            events = self.namespaces.next() => events?,
        };
        self.buffered.extend(events);
        Ok(())
    }
}

/// Applies the outcomes of a committed plan to the scheduler state.
fn apply_outcomes(
    state: &mut SchedulerState,
    plan: Plan,
    outcomes: Vec<Outcome>,
    events: &Recorder,
) {
    let mut outcomes = outcomes.into_iter();
    for ((pending, placement), outcome) in plan.bound.into_iter().zip(&mut outcomes) {
        match outcome {
            Outcome::Written { record, .. } => state.confirm(record),
            // The pod's own events bring the state up to date.
            Outcome::Rejected(
                Rejection::AlreadyBound { .. }
                | Rejection::NotFound
                | Rejection::UidMismatch { .. }
                | Rejection::Conflict { .. },
            ) => state.withdraw(&pending.record.key),
            other => {
                let pod = &pending.record.key;
                let node = &placement.node;
                tracing::info!(%pod, %node, outcome = ?other, "binding rejected; retrying");
                state.postpone(pending);
            }
        }
    }
    for ((pending, message), outcome) in plan.unschedulable.into_iter().zip(&mut outcomes) {
        match outcome {
            Outcome::Written { .. } => {
                events.record(unschedulable_event(&pending.record, &message))
            }
            Outcome::Rejected(Rejection::Conflict { .. }) => state.unpark(&pending.record.key),
            _ => {}
        }
    }
    for ((pending, decision), outcome) in plan.decided.into_iter().zip(&mut outcomes) {
        if !matches!(outcome, Outcome::Written { .. }) {
            state.cancel_decision(pending);
        } else if let Decision::Reject { reason, message } = decision {
            record_drop(events, &pending.record, reason, &message);
        }
    }
    for (pending, preemption) in plan.preempting {
        let mut deleted = Vec::new();
        for (victim, outcome) in preemption.victims.iter().zip(&mut outcomes) {
            match outcome {
                Outcome::Written { .. } | Outcome::Deleted { .. } => deleted.push(&**victim),
                // Already deleted; its event will follow.
                Outcome::Rejected(Rejection::NotFound | Rejection::UidMismatch { .. }) => {}
                other => {
                    tracing::info!(pod = %victim.key, outcome = ?other, "preemption victim was not deleted");
                    state.cancel_preemption(&victim.key, pending.clone());
                }
            }
        }
        if preemption.cause == Cause::Reclaim {
            metrics::counter!(metric::POD_QUEUE_RECLAIMED).increment(deleted.len() as u64);
        }
        let new_events = preemption_events(&pending.record, &preemption, &deleted);
        new_events.into_iter().for_each(|event| events.record(event));
    }
}

async fn commit(leader: &Leader, clock: &dyn Clock, plan: &Plan) -> Result<Vec<Outcome>, Error> {
    let _spans = boss_trace::is_enabled().then(|| start_spans(plan));
    let bound = plan
        .bound
        .iter()
        .map(|(pending, placement)| Write::bind(binding(&pending.record, placement)));
    let now_ms = clock.unix_millis();
    let statuses = plan.unschedulable.iter().filter_map(|(pending, message)| {
        Some(Write::status(
            &pending.record,
            with_unschedulable_status(pending.record.pod()?, message, now_ms),
        ))
    });
    let decided = plan
        .decided
        .iter()
        .map(|(pending, decision)| requests::decide(&pending.record, decision, now_ms));
    let writes: Vec<Write> = bound.chain(statuses).chain(decided).collect();
    failpoints::reach("bind.proposing");
    let outcomes = leader.write(writes).await;
    failpoints::reach("bind.proposed");
    let mut outcomes = outcomes?;
    let message = "preempted by a pod with a higher priority";
    let mut deletions = Vec::new();
    let mut writes = Vec::new();
    let mut is_disruption = Vec::new();
    let victims = plan.preempting.iter().flat_map(|(_, preemption)| {
        preemption.victims.iter().map(|victim| (victim, preemption.cause))
    });
    for (victim, cause) in victims {
        let write = match cause {
            Cause::Priority => moves::hibernate_victim(&leader.view(), victim),
            Cause::Reclaim => Some(requests::reclaim(victim)),
            // A sandbox that has just been claimed must stay.
            Cause::Warm => Some(Write::kill_unchanged(victim)),
        };
        is_disruption.push(write.is_none());
        match write {
            Some(write) => writes.push(write),
            None => deletions.push((victim.clone(), message.to_owned())),
        }
    }
    let mut written = leader.write(writes).await?.into_iter();
    let mut deleted =
        disruption::delete(leader, &deletions, "PreemptionByScheduler", now_ms).await?.into_iter();
    let outcome = |is_disruption: bool| if is_disruption { deleted.next() } else { written.next() };
    outcomes.extend(is_disruption.into_iter().filter_map(outcome));
    Ok(outcomes)
}

/// Starts a span for each traced pod of the plan.
fn start_spans(plan: &Plan) -> Vec<Span> {
    let start = |pod: &Record| {
        let traceparent = pod.metadata().annotations.get(boss_trace::ANNOTATION);
        schedule_span(traceparent.and_then(|text| TraceContext::parse(text)), pod)
    };
    let bound = plan.bound.iter().map(|(pending, placement)| {
        let mut span = start(&pending.record);
        span.set("k8s.node.name", &placement.node);
        span
    });
    let unschedulable = plan.unschedulable.iter().map(|(pending, _)| {
        let mut span = start(&pending.record);
        span.fail(Reason::Unschedulable.as_str());
        span
    });
    bound.chain(unschedulable).collect()
}

fn binding(record: &Record, placement: &Placement) -> Bind {
    Bind {
        pod: Some(record.key.to_proto()),
        pod_uid: record.metadata().uid.clone(),
        node_name: placement.node.to_string(),
        provider: placement.provider.clone(),
        reason: placement.reason(),
    }
}

const SCHEDULED: &str = "PodScheduled";

/// Whether the pod's status does not yet report it as unschedulable with this message.
fn needs_status_update(record: &Record, message: &str) -> bool {
    let status = record.pod().and_then(|pod| pod.status.as_ref());
    let is_current = status.is_some_and(|status| {
        status.reason == Reason::Unschedulable.as_str()
            && status.message == message
            && conditions::status(&status.conditions, SCHEDULED) == "False"
    });
    !is_current
}

fn with_unschedulable_status(pod: &Pod, message: &str, now_ms: u64) -> Pod {
    let mut pod = pod.clone();
    let generation = pod.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = pod.status.get_or_insert_default();
    status.phase = PodPhase::Pending.to_string();
    status.reason = Reason::Unschedulable.to_string();
    message.clone_into(&mut status.message);
    let condition = DesiredCondition {
        r#type: SCHEDULED,
        status: "False",
        reason: Reason::Unschedulable.as_str(),
        message,
    };
    conditions::set(&mut status.conditions, condition, generation, now_ms);
    pod
}

/// Returns the `Scheduled` event for a pod that has just been bound, however the binding was made.
fn scheduled_event(event: &Event) -> Option<NewEvent> {
    let record = &event.record;
    let node = record.bound_to()?;
    if event.kind == EventKind::Deleted || event.previous.as_ref()?.bound_to().is_some() {
        return None;
    }
    let reason = record
        .metadata()
        .annotations
        .get(annotations::SCHEDULING_REASON)
        .map_or("", String::as_str);
    let message = format!("bound to node {node}: {reason}");
    Some(NewEvent {
        involved_object: reference(record),
        source: Scheduling::NAME,
        reason: "Scheduled",
        message,
        event_type: EventType::Normal,
    })
}

fn unschedulable_event(record: &Record, message: &str) -> NewEvent {
    let reason = Reason::Unschedulable.as_str();
    NewEvent {
        involved_object: reference(record),
        source: Scheduling::NAME,
        reason,
        message: message.to_owned(),
        event_type: EventType::Warning,
    }
}

fn record_drop(events: &Recorder, pod: &Record, reason: &'static str, message: &str) {
    metrics::counter!(metric::POD_QUEUE_DROPPED, "reason" => reason).increment(1);
    events.record(NewEvent { reason, ..unschedulable_event(pod, message) });
}

/// Returns the events of a preemption: one for each victim, and one for the preempting pod.
fn preemption_events(pod: &Record, preemption: &Preemption, victims: &[&Record]) -> Vec<NewEvent> {
    let node = &preemption.node;
    let priority = priority_of(pod);
    let new_event = |object: &Record, reason, message, event_type| NewEvent {
        involved_object: reference(object),
        source: Scheduling::NAME,
        reason,
        message,
        event_type,
    };
    if preemption.cause == Cause::Warm {
        return Vec::new();
    }
    if preemption.cause == Cause::Reclaim {
        // The pods belong to different tenants, so no event names another pod.
        let message = "hibernated for a namespace below its guaranteed share";
        let event = |victim: &&Record| {
            new_event(victim, "Reclaimed", message.to_owned(), EventType::Warning)
        };
        return victims.iter().map(event).collect();
    }
    let victim_event = |victim: &&Record| {
        let key = &pod.key;
        let victim_priority = priority_of(victim);
        let message = format!(
            "preempted on node {node} by {key}, which has the higher priority {priority} (this pod has {victim_priority})"
        );
        new_event(victim, "Preempted", message, EventType::Warning)
    };
    let mut events: Vec<NewEvent> = victims.iter().map(victim_event).collect();
    if !victims.is_empty() {
        let names = victims.iter().take(EVENT_POD_NAMES_MAX).map(|victim| victim.key.to_string());
        let names = names.collect::<Vec<_>>().join(", ");
        let unlisted = victims.len().saturating_sub(EVENT_POD_NAMES_MAX);
        let suffix = if unlisted > 0 { format!(" and {unlisted} more") } else { String::new() };
        let message = format!("preempts {names}{suffix} on node {node}");
        events.push(new_event(pod, "Preempting", message, EventType::Normal));
    }
    events
}

#[cfg(test)]
mod queue_tests;
#[cfg(test)]
mod tests;
