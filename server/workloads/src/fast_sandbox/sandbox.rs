//! Starts, resets and expires the pod of a fast-sandbox Sandbox, and reports its status.

use std::sync::Arc;

use boss_compat::fastpath::resources::{Pool, Sandbox, status_of};
use boss_proto::{
    key::Key,
    kind::Kind,
    lifetime,
    v1::{ClaimRequest, ObjectMeta, Pod, PodSpec, PodTemplateSpec},
};
use boss_raft_state::{Event, Record, View};
use serde_json::json;

use super::{
    count_busy, dependent, is_up_to_date, owner_reference, ready_condition, set_status,
    stored_status,
};
use crate::{
    plan::{Action, Plan, PlanInput},
    reconciler::Workload,
};

/// The interval at which a pending Sandbox checks its pool again.
const PENDING_INTERVAL_MS: u64 = 1_000;

/// Reconciles `sandboxes.sandbox.fast.io`.
pub(crate) struct FastSandboxes;

impl Workload for FastSandboxes {
    const NAME: &'static str = "fast-sandboxes";
    const KIND: Kind = Kind::FAST_SANDBOX;
    const OWNS: &'static [Kind] = &[Kind::Pod];

    fn plan(input: PlanInput<'_>) -> Plan {
        let PlanInput { view, record, now_ms, .. } = input;
        let mut plan = Plan::default();
        let Some(sandbox) = parse(record) else { return plan };
        plan.requeue_at(expires_at_ms(&sandbox).filter(|at_ms| *at_ms > now_ms));
        if let Some(pod) = dependent(view, record, Kind::Pod) {
            reconcile_pod(input, &sandbox, pod, &mut plan);
            return plan;
        }
        let (phase, message) = match terminal_phase(record, &sandbox, now_ms) {
            Some(phase) => (phase, String::new()),
            None => match start(input, &sandbox) {
                Ok(action) => {
                    plan.add(action);
                    return plan;
                }
                Err(problem) => {
                    plan.requeue_at(Some(now_ms + PENDING_INTERVAL_MS));
                    ("Pending", problem)
                }
            },
        };
        let accepted = stored_status(record)["acceptedResetRevision"].clone();
        let status = json!({"phase": phase, "acceptedResetRevision": accepted});
        set_status(input, status, ready_condition(false, phase, &message), &mut plan);
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let namespace = event.record.key.namespace.as_str();
        // Most namespaces have no Sandbox, and their pods need not be decoded.
        if view.list(Self::KIND, Some(namespace)).next().is_none() {
            return Some(Vec::new());
        }
        let owners = event.record.metadata().owner_references.iter();
        Some(owners.map(|owner| Key::new(Self::KIND, namespace, &*owner.name)).collect())
    }
}

/// Returns `None` for a Sandbox that is being deleted. Admission has rejected invalid ones.
fn parse(record: &Record) -> Option<Sandbox> {
    Sandbox::parse(record.object.custom()?).ok().filter(|_| !record.is_terminating())
}

fn expires_at_ms(sandbox: &Sandbox) -> Option<u64> {
    sandbox.expire_time.as_ref().map(lifetime::unix_ms)
}

fn has_expired(sandbox: &Sandbox, now_ms: u64) -> bool {
    expires_at_ms(sandbox).is_some_and(|at_ms| at_ms <= now_ms)
}

/// Returns the phase of a Sandbox that has no pod and must not get one.
fn terminal_phase(record: &Record, sandbox: &Sandbox, now_ms: u64) -> Option<&'static str> {
    if has_expired(sandbox, now_ms) {
        return Some("Expired");
    }
    let status = stored_status(record);
    let is_lost = status["assignedPod"].is_string() || status["phase"] == "Lost";
    (is_lost && !sandbox.is_auto_recreated() && !sandbox.needs_reset(&status)).then_some("Lost")
}

fn reconcile_pod(input: PlanInput<'_>, sandbox: &Sandbox, record: &Arc<Record>, plan: &mut Plan) {
    let Some(pod) = record.pod() else { return };
    let status = status_of(pod);
    if has_expired(sandbox, input.now_ms) || sandbox.needs_reset(&status) {
        return plan.delete(record);
    }
    let recovery = pod.spec.as_ref().and_then(|spec| spec.recovery.as_ref());
    if recovery.is_some_and(|recovery| !recovery.reset && *recovery != sandbox.recovery()) {
        let mut changed = pod.clone();
        changed.spec.get_or_insert_default().recovery = Some(sandbox.recovery());
        plan.add(Action::Update(Arc::clone(record), changed.into()));
    }
    let phase = status["phase"].as_str().unwrap_or_default();
    let message = pod.status.as_ref().map_or("", |status| &status.message);
    set_status(input, status.clone(), ready_condition(phase == "Running", phase, message), plan);
}

/// Returns the write that gives the Sandbox a pod, or the reason why it must wait.
fn start(input: PlanInput<'_>, sandbox: &Sandbox) -> Result<Action, String> {
    let PlanInput { view, record, .. } = input;
    if let Some(rejected) = input.rejected.filter(|_| !input.may_create()) {
        return Err(rejected.message.clone());
    }
    let key = Key::new(Kind::FAST_POOL, &*record.key.namespace, &*sandbox.pool_ref);
    let missing = || format!("SandboxPool {:?} does not exist in this namespace", key.name);
    let pool_record = view.get(&key).ok_or_else(missing)?;
    let pool = Pool::parse(pool_record.object.custom().ok_or_else(missing)?)?;
    if let Some(limit) = pool.limit()
        && !is_among_next(input, &key, limit.saturating_sub(count_busy(view, &key, &pool)))
    {
        return Err(format!("SandboxPool {:?} is full: its limit is {limit} sandboxes", key.name));
    }
    let mut pod = sandbox.pod(&pool)?;
    pod.metadata.get_or_insert_default().owner_references.push(owner_reference(record));
    let warm = dependent(view, pool_record, Kind::SandboxPool);
    let can_claim =
        warm.is_some_and(|warm| is_up_to_date(warm, pool_record)) && sandbox.can_claim_from(&pool);
    Ok(if can_claim {
        Action::Claim(Box::new(to_claim(&key, pod)))
    } else {
        Action::Create(pod.into())
    })
}

/// Whether the Sandbox is one of the first `free` that wait for this pool. The plans of a round
/// read the same view, so they must agree on who gets the free places.
fn is_among_next(input: PlanInput<'_>, pool: &Key, free: usize) -> bool {
    let PlanInput { view, record, now_ms, .. } = input;
    let is_waiting = |other: &&Arc<Record>| {
        dependent(view, other, Kind::Pod).is_none()
            && parse(other).is_some_and(|sandbox| {
                sandbox.pool_ref == pool.name && terminal_phase(other, &sandbox, now_ms).is_none()
            })
    };
    let sandboxes = view.list(Kind::FAST_SANDBOX, Some(&pool.namespace));
    sandboxes.filter(is_waiting).take(free).any(|other| other.key == record.key)
}

fn to_claim(pool: &Key, pod: Pod) -> ClaimRequest {
    let ObjectMeta { labels, annotations, owner_references, .. } = pod.metadata.unwrap_or_default();
    let overrides = PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels,
            annotations,
            owner_references,
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            recovery: pod.spec.and_then(|spec| spec.recovery),
            ..PodSpec::default()
        }),
    };
    ClaimRequest {
        namespace: pool.namespace.clone(),
        pool: pool.name.clone(),
        overrides: Some(overrides),
        ..ClaimRequest::default()
    }
}
