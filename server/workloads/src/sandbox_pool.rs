//! The SandboxPool controller: creates missing unclaimed pods and replaces those that cannot be
//! claimed. Claimed pods are only counted. Pure.

use std::sync::Arc;

use boss_proto::{
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    object::Resource,
    pools::{POOL_LABEL, TEMPLATE_LABEL},
    v1::{SandboxPool, SandboxPoolSpec, SandboxPoolStatus},
};
use boss_raft_state::{Event, Record, View, pools};
use boss_server_admission::pools::{CONTROLLER, is_policy_params, template_hash, warm_pod};
use boss_server_controller::conditions::{self, DesiredCondition};
use boss_server_objects::pods::is_active;

use super::{
    plan::{Action, Plan, PlanInput},
    pods,
    reconciler::Workload,
    replica_set::{PODS_PER_PLAN, REPLICA_FAILURE, backoff_until, prune_terminated},
};

/// The SandboxPool controller.
pub(crate) struct SandboxPools;

impl Workload for SandboxPools {
    const NAME: &'static str = CONTROLLER;
    const KIND: Kind = Kind::SandboxPool;
    const OWNS: &'static [Kind] = &[
        Kind::Pod,
        Kind::Node,
        Kind::Namespace,
        Kind::Secret,
        Kind::ConfigMap,
        Kind::ServiceAccount,
        Kind::LimitRange,
        Kind::PodSnapshot,
        Kind::ImageTag,
        Kind::RuntimeClass,
        Kind::AdmissionPolicy,
        Kind::MutatingWebhookConfiguration,
    ];
    const THROTTLE_FACTOR_WHILE_BUSY: u32 = 32;

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let pool = SandboxPool::from_object(&input.record.object);
        // The garbage collector deletes the unclaimed pods of a deleted pool.
        let Some(pool) = pool.filter(|_| !input.record.is_terminating()) else { return plan };
        let hash = template_hash(input.view, input.record);
        let (owned, unclaimable): (Vec<_>, Vec<_>) =
            pools::unclaimed_pods(input.view, input.record)
                .filter(|pod| !pod.is_terminating())
                .partition(|pod| {
                    pod.is_pod_matching(|pod| pod.labels.get(TEMPLATE_LABEL) == Some(hash.as_str()))
                        && !is_stranded(input.view, pod)
                });
        unclaimable.iter().take(PODS_PER_PLAN).for_each(|pod| delete_unchanged(pod, &mut plan));
        let active: Vec<_> = owned.iter().copied().filter(|pod| is_active(pod)).collect();
        let claimed = saturating_u32(pools::count_claimed(input.view, &input.record.key));
        plan.visited += owned.len() + claimed as usize;
        let desired = pool.spec.as_ref().map_or(0, |spec| desired(spec, claimed));
        let surplus = active.len().saturating_sub(desired as usize);
        let missing = (desired as usize).saturating_sub(active.len());
        if surplus > 0 {
            let ordered = pods::in_deletion_order(&active);
            ordered
                .iter()
                .take(surplus.min(PODS_PER_PLAN))
                .for_each(|pod| delete_unchanged(pod, &mut plan));
        } else if missing > 0 && input.may_create() {
            match backoff_until(input.now_ms, &owned) {
                Some(retry_at_ms) => plan.requeue_at(Some(retry_at_ms)),
                None => (0..missing.min(PODS_PER_PLAN))
                    .for_each(|_| plan.create(warm_pod(input.record, &hash))),
            }
        }
        prune_terminated(&owned, &mut plan);
        let ready =
            saturating_u32(active.iter().filter(|pod| pools::is_warm(input.view, pod)).count());
        let mut status = SandboxPoolStatus {
            observed_generation: input.record.metadata().generation,
            ready,
            starting: saturating_u32(active.len()) - ready,
            claimed,
            desired,
            conditions: pool.status.clone().unwrap_or_default().conditions,
        };
        set_conditions(input, &owned, &mut status);
        if pool.status.as_ref() != Some(&status) {
            let changed = SandboxPool { status: Some(status), ..pool.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let record = &event.record;
        let pools_in = |namespace: Option<&str>| -> Vec<Key> {
            view.list(Kind::SandboxPool, namespace).map(|pool| pool.key.clone()).collect()
        };
        Some(match record.kind() {
            Kind::Namespace => pools_in(Some(&record.key.name)),
            Kind::RuntimeClass | Kind::AdmissionPolicy | Kind::MutatingWebhookConfiguration => {
                pools_in(None)
            }
            Kind::ConfigMap if is_policy_params(view, &record.key) => pools_in(None),
            Kind::Secret
            | Kind::ConfigMap
            | Kind::ServiceAccount
            | Kind::LimitRange
            | Kind::ImageTag
            | Kind::PodSnapshot => pools_in(Some(&record.key.namespace)),
            Kind::Node => {
                let is_same = event
                    .previous
                    .as_ref()
                    .is_some_and(|previous| relevant_fields(previous) == relevant_fields(record));
                let exists = view.get(&record.key).is_some();
                if is_same && exists { Vec::new() } else { pools_in(None) }
            }
            _ => {
                let states = event.previous.iter().chain([record]);
                let names = states.filter_map(|pod| pod.pod_summary()?.labels.get(POOL_LABEL));
                names.map(|name| Key::new(Self::KIND, &*record.key.namespace, name)).collect()
            }
        })
    }
}

