//! Reconciles fast-sandbox's custom resources, once their definitions are installed. A Sandbox owns
//! a pod, and a SandboxPool owns a Boss pool of the same name. Pure.

mod pool;
mod sandbox;

use std::sync::Arc;

use boss_compat::fastpath::resources::Pool;
use boss_proto::{
    custom,
    key::Key,
    kind::Kind,
    selector::Selector,
    v1::{Condition, Object, OwnerReference},
};
use boss_raft_state::{Record, View};
use boss_server_controller::conditions::{self, DesiredCondition};
use serde_json::{Value, json};

pub(crate) use self::{pool::FastPools, sandbox::FastSandboxes};
use super::plan::{Action, Plan, PlanInput};

/// The annotation of a Boss pool with the generation of the SandboxPool that it was built from.
const GENERATION: &str = "boss.dev/fastpath-generation";

/// The reference is not a controller's, because a pod with a controller has no `spec.recovery`.
fn owner_reference(owner: &Record) -> OwnerReference {
    let (api_version, kind) = owner.object.type_meta().unwrap_or_default();
    OwnerReference {
        kind: custom::owner_kind(api_version, kind),
        name: owner.key.name.clone(),
        uid: owner.metadata().uid.clone(),
        ..OwnerReference::default()
    }
}

/// Returns the owner's object of this kind, unless it is being deleted.
fn dependent<'v>(view: &'v View, owner: &Record, kind: Kind) -> Option<&'v Arc<Record>> {
    let uid = owner.uid();
    let keys = view.owners().dependents(&uid).filter(|key| key.kind == kind);
    keys.filter_map(|key| view.get(key)).find(|record| !record.is_terminating())
}

fn is_up_to_date(warm_pool: &Record, pool: &Record) -> bool {
    warm_pool.metadata().annotations.get(GENERATION)
        == Some(&pool.metadata().generation.to_string())
}

/// Counts the pods that the pool's sandboxes use.
fn count_busy(view: &View, key: &Key, pool: &Pool) -> usize {
    let Ok(selector) = Selector::parse(Kind::Pod, &pool.busy_selector(), "") else { return 0 };
    let pods = view.candidates(Kind::Pod, Some(&key.namespace), &selector, None);
    pods.filter(|pod| !pod.is_terminating() && pod.matches(&selector)).count()
}

fn stored_status(record: &Record) -> Value {
    record
        .object
        .custom()
        .and_then(|object| serde_json::from_slice(&object.status).ok())
        .unwrap_or_default()
}

/// Adds the write of this status, with the condition `Ready`, unless it is already stored.
fn set_status(
    input: PlanInput<'_>,
    mut status: Value,
    ready: DesiredCondition<'_>,
    plan: &mut Plan,
) {
    let stored = stored_status(input.record);
    let mut current: Vec<Condition> =
        serde_json::from_value(stored["conditions"].clone()).unwrap_or_default();
    conditions::set(&mut current, ready, 0, input.now_ms / 1_000 * 1_000);
    status["conditions"] = json!(current);
    if let Value::Object(fields) = &mut status {
        fields.retain(|_, value| !value.is_null() && *value != "" && *value != json!([]));
    }
    let mut object = Object::clone(&input.record.object);
    if status != stored
        && let Some(changed) = object.custom_mut()
    {
        status.sort_all_objects();
        changed.status = status.to_string().into();
        plan.add(Action::Status(object));
    }
}

fn ready_condition<'a>(is_ready: bool, reason: &'a str, message: &'a str) -> DesiredCondition<'a> {
    DesiredCondition {
        r#type: "Ready",
        status: if is_ready { "True" } else { "False" },
        reason,
        message,
    }
}
