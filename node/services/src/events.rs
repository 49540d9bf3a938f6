//! Records Event objects about pods and this node. Best effort: events are dropped when the servers
//! are unreachable or too many arrive at once.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{Client, Error, WriteStreamOptions};
use boss_proto::{ids::NodeName, object::Resource, v1};
use pbjson_types::Timestamp;
use tokio::sync::mpsc;

/// Large enough to record every event when this many pods start at once.
const QUEUE_MAX: usize = 256;
/// How long only warnings are sent for a namespace, after the servers have reported too many events
/// in it.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// Events are written without batching if they arrive at least this far apart. The first
/// [`UNBATCHED_MAX`] events of a faster burst are not batched either.
const SLOW_INTERVAL: Duration = Duration::from_millis(500);
const UNBATCHED_MAX: u32 = 12;
/// In a burst, events are batched for this long: a separate write costs as much for an event as for
/// a pod's status.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Normal events wait this long, so that they do not compete with the status update and the first
/// command for which the pod's creator is waiting.
const NORMAL_DELAY: Duration = Duration::from_millis(100);

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// Normal operation.
    Normal,
    /// A problem that may need attention.
    Warning,
}

/// Queues events for writing, without ever blocking.
#[derive(Clone)]
pub struct Events {
    queue: mpsc::Sender<v1::Event>,
    clock: Arc<dyn Clock>,
    node: NodeName,
}

impl Events {
    /// Spawns the task that writes events.
    #[must_use]
    pub fn start(client: Client, node: &NodeName, clock: Arc<dyn Clock>, tasks: &Tasks) -> Self {
        let (queue, receiver) = mpsc::channel(QUEUE_MAX);
        let token = tasks.token();
        let writer = Writer { client, clock: Arc::clone(&clock), streams: Tasks::new() };
        tasks.spawn("events", OnExit::StopProcess, async move {
            token.run_until_cancelled(Box::pin(writer.run(receiver))).await;
        });
        Self { queue, clock, node: node.clone() }
    }

    /// Records an event about a pod. `reason` is one CamelCase word.
    pub fn emit(
        &self,
        pod: &v1::Pod,
        severity: Severity,
        reason: &str,
        message: impl Into<String>,
    ) {
        let metadata = pod.metadata().cloned().unwrap_or_default();
        let object = v1::ObjectReference {
            kind: "Pod".to_owned(),
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
        };
        self.emit_for_object(object, severity, reason, message);
    }

    /// Records an event about this node, in the default namespace.
    pub fn emit_for_node(&self, severity: Severity, reason: &str, message: impl Into<String>) {
        let object = v1::ObjectReference {
            kind: "Node".to_owned(),
            name: self.node.to_string(),
            ..v1::ObjectReference::default()
        };
        self.emit_for_object(object, severity, reason, message);
    }

    pub(crate) fn emit_for_object(
        &self,
        object: v1::ObjectReference,
        severity: Severity,
        reason: &str,
        message: impl Into<String>,
    ) {
        let namespace = if object.namespace.is_empty() { "default" } else { &object.namespace };
        let now = timestamp(self.clock.unix_millis() * 1_000);
        // Names are limited to 63 characters, so leave room for the random suffix.
        let prefix: String = object.name.chars().take(40).collect();
        let name = format!("{}-{:016x}", prefix.trim_end_matches('.'), self.clock.random_u64());
        let event = v1::Event {
            metadata: Some(v1::ObjectMeta {
                name,
                namespace: namespace.to_owned(),
                ..v1::ObjectMeta::default()
            }),
            involved_object: Some(object),
            reason: reason.to_owned(),
            message: message.into(),
            r#type: match severity {
                Severity::Normal => "Normal",
                Severity::Warning => "Warning",
            }
            .to_owned(),
            source: format!("agent/{}", self.node),
            first_timestamp: now,
            last_timestamp: now,
            count: 1,
            ..v1::Event::default()
        };
        // Best effort: a full queue means that the servers are slow already.
        let _ = self.queue.try_send(event);
    }
}

/// Writes the queued events.
struct Writer {
    client: Client,
    clock: Arc<dyn Clock>,
    /// Separate from the agent's tasks, so that shutdown does not wait for a stream that reaches no
    /// server.
    streams: Tasks,
}

impl Writer {
    async fn run(self, mut receiver: mpsc::Receiver<v1::Event>) {
        let mut quiet_until: HashMap<String, Duration> = HashMap::new();
        let mut detector = BurstDetector::default();
        let mut batch = Vec::new();
        while let received @ 1.. = receiver.recv_many(&mut batch, QUEUE_MAX).await {
            let was_burst = detector.is_burst(received, self.clock.monotonic());
            extend_batch(&mut receiver, &mut batch, was_burst).await;
            let now = self.clock.monotonic();
            let is_burst = detector.is_burst(batch.len() - received, now) || was_burst;
            quiet_until.retain(|_, until| *until > now);
            batch.retain(|event| {
                event.r#type != "Normal" || !quiet_until.contains_key(event_namespace(event))
            });
            let namespaces: Vec<String> =
                batch.iter().map(|event| event_namespace(event).to_owned()).collect();
            let mut events = std::mem::take(&mut batch);
            self.add_node_uid(&mut events).await;
            let results = if is_burst && events.len() > 1 {
                self.write_batch(events).await
            } else {
                self.write_each(events).await
            };
            for (namespace, result) in namespaces.into_iter().zip(results) {
                let Err(error) = result else { continue };
                tracing::debug!(%error, "dropped an event");
                if error.detail().reason == "TOO_MANY_EVENTS" {
                    quiet_until.insert(namespace, now + QUIET_PERIOD);
                }
            }
        }
    }

