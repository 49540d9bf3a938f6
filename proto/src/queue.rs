//! The requests in the scheduler's queue, and the settings that order namespaces in it.

use std::str::FromStr;

use crate::{
    inodes,
    intent::RunState,
    lifetime::unix_ms,
    quantity::{Bytes, MilliCpu},
    v1::{Pod, PodSpec, QueueRequest},
};

/// The status reason of a pod that has not been admitted yet.
pub const QUEUED: &str = "Queued";
/// The status reason of a pod that needs the resources of pods whose clients are waiting too.
pub const DEADLOCK: &str = "Deadlock";
/// The reason why a request is dropped at its deadline.
pub const TIMEOUT: &str = "QueueTimeout";
/// The label of pods that a client uses only once all of them run.
pub const GROUP: &str = "boss.dev/queue-group";
/// The label with the number of pods in that group. None is admitted before all of them exist.
pub const GROUP_SIZE: &str = "boss.dev/queue-group-size";
/// The annotation with a namespace's [`Weight`].
pub const WEIGHT: &str = "boss.dev/queue-weight";
/// The annotation with a namespace's [`Guarantee`].
pub const GUARANTEED: &str = "boss.dev/queue-guaranteed";

/// How long a sandbox that a drain or a preemption has hibernated waits for room on any node. Without
/// a timeout, it waits only for the node that stores it.
pub const DRAIN_TIMEOUT_SECONDS: u32 = 3_600;

const WEIGHT_MAX: u32 = 10_000;

/// Returns the pod's request, while it is in the queue.
#[must_use]
pub fn request(pod: &Pod) -> Option<&QueueRequest> {
    pod.spec.as_ref()?.queue.as_ref()
}

/// Whether the pod is queued for its first start, and so holds no resources.
#[must_use]
pub fn is_unadmitted(spec: &PodSpec) -> bool {
    spec.queue.as_ref().is_some_and(|request| !request.resume)
}

/// Whether a client or a drain waits for the request. Other requests are never dropped.
#[must_use]
pub fn is_awaited(request: &QueueRequest) -> bool {
    request.timeout_seconds > 0 || !request.lease_name.is_empty()
}

/// Returns the request that a pod keeps when its client stops waiting. One that was hibernated to
/// make room for others still resumes at its turn.
#[must_use]
pub fn without_client(pod: &Pod) -> Option<QueueRequest> {
    let is_evicted = inodes::automatic_cause(pod) == Some(inodes::Cause::Eviction);
    is_evicted.then(|| QueueRequest { resume: true, ..QueueRequest::default() })
}

/// Returns when the request is dropped, in Unix milliseconds.
#[must_use]
pub fn deadline_ms(request: &QueueRequest) -> Option<u64> {
    let created_ms = unix_ms(request.created_at.as_ref().filter(|_| request.timeout_seconds > 0)?);
    Some(created_ms.saturating_add(u64::from(request.timeout_seconds) * 1_000))
}

/// Returns the pod as quotas count it once its request is granted.
#[must_use]
pub fn admitted(pod: &Pod) -> Pod {
    let mut pod = pod.clone();
    if let Some(spec) = &mut pod.spec
        && spec.queue.take().is_some_and(|request| request.resume)
    {
        spec.run_state = RunState::Running.to_string();
    }
    pod
}

/// A namespace's share of a full cluster, relative to other namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weight(pub u32);

impl Default for Weight {
    fn default() -> Self {
        Self(1)
    }
}

impl FromStr for Weight {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let weight = text.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight));
        weight.map(Self).ok_or_else(|| format!("is not a whole number from 1 to {WEIGHT_MAX}"))
    }
}

/// The millicores, bytes of memory, GPUs and pods up to which a namespace is served first. An
/// amount of 0 is not part of the guarantee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Guarantee(pub [u64; 4]);

impl FromStr for Guarantee {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut amounts = [0; 4];
        for item in text.split(',') {
            let (name, value) = item.trim().split_once('=').unwrap_or_default();
            let (index, amount) = match name {
                "cpu" => (0, value.parse().ok().map(|MilliCpu(amount)| amount)),
                "memory" => (1, value.parse().ok().map(|Bytes(amount)| amount)),
                "gpu" => (2, value.parse().ok()),
                "pods" => (3, value.parse().ok()),
                _ => return Err("is not a list of cpu=, memory=, gpu= and pods=".to_owned()),
            };
            amounts[index] = amount
                .filter(|amount| *amount > 0 && amounts[index] == 0)
                .ok_or_else(|| format!("needs one positive quantity for {name}"))?;
        }
        Ok(Self(amounts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_parsed_up_to_their_limits() {
        assert_eq!("cpu=1.5, memory=1Ki,pods=3".parse(), Ok(Guarantee([1_500, 1_024, 0, 3])));
        for text in ["", "cpu", "cpu=0", "cpu=1,cpu=2", "disk=1", "pods=-1"] {
            assert!(text.parse::<Guarantee>().is_err(), "{text}");
        }
        let valid = ["0", "1", "10000", "10001", "1.5"].map(|text| text.parse::<Weight>().is_ok());
        assert_eq!(valid, [false, true, true, false, false]);
    }
}
