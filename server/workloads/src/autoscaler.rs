//! The controller for horizontal pod autoscalers. It collects pod usage, evaluates each autoscaler
//! periodically, and writes the results. The decisions are in `evaluation`.

mod behavior;
mod evaluation;
mod replicas;
#[cfg(test)]
mod tests;
mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{ids::NodeName, key::Key, kind::Kind};
use boss_raft_state::{ApplyVersion, Outcome, Record};
use boss_server_access::error::Refusal;
use boss_server_controller::{
    Admission, Changes, Controller, ControllerContext, Error, Leader, NextRun, Write,
    events::{EventType, NewEvent, Recorder, reference},
    was_written,
};

use self::{
    behavior::History,
    evaluation::{Evaluation, Input, Rescale},
    usage::Collector,
};

/// The interval between evaluations of one autoscaler, as in Kubernetes.
const SYNC_PERIOD: Duration = Duration::from_secs(15);
/// How long to wait for the nodes of an autoscaler's pods. After that, their pods count as having
/// no metrics.
const USAGE_WAIT_MAX: Duration = Duration::from_secs(4);
/// How often outstanding usage requests are checked.
const USAGE_POLL: Duration = Duration::from_millis(200);

/// Reconciles all autoscalers.
pub(crate) struct Autoscalers {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    admission: Admission,
    changes: Changes,
    usage: Collector,
    /// The state of each autoscaler, by uid.
    tracked: BTreeMap<String, AutoscalerState>,
}

/// This leader's in-memory state of one autoscaler.
#[derive(Default)]
struct AutoscalerState {
    generation: u32,
    /// The time of the next evaluation, or the deadline for `pending_nodes`.
    due: Duration,
    /// The nodes whose usage was requested for this evaluation.
    pending_nodes: Option<BTreeSet<NodeName>>,
    history: History,
}

impl Autoscalers {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        let ControllerContext { leader, clock, events, sealer, sessions, webhooks, .. } = context;
        Self {
            admission: Admission::new(Self::NAME, sealer, clock.clone()).with_webhooks(webhooks),
            changes: leader.changes(&[Kind::HorizontalPodAutoscaler]),
            usage: Collector::new(sessions, clock.clone()),
            tracked: BTreeMap::new(),
            leader,
            clock,
            events,
        }
    }

    /// Returns the autoscalers to evaluate now, and requests usage for those that have become due.
    fn take_due(&mut self) -> Vec<Key> {
        let view = self.leader.view();
        let now = self.clock.monotonic();
        let mut previous = std::mem::take(&mut self.tracked);
        let mut due = Vec::new();
        for record in view.list(Kind::HorizontalPodAutoscaler, None) {
            let metadata = record.metadata();
            let mut tracked = previous.remove(&metadata.uid).unwrap_or_default();
            let is_changed = tracked.generation != metadata.generation;
            if is_changed || (tracked.pending_nodes.is_none() && tracked.due <= now) {
                let nodes = evaluation::target_nodes(&view, record);
                nodes.iter().for_each(|node| self.usage.request(node));
                tracked.generation = metadata.generation;
                tracked.due = now + USAGE_WAIT_MAX;
                tracked.pending_nodes = Some(nodes);
            }
            let is_done = |nodes: &mut BTreeSet<NodeName>| {
                tracked.due <= now || !nodes.iter().any(|node| self.usage.is_pending(node))
            };
            if tracked.pending_nodes.take_if(is_done).is_some() {
                tracked.due = now + SYNC_PERIOD;
                due.push(record.key.clone());
            }
            self.tracked.insert(metadata.uid.clone(), tracked);
        }
        due
    }

    /// Scales the target if needed, and returns the status write.
    async fn sync(&mut self, key: &Key) -> Result<Option<Write>, Error> {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        let Some(record) = view.get(key).filter(|record| !record.is_terminating()) else {
            return Ok(None);
        };
        let Some(tracked) = self.tracked.get_mut(&record.metadata().uid) else { return Ok(None) };
        let input = Input { view: &view, record, samples: self.usage.samples(), now_ms };
        let Some(mut evaluation) = Evaluation::run(input, &mut tracked.history) else {
            return Ok(None);
        };
        if let Some(Rescale { target, replicas, .. }) = evaluation.rescale.clone() {
            let refusal = match self.admission.scale(&view, &target, replicas) {
                Err(Refusal::WebhookPending { .. }) => {
                    tracked.due = self.clock.monotonic() + USAGE_POLL;
                    return Ok(None);
                }
                Err(refusal) => Some(refusal.to_string()),
                Ok(write) => match self.leader.write(vec![write]).await?.pop() {
                    Some(outcome) if matches!(was_written(&outcome, key), Ok(false)) => {
                        // The target changed concurrently.
                        tracked.due = self.clock.monotonic() + USAGE_POLL;
                        return Ok(None);
                    }
                    Some(Outcome::Rejected(rejection)) => Some(rejection.to_string()),
                    _ => None,
                },
            };
            evaluation.finish_rescale(refusal, &mut tracked.history);
        }
        for (event_type, reason, message) in std::mem::take(&mut evaluation.events) {
            self.record_event(record, event_type, reason, message);
        }
        Ok(evaluation.into_updated().map(|scaler| Write::status(record, scaler)))
    }

    fn record_event(
        &self,
        autoscaler: &Record,
        event_type: EventType,
        reason: &'static str,
        message: String,
    ) {
        let involved_object = reference(autoscaler);
        self.events.record(NewEvent {
            involved_object,
            source: Self::NAME,
            reason,
            message,
            event_type,
        });
    }
}

impl Controller for Autoscalers {
    const NAME: &'static str = "autoscaler";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        if self.leader.view().apply_version() < ApplyVersion::WITH_LARGE_OBJECTS {
            return Ok(NextRun::Within(SYNC_PERIOD));
        }
        self.usage.expire();
        let mut keys = Vec::new();
        let mut statuses = Vec::new();
        for key in self.take_due() {
            if let Some(status) = self.sync(&key).await? {
                keys.push(key);
                statuses.push(status);
            }
            tokio::task::yield_now().await;
        }
        // A status write that conflicts is replaced by the next one.
        for (outcome, key) in self.leader.write(statuses).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        let now = self.clock.monotonic();
        let delays = self.tracked.values().map(|tracked| match tracked.pending_nodes {
            Some(_) => USAGE_POLL,
            None => tracked.due.saturating_sub(now).max(USAGE_POLL),
        });
        Ok(delays.min().map_or(NextRun::OnChange, NextRun::Within))
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            () = self.usage.receive() => {}
        }
    }
}
