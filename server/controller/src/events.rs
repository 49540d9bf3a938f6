//! Records the events of controllers: one Event for each object, source and reason, with a count.
//! Events are buffered in memory and written in batches, after the decisions that they describe.

mod rate_limit;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Event, ObjectMeta, ObjectReference},
};
use boss_raft_state::{Record, View};
use boss_server_admission::{DEFAULT_NAMESPACE, events::is_reserved};
use boss_server_objects::fnv1a;
use boss_server_registry::leader::{Error, Leader, Write};
use tokio::sync::Notify;

use self::rate_limit::RateLimit;
use super::{
    conditions::timestamp,
    driver::{Controller, NextRun},
};

/// The maximum number of buffered events. Further ones are dropped, because events are diagnostics,
/// not state.
const PENDING_MAX: usize = 4_096;
/// How long events are batched, so that a burst of decisions produces few log entries and is not
/// delayed by them.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// The delay after [`SHORT_BATCHES_MAX`] batches without a pause of this length. Pods that start
/// one after another would otherwise each cost a log entry for their event.
const LONG_BATCH_DELAY: Duration = Duration::from_secs(1);
const SHORT_BATCHES_MAX: u32 = 8;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    /// An expected occurrence.
    Normal,
    /// A problem that may need attention.
    Warning,
}

/// An event to record.
#[derive(Debug, Clone)]
pub struct NewEvent {
    /// The object that the event is about.
    pub involved_object: ObjectReference,
    /// The reporting controller.
    pub source: &'static str,
    /// A reason in CamelCase.
    pub reason: &'static str,
    /// A human-readable message. The Event shows the latest one.
    pub message: String,
    /// The event's type.
    pub event_type: EventType,
}

/// The object uid, source and reason by which occurrences are aggregated.
type AggregationKey = (String, &'static str, &'static str);

#[derive(Debug, Clone)]
struct PendingEvent {
    event: NewEvent,
    first_ms: u64,
    last_ms: u64,
    count: u32,
}

/// The buffer in which controllers record events. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    pending: Arc<Mutex<BTreeMap<AggregationKey, PendingEvent>>>,
    arrived: Arc<Notify>,
    clock: Arc<dyn Clock>,
}

impl Recorder {
    /// Creates an empty recorder.
    #[must_use]
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { pending: Arc::default(), arrived: Arc::default(), clock }
    }

    /// Buffers an event. Never blocks.
    pub fn record(&self, event: NewEvent) {
        debug_assert!(
            is_reserved(event.source),
            "{} is missing in admission/events.rs",
            event.source
        );
        let now_ms = self.clock.unix_millis();
        let key = (event.involved_object.uid.clone(), event.source, event.reason);
        let mut pending = self.lock();
        if pending.len() >= PENDING_MAX && !pending.contains_key(&key) {
            tracing::debug!(reason = event.reason, "event dropped: the buffer is full");
            return;
        }
        let new_entry =
            || PendingEvent { event: event.clone(), first_ms: now_ms, last_ms: now_ms, count: 0 };
        let entry = pending.entry(key).or_insert_with(new_entry);
        entry.count = entry.count.saturating_add(1);
        entry.last_ms = now_ms;
        entry.event = event;
        drop(pending);
        self.arrived.notify_one();
    }

    fn take(&self) -> Vec<PendingEvent> {
        std::mem::take(&mut *self.lock()).into_values().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<AggregationKey, PendingEvent>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the buffered events. Events that a leader fails to write are lost, because the buffer is
/// not passed to the next leader.
pub(crate) struct EventWriter {
    leader: Leader,
    recorder: Recorder,
    limit: RateLimit,
    delay: BatchDelay,
}

impl EventWriter {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, recorder: Recorder) -> Self {
        Self { leader, recorder, limit: RateLimit::default(), delay: BatchDelay::default() }
    }
}

impl Controller for EventWriter {
    const NAME: &'static str = "events";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now = self.recorder.clock.monotonic();
        let pending = self.recorder.take();
        let limit = &mut self.limit;
        limit.forget_idle(now);
        let writes = pending.iter().filter_map(|entry| write(&view, entry, limit, now)).collect();
        // Rejections are ignored: the namespace is terminating, or the Event was just deleted.
        self.leader.write(writes).await?;
        Ok(NextRun::OnChange)
    }

    async fn changed(&mut self) {
        self.recorder.arrived.notified().await;
        tokio::time::sleep(self.delay.start_batch(self.recorder.clock.monotonic())).await;
    }
}

/// Lengthens the batches while events keep arriving.
#[derive(Default)]
struct BatchDelay {
    /// The number of batches since the last pause.
    batches: u32,
    last_end: Duration,
}

impl BatchDelay {
    /// Returns how long to wait for more events.
    fn start_batch(&mut self, now: Duration) -> Duration {
        let has_paused = now >= self.last_end + LONG_BATCH_DELAY;
        self.batches = if has_paused { 1 } else { self.batches.saturating_add(1) };
        let delay = if self.batches > SHORT_BATCHES_MAX { LONG_BATCH_DELAY } else { BATCH_DELAY };
        self.last_end = now + delay;
        delay
    }
}

