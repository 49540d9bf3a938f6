//! Updates the scheduler's state from the registry's events, and wakes the pods that they affect.

use std::sync::Arc;

use boss_proto::{ids::NodeName, kind::Kind, references, v1::NodeStatus};
use boss_raft_state::{
    Event, EventKind, Record,
    feasible::{HOSTNAME_LABEL, is_halted},
};
use boss_server_objects::nodes::is_ready;

use super::SchedulerState;
use crate::{
    groups,
    order::{Operation, Rank, awaits_binding, awaits_resume, is_hibernation_requested},
    pressures,
};

/// If more pods than this change at once, every pod with inter-pod constraints is retried without
/// checking whether it is affected.
const CHANGED_PODS_MAX: usize = 64;

impl SchedulerState {
    /// Applies events about nodes, pods, claims, snapshots and namespaces, and requeues the postponed
    /// pods.
    pub fn apply_events(&mut self, events: &[Arc<Event>]) {
        let (mut has_released, mut has_new_member) = (false, false);
        for event in events {
            match event.record.key.kind {
                Kind::Node => self.apply_node_event(event),
                Kind::PersistentVolumeClaim => self.apply_claim_event(event),
                Kind::PodSnapshot => {
                    let current = (event.kind != EventKind::Deleted).then_some(&*event.record);
                    self.cluster.set_snapshot(&event.record.key, current);
                }
                Kind::Namespace => self.apply_namespace_event(event),
                _ => {
                    has_new_member |= groups::name_of(&event.record).is_some();
                    has_released |= self.apply_pod_event(event);
                }
            }
        }
        if has_released || has_new_member {
            self.queue.wake_queued();
        }
        self.wake_related();
        for record in std::mem::take(&mut self.postponed).into_values() {
            self.queue.push(record);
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
}

/// Whether a pod that was to hibernate has done so, or runs again.
fn has_hibernation_ended(event: &Event) -> bool {
    event.previous.as_deref().is_some_and(is_hibernation_requested)
        && (!is_hibernation_requested(&event.record)
            || event.record.inspect_pod(|pod| Some(is_halted(pod))) == Some(true))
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

/// Whether a node change can affect where pods fit, or the reasons why they do not. Agents also
/// update other fields.
pub(super) fn affects_placement(before: &Record, current: &Record) -> bool {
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
        || is_ready(old) != is_ready(new)
        || !pressures(old.status.as_ref()).eq(pressures(new.status.as_ref()))
        || before.is_terminating() != current.is_terminating()
        || relevant_fields(&old.status) != relevant_fields(&new.status)
}
