//! The thread that measures memory and applies the policy to cgroups. It polls the node's totals, and
//! scans the sandboxes only while memory is contended.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    metric_definitions::node::{DELAYED_STARTS, MEMORY_AVAILABLE, MEMORY_RECLAIMED},
    swap::Swap,
    tasks::{OnExit, Tasks},
};
use boss_node_host::pressure;
use boss_proto::{hibernation, lifetime, v1};
use boss_sandbox::cgroup::Layout;
use rustix::time::{ClockId, clock_gettime};

use super::{
    Measurement,
    policy::{self, Headroom, Sample},
    tracked::Tracked,
};
use crate::sandbox_index::SandboxIndex;

/// The allocation rate that cannot exhaust the free memory between two polls.
const BURST_BYTES_PER_MS: u64 = 4 << 20;
const POLL_INTERVAL_MS_MIN: u64 = 100;
const POLL_INTERVAL_MS_MAX: u64 = 1_000;
/// The shortest interval between scans while the free memory is steady.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The ratio of that interval to the CPU time of a scan.
const SCAN_COST_FACTOR: u32 = 30;
const URGENT_SCAN_COST_FACTOR: u32 = 5;
/// The memory to reclaim with one write. A use of the sandbox stops the reclaim between two writes.
const RECLAIM_STEP: u64 = 32 << 20;
/// How long memory must be short before pods are hibernated or moved.
const VICTIM_DELAY: Duration = Duration::from_secs(2);
const VICTIMS_MAX: usize = 8;
const PREFETCH_THREADS_MAX: usize = 4;

/// Keeps memory free on the node.
pub struct MemoryManager {
    index: SandboxIndex,
    cgroups: Layout,
    clock: Arc<dyn Clock>,
    swap: Swap,
    prefetches: Tasks,
    /// The sandboxes of the last scan, in the order in which they give up memory.
    sandboxes: Vec<Tracked>,
    scanned_at: Duration,
    scan_cost: Duration,
    /// `None` while no scan is needed.
    next_scan_at: Option<Duration>,
    /// The most memory that has been free since the last scan.
    free_bytes_peak: u64,
    short_since: Option<Duration>,
    victims: Vec<v1::MemoryVictim>,
}

