//! Samples the usage of the node and its pods at fixed intervals.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::{clock::Clock, metric_definitions::node::SAMPLING_SECONDS};
use boss_proto::{ids::Uid, intent::SandboxClass};
use futures_util::{StreamExt, stream};
use tokio::time::{Interval, MissedTickBehavior, timeout};

use super::{
    interfaces::Interfaces,
    machine,
    sample::{ContainerInfo, ContainerSample, NodeSample, PodSample, Time},
};
use crate::{sandbox::Sandbox, sandbox_index::SandboxIndex};

/// The interval for new and annotated pods.
const TICK: Duration = Duration::from_secs(5);
/// The interval for everything else, in ticks.
const TICKS_PER_SAMPLE: u64 = 3;
/// With more pods than this, both intervals grow, which keeps the cost within its budget.
const FULL_RATE_PODS_MAX: usize = 500;
/// Every pod is still sampled once a minute.
const SLOWDOWN_MAX: usize = 4;
/// A guest that takes longer to respond is left out.
const GUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of guests that are queried concurrently.
const CONCURRENCY: usize = 64;

/// The latest sandbox of each container, by pod.
type Pods = BTreeMap<Uid, Vec<Sandbox>>;

#[derive(Clone)]
pub(super) struct Sampler {
    pub(super) index: SandboxIndex,
    pub(super) clock: Arc<dyn Clock>,
}

impl Sampler {
    /// Samples the node, and the pods that the host's kernel accounts for, in one blocking task.
    pub(super) async fn run_host(self) {
        let mut pod_count = 0;
        let mut ticks = ticks();
        for tick in 0..u64::MAX {
            ticks.tick().await;
            for _ in 1..usize::div_ceil(pod_count, FULL_RATE_PODS_MAX).min(SLOWDOWN_MAX) {
                ticks.tick().await;
            }
            let began = self.clock.monotonic();
            let mut pods = self.index.latest_by_pod(|_| true);
            pod_count = pods.len();
            self.index.usage.expire(self.clock.unix_seconds(), |uid| pods.contains_key(uid));
            pods.retain(|uid, sandboxes| {
                !sandboxes.iter().any(needs_guest) && self.is_due(uid, tick)
            });
            if pods.is_empty() && !samples_all(tick) {
                continue;
            }
            let interfaces = self.index.usage.interfaces().await;
            let sampler = self.clone();
            let sample = move || sampler.sample_host(pods, &interfaces, tick);
            if let Err(error) = boss_base::tasks::spawn_blocking(sample).await {
                tracing::warn!(%error, "usage sampling failed");
            }
            metrics::histogram!(SAMPLING_SECONDS)
                .record(self.clock.monotonic().saturating_sub(began));
        }
    }

    /// Samples VMs and remote pods.
    pub(super) async fn run_guests(self) {
        let mut ticks = ticks();
        for tick in 0..u64::MAX {
            ticks.tick().await;
            let mut pods = self.index.latest_by_pod(needs_guest);
            pods.retain(|uid, _| self.is_due(uid, tick));
            if pods.is_empty() {
                continue;
            }
            let interfaces = self.index.usage.interfaces().await;
            let samples: Vec<_> = pods
                .into_iter()
                .map(|(uid, sandboxes)| self.sample_guest(uid, sandboxes, &interfaces))
                .collect();
            stream::iter(samples).buffer_unordered(CONCURRENCY).count().await;
        }
    }

    fn sample_host(&self, pods: Pods, interfaces: &Interfaces, tick: u64) {
        if samples_all(tick)
            && let Ok((usage, interface)) = machine::read(interfaces)
        {
            self.index.usage.record_node(NodeSample { time: self.now(), usage, interface });
        }
        for (uid, sandboxes) in pods {
            let latest = self.index.usage.latest(&uid);
            let sample = |sandbox: &Sandbox| {
                let previous = latest.as_ref().and_then(|pod| pod.container(&sandbox.id));
                let info = ContainerInfo::load(sandbox, previous)?;
                let mut usage = info.reader.read(previous.map(|previous| &previous.usage))?;
                interfaces.fill_pod(sandbox, &mut usage);
                Some(ContainerSample { info, usage })
            };
            // `collect` would allocate room for four.
            let mut containers = Vec::with_capacity(sandboxes.len());
            containers.extend(sandboxes.iter().filter_map(sample));
            self.index.usage.record_pod(uid, PodSample { time: self.now(), containers });
        }
    }

    async fn sample_guest(&self, uid: Uid, sandboxes: Vec<Sandbox>, interfaces: &Interfaces) {
        let latest = self.index.usage.latest(&uid);
        let mut containers = Vec::with_capacity(sandboxes.len());
        for sandbox in &sandboxes {
            let previous = latest.as_ref().and_then(|pod| pod.container(&sandbox.id));
            let Some(info) = ContainerInfo::load(sandbox, previous) else { continue };
            if sandbox.runtime.inspect(&sandbox.id).is_ok_and(|record| record.is_suspended) {
                continue;
            }
            if let Ok(Ok(mut usage)) = timeout(GUEST_TIMEOUT, sandbox.guest().usage()).await {
                interfaces.fill_pod(sandbox, &mut usage);
                containers.push(ContainerSample { info, usage });
            }
        }
        self.index.usage.record_pod(uid, PodSample { time: self.now(), containers });
    }

    fn is_due(&self, uid: &Uid, tick: u64) -> bool {
        samples_all(tick) || self.index.usage.has_short_interval(uid)
    }

    fn now(&self) -> Time {
        Time { unix_millis: self.clock.unix_millis(), monotonic: self.clock.monotonic() }
    }
}

/// Returns a timer for the short interval.
pub(super) fn ticks() -> Interval {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// The first two ticks both count, so that the node soon has a rate.
fn samples_all(tick: u64) -> bool {
    tick == 0 || tick % TICKS_PER_SAMPLE == 1
}

/// Whether only the guest knows the sandbox's CPU time and memory.
pub(super) fn needs_guest(sandbox: &Sandbox) -> bool {
    match sandbox.runtime.description().class() {
        SandboxClass::Process | SandboxClass::Container | SandboxClass::Wasm => false,
        SandboxClass::Microvm | SandboxClass::Vm | SandboxClass::Remote => true,
    }
}