/// Returns the fields of a node that decide whether its pods can be claimed.
fn relevant_fields(record: &Record) -> impl PartialEq + use<'_> {
    let node = record.node();
    let status = node.and_then(|node| node.status.as_ref());
    let ready = status.map(|status| conditions::status(&status.conditions, "Ready"));
    (&record.metadata().labels, record.is_terminating(), node.map(|node| &node.spec), ready)
}

/// Returns the desired number of unclaimed pods, given the number of claimed pods.
fn desired(spec: &SandboxPoolSpec, claimed: u32) -> u32 {
    let target = spec.buffer.unwrap_or(1).max(spec.min.saturating_sub(claimed));
    if spec.max == 0 { target } else { target.min(spec.max.saturating_sub(claimed)) }
}

fn saturating_u32(pods: usize) -> u32 {
    u32::try_from(pods).unwrap_or(u32::MAX)
}

/// Whether the pod is active but will not become ready: it was stopped, or its node is lost or
/// being drained.
fn is_stranded(view: &View, record: &Record) -> bool {
    let Some(pod) = record.pod().filter(|_| is_active(record)) else { return false };
    let Some(spec) = pod.spec.as_ref().filter(|spec| !spec.node_name.is_empty()) else {
        return false;
    };
    PodPhase::of(pod) == PodPhase::Unknown
        || RunState::of(spec) != Ok(RunState::Running)
        || !pools::is_on_usable_node(view, spec)
}

/// Deletes the pod only if it is unchanged: it may be claimed at any moment, and then belongs to
/// the caller.
fn delete_unchanged(pod: &Arc<Record>, plan: &mut Plan) {
    let message = format!("deleted pod {}", pod.key.name);
    plan.add_with_event(Action::DeleteUnchanged(pod.clone()), "SuccessfulDelete", message);
}

fn set_conditions(input: PlanInput<'_>, owned: &[&Arc<Record>], status: &mut SandboxPoolStatus) {
    let generation = status.observed_generation;
    let (ready_status, reason) =
        if status.ready >= status.desired { ("True", "Full") } else { ("False", "Filling") };
    let message = if status.ready < status.desired && owned.iter().any(|pod| !is_active(pod)) {
        "pods terminated before they were claimed: the template needs a command that keeps running; see bossctl ps -a"
    } else {
        ""
    };
    let ready = DesiredCondition { r#type: "Ready", status: ready_status, reason, message };
    conditions::set(&mut status.conditions, ready, generation, input.now_ms);
    match input.rejected {
        Some(rejection) => {
            let reason = rejection.reason;
            let message = &*rejection.message;
            let condition =
                DesiredCondition { r#type: REPLICA_FAILURE, status: "True", reason, message };
            conditions::set(&mut status.conditions, condition, generation, input.now_ms);
        }
        None => status.conditions.retain(|condition| condition.r#type != REPLICA_FAILURE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_is_kept_between_min_and_max() {
        for (buffer, min, max, claimed, expected) in [
            (2, 0, 0, 500, 2),
            (2, 5, 0, 0, 5),
            (2, 5, 0, 2, 3),
            (2, 5, 0, 9, 2),
            (2, 0, 4, 3, 1),
            (2, 0, 4, 4, 0),
            (2, 0, 4, 9, 0),
            (0, 0, 0, 0, 0),
        ] {
            let spec = SandboxPoolSpec { buffer: Some(buffer), min, max, ..Default::default() };
            assert_eq!(desired(&spec, claimed), expected, "{spec:?} with {claimed} claimed");
        }
    }
}
