//! Event objects about pods and this node, best effort: when the servers are away or too many come at once, some are lost.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::Client;
use boss_proto::{ids::NodeName, object::Resource, v1};
use tokio::sync::mpsc;

use crate::agent::status::timestamp;

/// A burst of this many pods starting at once is told in full.
const QUEUE_MAX: usize = 256;
/// After the servers have said that a namespace has too many events, only warnings about its pods are sent for so long.
const QUIET: Duration = Duration::from_secs(60);

/// Whether something went as it should.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// It did.
    Normal,
    /// Somebody may want to look.
    Warning,
}

/// Takes events; never waits.
#[derive(Clone)]
pub struct Events {
    queue: mpsc::Sender<v1::Event>,
    clock: Arc<dyn Clock>,
    source: String,
}

impl Events {
    /// Starts writing them.
    #[must_use]
    pub fn start(client: Client, node: &NodeName, clock: Arc<dyn Clock>, tasks: &Tasks) -> Self {
        let (queue, mut waiting) = mpsc::channel::<v1::Event>(QUEUE_MAX);
        let token = tasks.token();
        let timer = clock.clone();
        tasks.spawn("events", OnExit::StopProcess, async move {
            let write_all = async {
                let mut quiet_until: HashMap<String, Duration> = HashMap::new();
                while let Some(event) = waiting.recv().await {
                    let now = timer.monotonic();
                    quiet_until.retain(|_, until| *until > now);
                    let about = event.involved_object.as_ref();
                    let namespace = about.map(|it| it.namespace.clone()).unwrap_or_default();
                    if event.r#type == "Normal" && quiet_until.contains_key(&namespace) {
                        continue;
                    }
                    if let Err(error) = client.create(event.into_object()).await {
                        tracing::debug!(%error, "an event is lost");
                        if error.detail().reason == "TOO_MANY_EVENTS" {
                            quiet_until.insert(namespace, now + QUIET);
                        }
                    }
                }
            };
            token.run_until_cancelled(write_all).await;
        });
        Self { queue, clock, source: format!("agent/{node}") }
    }

    /// Something happened to a pod. `reason` is one CamelCase word.
    pub fn emit(
        &self,
        pod: &v1::Pod,
        severity: Severity,
        reason: &str,
        message: impl Into<String>,
    ) {
        let metadata = pod.metadata().cloned().unwrap_or_default();
        let about = v1::ObjectReference {
            kind: "Pod".to_owned(),
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
        };
        self.emit_about(about, severity, reason, message);
    }

    /// Something happened to a pod or to this node. Events of a node are kept in the default namespace.
    pub fn emit_about(
        &self,
        about: v1::ObjectReference,
        severity: Severity,
        reason: &str,
        message: impl Into<String>,
    ) {
        let namespace = if about.namespace.is_empty() { "default" } else { &about.namespace };
        let now = timestamp(self.clock.unix_millis() * 1_000);
        // 40 of the 63 characters that a name may have; the rest makes it unique.
        let prefix: String = about.name.chars().take(40).collect();
        let name = format!("{}-{:016x}", prefix.trim_end_matches('.'), self.clock.random_u64());
        let event = v1::Event {
            metadata: Some(v1::ObjectMeta {
                name,
                namespace: namespace.to_owned(),
                ..v1::ObjectMeta::default()
            }),
            involved_object: Some(about),
            reason: reason.to_owned(),
            message: message.into(),
            r#type: match severity {
                Severity::Normal => "Normal",
                Severity::Warning => "Warning",
            }
            .to_owned(),
            source: self.source.clone(),
            first_timestamp: now,
            last_timestamp: now,
            count: 1,
            ..v1::Event::default()
        };
        // Best effort: a full queue means that the servers are slow already.
        let _ = self.queue.try_send(event);
    }
}
