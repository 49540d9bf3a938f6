//! Warm sandboxes: pods that are started ahead of a request, and yield to all other pods.

use crate::{
    annotations,
    lifetime::{self, ExpiryAction},
    v1::Pod,
};

/// The label of an unclaimed pod.
pub const LABEL: &str = "boss.dev/warm";
/// The Namespace annotation that turns warm sandboxes on or off: `true` or `false`.
pub const ANNOTATION: &str = "boss.dev/warm-sandboxes";
/// The key in a quota's `status.used` that counts warm sandboxes. It exists if the namespace opts in.
pub const QUOTA_USAGE: &str = "warm.pods";
/// The key in a quota's `status.used` that counts queued pods, if there are any and the namespace opts in.
pub const QUOTA_QUEUED: &str = "queued.pods";
/// The lifetime of an unclaimed pod, and its longest grace period.
pub const EXPIRY_SECONDS: u32 = 30;

/// Admission sets the expiry time and apply the creation time, from different clock readings.
const TOLERANCE_MS: u64 = 1_000;

/// Whether a stored pod is an unclaimed warm sandbox. Any user can set the label, so the pod must
/// also end soon: extending it is a claim. Apply uses this rule, so a change needs an apply version.
#[must_use]
pub fn is_warm(pod: &Pod) -> bool {
    let (Some(metadata), Some(spec)) = (&pod.metadata, &pod.spec) else { return false };
    let (Some(created), Some(expiry)) = (&metadata.creation_timestamp, &spec.expiry) else {
        return false;
    };
    let latest_ms =
        lifetime::unix_ms(created).saturating_add(u64::from(EXPIRY_SECONDS) * 1_000 + TOLERANCE_MS);
    let grace = metadata.annotations.get(annotations::GRACE).and_then(|text| text.parse().ok());
    metadata.labels.contains_key(LABEL)
        && expiry.after_seconds == EXPIRY_SECONDS
        && ExpiryAction::of(expiry) == Some(ExpiryAction::Delete)
        && lifetime::expires_at_ms(spec).is_some_and(|at_ms| at_ms <= latest_ms)
        && grace
            .max(spec.termination_grace_period_seconds)
            .is_none_or(|seconds| seconds <= EXPIRY_SECONDS)
        && spec.recovery.is_none()
}