    /// Completes the references to the node: `describe` finds the events of an object by its UID.
    async fn add_node_uid(&self, events: &mut [v1::Event]) {
        let objects = events.iter_mut().flat_map(|event| &mut event.involved_object);
        let nodes: Vec<_> = objects.filter(|object| object.kind == "Node").collect();
        let Some(name) = nodes.first().map(|node| node.name.clone()) else { return };
        let node = self.client.api::<v1::Node>("").get(&name).await;
        let uid = node.ok().and_then(|node| node.metadata).unwrap_or_default().uid;
        nodes.into_iter().for_each(|node| node.uid.clone_from(&uid));
    }

    async fn write_each(&self, events: Vec<v1::Event>) -> Vec<Result<(), Error>> {
        let mut results = Vec::with_capacity(events.len());
        for event in events {
            results.push(self.client.create(event.into_object()).await.map(drop));
        }
        results
    }

    /// Writes the events on one stream, where they share Raft entries and each has its own result.
    async fn write_batch(&self, events: Vec<v1::Event>) -> Vec<Result<(), Error>> {
        let stream = self.client.write_stream(&self.streams, WriteStreamOptions::default());
        let mut pending = Vec::with_capacity(events.len());
        for event in events {
            pending.push(stream.create(event.into_object()).await);
        }
        let mut results = Vec::with_capacity(pending.len());
        for sent in pending {
            results.push(match sent {
                Ok(sent) => sent.answer().await.map(drop),
                Err(error) => Err(error),
            });
        }
        results
    }
}

/// Waits for more events. Outside a burst, a warning ends the delay.
async fn extend_batch(
    receiver: &mut mpsc::Receiver<v1::Event>,
    batch: &mut Vec<v1::Event>,
    is_burst: bool,
) {
    let gather = async {
        while batch.len() < QUEUE_MAX / 4
            && (is_burst || batch.iter().all(|event| event.r#type == "Normal"))
            && receiver.recv_many(batch, QUEUE_MAX).await > 0
        {}
    };
    let _ = tokio::time::timeout(if is_burst { BATCH_DELAY } else { NORMAL_DELAY }, gather).await;
}

/// The namespace of the event's object.
fn event_namespace(event: &v1::Event) -> &str {
    event.involved_object.as_ref().map_or("", |object| &object.namespace)
}

/// A leaky bucket that distinguishes a burst of events from the few of a single pod.
#[derive(Default)]
struct BurstDetector {
    empty_at: Duration,
}

impl BurstDetector {
    /// Counts the events, and returns whether they are part of a burst.
    fn is_burst(&mut self, events: usize, now: Duration) -> bool {
        let added = SLOW_INTERVAL.saturating_mul(u32::try_from(events).unwrap_or(u32::MAX));
        let full_at = now + SLOW_INTERVAL * UNBATCHED_MAX;
        self.empty_at = (self.empty_at.max(now) + added).min(full_at);
        self.empty_at == full_at
    }
}

/// Converts Unix microseconds to a timestamp; `None` for 0.
#[must_use]
pub fn timestamp(unix_us: u64) -> Option<Timestamp> {
    let seconds = i64::try_from(unix_us / 1_000_000).ok()?;
    let nanos = i32::try_from(unix_us % 1_000_000 * 1_000).ok()?;
    (unix_us > 0).then_some(Timestamp { seconds, nanos })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn normal_events_are_delayed_unless_a_warning_follows_outside_a_burst() {
        for (last_type, is_burst, expected) in [
            ("Normal", false, NORMAL_DELAY),
            ("Warning", false, NORMAL_DELAY / 4),
            ("Warning", true, BATCH_DELAY),
        ] {
            let (sender, mut receiver) = mpsc::channel(QUEUE_MAX);
            let event = |name: &str| v1::Event { r#type: name.to_owned(), ..Default::default() };
            let send = async {
                sender.try_send(event("Normal")).unwrap();
                tokio::time::sleep(NORMAL_DELAY / 4).await;
                sender.try_send(event(last_type)).unwrap();
            };
            let start = tokio::time::Instant::now();
            let mut batch = Vec::new();
            tokio::join!(send, extend_batch(&mut receiver, &mut batch, is_burst));
            assert_eq!((batch.len(), start.elapsed()), (2, expected));
        }
    }

    #[test]
    fn only_the_events_of_a_burst_are_batched() {
        let mut detector = BurstDetector::default();
        assert!((0..1_000).all(|step| !detector.is_burst(1, SLOW_INTERVAL * step)));
        let later = SLOW_INTERVAL * 2_000;
        assert!((1..UNBATCHED_MAX).all(|_| !detector.is_burst(1, later)));
        assert!(detector.is_burst(1, later));
        assert!(detector.is_burst(1_000, later + BATCH_DELAY));
        assert!(!detector.is_burst(1, later + BATCH_DELAY * 2));
    }
}
