//! Admits the queued pods of a group together. None of them holds a place while the others wait, so
//! two groups cannot block each other.

use std::{collections::HashMap, sync::Arc};

use boss_proto::{ids::NodeName, queue};
use boss_raft_state::{Record, Rejection, feasible::NodeUsage, quota::QuotaForecast};

use super::{Decision, Plan, PlanContext, SchedulerState};
use crate::{
    blocked::Blocker,
    cluster::priority_of,
    groups::{self, Group, Packing},
    preempt::{is_warm, reclaimable},
    queue::{QueuedPod, Signature},
    unsatisfiable,
};

impl SchedulerState {
    /// Decides on the pod's whole group. Returns the pod if it has to be planned by itself.
    pub(super) fn plan_group(
        &mut self,
        pending: QueuedPod,
        context: &PlanContext<'_>,
        quotas: &mut QuotaForecast,
        plan: &mut Plan,
    ) -> Option<QueuedPod> {
        let pod = &pending.record;
        if groups::name_of(pod).is_none() || self.admitted.contains_key(&pod.key) {
            return Some(pending);
        }
        // Finding the members takes a scan of the namespace, which each exit would repeat.
        if self.blocked.is_known_follower(pod) && self.blocked.is_quota_reserved(pod, quotas) {
            self.queue.park(pending, Arc::default());
            return None;
        }
        let Group { waiting, has_started, is_complete } =
            Group::of(context.view, &self.cluster, pod);
        // The view may be ahead of this state. The event of a new member wakes the others.
        let is_known =
            |member: &Arc<Record>| member.key == pod.key || self.queue.contains(&member.key);
        if !is_complete || !waiting.iter().all(is_known) {
            self.unblock(pod);
            self.queue.park(pending, Arc::default());
            return None;
        }
        if waiting.len() <= 1 {
            return Some(pending);
        }
        let blocker = if has_started { None } else { self.check_group(&waiting, context, quotas) };
        let Some((blocker, packing)) = blocker else {
            let members = self.take_members(waiting);
            let keys =
                members.iter().map(|member| (member.record.key.clone(), member.record.clone()));
            self.admitted.extend(keys);
            members.into_iter().for_each(|member| self.plan_pod(member, context, quotas, plan));
            return None;
        };
        if let Some(decision) = self.group_rejection(&waiting, context) {
            let members = self.take_members(waiting);
            plan.decided.extend(members.into_iter().map(|member| (member, decision.clone())));
        } else {
            waiting[1..].iter().for_each(|member| self.unblock(member));
            self.blocked.insert(&waiting[0], blocker, packing);
            self.queue.park(pending, Arc::default());
        }
        None
    }

    fn take_members(&mut self, members: Vec<Arc<Record>>) -> Vec<QueuedPod> {
        let take = |record: Arc<Record>| {
            self.unblock(&record);
            self.queue.remove(&record.key);
            QueuedPod { signature: Signature::for_pod(&record), record }
        };
        members.into_iter().map(take).collect()
    }

    /// Returns what the members wait for, with those that the nodes have room for.
    fn check_group(
        &mut self,
        members: &[Arc<Record>],
        context: &PlanContext<'_>,
        quotas: &QuotaForecast,
    ) -> Option<(Blocker, Packing)> {
        let first = &members[0];
        // The members of admitted groups may still wait for a preemption or for measured memory.
        let earlier: Vec<_> = self.admitted.values().cloned().collect();
        let mut quotas = quotas.clone();
        earlier.iter().for_each(|pod| quotas.admit(pod));
        match quotas.check_all(members) {
            Err(Rejection::QuotaExceeded { resource, .. }) => {
                return Some((Blocker::Quota(resource), Vec::new()));
            }
            Ok(()) if !self.blocked.is_quota_reserved(first, &quotas) => {}
            _ => return Some((Blocker::Turn, Vec::new())),
        }
        let mut usage =
            self.with_reservations(first, context, |state| state.usage_against(members, context));
        groups::pack(&self.cluster, &earlier, &mut usage, |_| false);
        let (packing, left_over) = groups::pack(&self.cluster, members, &mut usage, |_| false);
        left_over.map(|_| (Blocker::Nodes, packing))
    }

    /// Returns the usage of each node with its reservations, and without what the group can preempt.
    fn usage_against(
        &self,
        members: &[Arc<Record>],
        context: &PlanContext<'_>,
    ) -> HashMap<NodeName, NodeUsage> {
        let pod = &*members[0];
        let borrowers = reclaimable(&self.cluster, members, |other| {
            (context.can_hibernate)(context.view, other)
        });
        let mut usage = HashMap::new();
        for (name, candidate) in self.cluster.candidates() {
            usage.insert(
                name.clone(),
                self.cluster.usage_for(pod, name, candidate.used).into_owned(),
            );
        }
        for (other, node) in self.cluster.pods() {
            let is_preemptible = priority_of(other) < priority_of(pod)
                && !self.cluster.protected.contains(&other.key);
            if !is_preemptible && !is_warm(other) && !borrowers.contains(&other.key) {
                continue;
            }
            // A copy is decoded, so that the stored record stays encoded.
            let other = Record::clone(other);
            if let (Some(used), Some(pod), Some(summary)) =
                (usage.get_mut(node), other.pod(), other.pod_summary())
                && summary.node.is_some()
            {
                used.release(pod, &summary.provider);
            }
        }
        usage
    }

    fn group_rejection(
        &self,
        members: &[Arc<Record>],
        context: &PlanContext<'_>,
    ) -> Option<Decision> {
        if self.blocked.is_known_follower(&members[0]) {
            return None;
        }
        self.size_rejection(&members[0], context).or_else(|| {
            let blocked = self.blocked.pods();
            let message = unsatisfiable::deadlock(context.view, &self.cluster, members, blocked)?;
            Some(Decision::Reject { reason: queue::DEADLOCK, message })
        })
    }
}
