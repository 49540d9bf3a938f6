//! Requests pod usage from each node independently, and keeps the latest responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{ids::NodeName, v1::PodUsage};
use boss_raft_state::Record;
use boss_server_sessions::Sessions;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::Semaphore;

/// The minimum interval between requests to one node, however many autoscalers have pods there.
const REQUEST_INTERVAL_MS: u64 = 10_000;
/// The age at which a response is discarded.
const AGE_MS_MAX: u64 = 45_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests. Each has its own connection.
const REQUESTS_MAX: usize = 512;

/// The latest response of each node.
#[derive(Default)]
pub(super) struct Samples(BTreeMap<NodeName, Sample>);

struct Sample {
    at_ms: u64,
    /// The usage of each pod, by namespace and name.
    pods: BTreeMap<(String, String), PodUsage>,
}

impl Samples {
    pub(super) fn insert(&mut self, node: NodeName, pods: Vec<PodUsage>, at_ms: u64) {
        let pods = pods.into_iter().map(|pod| ((pod.namespace.clone(), pod.name.clone()), pod));
        self.0.insert(node, Sample { at_ms, pods: pods.collect() });
    }

    /// Returns the usage that the pod's own node reported, and its time.
    pub(super) fn get(&self, pod: &Record) -> Option<(&PodUsage, u64)> {
        let sample = self.0.get(&pod.bound_to()?)?;
        let usage = sample.pods.get(&(pod.key.namespace.clone(), pod.key.name.clone()))?;
        // Older agents send no uid.
        let is_same = usage.uid.is_empty() || usage.uid == pod.metadata().uid;
        is_same.then_some((usage, sample.at_ms))
    }
}

type UsageResponse = (NodeName, Option<Vec<PodUsage>>);

pub(super) struct Collector {
    sessions: Arc<Sessions>,
    clock: Arc<dyn Clock>,
    samples: Samples,
    pending: BTreeSet<NodeName>,
    requests: FuturesUnordered<BoxFuture<'static, UsageResponse>>,
    permits: Arc<Semaphore>,
}

impl Collector {
    pub(super) fn new(sessions: Arc<Sessions>, clock: Arc<dyn Clock>) -> Self {
        let (samples, pending, requests) = Default::default();
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        Self { sessions, clock, samples, pending, requests, permits }
    }

    /// Requests a node's usage, unless it has a fresh response or a pending request.
    pub(super) fn request(&mut self, node: &NodeName) {
        let now_ms = self.clock.unix_millis();
        let latest = self.samples.0.get(node);
        let is_fresh =
            latest.is_some_and(|sample| now_ms.abs_diff(sample.at_ms) < REQUEST_INTERVAL_MS);
        if is_fresh || !self.pending.insert(node.clone()) {
            return;
        }
        let node = node.clone();
        let sessions = self.sessions.clone();
        let permits = self.permits.clone();
        let request = async move {
            let _permit = permits.acquire().await;
            let response = tokio::time::timeout(REQUEST_TIMEOUT, sessions.usage(&node)).await;
            (node, response.ok().flatten())
        };
        self.requests.push(request.boxed());
    }

    pub(super) fn is_pending(&self, node: &NodeName) -> bool {
        self.pending.contains(node)
    }

    pub(super) fn samples(&self) -> &Samples {
        &self.samples
    }

    pub(super) fn expire(&mut self) {
        let now_ms = self.clock.unix_millis();
        self.samples.0.retain(|_, sample| now_ms.abs_diff(sample.at_ms) < AGE_MS_MAX);
    }

    /// Drives the requests and stores their responses. Never resolves, and is safe to cancel.
    pub(super) async fn receive(&mut self) {
        while let Some((node, pods)) = self.requests.next().await {
            self.pending.remove(&node);
            if let Some(pods) = pods {
                self.samples.insert(node, pods, self.clock.unix_millis());
            }
        }
        std::future::pending().await
    }
}
