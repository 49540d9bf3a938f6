//! Scores a node for a pod. The order of the fields of `Score` is the policy, and lower is better.

use std::fmt;

use boss_proto::{
    ids::NodeName,
    intent::{SandboxClass, TaintEffect},
    scheduling::SchedulerProfile,
    v1::{Node, PodSpec, Provider},
};
use boss_raft_state::feasible::{ResourceAmounts, class_for, term_matches, tolerates};

use super::{cluster::Candidate, memory::MemoryForecast, pulls};

/// A node's score for a pod; the lowest wins. Ties are broken by node name, so that the decision
/// is deterministic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score {
    /// The penalty for unmet preferences: untolerated PreferNoSchedule taints, and the weights of
    /// preferred affinity terms that do not hold. Users' preferences take precedence over speed.
    pub penalty: u32,
    /// Whether measured use and recent starts leave no memory for another pod.
    pub(crate) is_short_of_memory: bool,
    /// The node's rank by utilization and pod count, for the profiles that put those before speed.
    pub(crate) allocation_rank: (u64, u32),
    /// The expected time to ready in microseconds, rounded up to a power of two. A difference of a
    /// few per cent is noise and must not send every pod to one node.
    pub(crate) ready_in_us: u64,
    /// The resulting utilization of the node's scarcest resource, requested or measured, in thousandths.
    pub utilization: u64,
    /// The number of pods on the node.
    pub pod_count: u32,
    /// The node's name, as the final tie-breaker.
    pub node: NodeName,
}

impl Score {
    /// Scores a feasible node. `penalty` is the penalty from preferred inter-pod terms.
    pub(super) fn new(
        pod: &PodSpec,
        name: &NodeName,
        candidate: &Candidate<'_>,
        estimate: &ReadyEstimate,
        penalty: u32,
        memory: MemoryForecast,
    ) -> Self {
        let ready_in_us = round_up(estimate.sum_us());
        let utilization = utilization(pod, candidate).max(memory.utilization);
        let pod_count = candidate.used.pods;
        let allocation_rank = match SchedulerProfile::of(pod) {
            SchedulerProfile::Default => (0, 0),
            SchedulerProfile::LeastAllocated => (utilization, pod_count),
            SchedulerProfile::MostAllocated => (u64::MAX - utilization, u32::MAX - pod_count),
        };
        Self {
            allocation_rank,
            is_short_of_memory: memory.is_short,
            penalty: self::penalty(pod, candidate.node).saturating_add(penalty),
            ready_in_us,
            utilization,
            pod_count,
            node: name.clone(),
        }
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = self.utilization / 10;
        write!(f, "{percent} % in use, {} pods", self.pod_count)?;
        if self.penalty > 0 { write!(f, ", avoided by {}", self.penalty) } else { Ok(()) }
    }
}

/// One untolerated PreferNoSchedule taint weighs as much as the heaviest preferred term.
const TAINT_WEIGHT: u32 = 100;

fn penalty(pod: &PodSpec, node: &Node) -> u32 {
    let taints = node.spec.iter().flat_map(|spec| &spec.taints);
    let soft = taints.filter(|taint| taint.effect == TaintEffect::PreferNoSchedule.as_str());
    let untolerated = soft.filter(|taint| !tolerates(pod, taint)).count();
    let taints = u32::try_from(untolerated).unwrap_or(u32::MAX).saturating_mul(TAINT_WEIGHT);
    let terms = pod.affinity.iter().flat_map(|affinity| &affinity.preferred);
    let missed = terms.filter(|term| {
        term.preference.as_ref().is_some_and(|preference| !term_matches(preference, node))
    });
    missed.map(|term| term.weight).fold(taints, u32::saturating_add)
}

/// Returns the typical start time of the pod's class, used until the provider has measured one.
fn default_start_us(pod: &PodSpec, provider: &Provider) -> u64 {
    match class_for(pod, provider) {
        Some(SandboxClass::Process) | None => 2_000,
        Some(SandboxClass::Wasm) => 1_000,
        Some(SandboxClass::Container) => 100_000,
        Some(SandboxClass::Microvm) => 500_000,
        Some(SandboxClass::Vm | SandboxClass::Remote) => 5_000_000,
    }
}

/// The components of the estimated time until a pod runs on a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadyEstimate {
    /// The start time, as measured by the provider.
    pub start_us: u64,
    /// The time to start the sandboxes that are ahead of it on the node.
    pub queue_us: u64,
    /// The time to pull the missing images and snapshots, after the pulls that are ahead of them.
    pub fetch_us: u64,
}

impl ReadyEstimate {
    /// Estimates the times on a node that must pull `pull_bytes` before it has the pod's images.
    pub(super) fn new(
        pod: &PodSpec,
        candidate: &Candidate<'_>,
        provider: &Provider,
        pull_bytes: u64,
    ) -> Self {
        let measured = u64::from(provider.start_latency_us);
        let start_us = if measured == 0 { default_start_us(pod, provider) } else { measured };
        Self {
            start_us,
            queue_us: start_us.saturating_mul(u64::from(candidate.starting)),
            fetch_us: pulls::duration_us(candidate.node, pull_bytes),
        }
    }

    /// The rounded time without the pull, which is the same for all providers of a node.
    pub(super) fn provider_us(&self) -> u64 {
        round_up(self.start_us.saturating_add(self.queue_us))
    }

    fn sum_us(&self) -> u64 {
        self.start_us.saturating_add(self.queue_us).saturating_add(self.fetch_us)
    }
}

impl fmt::Display for ReadyEstimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: u64| us.div_ceil(1_000);
        write!(f, "ready in about {} ms: start {}", ms(self.sum_us()), ms(self.start_us))?;
        write!(f, ", queue {}, images {}", ms(self.queue_us), ms(self.fetch_us))
    }
}

fn round_up(us: u64) -> u64 {
    us.checked_next_power_of_two().unwrap_or(u64::MAX)
}

fn utilization(pod: &PodSpec, candidate: &Candidate<'_>) -> u64 {
    let status = candidate.node.status.as_ref();
    let allocatable =
        status.and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
    let available = allocatable.map(ResourceAmounts::from_list).unwrap_or_default().by_name();
    let requested = candidate.used.amounts.plus(ResourceAmounts::requested(pod)).by_name();
    let shares = available.iter().zip(requested).filter(|((_, available), _)| *available > 0);
    let thousandths = shares.map(|((_, available), (_, requested))| {
        u128::from(requested) * 1_000 / u128::from(*available)
    });
    u64::try_from(thousandths.max().unwrap_or(0)).unwrap_or(u64::MAX)
}
