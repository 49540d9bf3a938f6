//! The scheduler's state in one term: the cluster model, the pending pods, and the assumed
//! placements. It is updated from events and from the outcomes of its plans. Pure: it proposes
//! nothing and never waits.

mod queued;

use std::{collections::HashMap, sync::Arc};

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    limits::COMMAND_OPERATIONS_MAX,
    references, snapshots,
    v1::{Condition, NodeStatus, PodSpec},
};
use boss_raft::state::{
    Event, EventKind, Record, View,
    feasible::{HOSTNAME_LABEL, Rejected, feasible, is_halted},
    quota::QuotaForecast,
};

pub use self::queued::Decision;
use super::{
    Cluster, NoFit, Placement, Preemption,
    blocked::BlockedPods,
    cluster::priority_of,
    find_placement,
    moves::{self, Checkpoint},
    order::{Operation, Rank, awaits_binding, awaits_resume, is_hibernation_requested},
    place, place_on,
    preempt::{preempt, reclaim},
    pressures,
    queue::{Queue, QueuedPod, Signature},
};

/// If more pods than this change at once, every pod with inter-pod constraints is retried without
/// checking whether it is affected.
const CHANGED_PODS_MAX: usize = 64;

/// The cluster model and the queue of pending pods.
#[derive(Debug, Default)]
pub struct SchedulerState {
    cluster: Cluster,
    queue: Queue,
    blocked: BlockedPods,
    /// Pods whose binding the registry rejected although they fit. They are retried once this state
    /// has caught up.
    postponed: HashMap<Key, Arc<Record>>,
    /// Pods that were added, removed or changed since the pods with inter-pod constraints were last
    /// woken.
    changed_pods: Vec<Arc<Record>>,
    /// The PodDisruptionBudgets, which preemption tries not to violate.
    budgets: Vec<Arc<Record>>,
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
    preemption: Option<Preemption>,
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

    /// Applies events about nodes, pods, claims, snapshots and namespaces, and requeues the postponed
    /// pods.
    pub fn apply_events(&mut self, events: &[Arc<Event>]) {
        let mut has_released = false;
        for event in events {
            match event.record.key.kind {
                Kind::Node => self.apply_node_event(event),
                Kind::PersistentVolumeClaim => self.apply_claim_event(event),
                Kind::PodSnapshot => {
                    let current = (event.kind != EventKind::Deleted).then_some(&*event.record);
                    self.cluster.set_snapshot(&event.record.key, current);
                }
                Kind::Namespace => self.apply_namespace_event(event),
                _ => has_released |= self.apply_pod_event(event),
            }
        }
        if has_released {
            self.queue.wake_queued();
        }
        self.wake_related();
        for record in std::mem::take(&mut self.postponed).into_values() {
            self.queue.push(record);
        }
    }

    /// Records the memory that nodes have measured. Call it once a second.
    pub fn tick_memory(
        &mut self,
        reports: &std::collections::BTreeMap<NodeName, boss_proto::v1::NodeMemory>,
    ) {
        for node in self.cluster.memory.tick(reports) {
            self.cluster.rankings.invalidate(&node);
        }
    }

