//! Deletes events that are too old or exceed the limit of their namespace.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{kind::Kind, object::Resource, v1::Event};
use boss_raft_state::{Record, View};
use boss_server_controller::{Controller, Error, Leader, NextRun, Write, was_written};

/// How long an event is kept.
const AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// The maximum number of events kept in one namespace.
const PER_NAMESPACE_MAX: usize = 1_000;
/// The interval between sweeps. In between, a namespace may exceed its limit.
const INTERVAL: Duration = Duration::from_secs(60);

/// Enforces the limits on events.
pub(crate) struct EventRetention {
    leader: Leader,
    clock: Arc<dyn Clock>,
}

impl EventRetention {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>) -> Self {
        Self { leader, clock }
    }
}

impl Controller for EventRetention {
    const NAME: &'static str = "event-retention";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let surplus = excess_events(&view, self.clock.unix_seconds());
        let writes = surplus.iter().map(|record| Write::delete(record)).collect();
        for (outcome, record) in self.leader.write(writes).await?.iter().zip(&surplus) {
            was_written(outcome, &record.key)?;
        }
        Ok(NextRun::Within(INTERVAL))
    }

    /// Never resolves: events expire only with time, and the next sweep is soon enough for the
    /// count.
    async fn changed(&mut self) {
        std::future::pending().await
    }
}

fn excess_events(view: &View, now_seconds: u64) -> Vec<Arc<Record>> {
    let mut by_namespace: HashMap<&str, Vec<(i64, &Arc<Record>)>> = HashMap::new();
    for record in view.list(Kind::Event, None) {
        by_namespace.entry(&record.key.namespace).or_default().push((last_seen(record), record));
    }
    let oldest = i64::try_from(now_seconds.saturating_sub(AGE_MAX.as_secs())).unwrap_or(i64::MAX);
    let mut surplus = Vec::new();
    for mut events in by_namespace.into_values() {
        // Newest first, with ties in key order, so that every leader keeps the same events.
        events.sort_by(|(left, left_record), (right, right_record)| {
            right.cmp(left).then_with(|| left_record.key.cmp(&right_record.key))
        });
        let keep_count = events
            .partition_point(|(last_seen_s, _)| *last_seen_s >= oldest)
            .min(PER_NAMESPACE_MAX);
        surplus.extend(events[keep_count..].iter().map(|(_, record)| Arc::clone(record)));
    }
    surplus
}

/// Returns the event's last timestamp, or else its creation time, in seconds since the Unix epoch.
fn last_seen(record: &Record) -> i64 {
    record.visit(|object| {
        let last = Event::from_object(object).and_then(|event| event.last_timestamp);
        let created = || object.metadata()?.creation_timestamp;
        last.or_else(created).map_or(0, |time| time.seconds)
    })
}

#[cfg(test)]
mod tests;
