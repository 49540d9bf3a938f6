//! Derives a sandbox's creator, state and cause of termination from its life cycle events. Pure.

use boss_proto::{history::DELETED, lifecycle::EventType, v1};

/// Returns the record of a sandbox with these events, which are oldest first.
pub(super) fn summarize(events: &[v1::LifecycleEvent]) -> Option<v1::SandboxRecord> {
    let first = events.first()?;
    let last = events.last()?;
    let has_creator = has_type(first, EventType::Created)
        && (first.owner.is_empty() || !first.user.starts_with("system:controller:"));
    let mut end: Option<&v1::LifecycleEvent> = None;
    for event in events {
        match event.r#type.parse::<EventType>() {
            // The first cause counts: a deletion also makes the main process exit.
            Ok(EventType::Ended | EventType::Deleted | EventType::Removed) => {
                end = end.or(Some(event))
            }
            Ok(
                EventType::Started
                | EventType::Restarted
                | EventType::Resumed
                | EventType::Restored,
            ) => {
                end = end.filter(|end| has_type(end, EventType::Deleted));
            }
            _ => {}
        }
    }
    let reason = end.map_or("", |end| match end.reason.as_str() {
        "" if has_type(end, EventType::Ended) => end.phase.as_str(),
        "" => DELETED,
        reason => reason,
    });
    let bound = events.iter().rfind(|event| !event.node_name.is_empty()).unwrap_or(last);
    Some(v1::SandboxRecord {
        id: last.sandbox_uid.clone(),
        namespace: last.namespace.clone(),
        name: last.name.clone(),
        labels: last.labels.clone(),
        metadata: last.e2b.as_ref().map(|e2b| e2b.metadata.clone()).unwrap_or_default(),
        image: first.image.clone(),
        node_name: bound.node_name.clone(),
        creator: if has_creator { first.user.clone() } else { first.owner.clone() },
        created_at: if has_type(first, EventType::Created) { first.time } else { first.created_at },
        ended_at: end.and_then(|end| end.time),
        state: DELETED.to_owned(),
        reason: reason.to_owned(),
        message: end.map(|end| end.message.clone()).unwrap_or_default(),
        exit_code: end.and_then(|end| end.exit_code.or(last.exit_code)),
        ..v1::SandboxRecord::default()
    })
}

pub(super) fn has_type(event: &v1::LifecycleEvent, event_type: EventType) -> bool {
    event.r#type == event_type.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_the_first_cause_since_the_last_start() {
        for (events, expected) in [
            ("Created: Started:", ""),
            ("Started: Ended:OutOfMemory Deleted:Expired Removed:", "OutOfMemory"),
            ("Started: Deleted:Expired Ended:Error Removed:Error", "Expired"),
            ("Ended:Error Restarted:Error", ""),
            ("Ended:Error Started: Deleted: Started: Removed:Error", "Deleted"),
        ] {
            let event = |text: &str| {
                let (name, reason) = text.split_once(':').unwrap();
                v1::LifecycleEvent {
                    r#type: name.into(),
                    reason: reason.into(),
                    ..Default::default()
                }
            };
            let parsed: Vec<_> = events.split(' ').map(event).collect();
            assert_eq!(summarize(&parsed).unwrap().reason, expected, "{events}");
        }
    }
}
