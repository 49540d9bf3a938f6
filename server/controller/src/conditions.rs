//! Helpers for status conditions. Setting one keeps the others, and changes its transition time
//! only if its status changes.

use boss_proto::v1::Condition;

/// The desired content of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DesiredCondition<'a> {
    /// The type, such as `Ready` or `PodScheduled`.
    pub r#type: &'a str,
    /// True, False or Unknown.
    pub status: &'a str,
    /// A reason in CamelCase.
    pub reason: &'a str,
    /// A human-readable message.
    pub message: &'a str,
}

/// Sets a condition at `now_ms`. Returns whether anything changed.
pub fn set(
    conditions: &mut Vec<Condition>,
    desired: DesiredCondition<'_>,
    generation: u32,
    now_ms: u64,
) -> bool {
    let old = conditions.iter_mut().find(|condition| condition.r#type == desired.r#type);
    let same_status = old.as_ref().is_some_and(|old| old.status == desired.status);
    if same_status
        && old
            .as_ref()
            .is_some_and(|old| old.reason == desired.reason && old.message == desired.message)
    {
        return false;
    }
    let since = old.as_ref().and_then(|old| old.last_transition_time).filter(|_| same_status);
    let condition = Condition {
        r#type: desired.r#type.to_owned(),
        status: desired.status.to_owned(),
        reason: desired.reason.to_owned(),
        message: desired.message.to_owned(),
        last_transition_time: Some(since.unwrap_or_else(|| timestamp(now_ms))),
        observed_generation: generation,
    };
    match old {
        Some(old) => *old = condition,
        None => conditions.push(condition),
    }
    true
}

/// Returns the status of a condition; empty if it is absent.
#[must_use]
pub fn status<'a>(conditions: &'a [Condition], r#type: &str) -> &'a str {
    conditions
        .iter()
        .find(|condition| condition.r#type == r#type)
        .map_or("", |condition| &condition.status)
}

/// Converts milliseconds since the Unix epoch to a protobuf timestamp.
#[must_use]
pub fn timestamp(unix_ms: u64) -> pbjson_types::Timestamp {
    let seconds = i64::try_from(unix_ms / 1_000).unwrap_or(i64::MAX);
    // The remainder is below 1,000, so the product fits into an `i32`.
    let nanos = i32::try_from(unix_ms % 1_000 * 1_000_000).unwrap_or(0);
    pbjson_types::Timestamp { seconds, nanos }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: DesiredCondition<'_> =
        DesiredCondition { r#type: "Ready", status: "True", reason: "Reports", message: "" };

    #[test]
    fn the_transition_time_moves_with_the_status_only() {
        let mut conditions = Vec::new();
        assert!(set(&mut conditions, READY, 1, 1_000));
        assert!(!set(&mut conditions, READY, 1, 2_000));
        assert!(set(&mut conditions, DesiredCondition { message: "still", ..READY }, 1, 3_000));
        assert_eq!(conditions[0].last_transition_time, Some(timestamp(1_000)));
        assert!(set(&mut conditions, DesiredCondition { status: "Unknown", ..READY }, 1, 4_000));
        assert_eq!(conditions[0].last_transition_time, Some(timestamp(4_000)));
        assert_eq!(conditions.len(), 1);
    }
}
