//! E2B's sandbox events, as webhooks receive them.

use boss_proto::{
    intent::PodPhase,
    lifecycle::{self, EventType},
    lifetime::InfrastructureFailure,
    v1::LifecycleEvent,
};
use serde_json::{Value, json};

use crate::pods;

const CREATED: &str = "sandbox.lifecycle.created";
const UPDATED: &str = "sandbox.lifecycle.updated";
const PAUSED: &str = "sandbox.lifecycle.paused";
const RESUMED: &str = "sandbox.lifecycle.resumed";
const CHECKPOINTED: &str = "sandbox.lifecycle.checkpointed";
const KILLED: &str = "sandbox.lifecycle.killed";
/// E2B's event types.
pub const TYPES: [&str; 6] = [CREATED, UPDATED, PAUSED, RESUMED, CHECKPOINTED, KILLED];

/// Returns E2B's type of the event, or `None` if E2B has no such event or sandbox.
#[must_use]
pub fn type_of(event: &LifecycleEvent) -> Option<&'static str> {
    event.e2b.as_ref()?;
    match event.r#type.parse().ok()? {
        // A sandbox is killed once, by whichever comes first.
        EventType::Ended if event.deleting => None,
        EventType::Deleted if event.phase.parse().is_ok_and(PodPhase::is_terminal) => None,
        source => TYPES.into_iter().find(|name| sources(name).contains(&source)),
    }
}

/// Returns the types that correspond to one of E2B's.
pub fn sources(name: &str) -> &'static [EventType] {
    match name {
        CREATED => &[EventType::Created],
        UPDATED => &[EventType::Updated],
        PAUSED => &[EventType::Paused],
        RESUMED => &[EventType::Resumed],
        CHECKPOINTED => &[EventType::Checkpointed],
        _ => &[EventType::Ended, EventType::Deleted],
    }
}

/// Returns the body of a webhook request.
#[must_use]
pub fn payload(event: &LifecycleEvent) -> Value {
    let sandbox = event.e2b.clone().unwrap_or_default();
    let name = type_of(event).unwrap_or_default();
    let mut data = json!({ "sandbox_metadata": sandbox.metadata });
    if name == KILLED {
        data["kill_reason"] = kill_reason(event).into();
    }
    if let Some(time) = event.expires_at.as_ref().filter(|_| name == UPDATED) {
        data["set_timeout"] = pods::rfc3339(time).into();
    }
    json!({
        "id": lifecycle::event_id(event),
        "version": "v2",
        "type": name,
        "timestamp": event.time.as_ref().map(pods::rfc3339),
        "event_data": data,
        "sandbox_id": event.name,
        "sandbox_execution_id": event.pod_uid,
        "sandbox_template_id": sandbox.template_id,
        "sandbox_build_id": "",
        "sandbox_team_id": event.namespace_uid,
    })
}

fn kill_reason(event: &LifecycleEvent) -> &'static str {
    match event.reason.parse() {
        Ok(InfrastructureFailure::Expired) => "timeout",
        Ok(InfrastructureFailure::NodeLost | InfrastructureFailure::SandboxLost) => "orphaned",
        Err(_) if event.deleting => "request",
        _ => "unknown",
    }
}
