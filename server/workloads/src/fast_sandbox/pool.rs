//! Keeps the warm pods of a fast-sandbox SandboxPool, and reports its status.

use boss_compat::fastpath::resources::Pool;
use boss_proto::{key::Key, kind::Kind, object::Resource, v1::SandboxPool};
use boss_raft_state::{Event, View};
use serde_json::json;

use super::{
    GENERATION, count_busy, dependent, is_up_to_date, owner_reference, ready_condition, set_status,
};
use crate::{
    plan::{Plan, PlanInput},
    reconciler::Workload,
};

/// Reconciles `sandboxpools.sandbox.fast.io`.
pub(crate) struct FastPools;

impl Workload for FastPools {
    const NAME: &'static str = "fast-sandbox-pools";
    const KIND: Kind = Kind::FAST_POOL;
    const OWNS: &'static [Kind] = &[Kind::SandboxPool, Kind::Pod];

    fn plan(input: PlanInput<'_>) -> Plan {
        let PlanInput { view, record, .. } = input;
        let mut plan = Plan::default();
        // Admission has rejected what cannot be converted.
        let pool = record.object.custom().and_then(|object| Pool::parse(object).ok());
        let Some(pool) = pool.filter(|_| !record.is_terminating()) else { return plan };
        let warm = dependent(view, record, Kind::SandboxPool);
        if let Some(outdated) = warm.filter(|warm| !is_up_to_date(warm, record)) {
            // Claimed pods no longer belong to it, and keep running.
            plan.delete(outdated);
        } else if warm.is_none()
            && input.may_create()
            && let Ok(mut new) = pool.warm_pool()
        {
            let metadata = new.metadata.get_or_insert_default();
            metadata.owner_references.push(owner_reference(record));
            metadata
                .annotations
                .insert(GENERATION.to_owned(), record.metadata().generation.to_string());
            plan.create(new);
        }
        let warm = warm.and_then(|warm| SandboxPool::from_object(&warm.object)?.status.as_ref());
        let is_ready = plan.steps.is_empty()
            && warm.is_some_and(|warm| warm.observed_generation > 0 && warm.ready >= warm.desired);
        let (idle, starting) =
            warm.map_or((0, 0), |warm| (warm.ready as usize, warm.starting as usize));
        let busy = count_busy(view, &record.key, &pool);
        plan.visited += busy;
        let status = json!({
            "observedGeneration": record.metadata().generation,
            "currentPods": busy + idle + starting, "totalAgents": busy + idle + starting,
            "readyPods": busy + idle, "idleAgents": idle, "busyAgents": busy,
        });
        let (reason, message) = match input.rejected {
            Some(rejected) => (rejected.reason, rejected.message.as_str()),
            None if is_ready => ("Warm", ""),
            None => ("Starting", ""),
        };
        set_status(input, status, ready_condition(is_ready, reason, message), &mut plan);
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let pools = view.list(Self::KIND, Some(&event.record.key.namespace));
        Some(pools.map(|pool| pool.key.clone()).collect())
    }
}