/// Returns the write for a buffered event; `None` for a new Event above the rate limit.
fn write(
    view: &View,
    pending: &PendingEvent,
    limit: &mut RateLimit,
    now: Duration,
) -> Option<Write> {
    let key = key_of(&pending.event);
    let stored =
        view.get(&key).and_then(|record| Some((record, Event::from_object(&record.object)?)));
    match stored {
        Some((record, event)) => Some(Write::update(record, updated_event(event, pending))),
        None => {
            let is_allowed = limit.allows(&key.namespace, pending.event.reason, now);
            is_allowed.then(|| Write::create(created_event(&key, pending)))
        }
    }
}

fn updated_event(event: &Event, pending: &PendingEvent) -> Event {
    Event {
        message: pending.event.message.clone(),
        last_timestamp: Some(timestamp(pending.last_ms)),
        count: event.count.saturating_add(pending.count),
        ..event.clone()
    }
}

fn created_event(key: &Key, pending: &PendingEvent) -> Event {
    let event = &pending.event;
    let metadata = ObjectMeta {
        name: key.name.clone(),
        namespace: key.namespace.clone(),
        uid: Uid::random().to_string(),
        ..Default::default()
    };
    Event {
        metadata: Some(metadata),
        involved_object: Some(event.involved_object.clone()),
        reason: event.reason.to_owned(),
        message: event.message.clone(),
        r#type: match event.event_type {
            EventType::Normal => "Normal".to_owned(),
            EventType::Warning => "Warning".to_owned(),
        },
        source: event.source.to_owned(),
        first_timestamp: Some(timestamp(pending.first_ms)),
        last_timestamp: Some(timestamp(pending.last_ms)),
        count: pending.count,
        ..Default::default()
    }
}

/// Returns the key of the Event. Events about cluster-scoped objects are in the default namespace.
/// The name is derived from the aggregation key, so that a new leader continues the count.
fn key_of(event: &NewEvent) -> Key {
    let involved = &event.involved_object;
    let namespace =
        if involved.namespace.is_empty() { DEFAULT_NAMESPACE } else { &involved.namespace };
    let hash = fnv1a(&[&involved.uid, event.source, event.reason]);
    // The name may have 63 bytes, including a dash and 16 digits.
    let prefix: String = involved.name.chars().take(46).collect();
    Key::new(Kind::Event, namespace, format!("{}-{hash:016x}", prefix.trim_end_matches('-')))
}

/// Returns the reference to an object for an event.
pub fn reference(record: &Record) -> ObjectReference {
    ObjectReference {
        kind: record.key.kind.to_string(),
        namespace: record.key.namespace.clone(),
        name: record.key.name.clone(),
        uid: record.metadata().uid.clone(),
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::testing::ManualClock;
    use boss_proto::labels;

    use super::*;

    fn new_event(name: &str, message: &str) -> NewEvent {
        let involved_object = ObjectReference {
            kind: "Pod".into(),
            namespace: "default".into(),
            name: name.into(),
            uid: format!("uid-{name}"),
        };
        NewEvent {
            involved_object,
            source: "scheduler",
            reason: "Unschedulable",
            message: message.into(),
            event_type: EventType::Warning,
        }
    }

    #[test]
    fn repeated_events_are_aggregated_with_the_latest_message() {
        let clock = Arc::new(ManualClock::new(1_000, 1));
        let recorder = Recorder::new(clock.clone());
        recorder.record(new_event("a", "first"));
        clock.advance(Duration::from_secs(1));
        recorder.record(new_event("a", "second"));
        recorder.record(new_event("b", "other"));
        let pending_events = recorder.take();
        assert_eq!(pending_events.len(), 2);
        let event = created_event(&key_of(&pending_events[0].event), &pending_events[0]);
        assert_eq!((event.count, &*event.message), (2, "second"));
        assert_eq!(event.first_timestamp, Some(timestamp(1_000)));
        assert_eq!(event.last_timestamp, Some(timestamp(2_000)));
        assert!(recorder.take().is_empty());
    }

    #[test]
    fn steady_events_get_long_batches_until_they_pause() {
        let mut delay = BatchDelay::default();
        let mut now = Duration::ZERO;
        for batch in 1..100 {
            let expected = if batch > SHORT_BATCHES_MAX { LONG_BATCH_DELAY } else { BATCH_DELAY };
            assert_eq!(delay.start_batch(now), expected);
            now += expected + LONG_BATCH_DELAY / 2;
        }
        assert_eq!(delay.start_batch(now + LONG_BATCH_DELAY / 2), BATCH_DELAY);
    }

    #[test]
    fn the_buffer_is_limited() {
        let recorder = Recorder::new(Arc::new(ManualClock::default()));
        for number in 0..PENDING_MAX + 10 {
            recorder.record(new_event(&number.to_string(), ""));
        }
        assert_eq!(recorder.take().len(), PENDING_MAX);
    }

    #[test]
    fn event_names_are_valid_for_any_object_name() {
        for name in ["a", &"x".repeat(63), &format!("{}-{}", "y".repeat(45), "z".repeat(17))] {
            let key = key_of(&new_event(name, ""));
            labels::check_name(&key.name).expect("the event name is valid");
            assert_eq!(key, key_of(&new_event(name, "another message")));
        }
    }
}
