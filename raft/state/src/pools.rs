//! Finds the pods of a SandboxPool and those that can be claimed. Shared by apply and the pool
//! controller.

use std::sync::Arc;

use boss_proto::{
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    pools::{POOL_LABEL, TEMPLATE_LABEL},
    v1::{Condition, PodSpec},
};

use super::{record::Record, registry::Registry};

/// The unclaimed pods of a pool, of any template and in any state.
pub fn unclaimed_pods<'r>(
    registry: &'r Registry,
    pool: &Record,
) -> impl Iterator<Item = &'r Arc<Record>> + use<'r> {
    let uid = pool.uid();
    pods_with_pool_label(registry, &pool.key).filter(move |pod| is_owned_by(pod, uid.as_str()))
}

/// The number of pods that were claimed from the pool and have not terminated.
#[must_use]
pub fn count_claimed(registry: &Registry, pool: &Key) -> usize {
    let is_claimed = |pod: &&Arc<Record>| {
        pod.is_pod_matching(|pod| pod.is_claimed && !pod.is_terminating && !pod.phase.is_terminal())
    };
    pods_with_pool_label(registry, pool).filter(is_claimed).count()
}

fn is_owned_by(record: &Record, uid: &str) -> bool {
    record.is_pod_matching(|pod| match &pod.controller {
        Some(controller) if *controller.uid == *uid => true,
        _ => {
            pod.has_other_owners
                && record.metadata().owner_references.iter().any(|owner| owner.uid == uid)
        }
    })
}

fn pods_with_pool_label<'r>(
    registry: &'r Registry,
    pool: &Key,
) -> impl Iterator<Item = &'r Arc<Record>> + use<'r> {
    let keys = registry.indexes().with_label(Kind::Pod, POOL_LABEL, &pool.name);
    let namespace = pool.namespace.clone();
    let keys =
        keys.into_iter().flat_map(|keys| keys.iter()).filter(move |key| key.namespace == namespace);
    keys.filter_map(move |key| registry.get(key))
}

/// The unclaimed pods of a pool that were created from the template with this hash. The hash includes the pool's uid.
pub fn pods_of_template<'r>(
    registry: &'r Registry,
    pool: &'r Record,
    hash: &str,
) -> impl Iterator<Item = &'r Arc<Record>> + use<'r> {
    let keys = registry.indexes().with_label(Kind::Pod, TEMPLATE_LABEL, hash);
    keys.into_iter()
        .flat_map(|keys| keys.iter())
        .filter_map(move |key| registry.get(key))
        .filter(move |pod| is_owned_by(pod, &pool.metadata().uid))
}

/// Whether the pod is running and ready, on a node that is ready and not being drained.
#[must_use]
pub fn is_warm(registry: &Registry, record: &Record) -> bool {
    let Some(pod) = record.pod().filter(|_| !record.is_terminating()) else { return false };
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return false };
    let is_ready = PodPhase::of(pod) == PodPhase::Running
        && RunState::of(spec) == Ok(RunState::Running)
        && ready_status(&status.conditions) != Some(false)
        && status
            .container_statuses
            .iter()
            .all(|container| container.state.as_ref().is_none_or(|state| state.running.is_some()));
    is_ready && is_on_usable_node(registry, spec)
}

/// Whether the pod's node is ready and eligible for the pod.
#[must_use]
pub fn is_on_usable_node(registry: &Registry, spec: &PodSpec) -> bool {
    let node = registry.get(&Key::cluster(Kind::Node, &*spec.node_name));
    node.and_then(|record| record.node())
        .is_some_and(|node| super::feasible::is_eligible(spec, node))
}

fn ready_status(conditions: &[Condition]) -> Option<bool> {
    let ready = conditions.iter().find(|condition| condition.r#type == "Ready");
    ready.map(|condition| condition.status == "True")
}

/// Copies the fields that a claim may set in a running pod.
pub fn copy_claimable(from: &PodSpec, to: &mut PodSpec) {
    to.exec_env.clone_from(&from.exec_env);
    to.expiry.clone_from(&from.expiry);
    to.idle.clone_from(&from.idle);
    to.recovery.clone_from(&from.recovery);
}
