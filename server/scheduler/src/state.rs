//! The scheduler's state in one term: the cluster model, the pending pods, and the assumed
//! placements. It is updated from events and from the outcomes of its plans. Pure: it proposes
//! nothing and never waits.

mod events;
mod groups;
mod queued;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName, key::Key, kind::Kind, limits::COMMAND_OPERATIONS_MAX, v1::PodSpec,
};
use boss_raft_state::{
    Record, View,
    feasible::{Rejected, feasible, is_halted},
    quota::QuotaForecast,
};
use boss_server_objects::derived_pod;

pub use self::queued::Decision;
use super::{
    Cluster, NoFit, Placement, Preemption,
    architectures::{Architectures, ImageKey},
    blocked::BlockedPods,
    cluster::priority_of,
    find_placement,
    moves::{self, Checkpoint},
    order::{Operation, awaits_binding, awaits_resume},
    place, place_on,
    preempt::{Cause, is_warm, preempt, preempt_warm, reclaim},
    queue::{Queue, QueuedPod, Signature},
};

/// The cluster model and the queue of pending pods.
#[derive(Debug, Default)]
pub struct SchedulerState {
    cluster: Cluster,
    queue: Queue,
    blocked: BlockedPods,
    /// The pods that were admitted with their group, and have no node yet.
    admitted: BTreeMap<Key, Arc<Record>>,
    /// Pods whose binding the registry rejected although they fit. They are retried once this state
    /// has caught up.
    postponed: HashMap<Key, Arc<Record>>,
    /// Pods that were added, removed or changed since the pods with inter-pod constraints were last
    /// woken.
    changed_pods: Vec<Arc<Record>>,
    /// The PodDisruptionBudgets, which preemption tries not to violate.
    budgets: Vec<Arc<Record>>,
    /// The images to look up, each with a pod that waits for it.
    unresolved: BTreeMap<ImageKey, Arc<Record>>,
}

/// The inputs of a plan besides the scheduler's own state.
#[derive(Clone, Copy)]
pub struct PlanContext<'a> {
    /// The registry, including all earlier plans.
    pub view: &'a View,
    /// The current time, in Unix milliseconds.
    pub now_ms: u64,
    /// Whether a pod's status still lacks this reason why it fits nowhere.
    pub needs_status: fn(&Record, &str) -> bool,
    /// Whether a pod can be hibernated now to make room for another.
    pub can_hibernate: fn(&View, &Record) -> bool,
}

/// The scheduling decisions to commit in one log entry.
#[derive(Debug, Default)]
pub struct Plan {
    /// The pods to bind, with their placements.
    pub bound: Vec<(QueuedPod, Placement)>,
    /// Pods that fit nowhere and whose status does not report that yet.
    pub unschedulable: Vec<(QueuedPod, Arc<str>)>,
    /// Queued pods to resume or to reject.
    pub decided: Vec<(QueuedPod, Decision)>,
    /// Pods for which others must be preempted.
    pub preempting: Vec<(QueuedPod, Preemption)>,
}

impl Plan {
    /// Whether the plan has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the plan has no room for another pod.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len() >= COMMAND_OPERATIONS_MAX / 2
    }

    /// Returns the number of operations.
    #[must_use]
    pub fn len(&self) -> usize {
        let victims = self.preempting.iter().map(|(_, preemption)| preemption.victims.len());
        self.bound.len() + self.unschedulable.len() + self.decided.len() + victims.sum::<usize>()
    }
}

/// The reason why a pod cannot be placed now.
struct Unschedulable {
    message: Arc<str>,
    /// The pods to which the reason applies.
    signature: Signature,
    preemption: Option<Box<Preemption>>,
}

impl SchedulerState {
    /// Builds the state from a view of the registry.
    #[must_use]
    pub fn from_view(view: &View) -> Self {
        let mut state = Self { cluster: Cluster::without_pods(view), ..Self::default() };
        view.list(Kind::Pod, None).for_each(|pod| {
            state.set_pod(pod);
        });
        state
    }

    /// Loads the current disruption budgets. A change to them wakes no pod.
    pub fn set_budgets(&mut self, view: &View) {
        self.budgets = view.list(Kind::PodDisruptionBudget, None).cloned().collect();
    }

    /// Records the memory that nodes have measured. Call it once a second.
    pub fn tick_memory(&mut self, reports: &BTreeMap<NodeName, boss_proto::v1::NodeMemory>) {
        for node in self.cluster.memory.tick(reports) {
            self.cluster.rankings.invalidate(&node);
        }
    }

