//! Handles memory pressure in steps: reclaims from idle sandboxes, delays starts, has the leader
//! hibernate or move pods, and leaves the rest to the OOM killer. This file has the state that the
//! manager's thread shares with the agent.

mod manager;
mod policy;
mod tracked;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use boss_base::metric_definitions::node::DELAYED_STARTS;
use boss_proto::{hibernation, ids::Uid, intent::PodPhase, lifetime, quantity::Bytes, v1};
use boss_sandbox::spec::Limits;
use tokio::sync::watch;

pub use self::manager::MemoryManager;
use self::policy::Headroom;

/// The interval between starts while memory is short.
const START_INTERVAL: Duration = Duration::from_secs(1);

/// The memory state of the node. Clones share it.
#[derive(Clone, Default)]
pub struct MemoryState(Arc<Inner>);

#[derive(Default)]
struct Inner {
    pods: Mutex<BTreeMap<Uid, Arc<v1::Pod>>>,
    /// Whether a pod has started, ended, or been suspended or resumed since the manager last looked.
    has_pod_changed: AtomicBool,
    measurement: watch::Sender<Measurement>,
    start_queue: tokio::sync::Mutex<()>,
    wakes: Mutex<BTreeMap<Uid, DelayedWake>>,
}

/// A hibernated pod that waits for memory.
#[derive(Default)]
struct DelayedWake {
    needed_bytes: u64,
    attempts: u32,
}

#[derive(Default)]
struct Measurement {
    report: Option<v1::NodeMemory>,
    headroom: Headroom,
    swappable_bytes: u64,
}

impl Measurement {
    fn is_short(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.available_bytes == 0)
    }
}

impl MemoryState {
    /// Records the current object of a pod, or its deletion.
    pub fn track(&self, uid: &Uid, pod: Option<&Arc<v1::Pod>>) {
        if pod.is_none_or(|pod| hibernation::is_requested(pod)) {
            self.wakes().remove(uid);
        }
        let Some(pod) = pod else { return drop(self.pods().remove(uid)) };
        let previous = self.pods().insert(uid.clone(), Arc::clone(pod));
        let state = |pod: &v1::Pod| (PodPhase::of(pod), lifetime::suspension(pod));
        if previous.as_deref().map(state) != Some(state(pod)) {
            self.0.has_pod_changed.store(true, Ordering::Relaxed);
        }
    }

    /// The latest measurement, for heartbeats.
    pub(crate) fn report(&self) -> Option<v1::NodeMemory> {
        self.0.measurement.borrow().report.clone()
    }

    /// Whether the node is about to run out of memory.
    pub fn is_short(&self) -> bool {
        let Measurement { headroom, swappable_bytes, .. } = *self.0.measurement.borrow();
        headroom.free_bytes + swappable_bytes < headroom.reserve()
    }

    /// The memory that swapping can free.
    pub fn swappable_bytes(&self) -> u64 {
        self.0.measurement.borrow().swappable_bytes
    }

    /// While memory is short, spaces out the starts of containers that can exceed their request.
    pub async fn delay_start(&self, limits: &Limits) {
        let is_guaranteed = limits.memory_bytes_max.is_some_and(|limit| {
            limits.memory_bytes_requested.is_none_or(|request| request >= limit)
        });
        if is_guaranteed || !self.0.measurement.borrow().is_short() {
            return;
        }
        metrics::counter!(DELAYED_STARTS).increment(1);
        let _turn = self.0.start_queue.lock().await;
        let mut measurements = self.0.measurement.subscribe();
        let relieved = measurements.wait_for(|measurement| !measurement.is_short());
        let _ = tokio::time::timeout(START_INTERVAL, relieved).await;
    }

    /// Checks whether a pod's checkpoint of `bytes` fits beside those that are being restored. If not,
    /// the manager tries to make room, and the result is the number of checks that have failed.
    pub fn delay_wake(&self, uid: &Uid, bytes: u64, restoring_bytes: u64) -> Option<u32> {
        let previous = self.wakes().remove(uid).unwrap_or_default();
        let Measurement { headroom, swappable_bytes, .. } = *self.0.measurement.borrow();
        let needed_bytes = headroom.needed_to_restore(bytes);
        if needed_bytes <= (headroom.free_bytes + swappable_bytes).saturating_sub(restoring_bytes) {
            return None;
        }
        let pod = self.pods().get(uid).cloned()?;
        let spec = pod.spec.as_ref()?;
        let requests =
            spec.containers.iter().map(|container| policy::request_bytes(spec, &container.name));
        if bytes <= requests.sum::<Option<u64>>()? {
            return None;
        }
        let attempts = previous.attempts.saturating_add(1);
        self.wakes().insert(uid.clone(), DelayedWake { needed_bytes, attempts });
        Some(attempts)
    }

    /// The size of the checkpoints of the pods that are waking.
    fn waking_bytes(&self) -> u64 {
        let size = |pod: &Arc<v1::Pod>| {
            let Bytes(bytes) = pod.status.as_ref()?.checkpoint_size.parse().ok()?;
            let is_pending =
                hibernation::Availability::of(pod) == hibernation::Availability::Pending;
            (is_pending && !hibernation::is_requested(pod)).then_some(bytes)
        };
        self.pods().values().filter_map(size).sum()
    }

    fn wakes(&self) -> MutexGuard<'_, BTreeMap<Uid, DelayedWake>> {
        self.0.wakes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pods(&self) -> MutexGuard<'_, BTreeMap<Uid, Arc<v1::Pod>>> {
        self.0.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