impl MemoryManager {
    /// Spawns the thread, which runs until the agent's tasks are cancelled.
    pub fn start(
        index: SandboxIndex,
        cgroups: Layout,
        clock: Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> io::Result<()> {
        metrics::counter!(MEMORY_RECLAIMED).increment(0);
        metrics::counter!(DELAYED_STARTS).increment(0);
        let mut manager = Self {
            index,
            cgroups,
            clock,
            swap: Swap::default(),
            prefetches: tasks.group(),
            sandboxes: Vec::new(),
            scanned_at: Duration::ZERO,
            scan_cost: Duration::ZERO,
            // The previous agent may have left settings behind.
            next_scan_at: Some(Duration::ZERO),
            free_bytes_peak: 0,
            short_since: None,
            victims: Vec::new(),
        };
        let token = tasks.token();
        tasks.spawn_on_thread("memory", OnExit::StopProcess, async move {
            while token.run_until_cancelled(tokio::time::sleep(manager.poll())).await.is_some() {}
            manager.sandboxes.iter().for_each(|sandbox| sandbox.memory.throttle_memory(None));
        })
    }

    /// Returns the delay before the next poll.
    fn poll(&mut self) -> Duration {
        let now = self.clock.monotonic();
        let allocatable_bytes = self.cgroups.memory_max().unwrap_or(0);
        let usage = self.cgroups.memory_parent().and_then(|parent| parent.memory_usage());
        let used_bytes = usage.unwrap_or_default().resident_bytes;
        let on_host = pressure::host_memory_available().unwrap_or(u64::MAX);
        let free_bytes = allocatable_bytes.saturating_sub(used_bytes).min(on_host);
        let headroom = Headroom { allocatable_bytes, free_bytes };

        let is_scan_due = self.is_scan_due(headroom, now);
        if is_scan_due {
            self.scan(headroom, now);
        }
        let available = free_bytes + self.fitting_in_swap(|sandbox| sandbox.reclaimable_bytes);
        let for_wake = self.needed_for_wake(available, now);
        let reserve = headroom.reserve().max(for_wake);
        self.set_short(available <= reserve, now);
        if is_scan_due {
            self.choose_victims(
                (2 * headroom.reserve()).max(for_wake).saturating_sub(available),
                now,
            );
            self.throttle(headroom, available, now);
        }
        metrics::gauge!(MEMORY_AVAILABLE).set(available as f64);
        // Otherwise the scheduler would resume the pod that has made room for a wake.
        let reserved = reserve.saturating_add(self.index.memory.waking_bytes());
        self.publish(headroom, used_bytes, available.saturating_sub(reserved));
        self.prefetch(available);
        // Reclaim does not wait for its writes, and a long queue of them would stall every fsync.
        let is_disk_busy = usage.is_some_and(|usage| usage.swapping_out_bytes > RECLAIM_STEP / 2);
        if !is_disk_busy && self.reclaim(headroom) {
            return Duration::ZERO;
        }
        let has_swapped = self.sandboxes.iter().any(|sandbox| sandbox.swapped_bytes_peak > 0);
        let interval_ms = if has_swapped && headroom.is_contended() {
            0
        } else {
            free_bytes / BURST_BYTES_PER_MS
        };
        Duration::from_millis(interval_ms.clamp(POLL_INTERVAL_MS_MIN, POLL_INTERVAL_MS_MAX))
    }

    fn is_scan_due(&mut self, headroom: Headroom, now: Duration) -> bool {
        let previous = std::mem::replace(&mut self.swap, Swap::read());
        let memory = &self.index.memory;
        if memory.0.has_pod_changed.swap(false, Ordering::Relaxed) {
            let is_suspended = |pod: &Arc<v1::Pod>| lifetime::suspension(pod).is_some();
            if self.sandboxes.iter().any(|sandbox| sandbox.ceiling_bytes.is_some()) {
                // A new sandbox could take the remaining memory.
                self.next_scan_at =
                    Some(self.scanned_at + self.scan_cost * URGENT_SCAN_COST_FACTOR);
            } else if self.next_scan_at.is_none() && self.swap.total_bytes > 0 {
                let was_suspended =
                    self.sandboxes.iter().any(|sandbox| sandbox.sample.is_suspended);
                let is_needed = was_suspended || memory.pods().values().any(is_suspended);
                self.next_scan_at = is_needed.then_some(now + self.scan_interval());
            }
        }
        if self.next_scan_at.is_none() && !memory.wakes().is_empty() {
            self.next_scan_at = Some(self.scanned_at + self.scan_interval());
        }
        self.free_bytes_peak = self.free_bytes_peak.max(headroom.free_bytes);
        let growth = self.free_bytes_peak - headroom.free_bytes;
        let spare = headroom.free_bytes + self.fitting_in_swap(|sandbox| sandbox.reclaimable_bytes);
        let is_burst = growth > spare.max(headroom.reserve()) / 4;
        previous.unencrypted != self.swap.unencrypted
            || self.next_scan_at.map_or(headroom.is_contended(), |at| now >= at || is_burst)
    }

    fn scan_interval(&self) -> Duration {
        SCAN_INTERVAL.max(self.scan_cost * SCAN_COST_FACTOR)
    }

    fn scan(&mut self, headroom: Headroom, now: Duration) {
        let cpu_time = thread_cpu_time();
        let elapsed = now.saturating_sub(self.scanned_at);
        let by_id = |sandbox: Tracked| (sandbox.id.clone(), sandbox);
        let mut previous: BTreeMap<_, _> = self.sandboxes.drain(..).map(by_id).collect();
        let mut has_unknown_pods = false;
        for sandbox in self.index.latest() {
            let uid = sandbox.id.pod_uid();
            let Some(entry) = self.index.follow(&uid).filter(|entry| !entry.borrow().is_finished)
            else {
                continue;
            };
            // An adopted sandbox keeps its settings until a server has sent its pod.
            let Some(pod) = self.index.memory.pods().get(&uid).cloned() else {
                has_unknown_pods = true;
                continue;
            };
            let open = || Tracked::open(&sandbox, &pod, self.index.activity(&uid));
            let is_hibernated = hibernation::is_hibernated(&pod);
            let tracked =
                if is_hibernated { None } else { previous.remove(&sandbox.id).or_else(open) };
            let Some(mut tracked) = tracked else { continue };
            let has_secrets = || {
                entry.borrow().build_secrets.is_some()
                    || pod.spec.as_ref().is_some_and(policy::has_secrets)
            };
            let has_swap =
                self.swap.total_bytes > 0 && (self.swap.unencrypted.is_empty() || !has_secrets());
            tracked.pod = pod;
            if tracked.measure(&sandbox.container, has_swap, elapsed).is_some() {
                tracked.configure(headroom);
                self.sandboxes.push(tracked);
            }
        }
        self.sandboxes.sort_by_cached_key(|sandbox| sandbox.sample.rank());
        self.scan_cost = thread_cpu_time().saturating_sub(cpu_time);
        self.next_scan_at =
            (headroom.is_contended() || has_unknown_pods).then_some(now + self.scan_interval());
        self.scanned_at = now;
        self.free_bytes_peak = headroom.free_bytes;
        if !headroom.is_contended() {
            // These measurements will not be refreshed.
            let running = self.sandboxes.iter_mut().filter(|sandbox| !sandbox.sample.is_suspended);
            running.for_each(|sandbox| sandbox.reclaimable_bytes = 0);
        }
    }

    /// Sums an amount over all sandboxes, up to the free swap.
    fn fitting_in_swap(&self, bytes: fn(&Tracked) -> u64) -> u64 {
        self.sandboxes.iter().map(bytes).sum::<u64>().min(self.swap.free_bytes)
    }

    /// The memory that the smallest delayed wake needs, or 0 if hibernating idle pods cannot free it.
    fn needed_for_wake(&self, available: u64, now: Duration) -> u64 {
        let smallest = self.index.memory.wakes().values().map(|wake| wake.needed_bytes).min();
        let victims = self.sandboxes.iter().filter(|sandbox| {
            (sandbox.sample.is_idle() || sandbox.victim_since.is_some())
                && sandbox.can_be_victim(now)
        });
        let freed = victims.map(|sandbox| sandbox.sample.usage.resident_bytes);
        smallest.filter(|needed| *needed <= available + freed.sum::<u64>()).unwrap_or(0)
    }

    fn set_short(&mut self, is_short: bool, now: Duration) {
        if is_short && self.short_since.is_none() {
            tracing::warn!("memory is short; delaying starts");
            self.short_since = Some(now);
            self.next_scan_at = self.next_scan_at.map(|at| at.min(now + VICTIM_DELAY));
        } else if !is_short && self.short_since.take().is_some() {
            tracing::info!("memory is no longer short");
            self.victims.clear();
        }
        // A wake must not wait again and again for a pod that cannot be hibernated.
        if !is_short && self.index.memory.wakes().is_empty() {
            self.sandboxes.iter_mut().for_each(|sandbox| sandbox.victim_since = None);
        }
    }

    /// Reclaims one step, and returns whether there was anything to do.
    fn reclaim(&mut self, headroom: Headroom) -> bool {
        let largest = self.sandboxes.iter().map(|sandbox| sandbox.swapped_bytes_peak).max();
        let needs_reclaim = headroom.needs_reclaim(largest.unwrap_or(0));
        let is_due = |sandbox: &&mut Tracked| {
            let is_suspended = sandbox.sample.is_suspended;
            let is_needed = if is_suspended { !sandbox.activity.is_awake() } else { needs_reclaim };
            // On cgroup v1, the kernel reclaims from running sandboxes at the node's limit.
            let is_supported = is_suspended || sandbox.memory.is_unified();
            sandbox.reclaimable_bytes > 0 && is_needed && is_supported && !sandbox.was_used()
        };
        let sandbox = self.sandboxes.iter_mut().find(is_due);
        let Some(sandbox) = sandbox.filter(|_| self.swap.free_bytes > 0) else { return false };
        // The kernel may have reclaimed since the scan.
        sandbox.sample.usage = sandbox.memory.memory_usage().unwrap_or_default();
        sandbox.reclaimable_bytes = sandbox.reclaimable_bytes.min(sandbox.sample.swappable_bytes());
        let bytes = sandbox.reclaimable_bytes.min(RECLAIM_STEP);
        let reclaimed = sandbox.memory.reclaim_memory(bytes);
        metrics::counter!(MEMORY_RECLAIMED).increment(reclaimed);
        sandbox.swapped_bytes_peak = sandbox.sample.usage.swapped_bytes + reclaimed;
        sandbox.reclaimable_bytes -= bytes;
        true
    }

    fn prefetch(&mut self, mut available: u64) {
        for sandbox in &mut self.sandboxes {
            if sandbox.swapped_bytes_peak == 0 || (sandbox.sample.is_idle() && !sandbox.was_used())
            {
                continue;
            }
            let swapped = sandbox.memory.memory_usage().unwrap_or_default().swapped_bytes;
            if policy::is_swapping_in(swapped, sandbox.swapped_bytes_peak)
                && swapped < available
                && self.prefetches.running().len() < PREFETCH_THREADS_MAX
            {
                available -= swapped;
                sandbox.swapped_bytes_peak = 0;
                let memory = sandbox.memory.clone();
                // Without the thread, page faults do the work.
                let _ = self
                    .prefetches
                    .spawn_thread("prefetch", OnExit::Log, move || memory.prefetch_memory());
            }
        }
    }

    fn choose_victims(&mut self, mut lacking_bytes: u64, now: Duration) {
        self.victims.clear();
        if self.short_since.is_none_or(|since| now < since + VICTIM_DELAY) {
            return;
        }
        let mut candidates: Vec<_> =
            self.sandboxes.iter_mut().filter(|sandbox| sandbox.can_be_victim(now)).collect();
        // Memory that is about to be freed counts first.
        candidates.sort_by_key(|sandbox| {
            sandbox.victim_since.is_none() && !hibernation::is_requested(&sandbox.pod)
        });
        for sandbox in candidates.into_iter().take(VICTIMS_MAX) {
            let Some(metadata) = sandbox.pod.metadata.as_ref().filter(|_| lacking_bytes > 0) else {
                break;
            };
            lacking_bytes = lacking_bytes.saturating_sub(sandbox.sample.usage.resident_bytes);
            sandbox.victim_since.get_or_insert(now);
            self.victims.push(v1::MemoryVictim {
                namespace: metadata.namespace.clone(),
                name: metadata.name.clone(),
                uid: metadata.uid.clone(),
                used_bytes: sandbox.sample.used_bytes(),
                idle: sandbox.sample.is_idle(),
            });
        }
    }

    /// A checkpoint takes seconds. While one could free memory, each sandbox may grow beyond its request
    /// by only half of what is available until the next scan, and no further once memory is short.
    fn throttle(&mut self, headroom: Headroom, available: u64, now: Duration) {
        // The kernel throttles gradually, so most of the reserve is left for the overshoot.
        let growth_max = available.saturating_sub(headroom.reserve() / 4 * 3) / 2;
        let is_needed = headroom.is_contended()
            && self.sandboxes.iter().any(|sandbox| sandbox.can_be_victim(now));
        for sandbox in &mut self.sandboxes {
            let is_throttled = is_needed && !hibernation::is_requested(&sandbox.pod);
            let Sample { usage, request_bytes, .. } = sandbox.sample;
            let kept = sandbox.ceiling_bytes.filter(|_| self.short_since.is_some());
            let ceiling = is_throttled
                .then(|| kept.unwrap_or(usage.total_bytes + growth_max).max(request_bytes));
            // Writing the same ceiling again would block while the kernel tries to reclaim.
            if kept.is_none() || ceiling != kept {
                sandbox.memory.throttle_memory(ceiling);
            }
            sandbox.ceiling_bytes = ceiling;
        }
    }

    fn publish(&self, headroom: Headroom, used_bytes: u64, available_bytes: u64) {
        let memory = &self.index.memory;
        let swapped: u64 =
            self.sandboxes.iter().map(|sandbox| sandbox.sample.usage.swapped_bytes).sum();
        let (total, count) = match self.next_scan_at {
            Some(_) => (used_bytes + swapped, self.sandboxes.len()),
            None => (used_bytes, memory.pods().len()),
        };
        let expected_pod_bytes = total.checked_div(count as u64).unwrap_or(0);
        let victims = self.victims.clone();
        memory.0.measurement.send_replace(Measurement {
            report: Some(v1::NodeMemory {
                used_bytes,
                available_bytes,
                expected_pod_bytes,
                victims,
            }),
            headroom,
            swappable_bytes: self.fitting_in_swap(|sandbox| sandbox.sample.swappable_bytes()),
        });
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