    /// Records the nodes whose heartbeats are missing, which get no queued pods.
    pub fn set_silent_nodes(&mut self, nodes: Arc<BTreeSet<String>>) {
        if nodes != self.cluster.silent_nodes {
            for name in nodes.symmetric_difference(&self.cluster.silent_nodes) {
                self.cluster.rankings.invalidate(&NodeName::new(&**name));
            }
        }
        self.cluster.silent_nodes = nodes;
    }

    /// Records the pods that may not be deleted, for which preemption then finds other victims.
    pub fn set_protected(&mut self, pods: HashSet<Key>) {
        if !self.cluster.protected.is_subset(&pods) {
            self.queue.wake(|_| true);
        }
        self.cluster.protected = pods;
    }

    /// Gives another model of the cluster the protected pods, the measured memory and the image lookups.
    pub fn copy_reports_to(&self, cluster: &mut Cluster) {
        cluster.protected.clone_from(&self.cluster.protected);
        cluster.memory.clone_from(&self.cluster.memory);
        cluster.architectures.images.clone_from(&self.cluster.architectures.images);
    }

    /// Returns the images that pods have begun to wait for since the last call.
    pub fn take_unresolved(&mut self) -> BTreeMap<ImageKey, Arc<Record>> {
        std::mem::take(&mut self.unresolved)
    }

    /// Records the architectures of an image, or forgets them.
    pub fn set_architectures(&mut self, key: ImageKey, found: Option<BTreeSet<String>>) {
        self.queue.wake_for_image(&key.0, &key.1);
        self.cluster.architectures.images.remove(&key);
        self.cluster.architectures.images.extend(found.map(|set| (key, set)));
    }

    /// Whether any node has measured room for `bytes` of memory.
    #[must_use]
    pub fn has_free_memory(&self, bytes: u64) -> bool {
        self.cluster.memory.has_room(bytes)
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.cluster.node_count()
    }

