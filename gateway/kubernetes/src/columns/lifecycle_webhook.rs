//! Table columns for life cycle webhooks. The URL is left out, because it may contain a token.

use boss_proto::v1::LifecycleWebhook;

use super::namespace::name_and_age;

pub(super) const HEADERS: (&[&str], &[&str]) =
    (&["NAME", "FORMAT", "ENABLED", "BACKLOG", "AGE", "MESSAGE"], &[]);

pub(super) fn cells(webhook: &LifecycleWebhook, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(webhook.metadata.as_ref(), now);
    let spec = webhook.spec.clone().unwrap_or_default();
    let status = webhook.status.clone().unwrap_or_default();
    let enabled = (!spec.disabled).to_string();
    vec![name, spec.format, enabled, status.backlog.to_string(), age, status.message]
}
