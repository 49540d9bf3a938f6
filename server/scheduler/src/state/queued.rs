//! Decides on a pod that has `spec.queue` when its turn comes: checks its quotas, and then the nodes.

use std::{collections::HashMap, sync::Arc};

use boss_proto::{
    ids::NodeName,
    inodes,
    intent::{Pressure, Reason},
    quantity::Bytes,
    queue,
    v1::Pod,
};
use boss_raft_state::{
    Record, Rejection,
    feasible::{Rejected, ResourceAmounts, check_capacity, is_halted},
    quota::QuotaForecast,
};
use boss_server_objects::nodes::is_ready;

use super::{Plan, PlanContext, SchedulerState};
use crate::{
    NoFit, Placement, Preemption,
    blocked::Blocker,
    cluster::priority_of,
    find_placement, moves,
    order::{Operation, Rank, resume_move_id},
    place,
    preempt::{may_reclaim, preempt_warm},
    queue::QueuedPod,
    unsatisfiable,
};

/// A pod that has waited this long keeps waiting if its nodes disappear: they may be replaced.
const FAIL_FAST_MS: u64 = 60_000;

/// A decision on a queued pod, other than its binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Set its run state to Running.
    Resume,
    /// Wake it on another node.
    Move {
        /// The id of the move, which is the same for all attempts of one request.
        id: String,
        /// The node that has room.
        target: NodeName,
    },
    /// The request can never be granted.
    Reject {
        /// The reason for the pod's status.
        reason: &'static str,
        /// The message for the pod's status.
        message: String,
    },
}

enum Attempt {
    Bind(Placement),
    Decide(Decision),
    Wait(Blocker),
    Preempt(Preemption),
}

/// Returns the memory of a pod that was hibernated to make room, if it exceeds the pod's requests.
/// Its node would not restore it until that much is free.
fn needed_bytes(pod: &Pod) -> u64 {
    let saved = pod.status.as_ref().and_then(|status| status.checkpoint_size.parse().ok());
    let requested = pod.spec.as_ref().map_or(0, |spec| ResourceAmounts::requested(spec).memory);
    let is_evicted = inodes::automatic_cause(pod) == Some(inodes::Cause::Eviction);
    saved.map(|Bytes(bytes)| bytes).filter(|bytes| is_evicted && *bytes > requested).unwrap_or(0)
}

impl SchedulerState {
    pub(super) fn plan_queued(
        &mut self,
        pending: QueuedPod,
        context: &PlanContext<'_>,
        quotas: &mut QuotaForecast,
        plan: &mut Plan,
    ) {
        if let Some((message, signature)) = self.known_verdict(&pending) {
            return self.queue.park(QueuedPod { signature, ..pending }, message);
        }
        let Some(mut pending) = self.plan_group(pending, context, quotas, plan) else { return };
        let pod = pending.record.clone();
        let mut attempt = match quotas.check(&pod) {
            Err(Rejection::QuotaExceeded { resource, .. }) => {
                Attempt::Wait(Blocker::Quota(resource))
            }
            // Its group has waited for the earlier pods.
            Ok(()) if self.admitted.contains_key(&pod.key) => self.try_nodes(&pod, context),
            Ok(()) if !self.blocked.is_quota_reserved(&pod, quotas) => {
                self.with_reservations(&pod, context, |state| state.try_nodes(&pod, context))
            }
            _ => Attempt::Wait(Blocker::Turn),
        };
        if matches!(attempt, Attempt::Wait(_)) {
            attempt = self.rejection(&pod, context).map_or(attempt, Attempt::Decide);
        }
        if !matches!(attempt, Attempt::Wait(_) | Attempt::Decide(Decision::Reject { .. })) {
            quotas.admit(&pod);
        }
        match attempt {
            Attempt::Bind(placement) => {
                self.unblock(&pod);
                self.cluster.assume(pod, &placement);
                plan.bound.push((pending, placement));
            }
            Attempt::Decide(decision) => {
                self.unblock(&pod);
                plan.decided.push((pending, decision));
            }
            Attempt::Wait(blocker) => {
                self.blocked.insert(&pod, blocker, Vec::new());
                if self.cluster.affinity.matching_anti_affinity(&pod).next().is_some() {
                    pending.signature = pending.signature.labelled(&pod);
                }
                self.queue.park(pending, Arc::default());
            }
            Attempt::Preempt(preemption) => {
                self.blocked.insert(&pod, Blocker::Turn, Vec::new());
                let signature = pending.signature.clone().for_single_pod(&pod);
                self.queue.park(QueuedPod { record: pod, signature }, Arc::default());
                self.start_preemption(pending, preemption, plan);
            }
        }
    }

    /// Runs `place` while resources are reserved for earlier pods that do not fit yet.
    pub(super) fn with_reservations<T>(
        &mut self,
        pod: &Record,
        context: &PlanContext<'_>,
        place: impl FnOnce(&mut Self) -> T,
    ) -> T {
        // Reservations bypass the cached rankings, so a pod that fits nowhere does without them.
        let would_overtake = self.blocked.has_earlier(pod, &self.cluster.shares)
            && (pod.bound_to().is_some() || find_placement(&mut self.cluster, pod).is_some());
        if !would_overtake {
            return place(self);
        }
        let keys = self.blocked.reserve(pod, &mut self.cluster, context.now_ms);
        let result = place(self);
        for key in &keys {
            self.cluster.unreserve(key);
        }
        result
    }

