//! Measures one sandbox, and applies the policy to its cgroup.

use std::{sync::Arc, time::Duration};

use boss_proto::{hibernation, lifetime, v1};
use boss_sandbox::{
    SandboxId,
    cgroup::{self, Cgroup},
    files::{self, Plan},
};

use super::policy::{self, Headroom, Sample};
use crate::{activity::Activity, sandbox::Sandbox};

/// A sandbox is active if it uses more than one CPU divided by this.
const ACTIVE_CPU_DIVISOR: u32 = 20;
/// How long the node waits for a pod to be hibernated or moved before it gives up on that pod.
const VICTIM_TIMEOUT: Duration = Duration::from_secs(60);

/// A running sandbox.
pub(super) struct Tracked {
    pub(super) id: SandboxId,
    pub(super) pod: Arc<v1::Pod>,
    groups: Vec<Cgroup>,
    pub(super) memory: Cgroup,
    /// The score with which its processes start.
    oom_score_adj: i32,
    written_oom_score_adj: Option<i32>,
    pub(super) activity: Activity,
    /// The pod's use counter at the last scan.
    uses: Option<u64>,
    cpu_time: Option<Duration>,
    pub(super) sample: Sample,
    /// The memory that can still be reclaimed before the next scan.
    pub(super) reclaimable_bytes: u64,
    /// What was in swap when the sandbox was last idle; 0 after a prefetch.
    pub(super) swapped_bytes_peak: u64,
    /// The usage above which it is throttled.
    pub(super) ceiling_bytes: Option<u64>,
    pub(super) victim_since: Option<Duration>,
}

impl Tracked {
    pub(super) fn open(sandbox: &Sandbox, pod: &Arc<v1::Pod>, activity: Activity) -> Option<Self> {
        let plan: Plan = files::read(&sandbox.dir()?, files::PLAN).ok()??;
        Some(Self {
            id: sandbox.id.clone(),
            pod: Arc::clone(pod),
            memory: plan.cgroups.iter().find(|group| group.memory_usage().is_some())?.clone(),
            groups: plan.cgroups,
            oom_score_adj: plan.spec.limits.oom_score_adj,
            written_oom_score_adj: None,
            activity,
            uses: None,
            cpu_time: None,
            sample: Sample::default(),
            reclaimable_bytes: 0,
            swapped_bytes_peak: 0,
            ceiling_bytes: None,
            victim_since: None,
        })
    }

    /// Updates the sample. Returns `None` if the sandbox has exited.
    pub(super) fn measure(
        &mut self,
        container: &str,
        has_swap: bool,
        elapsed: Duration,
    ) -> Option<()> {
        let spec = self.pod.spec.as_ref()?;
        let usage = self.memory.memory_usage()?;
        let cpu_time = self.groups.iter().find_map(cgroup::cpu_time);
        let cpu_used = cpu_time.zip(self.cpu_time).map(|(now, before)| now.saturating_sub(before));
        // A command that waits, for a model or for input, does not make its sandbox active. One that
        // waits for swap does, although it uses as little CPU.
        let is_idle = !self.was_used()
            && !policy::is_swapping_in(usage.swapped_bytes, self.sample.usage.swapped_bytes)
            && cpu_used.is_some_and(|used| used <= elapsed / ACTIVE_CPU_DIVISOR);
        let request = policy::request_bytes(spec, container).or(usage.limit_bytes);
        self.cpu_time = cpu_time;
        self.uses = self.activity.uses();
        if is_idle {
            self.swapped_bytes_peak = usage.swapped_bytes;
        }
        self.sample = Sample {
            usage,
            request_bytes: request.unwrap_or(u64::MAX),
            priority: spec.priority.unwrap_or(0),
            idle_for: if is_idle { self.sample.idle_for + elapsed } else { Duration::ZERO },
            is_suspended: lifetime::suspension(&self.pod).is_some() && !self.activity.is_awake(),
            has_swap,
        };
        self.reclaimable_bytes =
            if self.sample.is_idle() { self.sample.swappable_bytes() } else { 0 };
        Some(())
    }

    /// Whether a command or a connection has begun or ended since the last scan.
    pub(super) fn was_used(&self) -> bool {
        self.activity.uses() != self.uses
    }

    pub(super) fn configure(&mut self, headroom: Headroom) {
        let sample = &self.sample;
        let may_swap = sample.may_swap() && (headroom.is_contended() || sample.is_suspended);
        self.memory.protect_memory(sample.request_bytes);
        self.memory.set_swap_limit(if may_swap { sample.usage.limit_bytes } else { Some(0) });
        let score =
            headroom.is_contended().then(|| sample.oom_score_adj(self.oom_score_adj, headroom));
        // An active sandbox can have new commands, which start with the initial score.
        let is_outdated =
            !sample.is_idle() && score.is_some_and(|score| score != self.oom_score_adj);
        if score != self.written_oom_score_adj || is_outdated {
            self.memory.set_oom_score_adj(score.unwrap_or(self.oom_score_adj));
        }
        self.written_oom_score_adj = score;
    }

    pub(super) fn can_be_victim(&self, now: Duration) -> bool {
        self.sample.usage.resident_bytes > self.sample.request_bytes
            && self.victim_since.is_none_or(|since| now < since + VICTIM_TIMEOUT)
            && (hibernation::is_requested(&self.pod)
                || hibernation::is_allowed_under_pressure(&self.pod))
    }
}
