//! Defines which pods wait for the scheduler, and the order in which it serves them.

use std::cmp::Reverse;

use boss_proto::{hibernation, snapshots::FORKED_FROM};
use boss_raft_state::Record;

use super::{
    cluster::priority_of,
    shares::{FairShare, Shares},
};

/// What a pod waits for. Forks and resumes continue work that has begun, so they go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Operation {
    Fork,
    Resume,
    Create,
}

impl Operation {
    /// Returns `None` for a pod without `spec.queue`.
    pub(super) fn of(pod: &Record) -> Option<Self> {
        let pod = pod.pod_summary().filter(|pod| pod.queued_ms.is_some())?;
        Some(match pod.labels.get(FORKED_FROM) {
            _ if pod.awaits_resume => Self::Resume,
            Some(_) => Self::Fork,
            None => Self::Create,
        })
    }
}

/// A pod's place among the waiting pods of its namespace. The lowest is served first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    priority: Reverse<i32>,
    pub(super) operation: Operation,
    pub(super) since_ms: u64,
    name: String,
}

impl Rank {
    pub(super) fn of(pod: &Record) -> Self {
        let since_ms = pod.pod_summary().map(|pod| pod.queued_ms.unwrap_or(pod.created_ms));
        Self {
            priority: Reverse(priority_of(pod)),
            operation: Operation::of(pod).unwrap_or(Operation::Create),
            // A pod that is about to be created has no time yet.
            since_ms: since_ms.filter(|ms| *ms > 0).unwrap_or(u64::MAX),
            name: pod.key.name.clone(),
        }
    }

    /// Returns the pod's place among the pods of all namespaces.
    pub(super) fn in_cluster(
        &self,
        namespace: &str,
        shares: &Shares,
    ) -> (Reverse<i32>, FairShare, &Self) {
        (self.priority, shares.fair_share(namespace), self)
    }
}

/// Whether the scheduler has to find the pod a node.
pub(super) fn awaits_binding(record: &Record) -> bool {
    record.is_pod_matching(|pod| {
        pod.node.is_none() && !pod.is_gated && !pod.is_terminating && !pod.phase.is_terminal()
    }) && !is_hibernation_requested(record)
}

/// Whether the scheduler has to resume the pod. A hibernation or a move must end first.
pub(super) fn awaits_resume(record: &Record) -> bool {
    record
        .is_pod_matching(|pod| pod.awaits_resume && !pod.is_terminating && !pod.phase.is_terminal())
        && record.inspect_pod(|pod| {
            let is_settled = !hibernation::is_requested(pod) || hibernation::frees_resources(pod);
            Some(is_settled && hibernation::active_move(pod).is_none())
        }) == Some(true)
}

/// Returns the id of the one move with which a queued pod may resume on another node. A move changes
/// inode numbers, so it needs a client that has asked for the pod.
pub(super) fn resume_move_id(record: &Record) -> Option<String> {
    let id = format!("queue{:x}", Rank::of(record).since_ms);
    record.inspect_pod(|pod| {
        let request = boss_proto::queue::request(pod)?;
        let may_move = hibernation::is_hibernated(pod)
            && boss_proto::queue::is_awaited(request)
            && hibernation::last_move(pod).is_none_or(|failed| failed.id != id);
        may_move.then_some(id)
    })
}

pub(super) fn is_hibernation_requested(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.uses_hibernation)
        && record.inspect_pod(|pod| Some(hibernation::is_requested(pod))) == Some(true)
}
