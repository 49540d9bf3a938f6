//! The scheduling profiles that `spec.schedulerName` selects.

use crate::{intent::words, v1::PodSpec};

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
