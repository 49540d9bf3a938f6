//! Converts fast-sandbox's requests to claims and patches of pods. Pure.

use std::collections::BTreeMap;

use boss_client::sandbox::ClaimOptions;
use boss_compat::{
    fastpath::{AGENT_POOL, NAME, NAME_LABEL, RESET, annotation},
    pods,
};
use boss_proto::{lifetime, v1};
use serde_json::{Value, json};

use super::messages::Update;

/// Returns the options of a claim that takes the place of creating this pod.
pub(super) fn claim_options(pod: v1::Pod) -> ClaimOptions {
    let v1::ObjectMeta { name, mut labels, mut annotations, .. } = pod.metadata.unwrap_or_default();
    labels.insert(NAME_LABEL.to_owned(), pods::derived_name("", &name));
    annotations.insert(NAME.to_owned(), name);
    ClaimOptions { labels, annotations, ..ClaimOptions::default() }
}

/// Restricts the pod to the nodes of a converted pool's agents.
pub(super) fn restrict_to_pool_nodes(pod: &mut v1::Pod, pool: &v1::SandboxPool) {
    let template = pool.spec.as_ref().and_then(|spec| spec.template.as_ref()?.spec.as_ref());
    if let (Some(metadata), Some(template), Some(spec)) = (&pool.metadata, template, &mut pod.spec)
        && metadata.annotations.contains_key(AGENT_POOL)
    {
        spec.node_selector.clone_from(&template.node_selector);
        spec.tolerations.clone_from(&template.tolerations);
    }
}

/// Builds the merge patch for an update, or explains why the update is invalid.
pub(super) fn patch(
    pod: &v1::Pod,
    update: Option<Update>,
    labels: &BTreeMap<String, String>,
) -> Result<Value, String> {
    if let Some(key) = labels.keys().find(|key| key.starts_with("boss.dev/")) {
        return Err(format!("label {key}: labels under boss.dev/ are reserved"));
    }
    let mut patch = json!({ "metadata": { "labels": labels } });
    patch["spec"] = match update {
        None => json!({}),
        Some(Update::ExpireTimeSeconds(0)) => json!({ "expiry": null }),
        Some(Update::ExpireTimeSeconds(seconds)) => {
            let at = chrono::DateTime::from_timestamp(seconds, 0).filter(|_| seconds > 0);
            let at =
                at.ok_or_else(|| format!("expire_time_seconds {seconds} is not a valid time"))?;
            let at = lifetime::timestamp(at.timestamp_millis().unsigned_abs());
            json!({ "expiry": { "expiresAt": at, "afterSeconds": null, "action": "Stop" } })
        }
        Some(Update::FailurePolicy(0)) => json!({ "recovery": { "policy": "Manual" } }),
        Some(Update::FailurePolicy(1)) => json!({ "recovery": { "policy": "Recreate" } }),
        Some(Update::FailurePolicy(other)) => {
            return Err(format!("failure_policy {other} is neither MANUAL nor AUTO_RECREATE"));
        }
        Some(Update::RecoveryTimeoutSeconds(seconds @ ..0)) => {
            return Err(format!("recovery_timeout_seconds {seconds} must not be negative"));
        }
        Some(Update::RecoveryTimeoutSeconds(seconds)) => {
            json!({ "recovery": { "afterSeconds": (seconds > 0).then_some(seconds) } })
        }
        Some(Update::ResetRevision(revision)) => {
            let parse = chrono::DateTime::parse_from_rfc3339;
            let at = parse(&revision)
                .map_err(|error| format!("reset_revision is not an RFC 3339 time: {error}"))?;
            if annotation(pod, RESET)
                .and_then(|text| parse(text).ok())
                .is_some_and(|last| last >= at)
            {
                return Ok(patch);
            }
            patch["metadata"]["annotations"] = json!({ RESET: revision });
            json!({ "recovery": { "reset": true } })
        }
    };
    Ok(patch)
}