    pub(super) fn unblock(&mut self, pod: &Record) {
        self.admitted.remove(&pod.key);
        for node in self.blocked.remove(pod) {
            self.wake_for(&node);
        }
    }

    fn try_nodes(&mut self, pod: &Arc<Record>, context: &PlanContext<'_>) -> Attempt {
        let attempt = match pod.bound_to() {
            Some(node) => {
                let assigned = self.cluster.take_pod(&pod.key);
                let attempt = self.try_resume(pod, node, context);
                assigned.into_iter().for_each(|assigned| self.cluster.insert_pod(assigned));
                attempt
            }
            None => self.try_unbound(pod, context),
        };
        attempt.unwrap_or(Attempt::Wait(Blocker::Nodes))
    }

    fn try_unbound(&mut self, pod: &Arc<Record>, context: &PlanContext<'_>) -> Option<Attempt> {
        match find_placement(&mut self.cluster, pod) {
            // A pod in the bucket is bound once its run state has changed.
            Some(placement) if Operation::of(pod) == Some(Operation::Resume) => {
                self.cluster.reserve(pod.clone(), placement.node, placement.provider);
                Some(Attempt::Decide(Decision::Resume))
            }
            Some(placement) => Some(Attempt::Bind(placement)),
            None if self.cluster.has_lower_priority(priority_of(pod))
                || may_reclaim(&self.cluster, pod) =>
            {
                let no_fit = place(&mut self.cluster, pod).err()?;
                if self.fits_silent_node(&no_fit) {
                    return None;
                }
                self.find_victims(pod, &no_fit, context).map(Attempt::Preempt)
            }
            None => preempt_warm(&mut self.cluster, pod, context.view).map(Attempt::Preempt),
        }
    }

    /// Whether a Ready node lacks only its heartbeats. Its agent may be restarting, which is no
    /// reason to preempt pods elsewhere.
    fn fits_silent_node(&self, no_fit: &NoFit) -> bool {
        no_fit.rejected.iter().any(|(name, reasons)| {
            matches!(reasons[..], [Rejected::NotReady])
                && self.cluster.candidate(name).is_some_and(|own| is_ready(own.node))
        })
    }

    fn try_resume(
        &mut self,
        record: &Arc<Record>,
        node: NodeName,
        context: &PlanContext<'_>,
    ) -> Option<Attempt> {
        let pod = record.pod()?;
        let provider = record.pod_summary()?.provider.to_string();
        let own = self.cluster.candidate(&node)?;
        let used = self.cluster.usage_for(record, &node, own.used);
        let fits = check_capacity(pod.spec.as_ref()?, own.node, &used, &provider);
        let mut reasons = fits.err().unwrap_or_default();
        let memory = &self.cluster.memory;
        if is_halted(pod)
            && (memory.forecast(&node, &own).is_short || !memory.fits(&node, needed_bytes(pod)))
        {
            reasons.push(Rejected::Pressure { pressure: Pressure::Memory });
        }
        if reasons.is_empty() {
            self.cluster.memory.count_start(&node);
            self.cluster.reserve(record.clone(), node, provider);
            return Some(Attempt::Decide(Decision::Resume));
        }
        if let Some(id) = resume_move_id(record)
            && let Some(target) = moves::choose_fallback(&mut self.cluster, record)
        {
            self.cluster.reserve(record.clone(), target.clone(), provider);
            return Some(Attempt::Decide(Decision::Move { id, target }));
        }
        let no_fit = NoFit { rejected: vec![(node, reasons)] };
        self.find_victims(record, &no_fit, context).map(Attempt::Preempt)
    }

    fn rejection(&self, pod: &Arc<Record>, context: &PlanContext<'_>) -> Option<Decision> {
        if self.blocked.is_known_follower(pod) {
            return None;
        }
        self.size_rejection(pod, context).or_else(|| {
            let (pods, blocked) = (std::slice::from_ref(pod), self.blocked.pods());
            let message = unsatisfiable::deadlock(context.view, &self.cluster, pods, blocked)?;
            Some(Decision::Reject { reason: queue::DEADLOCK, message })
        })
    }

    /// Rejects a pod that exceeds a quota or every node by itself.
    pub(super) fn size_rejection(
        &self,
        pod: &Record,
        context: &PlanContext<'_>,
    ) -> Option<Decision> {
        let PlanContext { view, now_ms, .. } = *context;
        let reason = Reason::Unschedulable.as_str();
        if let Err(rejection) = QuotaForecast::with_only(view, &[]).check(pod) {
            return Some(Decision::Reject { reason, message: rejection.to_string() });
        }
        let rank = Rank::of(pod);
        if pod.bound_to().is_none()
            && now_ms.saturating_sub(rank.since_ms) < FAIL_FAST_MS
            && let Some(lacking) =
                unsatisfiable::exceeds_nodes(view, &self.cluster, pod, HashMap::new())
        {
            let message = format!("it would not fit an empty cluster either: {lacking}");
            return Some(Decision::Reject { reason, message });
        }
        None
    }

    /// Retries the queued pods. Quotas and reservations change without an event for the scheduler.
    pub fn retry_queued(&mut self) {
        self.queue.wake_queued();
        self.blocked.reserved_nodes().iter().for_each(|node| self.wake_for(node));
    }

    /// Records that the registry has rejected a [`Decision`], and retries the pod.
    pub fn cancel_decision(&mut self, pending: QueuedPod) {
        self.cluster.unreserve(&pending.record.key);
        self.postponed.insert(pending.record.key.clone(), pending.record);
    }
}
