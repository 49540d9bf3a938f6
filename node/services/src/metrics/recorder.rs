//! Holds the latest sample and the history of the node and of each pod. They are kept in memory, so
//! they are lost when the agent restarts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use boss_node_runtime::guest::Usage;
use boss_proto::{annotations, ids::Uid, v1};

use super::{
    history::History,
    interfaces::Interfaces,
    rates,
    sample::{ContainerInfo, NodeSample, PodSample},
    sampler::needs_guest,
};
use crate::sandbox::Sandbox;

/// The recorded usage. Clones share it.
#[derive(Clone, Default)]
pub struct UsageRecorder(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    pods: BTreeMap<Uid, Series>,
    /// The pods with the annotation `boss.dev/usage-history`, and their latest disk usage.
    annotated: BTreeMap<Uid, u64>,
    node: Option<NodeSample>,
    node_history: History,
    /// The time of the sampler's latest tick.
    unix_seconds: u64,
    link_names: Option<super::LinkNames>,
}

#[derive(Default)]
struct Series {
    /// `None` while no container runs.
    latest: Option<Arc<PodSample>>,
    history: History,
}

impl UsageRecorder {
    /// Applies a pod's annotation.
    pub fn update(&self, uid: &Uid, pod: Option<&v1::Pod>) {
        let value =
            pod.and_then(|pod| pod.metadata.as_ref()?.annotations.get(annotations::USAGE_HISTORY));
        if value.is_some_and(|value| value == "true") {
            self.lock().annotated.entry(uid.clone()).or_default();
        } else {
            self.lock().annotated.remove(uid);
        }
    }

    /// Drops a pod's latest sample, so that the next one reads its limits again.
    pub fn forget_latest(&self, uid: &Uid) {
        if let Some(series) = self.lock().pods.get_mut(uid) {
            series.latest = None;
        }
    }

    /// Returns a pod's samples of the last `seconds`, oldest first.
    pub(crate) fn pod_history(&self, uid: &Uid, seconds: u32) -> Vec<v1::UsageSample> {
        let state = self.lock();
        let start = state.unix_seconds.saturating_sub(seconds.into());
        state.pods.get(uid).map(|series| series.history.since(start)).unwrap_or_default()
    }

    /// Returns the node's samples of the last `seconds`, oldest first.
    pub(crate) fn node_history(&self, seconds: u32) -> Vec<v1::UsageSample> {
        let state = self.lock();
        state.node_history.since(state.unix_seconds.saturating_sub(seconds.into()))
    }

    /// Returns the namespace and pod name of a sampled container, without reading its files.
    pub(crate) fn pod_name(&self, sandbox: &Sandbox) -> Option<(String, String)> {
        let pod = self.latest(&sandbox.id.pod_uid())?;
        let info = &pod.container(&sandbox.id)?.info;
        Some((info.namespace.clone(), info.pod.clone()))
    }

    /// Reads the current usage of a running container whose counters the sampler has located on the
    /// host. Blocks.
    pub(crate) fn read_located(&self, sandbox: &Sandbox) -> Option<Usage> {
        let pod = self.latest(&sandbox.id.pod_uid()).filter(|_| !needs_guest(sandbox))?;
        let previous = pod.container(&sandbox.id)?;
        ContainerInfo::load(sandbox, Some(previous))?.reader.read(Some(&previous.usage))
    }

    /// Reads the current network counters.
    pub(crate) async fn interfaces(&self) -> Interfaces {
        let link_names = self.lock().link_names.clone();
        boss_base::tasks::spawn_blocking(move || Interfaces::read(link_names))
            .await
            .unwrap_or_default()
    }

    pub(super) fn set_link_names(&self, link_names: super::LinkNames) {
        self.lock().link_names = Some(link_names);
    }

    /// Whether the pod is sampled at the short interval: it is annotated, or has no history yet.
    pub(super) fn has_short_interval(&self, uid: &Uid) -> bool {
        let state = self.lock();
        state.annotated.contains_key(uid)
            || state.pods.get(uid).is_none_or(|series| series.history.is_empty())
    }

    pub(super) fn annotated_pods(&self) -> BTreeSet<Uid> {
        self.lock().annotated.keys().cloned().collect()
    }

    pub(super) fn latest(&self, uid: &Uid) -> Option<Arc<PodSample>> {
        self.lock().pods.get(uid)?.latest.clone()
    }

    /// Returns the latest samples of the node and of all running pods.
    pub(super) fn snapshot(&self) -> (Option<NodeSample>, Vec<Arc<PodSample>>) {
        let state = self.lock();
        (
            state.node.clone(),
            state.pods.values().filter_map(|series| series.latest.clone()).collect(),
        )
    }

    pub(super) fn record_disk_usage(&self, uid: &Uid, bytes: u64) {
        if let Some(disk_bytes) = self.lock().annotated.get_mut(uid) {
            *disk_bytes = bytes;
        }
    }

    pub(super) fn record_pod(&self, uid: Uid, sample: PodSample) {
        let mut state = self.lock();
        let disk_bytes = state.annotated.get(&uid).copied().unwrap_or(0);
        let series = state.pods.entry(uid).or_default();
        let earlier = series.latest.take();
        if sample.containers.is_empty() {
            return;
        }
        if let Some(earlier) = earlier {
            let unix_seconds = sample.time.unix_millis / 1_000;
            let usage = Some(sample.usage_since(&earlier));
            series.history.push(&v1::UsageSample { unix_seconds, usage, disk_bytes });
        }
        series.latest = Some(Arc::new(sample));
    }

    pub(super) fn record_node(&self, sample: NodeSample) {
        let mut state = self.lock();
        if let Some(earlier) = state.node.take() {
            let window = sample.time.monotonic.saturating_sub(earlier.time.monotonic);
            let unix_seconds = sample.time.unix_millis / 1_000;
            let usage = Some(rates::between(&earlier.usage, &sample.usage, window));
            state.node_history.push(&v1::UsageSample { unix_seconds, usage, disk_bytes: 0 });
        }
        state.node = Some(sample);
    }

    /// Drops old samples, and the pods that no longer exist.
    pub(super) fn expire(&self, unix_seconds: u64, exists: impl Fn(&Uid) -> bool) {
        let mut state = self.lock();
        state.unix_seconds = unix_seconds;
        state.node_history.expire(unix_seconds);
        state.pods.retain(|uid, series| {
            series.history.expire(unix_seconds);
            exists(uid)
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }
}