    /// Gives another model of the cluster the measured memory of this one.
    pub(crate) fn copy_memory_to(&self, cluster: &mut Cluster) {
        cluster.memory.clone_from(&self.cluster.memory);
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

    /// Plans at most one log entry's worth of pending pods, and assumes their placements.
    pub fn plan(&mut self, context: &PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        let mut quotas = QuotaForecast::new(context.view);
        while !plan.is_full()
            && let Some(pending) = self.queue.pop(&self.cluster.shares)
        {
            let key = pending.record.key.clone();
            let reserved = self.cluster.unreserve(&key);
            if Operation::of(&pending.record).is_some() {
                self.plan_queued(pending, context, &mut quotas, &mut plan);
            } else {
                match self.try_place(&pending, context) {
                    Ok(placement) => {
                        self.cluster.assume(pending.record.clone(), &placement);
                        plan.bound.push((pending, placement));
                    }
                    Err(reason) => self.park(pending, reason, context.needs_status, &mut plan),
                }
            }
            // If the pod was placed elsewhere or now waits for another node, its old reservation is
            // free for others.
            if let Some(node) = reserved.filter(|node| self.cluster.node_for(&key) != Some(node)) {
                self.wake_for(&node);
            }
        }
        plan
    }

    fn try_place(
        &mut self,
        pending: &QueuedPod,
        context: &PlanContext<'_>,
    ) -> Result<Placement, Unschedulable> {
        let pod = &pending.record;
        if let Some(placement) =
            node_of_restore(pod).and_then(|node| place_on(&mut self.cluster, pod, node))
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
            let preemption = self.find_victims(pod, &no_fit, context);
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
        let can_hibernate = |victim: &Record| (context.can_hibernate)(context.view, victim);
        reclaim(&mut self.cluster, pod, no_fit, &self.budgets, can_hibernate)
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
        if needs_status(&pending.record, &message) {
            plan.unschedulable.push((pending.clone(), message));
        }
        if let Some(preemption) = preemption {
            self.start_preemption(pending, preemption, plan);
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
    /// pods are queued ahead of it, if it is gated or fits nowhere, or if its key is already assigned.
    pub fn place_new(&mut self, pod: &Arc<Record>) -> Option<Placement> {
        let comes_first = self.is_idle() && self.postponed.is_empty();
        if !comes_first || pod.bound_to().is_some() || self.cluster.node_of(&pod.key).is_some() {
            return None;
        }
        let would_overtake = self.blocked.has_earlier(pod, &self.cluster.shares)
            || (Operation::of(pod).is_some() && self.blocked.has_namespace(&pod.key.namespace));
        if would_overtake || pod.is_pod_matching(|pod| pod.is_gated) {
            return None;
        }
        if self.queue.len().1 > 0 && self.queue.verdict(&Signature::for_pod(pod)).is_some() {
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

    fn apply_node_event(&mut self, event: &Event) {
        let name = NodeName::new(&*event.record.key.name);
        if event.kind == EventKind::Deleted {
            self.cluster.remove_node(&name);
            // No pod fits better now, but the parked pods' messages count one node too many.
            self.queue.wake(|_| true);
            return;
        }
        let is_relevant = event
            .previous
            .as_ref()
            .is_none_or(|previous| affects_placement(previous, &event.record));
        self.cluster.set_node(event.record.clone());
        if is_relevant {
            // Wake pods even if they still do not fit, because their reasons have changed. Skip
            // those pinned to another node: a DaemonSet may have a pending pod for each node.
            let hostname = event.record.metadata().labels.get(HOSTNAME_LABEL);
            self.queue.wake(|pod| {
                let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
                let selected_hostname =
                    spec.and_then(|spec| spec.node_selector.get(HOSTNAME_LABEL));
                selected_hostname.is_none() || hostname.is_none() || selected_hostname == hostname
            });
        }
    }

    fn apply_claim_event(&mut self, event: &Event) {
        let key = &event.record.key;
        let exists = event.kind != EventKind::Deleted;
        self.cluster.set_claim(key, exists.then(|| event.record.clone()));
        // The deleted volume has freed storage on its node.
        if !exists && let Some(node) = event.record.assigned_node() {
            self.wake_for(&node);
        }
        self.queue.wake(|pod| {
            let spec = pod.pod().and_then(|pod| pod.spec.as_ref());
            let is_same_namespace = pod.key.namespace == key.namespace;
            is_same_namespace
                && spec.is_some_and(|spec| references::claims(spec).contains(&*key.name))
        });
    }

    /// Handles a namespace event, because affinity terms can select namespaces by label.
    fn apply_namespace_event(&mut self, event: &Event) {
        let current = (event.kind != EventKind::Deleted).then(|| event.record.clone());
        self.cluster.shares.set_namespace(&event.record.key.name, current.as_deref());
        self.cluster.affinity.set_namespace(&event.record.key.name, current);
        self.queue.wake_related(|_| true);
    }

    /// Returns whether the pod may have released resources of a node or of a quota.
    fn apply_pod_event(&mut self, event: &Event) -> bool {
        let key = &event.record.key;
        let before = event.previous.as_ref().unwrap_or(&event.record);
        let has_left_queue = Operation::of(before).is_some()
            && (event.kind == EventKind::Deleted
                || !(awaits_binding(&event.record) || awaits_resume(&event.record))
                || Rank::of(before) != Rank::of(&event.record));
        if has_left_queue {
            self.unblock(before);
        }
        // Pods that are not parked will see this change when they are evaluated.
        if self.queue.len().1 > 0 && affects_other_pods(event) {
            self.changed_pods.extend(event.previous.clone());
            self.changed_pods.push(event.record.clone());
        }
        let freed = if event.kind == EventKind::Deleted {
            self.postponed.remove(key);
            self.queue.remove(key);
            self.cluster.unmark_preempted(key);
            let reserved = self.cluster.unreserve(key);
            self.cluster.remove_pod(key).or(reserved)
        } else {
            self.set_pod(&event.record)
        };
        let has_released = freed.is_some() || event.kind == EventKind::Deleted;
        if let Some(node) = freed {
            self.wake_for(&node);
        }
        if has_hibernation_ended(event)
            && self.cluster.unmark_preempted(key)
            && let Some(node) = event.record.bound_to()
        {
            self.wake_for(&node);
        }
        has_released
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

    /// Wakes the pods whose inter-pod constraints the changed pods affect.
    fn wake_related(&mut self) {
        let changed_pods = std::mem::take(&mut self.changed_pods);
        if changed_pods.is_empty() {
            return;
        }
        let affinity = &self.cluster.affinity;
        self.queue.wake_related(|pod| {
            changed_pods.len() > CHANGED_PODS_MAX
                || changed_pods.iter().any(|other| affinity.affects(pod, other))
        });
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
        if let Some(node) = node_of_restore(record).or_else(|| moves::reserved_target(record)) {
            self.cluster.reserve(record.clone(), node, String::new());
        }
        freed
    }

    /// Treats a bound pod as unbound. Used only by the injected `DoubleBind` bug.
    pub(crate) fn forget_binding(&mut self, pod: &Arc<Record>) {
        self.cluster.remove_pod(&pod.key);
        self.queue.push(pod.clone());
    }
}

/// Whether a pod that was to hibernate has done so, or runs again.
fn has_hibernation_ended(event: &Event) -> bool {
    event.previous.as_deref().is_some_and(is_hibernation_requested)
        && (!is_hibernation_requested(&event.record)
            || event.record.inspect_pod(|pod| Some(is_halted(pod))) == Some(true))
}

/// Whether another pod's anti-affinity keeps the pod off some node.
fn is_blocked_by_anti_affinity(no_fit: &NoFit) -> bool {
    let reasons = no_fit.rejected.iter().flat_map(|(_, reasons)| reasons);
    reasons.into_iter().any(|reason| matches!(reason, Rejected::ExistingPodAntiAffinity { .. }))
}

/// Whether the event may let pods with inter-pod constraints fit: a pod was bound, left its node,
/// or changed its labels.
fn affects_other_pods(event: &Event) -> bool {
    let assignment = |pod: &Record| {
        let is_active = pod.is_pod_matching(|pod| !pod.phase.is_terminal());
        (pod.bound_to().filter(|_| is_active), pod.is_terminating())
    };
    let current = &event.record;
    match &event.previous {
        Some(previous) if event.kind != EventKind::Deleted => {
            assignment(previous) != assignment(current)
                || previous.metadata().labels != current.metadata().labels
        }
        _ => current.bound_to().is_some(),
    }
}

/// Returns the node whose resources a restore holds: from when the old pod has stopped until its
/// successor has been tried there. That node also has the sandbox's command records.
fn node_of_restore(record: &Record) -> Option<NodeName> {
    let summary = record.pod_summary().filter(|pod| pod.uses_snapshot && !pod.is_terminating)?;
    record.inspect_pod(|pod| match &summary.node {
        Some(node) => (snapshots::is_restoring(pod) && is_halted(pod)).then(|| node.clone()),
        None => {
            // Unlike the annotation, the sandbox id can only come from the leader.
            pod.status
                .as_ref()
                .filter(|status| !status.sandbox_uid.is_empty() && status.reason.is_empty())?;
            let node = pod.metadata.as_ref()?.annotations.get(crate::derived_pod::PREVIOUS_NODE)?;
            Some(NodeName::new(node.as_str()))
        }
    })
}

/// Whether a node change can affect where pods fit, or the reasons why they do not. Agents also
/// update other fields.
fn affects_placement(before: &Record, current: &Record) -> bool {
    let (Some(old), Some(new)) = (before.node(), current.node()) else { return true };
    let relevant_fields = |status: &Option<NodeStatus>| {
        status.as_ref().map(|status| {
            (
                status.capacity.clone(),
                status.allocatable.clone(),
                status.runtime_capabilities.clone(),
                status.pod_cidrs.clone(),
            )
        })
    };
    old.spec != new.spec
        || before.metadata().labels != current.metadata().labels
        || is_ready(old.status.as_ref()) != is_ready(new.status.as_ref())
        || !pressures(old.status.as_ref()).eq(pressures(new.status.as_ref()))
        || before.is_terminating() != current.is_terminating()
        || relevant_fields(&old.status) != relevant_fields(&new.status)
}

/// Whether a node with this status is Ready.
pub(crate) fn is_ready(status: Option<&NodeStatus>) -> bool {
    let is_true = |condition: &Condition| condition.r#type == "Ready" && condition.status == "True";
    status.is_some_and(|status| status.conditions.iter().any(is_true))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{labelled, node, pod, spec};
    use super::*;

    fn state_with(nodes: &[&str]) -> SchedulerState {
        let mut state = SchedulerState::default();
        nodes.iter().for_each(|text| state.cluster.set_node(node(text)));
        state
    }

    fn next_plan(state: &mut SchedulerState) -> Plan {
        let view = &View::default();
        state.plan(&PlanContext {
            view,
            now_ms: 0,
            needs_status: |_, _| true,
            can_hibernate: |_, _| true,
        })
    }

    fn planned_names(state: &mut SchedulerState) -> Vec<String> {
        let plan = next_plan(state);
        plan.bound.iter().map(|(waiting, _)| waiting.record.key.name.clone()).collect()
    }

    #[test]
    fn only_node_changes_that_affect_placement_wake_parked_pods() {
        for (before, now, is_relevant) in [
            ("n1", "n1", false),
            ("n1", "n1 cpu=8", true),
            ("n1", "n1 cordoned", true),
            ("n1", "n1 label=zone:a", true),
            ("n1 unready", "n1", true),
            ("n1 short=DiskPressure", "n1", true),
            ("n1", "n1 latency=5", true),
        ] {
            assert_eq!(
                affects_placement(&node(before), &node(now)),
                is_relevant,
                "{before} to {now}"
            );
        }
    }

    fn pod_with_priority(name: &str, text: &str, priority: i32, node_name: &str) -> Arc<Record> {
        let spec = PodSpec { priority: Some(priority), ..spec(text) };
        pod(name, spec, node_name, if node_name.is_empty() { "" } else { "Running" })
    }

    fn victim_names(plan: &Plan) -> Vec<String> {
        let victims = plan.preempting.iter().flat_map(|(_, preemption)| &preemption.victims);
        victims.map(|victim| victim.key.name.clone()).collect()
    }

    fn event(record: &Arc<Record>, kind: EventKind) -> Arc<Event> {
        let revision = record.revision;
        Arc::new(Event {
            revision,
            ordinal: 0,
            kind,
            record: record.clone(),
            previous: None,
            time_ms: 0,
        })
    }

    #[test]
    fn a_higher_priority_pod_is_bound_after_its_victims_are_deleted() {
        let mut state = state_with(&["n1 cpu=2"]);
        let victim = pod_with_priority("low", "cpu=2", 0, "n1");
        state.set_pod(&victim);
        state.set_pod(&pod_with_priority("high", "cpu=2", 10, ""));
        let plan = next_plan(&mut state);
        assert_eq!((plan.bound.len(), victim_names(&plan)), (0, vec!["low".to_owned()]));
        assert!(plan.unschedulable[0].1.ends_with("preempting pods of lower priority on node n1"));
        // A second pod finds no further victims, and no pod gets the resources reserved for the
        // first.
        state.set_pod(&pod_with_priority("next", "cpu=1", 5, ""));
        assert_eq!(victim_names(&next_plan(&mut state)), [""; 0]);
        state.apply_events(&[event(&victim, EventKind::Deleted)]);
        assert!(state.place_new(&pod_with_priority("new", "cpu=1", 0, "")).is_none());
        assert_eq!(planned_names(&mut state), ["high"]);
    }

    #[test]
    fn each_of_several_identical_pods_gets_its_own_victims() {
        let mut state = state_with(&["n1 cpu=2", "n2 cpu=2"]);
        for (name, node) in [("a", "n1"), ("b", "n2"), ("c", "n2")] {
            let cpu = if node == "n1" { "cpu=2" } else { "cpu=1" };
            state.set_pod(&pod_with_priority(name, cpu, 0, node));
        }
        for name in ["x", "y", "z"] {
            state.set_pod(&pod_with_priority(name, "cpu=2", 10, ""));
        }
        let plan = next_plan(&mut state);
        assert_eq!(victim_names(&plan), ["a", "b", "c"]);
        assert_eq!(plan.preempting.len(), 2, "no victims are left for the third pod");
    }

    #[test]
    fn a_victim_whose_deletion_failed_is_preempted_again() {
        let mut state = state_with(&["n1 cpu=2"]);
        state.set_pod(&pod_with_priority("low", "cpu=2", 0, "n1"));
        state.set_pod(&pod_with_priority("high", "cpu=2", 10, ""));
        let mut plan = next_plan(&mut state);
        let (waiting, preemption) = plan.preempting.remove(0);
        state.cancel_preemption(&preemption.victims[0].key, waiting);
        assert!(state.has_postponed());
        state.apply_events(&[]);
        assert_eq!(victim_names(&next_plan(&mut state)), ["low"]);
    }

    #[test]
    fn a_pod_with_affinity_is_retried_when_a_matching_pod_is_bound() {
        let mut state = state_with(&["n1", "n2"]);
        state.set_pod(&pod("web", spec("near=app:db"), "", ""));
        assert!(planned_names(&mut state).is_empty());
        let bound = |name: &str, label: &str| {
            labelled(&pod(name, spec(""), "n2", "Running"), &[("app", label)])
        };
        let added = |record: &Arc<Record>| event(record, EventKind::Added);
        state.apply_events(&[added(&bound("other", "cache"))]);
        assert!(planned_names(&mut state).is_empty());
        state.apply_events(&[added(&bound("db", "db"))]);
        assert_eq!(planned_names(&mut state), ["web"]);
        assert_eq!(state.cluster.node_of(&pod("web", spec(""), "", "").key), Some(&"n2".into()));
    }

    #[test]
    fn a_verdict_does_not_apply_to_a_pod_that_requests_less() {
        let with_port = |port| {
            let port = boss_proto::v1::ContainerPort { host_port: port, ..Default::default() };
            let container = boss_proto::v1::Container { ports: vec![port], ..Default::default() };
            PodSpec { containers: vec![container], ..spec("cpu=1") }
        };
        let mut state = state_with(&["n1 cpu=4"]);
        state.set_pod(&pod("first", with_port(80), "n1", "Running"));
        state.set_pod(&pod("second", with_port(80), "", ""));
        state.set_pod(&pod("third", with_port(0), "", ""));
        assert_eq!(planned_names(&mut state), ["third"]);
    }

    #[test]
    fn a_new_pod_is_placed_only_if_no_pod_is_queued() {
        let mut state = state_with(&["n1 cpu=4"]);
        assert!(state.place_new(&pod("a", spec("cpu=1"), "", "")).is_some());
        state.set_pod(&pod("b", spec("cpu=1"), "", ""));
        assert!(
            state.place_new(&pod("c", spec("cpu=1"), "", "")).is_none(),
            "pod b is queued first"
        );
        assert_eq!(planned_names(&mut state), ["b"]);
        assert!(state.place_new(&pod("c", spec("cpu=1"), "", "")).is_some());
        assert!(
            state.place_new(&pod("d", spec("cpu=2"), "", "")).is_none(),
            "three of four CPUs are in use"
        );
    }

    #[test]
    fn a_failed_creation_releases_its_assumed_resources() {
        let mut state = state_with(&["n1 cpu=1"]);
        let first = pod("a", spec("cpu=1"), "", "");
        let second = pod("b", spec("cpu=1"), "", "");
        assert!(state.place_new(&first).is_some());
        assert!(state.place_new(&first).is_none(), "a pod with the same name is in flight");
        state.set_pod(&second);
        assert!(planned_names(&mut state).is_empty());
        state.resync_pod(&first.key, None);
        assert_eq!(planned_names(&mut state), ["b"]);
    }

    #[test]
    fn a_parked_pod_is_retried_when_an_assumption_is_withdrawn() {
        let mut state = state_with(&["n1 cpu=1"]);
        let first = pod("a", spec("cpu=1"), "", "");
        let second = pod("b", spec("cpu=1"), "", "");
        state.set_pod(&first);
        state.set_pod(&second);
        assert_eq!(planned_names(&mut state), ["a"]);
        // The pod was deleted before its binding was applied.
        state.withdraw(&first.key);
        assert_eq!(planned_names(&mut state), ["b"]);
    }

    #[test]
    fn a_pod_that_was_created_but_not_bound_waits_like_any_other() {
        let mut state = state_with(&["n1 cpu=1"]);
        let created = pod("a", spec("cpu=1"), "", "");
        assert!(state.place_new(&created).is_some());
        // The pod's event arrives while its binding is assumed.
        state.set_pod(&created);
        assert!(planned_names(&mut state).is_empty());
        state.resync_pod(&created.key, Some(&created));
        assert_eq!(planned_names(&mut state), ["a"]);
    }
}
