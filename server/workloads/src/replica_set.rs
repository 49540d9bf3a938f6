//! The ReplicaSet controller: creates missing pods, deletes surplus pods, and replaces terminated
//! pods. Pure.

use std::{cmp::Ordering, sync::Arc};

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ReplicaSet, ReplicaSetSpec, ReplicaSetStatus},
};
use boss_raft_state::{Event, EventKind, Record, View};
use boss_server_controller::conditions::{self, DesiredCondition};
use boss_server_objects::pods::is_active;

use super::{
    ownership,
    pacing::PODS_PER_PLAN_MAX,
    plan::{Action, Plan, PlanInput},
    pods::{self, created_ms},
    reconciler::Workload,
};

/// The maximum number of pods that one plan prunes, or creates or deletes for a pool, so that other
/// writes can interleave.
pub(super) const PODS_PER_PLAN: usize = 512;
/// The number of failed pods kept for inspection.
const FAILED_PODS_MAX: usize = 8;
/// Failures older than this do not count toward the backoff.
const FAILURE_WINDOW_MS: u64 = 10 * 60 * 1_000;
/// The initial backoff before a failed pod is replaced. Each further failure doubles it.
const BACKOFF_MS: u64 = 1_000;

/// The condition type that reports that pods cannot be created.
pub(super) const REPLICA_FAILURE: &str = "ReplicaFailure";

/// The ReplicaSet controller.
pub(crate) struct ReplicaSets;

impl Workload for ReplicaSets {
    const NAME: &'static str = "replica-sets";
    const KIND: Kind = Kind::ReplicaSet;
    const OWNS: &'static [Kind] = &[Kind::Pod];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(set) = ReplicaSet::from_object(&input.record.object) else { return plan };
        let spec = set.spec.clone().unwrap_or_default();
        // A terminating set neither adopts nor creates pods: the garbage collector handles them.
        let owned = if input.record.is_terminating() {
            let owned = ownership::owned(input.view, input.record, Kind::Pod);
            plan.visited += owned.len();
            owned
        } else {
            ownership::claim(input.view, input.record, Kind::Pod, &mut plan)
        };
        if !input.record.is_terminating() {
            scale(input, &spec, &owned, &mut plan);
        }
        let status = status_of(input, set, &spec, &owned, &mut plan);
        if set.status.as_ref() != Some(&status) {
            let changed = ReplicaSet { status: Some(status), ..set.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    fn affected_by(_view: &View, event: &Event) -> Option<Vec<Key>> {
        let before = event.previous.as_ref()?;
        let is_same = event.kind == EventKind::Modified
            && relevant_fields(before) == relevant_fields(&event.record);
        is_same.then(Vec::new)
    }
}

/// Returns the fields of a pod that affect its ReplicaSet. Changes to other fields are ignored,
/// because each reconciliation visits every pod of the set.
fn relevant_fields(record: &Record) -> impl PartialEq + use<'_> {
    let pod = record.pod_summary().map(|pod| (&pod.labels, &pod.controller, pod.is_terminating));
    (pod, is_active(record), pods::available_at_ms(record, 1))
}

/// Scales the number of active pods to the desired count.
fn scale(input: PlanInput<'_>, spec: &ReplicaSetSpec, owned: &[&Arc<Record>], plan: &mut Plan) {
    let Some(template) = &spec.template else { return };
    let active: Vec<_> = owned.iter().copied().filter(|record| is_active(record)).collect();
    let desired = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(usize::MAX);
    match active.len().cmp(&desired) {
        Ordering::Greater => {
            let surplus = (active.len() - desired).min(PODS_PER_PLAN_MAX);
            pods::in_deletion_order(&active).iter().take(surplus).for_each(|pod| plan.delete(pod));
        }
        Ordering::Less if !input.may_create() => {}
        Ordering::Less => match backoff_until(input.now_ms, owned) {
            Some(retry_at_ms) => plan.requeue_at(Some(retry_at_ms)),
            None => (0..(desired - active.len()).min(PODS_PER_PLAN_MAX))
                .for_each(|_| plan.create(pods::from_template(input.record, template))),
        },
        Ordering::Equal => {}
    }
    prune_terminated(owned, plan);
}

/// Returns the end of the backoff before failed pods are replaced. The number of failures is
/// derived from the failed pods that remain.
pub(super) fn backoff_until(now_ms: u64, owned: &[&Arc<Record>]) -> Option<u64> {
    let failed =
        owned.iter().filter(|record| has_terminated(record)).map(|record| created_ms(record));
    let recent: Vec<u64> =
        failed.filter(|created_at_ms| created_at_ms + FAILURE_WINDOW_MS > now_ms).collect();
    let last = recent.iter().max()?;
    let doublings = u32::try_from(recent.len().min(FAILED_PODS_MAX)).unwrap_or_default() - 1;
    let retry_at_ms = Some(last + (BACKOFF_MS << doublings)).filter(|until| *until > now_ms)?;
    // The backoff shortens when the oldest failure leaves the window.
    Some(retry_at_ms.min(recent.iter().min()? + FAILURE_WINDOW_MS))
}

/// Deletes all but the newest terminated pods.
pub(super) fn prune_terminated(owned: &[&Arc<Record>], plan: &mut Plan) {
    let mut terminated: Vec<_> =
        owned.iter().copied().filter(|record| has_terminated(record)).collect();
    terminated.sort_by_key(|record| (created_ms(record), &record.key));
    let surplus = terminated.len().saturating_sub(FAILED_PODS_MAX).min(PODS_PER_PLAN);
    terminated[..surplus].iter().for_each(|record| plan.delete(record));
}

fn has_terminated(record: &Record) -> bool {
    !record.is_terminating() && !is_active(record)
}

fn status_of(
    input: PlanInput<'_>,
    set: &ReplicaSet,
    spec: &ReplicaSetSpec,
    owned: &[&Arc<Record>],
    plan: &mut Plan,
) -> ReplicaSetStatus {
    let labels = spec.template.as_ref().and_then(|template| template.metadata.as_ref());
    let is_labelled = |record: &Record| {
        labels.is_none_or(|metadata| {
            record.is_pod_matching(|pod| pod.labels.includes_all(&metadata.labels))
        })
    };
    let before = set.status.clone().unwrap_or_default();
    let mut status = ReplicaSetStatus {
        observed_generation: input.record.metadata().generation,
        conditions: before.conditions,
        ..ReplicaSetStatus::default()
    };
    for record in owned.iter().copied() {
        if !is_active(record) {
            status.terminating_replicas += u32::from(record.is_terminating());
            continue;
        }
        status.replicas += 1;
        status.fully_labeled_replicas += u32::from(is_labelled(record));
        if let Some(available_at_ms) = pods::available_at_ms(record, spec.min_ready_seconds) {
            status.ready_replicas += 1;
            let is_available = available_at_ms <= input.now_ms;
            status.available_replicas += u32::from(is_available);
            plan.requeue_at((!is_available).then_some(available_at_ms));
        }
    }
    match input.rejected {
        Some(rejection) => {
            let condition = DesiredCondition {
                r#type: REPLICA_FAILURE,
                status: "True",
                reason: rejection.reason,
                message: &rejection.message,
            };
            conditions::set(
                &mut status.conditions,
                condition,
                status.observed_generation,
                input.now_ms,
            );
        }
        None => status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE),
    }
    status
}

#[cfg(test)]
mod tests;
