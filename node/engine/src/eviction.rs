//! Chooses the pod to evict under disk pressure, in the kubelet's order: of the pods that exceed their request, the one with the
//! lowest priority, then the one that exceeds it most.

use std::{cmp::Reverse, collections::BTreeMap};

use boss_node_services::{events::Severity, volumes::claims::NodeClaims};
use boss_proto::{ids::Uid, intent::Reason, quantity::Bytes, v1};
use tokio::sync::{mpsc, oneshot};

use super::{Engine, effects::DISK_GRACE_PERIOD_MAX};
use crate::{lifecycle::Phase, status};

/// Pods with this priority or higher are system-critical and never evicted.
const PRIORITY_CRITICAL: i32 = 2_000_000_000;

/// A handle that requests evictions from the engine.
#[derive(Clone)]
pub struct Evictor(pub(super) mpsc::Sender<Request>);

pub(super) struct Request {
    usage: BTreeMap<Uid, u64>,
    excess_min: u64,
    victim: oneshot::Sender<Option<Uid>>,
}

impl Evictor {
    /// Evicts one of the pods whose `usage` in bytes exceeds their request by more than
    /// `excess_min`, and returns its uid. The pod may have exited already. The caller must remove
    /// its writable layers.
    pub async fn evict(&self, usage: BTreeMap<Uid, u64>, excess_min: u64) -> Option<Uid> {
        let (victim, response) = oneshot::channel();
        self.0.send(Request { usage, excess_min, victim }).await.ok()?;
        response.await.ok().flatten()
    }
}

impl Engine {
    /// A handle for evictions.
    #[must_use]
    pub fn evictor(&self) -> Evictor {
        self.evictor.clone()
    }

    /// The node's PersistentVolumeClaims.
    pub fn claims(&self) -> &NodeClaims {
        self.deps.volumes.claims()
    }

    pub(super) fn handle_eviction(&mut self, request: Request) {
        let victim = self.evict(&request.usage, request.excess_min);
        // The caller is only gone if the agent is shutting down.
        let _ = request.victim.send(victim);
    }

    fn evict(&mut self, usage: &BTreeMap<Uid, u64>, excess_min: u64) -> Option<Uid> {
        let candidates = usage.iter().filter_map(|(uid, used)| {
            let phase = self.pods.get(uid)?.phase();
            let spec = self.desired.get(uid)?.spec.as_ref()?;
            let priority = spec.priority.unwrap_or(0);
            let requested = requested_disk_bytes(spec);
            let excess = used.saturating_sub(requested);
            // A stopped or hibernated pod writes nothing, and is guaranteed to keep its files.
            let keeps_files = phase.is_halted() || self.pods.get(uid)?.hibernation.holds_files();
            let is_evictable = excess > excess_min && priority < PRIORITY_CRITICAL && !keeps_files;
            // Terminating pods rank first, because their space is about to be freed.
            let rank = (!phase.is_terminating(), priority, Reverse(excess));
            is_evictable.then_some((rank, (uid, phase, *used, requested)))
        });
        let (_, (uid, phase, used, requested)) = candidates.min_by_key(|(rank, _)| *rank)?;
        if phase.is_terminating() {
            // The pod's files are about to be removed anyway. Shorten its grace period so that it
            // stops writing soon.
            let pod = self.pods.get_mut(uid).filter(|pod| pod.grace > DISK_GRACE_PERIOD_MAX)?;
            pod.grace = DISK_GRACE_PERIOD_MAX;
            self.sandbox_tasks.shorten_grace_period(pod);
            return None;
        }
        let message = format!(
            "the node is under disk pressure, and the pod's files take {}, more than its disk request of {}; they are removed, \
             except for its logs and claims",
            status::size(used),
            Bytes(requested)
        );
        tracing::warn!(pod = %uid, "evicting: {message}");
        if phase == Phase::Ended {
            self.emit(uid, Severity::Warning, Reason::Evicted.as_str(), message);
            self.sandbox_tasks.remove_volumes(self.pods.get(uid)?, false);
        } else {
            self.fail_for_disk_usage(uid, Reason::Evicted, message);
        }
        self.pods.get_mut(uid)?.mark_files_lost();
        Some(uid.clone())
    }
}

/// Returns the disk space that the pod and its containers request. A missing request defaults to
/// the limit.
fn requested_disk_bytes(spec: &v1::PodSpec) -> u64 {
    let bytes = |list: &Option<v1::ResourceList>| {
        let quantities = list.iter().flat_map(|list| [&list.disk, &list.ephemeral_storage]);
        quantities.filter_map(|text| text.parse().ok()).map(|Bytes(bytes)| bytes).max()
    };
    let resources = spec
        .containers
        .iter()
        .map(|container| &container.resources)
        .chain([&spec.resources])
        .flatten();
    resources
        .filter_map(|resources| bytes(&resources.requests).or_else(|| bytes(&resources.limits)))
        .fold(0, u64::saturating_add)
}
