//! Decides which sandboxes give up memory. Pure: no I/O and no clock.

use std::{cmp::Reverse, time::Duration};

use boss_proto::{kind::Kind, quantity::Amounts, references, v1};
use boss_sandbox::cgroup::MemoryUsage;

/// How long a sandbox must have used almost no CPU before it counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);
const FREE_TARGET_MAX: u64 = 2 << 30;
/// The highest `oom_score_adj`, and the lowest that the kubelet gives a Burstable container.
const OOM_SCORE_ADJ_MAX: i32 = 1_000;
const OOM_SCORE_ADJ_MIN: i32 = 3;

/// The free memory of the node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Headroom {
    pub(super) allocatable_bytes: u64,
    /// The memory that pods can take without any swapping.
    pub(super) free_bytes: u64,
}

impl Headroom {
    /// Whether sandboxes are measured and may swap. This begins early, so that the kernel can swap
    /// during a burst that is faster than the agent.
    pub(super) fn is_contended(self) -> bool {
        self.free_bytes < self.allocatable_bytes / 2
    }

    /// Whether to reclaim. Two sandboxes with `swapped_bytes` should find room without waiting.
    pub(super) fn needs_reclaim(self, swapped_bytes: u64) -> bool {
        self.free_bytes < self.free_target() + (2 * swapped_bytes).min(self.allocatable_bytes / 4)
    }

    /// The node is short of memory if less than this is free or can be reclaimed.
    pub(super) fn reserve(self) -> u64 {
        self.free_target() / 2
    }

    /// The memory that must be free or swappable to restore a checkpoint. An empty node accepts any.
    pub(super) fn needed_to_restore(self, bytes: u64) -> u64 {
        (bytes + bytes.min(self.reserve())).min(self.allocatable_bytes - self.reserve())
    }

    fn free_target(self) -> u64 {
        (self.allocatable_bytes / 8).min(FREE_TARGET_MAX)
    }
}

/// The state of one sandbox.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) usage: MemoryUsage,
    pub(super) request_bytes: u64,
    pub(super) priority: i32,
    pub(super) idle_for: Duration,
    pub(super) is_suspended: bool,
    /// Whether the host has swap that may hold the sandbox's memory.
    pub(super) has_swap: bool,
}

impl Sample {
    pub(super) fn used_bytes(&self) -> u64 {
        self.usage.resident_bytes + self.usage.swapped_bytes
    }

    pub(super) fn exceeds_request(&self) -> bool {
        self.used_bytes() > self.request_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_suspended || self.idle_for >= IDLE_AFTER
    }

    /// Cgroup v2 cannot limit the sum of memory and swap, so a sandbox that has exceeded its limit
    /// gets no more swap.
    pub(super) fn may_swap(&self) -> bool {
        let is_within_limit = self.usage.limit_bytes.is_none_or(|limit| self.used_bytes() <= limit);
        self.has_swap && (self.is_suspended || (self.exceeds_request() && is_within_limit))
    }

    /// The memory that may be swapped out. A running sandbox keeps its request.
    pub(super) fn swappable_bytes(&self) -> u64 {
        let kept = if self.is_suspended { 0 } else { self.request_bytes };
        let excess = self.usage.resident_bytes.saturating_sub(kept);
        if self.may_swap() { excess.min(self.usage.swappable_bytes) } else { 0 }
    }

    /// The score that makes the OOM killer prefer any process of a sandbox above its request, however
    /// small. The `initial` score does not follow a resize.
    pub(super) fn oom_score_adj(&self, initial: i32, headroom: Headroom) -> i32 {
        if self.exceeds_request() {
            return OOM_SCORE_ADJ_MAX;
        }
        let thousandths = self.request_bytes.div_ceil((headroom.allocatable_bytes / 1_000).max(1));
        let score = OOM_SCORE_ADJ_MAX - i32::try_from(thousandths).unwrap_or(i32::MAX);
        score.max(OOM_SCORE_ADJ_MIN).min(initial)
    }

    /// The order in which sandboxes give up memory; the lowest is first.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        (
            !self.is_suspended,
            !self.is_idle(),
            self.priority,
            Reverse((self.idle_for, self.used_bytes())),
        )
    }
}

/// Whether a sandbox has read so much back from swap that it probably needs the rest too. A short
/// command in a large sandbox does not.
pub(super) fn is_swapping_in(swapped_bytes: u64, peak_bytes: u64) -> bool {
    peak_bytes.saturating_sub(swapped_bytes) > (peak_bytes / 64).max(1 << 20)
}

