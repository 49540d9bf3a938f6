//! Selects the workloads of one round and limits how much of each plan is written now. Performs no
//! writes.

use std::sync::Arc;

use boss_proto::kind::Kind;
use boss_raft_state::{Record, View};
use boss_server_objects::scan::scan;

use super::{
    super::{
        ownership::has_at_most,
        pacing::PODS_PER_PLAN_MAX,
        plan::{Action, Plan, PlanInput},
    },
    Reconciler, THROTTLE_MAX, Workload,
};

/// The maximum number of workloads in one round. Their writes share log entries.
const OBJECTS_PER_ROUND: usize = 64;
/// A round takes no further workload once it has this many writes, because each holds a decoded
/// object until the round ends.
const WRITES_PER_ROUND: usize = 512;
/// Up to this many pods, a plan costs less than the thread handoff of a [`scan`].
const SMALL_WORKLOAD_PODS: usize = 128;

impl<W: Workload> Reconciler<W> {
    /// Plans `first`, and further queued workloads while the round has room.
    pub(super) fn plan_round<'v>(
        &mut self,
        view: &'v View,
        first: &'v Arc<Record>,
        now_ms: u64,
    ) -> Vec<(&'v Arc<Record>, Plan)> {
        let mut plans: Vec<(&'v Arc<Record>, Plan)> = Vec::new();
        let mut steps = 0;
        let mut next = Some(first);
        while let Some(record) = next {
            let plan = if plans.iter().any(|(planned, _)| Arc::ptr_eq(planned, record)) {
                // The workload was in both queues. A second plan from the same view would create
                // its pods twice.
                Plan { requeue_at_ms: Some(now_ms), ..Plan::default() }
            } else {
                self.plan_one(view, record, now_ms)
            };
            steps += plan.steps.len();
            plans.push((record, plan));
            let has_room = plans.len() < OBJECTS_PER_ROUND && steps < WRITES_PER_ROUND;
            next = if has_room { self.next_workload(view, now_ms) } else { None };
        }
        plans
    }

    /// Returns the first deferred workload if the nodes have caught up, and otherwise the first
    /// queued workload that is not being paced.
    pub(super) fn next_workload<'v>(
        &mut self,
        view: &'v View,
        now_ms: u64,
    ) -> Option<&'v Arc<Record>> {
        while self.deferred.len() > 0 && self.backpressure.allows_any() {
            let key = self.deferred.take(now_ms, 1).pop()?;
            if let Some(record) = view.get(&key) {
                return Some(record);
            }
        }
        loop {
            let key = self.worklist.take(now_ms, 1).pop()?;
            let Some(record) = view.get(&key) else {
                self.rejections.remove(&key);
                self.pacing.forget(&key);
                continue;
            };
            match self.pacing.paused_until(&key, generation(record), now_ms) {
                Some(until_ms) => self.worklist.add_later(key, until_ms),
                None => return Some(record),
            }
        }
    }

    fn plan_one(&mut self, view: &View, record: &Arc<Record>, now_ms: u64) -> Plan {
        let key = &record.key;
        let rejection = self.rejections.get(key);
        let started = self.clock.monotonic();
        let work = || W::plan(PlanInput { view, record, now_ms, rejected: rejection });
        let is_small = has_at_most(view, record, SMALL_WORKLOAD_PODS);
        let mut plan = if is_small { work() } else { scan(view, work) };
        let elapsed = self.clock.monotonic().saturating_sub(started);
        self.throttle = (self.throttle + elapsed * W::THROTTLE_FACTOR_WHILE_BUSY).min(THROTTLE_MAX);
        plan.requeue_at(rejection.map(|rejection| rejection.retry_at_ms));
        if let Some(rejection) = rejection.filter(|rejection| rejection.retry_at_ms > now_ms) {
            // During the backoff, drop the writes that would only be rejected again.
            plan.steps.retain(|step| match &step.action {
                Action::Delete(record) | Action::DeleteUnchanged(record) => {
                    !self.admission.reviews_deletions(view, record.kind())
                }
                Action::Status(_) | Action::Transaction(..) => !rejection.is_status,
                Action::Create(_) | Action::Claim(_) | Action::Update(..) => false,
            });
        }
        let is_resolved = rejection.is_some_and(|rejection| rejection.retry_at_ms <= now_ms)
            && !plan
                .steps
                .iter()
                .any(|step| matches!(step.action, Action::Create(_) | Action::Claim(_)));
        if is_resolved {
            // The rejected write is no longer needed. Its backoff has elapsed, so the next plan
            // follows immediately.
            self.forget_rejection(record);
        }
        let pods = plan.steps.iter().filter(|step| step.starts_or_stops_pod()).count();
        let is_deferred = pods > 0 && !self.backpressure.allows(pods);
        let limit = if is_deferred { 0 } else { PODS_PER_PLAN_MAX };
        let mut pod_steps = 0;
        plan.steps.retain(|step| {
            pod_steps += usize::from(step.starts_or_stops_pod());
            pod_steps <= limit || !step.starts_or_stops_pod()
        });
        if is_deferred {
            self.deferred.add(key.clone(), now_ms);
            self.pacing.pause_for_backpressure(key, generation(record), now_ms);
        } else {
            self.pacing.record_plan(key, generation(record), &plan, now_ms);
        }
        plan
    }
}

/// Returns the generation used for pacing. Pods are never paced, so they are not decoded for it.
fn generation(record: &Record) -> u64 {
    if record.kind() == Kind::Pod { 0 } else { record.metadata().generation.into() }
}
