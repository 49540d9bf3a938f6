//! Scheduling gates, and the profiles that `spec.schedulerName` selects.

use crate::{
    intent::words,
    references,
    v1::{Object, PodSpec, object::Body},
};

/// The reason of the `PodScheduled` condition of a pod that was created with scheduling gates.
pub const GATED: &str = "SchedulingGated";

words! {
    /// How the scheduler ranks the feasible nodes that meet a pod's preferences equally well.
    SchedulerProfile, "scheduler profile" {
        /// Prefers the node on which the pod is ready soonest.
        Default = "default-scheduler",
        /// Bin packing: prefers the node with the highest utilization.
        MostAllocated = "boss.dev/most-allocated",
        /// Spreading: prefers the node with the lowest utilization.
        LeastAllocated = "boss.dev/least-allocated",
    }
}

impl SchedulerProfile {
    /// Returns the pod's profile.
    #[must_use]
    pub fn of(spec: &PodSpec) -> Self {
        spec.scheduler_name.parse().unwrap_or(Self::Default)
    }
}

/// Returns `new` with the node selector, node affinity, tolerations and gates of `stored`.
#[must_use]
pub fn with_directives_of(stored: &PodSpec, new: &PodSpec) -> PodSpec {
    let pod_terms = |spec: &PodSpec| {
        let affinity = spec.affinity.clone().unwrap_or_default();
        (affinity.pod_affinity, affinity.pod_anti_affinity)
    };
    let affinity =
        if pod_terms(stored) == pod_terms(new) { &stored.affinity } else { &new.affinity };
    PodSpec {
        affinity: affinity.clone(),
        node_selector: stored.node_selector.clone(),
        scheduling_gates: stored.scheduling_gates.clone(),
        tolerations: stored.tolerations.clone(),
        ..new.clone()
    }
}

/// Whether an update changes only when and where a gated pod or the pods of a suspended Job run.
/// It needs no permission on what they are given, which a queue does not have. Apply uses this from
/// version 15.
#[must_use]
pub fn is_queue_update(stored: Option<&Object>, new: &Object) -> bool {
    let is_queued = |object: &&Object| match &object.body {
        Some(Body::Pod(pod)) => pod.spec.iter().any(|spec| !spec.scheduling_gates.is_empty()),
        Some(Body::Job(job)) => job.spec.iter().any(|spec| spec.suspend),
        _ => false,
    };
    let specs =
        stored.filter(is_queued).and_then(references::spec_of).zip(references::spec_of(new));
    specs.is_some_and(|(stored, new)| with_directives_of(stored, new) == *stored)
}
