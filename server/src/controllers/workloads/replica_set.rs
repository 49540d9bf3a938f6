//! Keeps as many pods of one template as a replica set says: makes those that are missing, deletes those that are too
//! many, replaces those that have ended. Pure.

use std::{cmp::Ordering, sync::Arc};

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ReplicaSet, ReplicaSetSpec, ReplicaSetStatus},
};
use boss_raft::state::{Event, EventKind, Record, View};

use super::{
    claims,
    pacing::pods_per_plan,
    plan::{Action, Plan, Seen},
    pods::{self, created_ms, is_active},
    reconciler::Workload,
};
use crate::controllers::conditions::{self, Said};

/// Pods that one plan creates or deletes; others' writes go in between.
pub(super) const PODS_PER_PLAN: usize = 512;
/// Failed pods that are kept for people to look at.
const FAILED_KEPT: usize = 8;
/// A pod that failed longer ago says nothing about the next one.
const FAILURE_COUNTS_MS: u64 = 10 * 60 * 1_000;
/// The first pause before a failed pod is replaced; each further failure doubles it.
const PAUSE_MS: u64 = 1_000;

/// The condition that says that pods cannot be made.
pub(super) const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Keeps replica sets.
pub(crate) struct ReplicaSets;

impl Workload for ReplicaSets {
    const NAME: &'static str = "replica-sets";
    const KIND: Kind = Kind::ReplicaSet;
    const OWNS: &'static [Kind] = &[Kind::Pod];

    fn plan(seen: Seen<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = ReplicaSet::from_object(&seen.record.object) else { return plan };
        let spec = set.spec.clone().unwrap_or_default();
        // What is being deleted takes nobody in and makes nobody: the garbage collector has the pods.
        let own = if seen.record.is_terminating() {
            let own = claims::owned(seen.view, seen.record, Kind::Pod);
            plan.visited += own.len();
            own
        } else {
            claims::claim(seen.view, seen.record, Kind::Pod, &mut plan)
        };
        if !seen.record.is_terminating() {
            keep(seen, &spec, &own, &mut plan);
        }
        let status = status_of(seen, set, &spec, &own, &mut plan);
        if set.status.as_ref() != Some(&status) {
            let changed = ReplicaSet { status: Some(status), ..set.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    fn concerned(_view: &View, event: &Event) -> Option<Vec<Key>> {
        let before = event.previous.as_ref()?;
        let is_same = event.kind == EventKind::Modified && face(before) == face(&event.record);
        is_same.then(Vec::new)
    }
}

/// All of a pod that its set looks at. Agents write other things, too, and of a thousand pods each is looked at again for one.
fn face(record: &Record) -> impl PartialEq + use<'_> {
    let pod = record.pod_summary().map(|pod| (&pod.labels, &pod.controller, pod.is_terminating));
    (pod, is_active(record), pods::available_at_ms(record, 1))
}

/// Brings the number of pods to the wanted one.
fn keep(seen: Seen<'_>, spec: &ReplicaSetSpec, own: &[&Arc<Record>], plan: &mut Plan) {
    let Some(template) = &spec.template else { return };
    let active: Vec<_> = own.iter().copied().filter(|record| is_active(record)).collect();
    let wanted = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(usize::MAX);
    let most = pods_per_plan(own.len());
    match active.len().cmp(&wanted) {
        Ordering::Greater => {
            let surplus = (active.len() - wanted).min(most);
            pods::least_missed_first(&active).iter().take(surplus).for_each(|pod| plan.delete(pod));
        }
        Ordering::Less if !seen.may_create() => {}
        Ordering::Less => match pause_until(seen.now_ms, own) {
            Some(until) => plan.look_again(Some(until)),
            None => (0..(wanted - active.len()).min(most))
                .for_each(|_| plan.create(pods::of_template(seen.record, template))),
        },
        Ordering::Equal => {}
    }
    forget_ended(own, plan);
}

/// Pods that fail again and again are replaced ever more slowly. How often they did is read from what is left of them.
pub(super) fn pause_until(now_ms: u64, own: &[&Arc<Record>]) -> Option<u64> {
    let failed = own.iter().filter(|record| has_ended(record)).map(|record| created_ms(record));
    let recent: Vec<u64> = failed.filter(|at| at + FAILURE_COUNTS_MS > now_ms).collect();
    let last = recent.iter().max()?;
    let doublings = u32::try_from(recent.len().min(FAILED_KEPT)).unwrap_or_default() - 1;
    let until = Some(last + (PAUSE_MS << doublings)).filter(|until| *until > now_ms)?;
    // The pause gets shorter when the oldest failure no longer counts.
    Some(until.min(recent.iter().min()? + FAILURE_COUNTS_MS))
}

/// Of what has ended only the youngest are kept.
pub(super) fn forget_ended(own: &[&Arc<Record>], plan: &mut Plan) {
    let mut ended: Vec<_> = own.iter().copied().filter(|record| has_ended(record)).collect();
    ended.sort_by_key(|record| (created_ms(record), &record.key));
    let surplus = ended.len().saturating_sub(FAILED_KEPT).min(PODS_PER_PLAN);
    ended[..surplus].iter().for_each(|record| plan.delete(record));
}

fn has_ended(record: &Record) -> bool {
    !record.is_terminating() && !is_active(record)
}

fn status_of(
    seen: Seen<'_>,
    set: &ReplicaSet,
    spec: &ReplicaSetSpec,
    own: &[&Arc<Record>],
    plan: &mut Plan,
) -> ReplicaSetStatus {
    let labels = spec.template.as_ref().and_then(|template| template.metadata.as_ref());
    let is_labelled = |record: &Record| {
        labels.is_none_or(|said| record.is_pod_that(|pod| pod.labels.include(&said.labels)))
    };
    let before = set.status.clone().unwrap_or_default();
    let mut status = ReplicaSetStatus {
        observed_generation: seen.record.metadata().generation,
        conditions: before.conditions,
        ..ReplicaSetStatus::default()
    };
    for record in own.iter().copied() {
        if !is_active(record) {
            status.terminating_replicas += u32::from(record.is_terminating());
            continue;
        }
        status.replicas += 1;
        status.fully_labeled_replicas += u32::from(is_labelled(record));
        if let Some(at) = pods::available_at_ms(record, spec.min_ready_seconds) {
            status.ready_replicas += 1;
            let is_available = at <= seen.now_ms;
            status.available_replicas += u32::from(is_available);
            plan.look_again((!is_available).then_some(at));
        }
    }
    match seen.refused {
        Some(refused) => {
            let said = Said {
                r#type: REPLICA_FAILURE,
                status: "True",
                reason: "FailedCreate",
                message: &refused.message,
            };
            conditions::set(&mut status.conditions, said, status.observed_generation, seen.now_ms);
        }
        None => status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE),
    }
    status
}

#[cfg(test)]
mod tests;