/// Returns the memory that a container is guaranteed, or `None` if that is all that it can use, which
/// for a VM is more than its limit.
pub(super) fn request_bytes(spec: &v1::PodSpec, name: &str) -> Option<u64> {
    let mut containers = spec.containers.iter().chain(&spec.init_containers);
    let container = containers.find(|container| container.name == name);
    let levels = [container.and_then(|found| found.resources.as_ref()), spec.resources.as_ref()];
    let memory = |pick: fn(&v1::Resources) -> Option<&v1::ResourceList>| {
        let amounts = levels.into_iter().flatten().filter_map(pick).flat_map(Amounts::try_from);
        amounts.map(|amounts| amounts.memory.0).find(|bytes| *bytes > 0)
    };
    let limit = memory(|resources| resources.limits.as_ref());
    let request = memory(|resources| resources.requests.as_ref()).or(limit).unwrap_or(0);
    limit.is_none_or(|limit| request < limit).then_some(request)
}

/// Whether the pod's containers are given a Secret or a service account token.
pub(super) fn has_secrets(spec: &v1::PodSpec) -> bool {
    references::service_account("", spec).is_some()
        || references::of("", spec).iter().any(|key| key.kind == Kind::Secret)
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};
    use proptest::prelude::*;

    use super::*;

    fn spec(fields: &str) -> v1::PodSpec {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{{fields}}}"
        );
        v1::Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0))
            .unwrap()
            .spec
            .unwrap()
    }

    proptest! {
        #[test]
        fn a_running_sandbox_keeps_its_request_and_cannot_swap_past_its_limit(
            [resident_bytes, swappable_bytes, swapped_bytes, request_bytes, limit] in prop::array::uniform5(0..50_u64),
            has_swap in any::<bool>(),
        ) {
            let limit_bytes = Some(limit);
            let usage = MemoryUsage { resident_bytes, swappable_bytes, swapped_bytes, limit_bytes, ..Default::default() };
            let sample = Sample { usage, request_bytes, has_swap, ..Sample::default() };
            prop_assert!(resident_bytes - sample.swappable_bytes() >= request_bytes.min(resident_bytes));
            let borrows = (request_bytes + 1..=limit).contains(&(resident_bytes + swapped_bytes));
            prop_assert_eq!(sample.may_swap(), has_swap && borrows);
        }

        #[test]
        fn the_oom_killer_prefers_the_smallest_sandbox_above_its_request_to_any_within_it(
            request_bytes in 0..990_000_u64,
            initial in -997..=1_000,
        ) {
            let headroom = Headroom { allocatable_bytes: 1_000_000, free_bytes: 0 };
            let badness = |resident_bytes: u64, request_bytes| {
                let usage = MemoryUsage { resident_bytes, ..Default::default() };
                let sample = Sample { usage, request_bytes, ..Sample::default() };
                resident_bytes.cast_signed() + 1_000 * i64::from(sample.oom_score_adj(initial, headroom))
            };
            prop_assert!(badness(request_bytes, request_bytes) < badness(1, 0));
        }
    }

    #[test]
    fn idle_sandboxes_rank_before_busy_ones_and_then_by_priority_and_idle_time() {
        let order = [(0, 60), (0, 5), (9, 90), (-1, 0), (0, 0)].map(|(priority, seconds)| {
            Sample { priority, idle_for: Duration::from_secs(seconds), ..Sample::default() }.rank()
        });
        assert!(order.is_sorted_by(|left, right| left < right));
    }

    #[test]
    fn a_missing_request_equals_the_limit() {
        for (resources, expected) in [
            ("", Some(0)),
            ("limits: {memory: 2Mi}", None),
            ("requests: {memory: 1Mi}, limits: {memory: 2Mi}", Some(1 << 20)),
        ] {
            let own = spec(&format!("containers: [{{name: a, resources: {{{resources}}}}}]"));
            let shared = spec(&format!("resources: {{{resources}}}"));
            assert_eq!([own, shared].map(|spec| request_bytes(&spec, "a")), [expected; 2]);
        }
    }

    #[test]
    fn secrets_and_tokens_count_as_secrets_but_config_maps_do_not() {
        for (fields, expected) in [
            ("volumes: [{name: v, secret: {secretName: s}}]", true),
            ("initContainers: [{name: a, envFrom: [{secretRef: {name: s}}]}]", true),
            ("serviceAccountName: robot", true),
            ("volumes: [{name: v, configMap: {name: c}}]", false),
        ] {
            assert_eq!(has_secrets(&spec(fields)), expected, "{fields}");
        }
    }
}