    /// Whether no pod is ready to be scheduled.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.queue.is_idle()
    }

    /// Plans one log entry's worth of pending pods, or a larger group, and assumes their placements.
    pub fn plan(&mut self, context: &PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        let mut quotas = QuotaForecast::new(context.view);
        while !plan.is_full()
            && let Some(pending) = self.queue.pop(&self.cluster.shares)
        {
            self.plan_pod(pending, context, &mut quotas, &mut plan);
        }
        plan
    }

    fn plan_pod(
        &mut self,
        mut pending: QueuedPod,
        context: &PlanContext<'_>,
        quotas: &mut QuotaForecast,
        plan: &mut Plan,
    ) {
        let key = pending.record.key.clone();
        pending.signature.architectures = Architectures::of(&self.cluster, &pending.record);
        if let Architectures::Unresolved(image) = &pending.signature.architectures {
            self.unresolved.insert((key.namespace, image.clone()), pending.record.clone());
            return self.queue.park(pending, Arc::default());
        }
        let reserved = self.cluster.unreserve(&key);
        if Operation::of(&pending.record).is_some() {
            self.plan_queued(pending, context, quotas, plan);
        } else {
            match self.try_place(&pending, context) {
                Ok(placement) => {
                    self.cluster.assume(pending.record.clone(), &placement);
                    plan.bound.push((pending, placement));
                }
                Err(reason) => self.park(pending, reason, context.needs_status, plan),
            }
        }
        // If the pod was placed elsewhere or now waits for another node, its old reservation is
        // free for others.
        if let Some(node) = reserved.filter(|node| self.cluster.node_for(&key) != Some(node)) {
            self.wake_for(&node);
        }
    }

    fn try_place(
        &mut self,
        pending: &QueuedPod,
        context: &PlanContext<'_>,
    ) -> Result<Placement, Unschedulable> {
        let pod = &pending.record;
        if let Some(placement) =
            node_of_reset(pod).and_then(|node| place_on(&mut self.cluster, pod, node))
        {
            return Ok(placement);
        }
        let signature = || pending.signature.clone();
        if let Some((message, signature)) = self.known_verdict(pending) {
            return Err(Unschedulable { message, signature, preemption: None });
        }
        let placement =
            self.with_reservations(pod, context, |state| place(&mut state.cluster, pod));
        placement.map_err(|no_fit| {
            let preemption = self.find_victims(pod, &no_fit, context).map(Box::new);
            let message = no_fit.message();
            let (message, signature) = match &preemption {
                // The next pod of this shape needs its own victims, so the verdict applies to this
                // pod alone.
                Some(preemption) => {
                    (format!("{message}; {preemption}"), signature().for_single_pod(pod))
                }
                // Other pods of this shape need no particular provider.
                None if Checkpoint::of(&self.cluster, pod).is_some() => {
                    (message, signature().for_single_pod(pod))
                }
                None if is_blocked_by_anti_affinity(&no_fit) => {
                    (message, signature().labelled(pod))
                }
                None => (message, signature()),
            };
            Unschedulable { message: message.into(), signature, preemption }
        })
    }

    fn find_victims(
        &mut self,
        pod: &Arc<Record>,
        no_fit: &NoFit,
        context: &PlanContext<'_>,
    ) -> Option<Preemption> {
        if is_warm(pod) {
            return None;
        }
        let can_hibernate = |victim: &Record| (context.can_hibernate)(context.view, victim);
        preempt_warm(&mut self.cluster, pod, context.view)
            .or_else(|| reclaim(&mut self.cluster, pod, no_fit, &self.budgets, can_hibernate))
            .or_else(|| preempt(&mut self.cluster, pod, no_fit, &self.budgets))
    }

    /// Returns the cached reason why pods like this one do not fit, if any.
    fn known_verdict(&self, pending: &QueuedPod) -> Option<(Arc<str>, Signature)> {
        if let Some(message) = self.queue.verdict(&pending.signature) {
            return Some((message, pending.signature.clone()));
        }
        if !self.cluster.affinity.has_anti_affinity() {
            return None;
        }
        let labelled = pending.signature.clone().labelled(&pending.record);
        Some((self.queue.verdict(&labelled)?, labelled))
    }

    fn park(
        &mut self,
        pending: QueuedPod,
        unschedulable: Unschedulable,
        needs_status: impl Fn(&Record, &str) -> bool,
        plan: &mut Plan,
    ) {
        let Unschedulable { message, signature, preemption } = unschedulable;
        self.queue.park(QueuedPod { signature, ..pending.clone() }, message.clone());
        // Clients give up on an unschedulable pod, and warm sandboxes are gone in a moment.
        let is_brief = preemption.as_ref().is_some_and(|found| found.cause == Cause::Warm);
        if !is_brief && needs_status(&pending.record, &message) {
            plan.unschedulable.push((pending.clone(), message));
        }
        if let Some(preemption) = preemption {
            self.start_preemption(pending, *preemption, plan);
        }
    }

    fn start_preemption(&mut self, pending: QueuedPod, preemption: Preemption, plan: &mut Plan) {
        let Preemption { node, provider, victims, .. } = &preemption;
        self.cluster.reserve(pending.record.clone(), node.clone(), provider.clone());
        victims.iter().for_each(|victim| self.cluster.mark_preempted(victim.key.clone()));
        if !victims.is_empty() {
            plan.preempting.push((pending, preemption));
        }
    }

    /// Places a pod that does not exist yet, and assumes the placement. Returns `None` if other
    /// pods are queued ahead of it, if it is gated, waits for its group or fits nowhere, or if its key is already assigned.
    pub fn place_new(&mut self, pod: &Arc<Record>) -> Option<Placement> {
        let comes_first = self.is_idle() && self.postponed.is_empty();
        if !comes_first || pod.bound_to().is_some() || self.cluster.node_of(&pod.key).is_some() {
            return None;
        }
        let would_overtake = self.blocked.has_earlier(pod, &self.cluster.shares)
            || (Operation::of(pod).is_some() && self.blocked.has_namespace(&pod.key.namespace));
        let is_in_group = crate::groups::size_of(pod) > 1;
        if would_overtake || is_in_group || pod.is_pod_matching(|pod| pod.is_gated) {
            return None;
        }
        if self.queue.len().1 > 0 && self.queue.verdict(&Signature::for_pod(pod)).is_some() {
            return None;
        }
        // The event with a new snapshot's architecture may not have been applied yet.
        if self.cluster.architectures.is_mixed()
            && (pod.is_pod_matching(|pod| pod.uses_snapshot)
                || matches!(Architectures::of(&self.cluster, pod), Architectures::Unresolved(_)))
        {
            return None;
        }
        let placement = find_placement(&mut self.cluster, pod)?;
        self.cluster.assume(pod.clone(), &placement);
        Some(placement)
    }

    /// Chooses the target of a pod's move, and reserves the pod's resources there.
    pub fn place_move(&mut self, pod: &Arc<Record>) -> Result<NodeName, String> {
        let node = moves::choose_target(&mut self.cluster, pod)?;
        if !pod.pod().is_some_and(moves::stays_hibernated) {
            self.cluster.reserve(pod.clone(), node.clone(), String::new());
        }
        Ok(node)
    }

    /// Finds another node for a pod that its own cannot restore. Reserves nothing.
    pub fn find_fallback(&mut self, pod: &Record) -> Option<NodeName> {
        moves::choose_fallback(&mut self.cluster, pod)
    }

    /// Records that the pod was bound as planned.
    pub fn confirm(&mut self, pod: Arc<Record>) {
        self.cluster.set_pod(pod);
    }

    /// Withdraws an assumed placement that was not committed; the pod's own events supply its
    /// actual state. Parked pods are woken here, because no event announces the freed resources.
    pub fn withdraw(&mut self, key: &Key) {
        if let Some(node) = self.cluster.remove_pod(key) {
            self.wake_for(&node);
        }
    }

    /// Withdraws a placement that the registry rejected although the pod fits. This state is stale,
    /// so the pod is retried.
    pub fn postpone(&mut self, pending: QueuedPod) {
        self.withdraw(&pending.record.key);
        self.postponed.insert(pending.record.key.clone(), pending.record);
    }

    /// Records that a victim was not deleted, and retries the pod that was waiting for its
    /// resources.
    pub fn cancel_preemption(&mut self, victim: &Key, pending: QueuedPod) {
        self.cluster.unmark_preempted(victim);
        self.queue.remove(&pending.record.key);
        self.postponed.insert(pending.record.key.clone(), pending.record);
    }

    /// Whether any pod must be retried without an event.
    #[must_use]
    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Removes a pod that has changed, so that its event queues it again. If it stayed parked, it
    /// would keep an outdated reason.
    pub fn unpark(&mut self, key: &Key) {
        self.queue.remove(key);
    }

    /// Replaces an unconfirmed assumption with the pod's `current` record. Its events may have been
    /// ignored while the assumption was in place.
    pub fn resync_pod(&mut self, key: &Key, current: Option<&Arc<Record>>) {
        self.queue.remove(key);
        let freed = match (self.cluster.remove_pod(key), current) {
            (freed, None) => freed,
            (freed, Some(pod)) => self.set_pod(pod).or(freed),
        };
        if let Some(node) = freed {
            self.wake_for(&node);
        }
    }

    /// Wakes the pods that now fit on this node, and those that may fit after preempting
    /// lower-priority pods.
    fn wake_for(&mut self, node: &NodeName) {
        let cluster = &self.cluster;
        if let Some(candidate) = cluster.candidate(node) {
            let fits = |spec: &PodSpec| feasible(spec, candidate.node, candidate.used).is_ok();
            self.queue.wake(|pod| {
                let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
                spec.is_some_and(fits) || cluster.has_lower_priority(priority_of(pod))
            });
        }
    }

    fn set_pod(&mut self, record: &Arc<Record>) -> Option<NodeName> {
        let key = &record.key;
        self.postponed.remove(key);
        let mut freed = None;
        if awaits_resume(record) {
            freed = self.cluster.set_pod(record.clone());
            self.queue.push(record.clone());
        } else if !awaits_binding(record) {
            self.queue.remove(key);
            let reserved = self.cluster.unreserve(key);
            freed = self.cluster.set_pod(record.clone()).or(reserved);
        } else if self.cluster.node_of(key).is_none() {
            self.queue.push(record.clone());
        } else {
            // The pod is assumed, so this event predates its binding, whose event will follow.
            return None;
        }
        if let Some(node) = node_of_reset(record).or_else(|| moves::reserved_target(record)) {
            self.cluster.reserve(record.clone(), node, String::new());
        }
        freed
    }

    /// Treats a bound pod as unbound. Used only by the injected `DoubleBind` bug.
    pub fn forget_binding(&mut self, pod: &Arc<Record>) {
        self.cluster.remove_pod(&pod.key);
        self.queue.push(pod.clone());
    }
}

/// Whether another pod's anti-affinity keeps the pod off some node.
fn is_blocked_by_anti_affinity(no_fit: &NoFit) -> bool {
    let reasons = no_fit.rejected.iter().flat_map(|(_, reasons)| reasons);
    reasons.into_iter().any(|reason| matches!(reason, Rejected::ExistingPodAntiAffinity { .. }))
}

/// Returns the node whose resources a reset or a restore holds: from when the old pod has stopped until its
/// successor has been tried there. That node also has the sandbox's command records.
fn node_of_reset(record: &Record) -> Option<NodeName> {
    let summary = record.pod_summary().filter(|pod| pod.is_in_reset && !pod.is_terminating)?;
    record.inspect_pod(|pod| match &summary.node {
        Some(node) => is_halted(pod).then(|| node.clone()),
        None => {
            // Unlike the annotation, the sandbox id can only come from the leader.
            pod.status
                .as_ref()
                .filter(|status| !status.sandbox_uid.is_empty() && status.reason.is_empty())?;
            let node = pod.metadata.as_ref()?.annotations.get(derived_pod::PREVIOUS_NODE)?;
            Some(NodeName::new(node.as_str()))
        }
    })
}

#[cfg(test)]
mod tests;
