//! Rate-limits the plans of large workloads. A plan visits all pods of its workload, so planning on
//! every pod change would take quadratic time. Pauses are derived from counts, not from measured
//! time, so a small workload never pauses. Pure.

use std::collections::HashMap;

use boss_proto::key::Key;

use super::plan::{Action, Plan};

/// The number of objects that any plan may visit without a pause.
const VISITS_FREE: usize = 1_000;
/// The number of objects that a plan may visit without a pause, per non-status write. A plan with
/// such writes does useful work, so it is credited with at least `WRITES_COUNTED_MIN` of them.
const VISITS_PER_WRITE: usize = 64;
const WRITES_COUNTED_MIN: usize = 128;
/// The number of visits above the allowance that add one millisecond of pause. The pause is ten to
/// twenty times as long as the visits take.
const VISITS_PER_MS: usize = 50;
/// The maximum number of pods that one plan creates or deletes. A large batch amortizes the scan of
/// all pods, and is admitted before the first status reports compete with it.
pub(super) const PODS_PER_PLAN_MAX: usize = 1_024;
/// The number of bytes that a plan may cause to be sent to nodes without a pause.
const BROADCAST_BYTES_FREE: usize = 1 << 20;
/// The rate limit for bytes above `BROADCAST_BYTES_FREE`: 16 MiB a second, shared by all Services.
const BROADCAST_BYTES_PER_MS: usize = 16 << 10;
/// The longest pause.
const PAUSE_MS_MAX: u64 = 30_000;
/// The pause of a workload that waits for the nodes. It ends early once they have caught up.
const BACKPRESSURE_PAUSE_MS: u64 = 5_000;

/// The pauses of one controller's workloads.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    pauses: HashMap<Key, Pause>,
    /// The end of the last pause for visits. These pauses are serialized, so that ten large
    /// workloads use no more CPU than one.
    visits_end_ms: u64,
    /// The end of the last pause for broadcasts, which are serialized too.
    broadcasts_end_ms: u64,
}

#[derive(Debug)]
struct Pause {
    generation: u64,
    until_ms: u64,
}

impl Pacing {
    /// Returns the time until which the workload must wait. A spec change never waits.
    pub(super) fn paused_until(&self, key: &Key, generation: u64, now_ms: u64) -> Option<u64> {
        let pause = self.pauses.get(key).filter(|pause| pause.generation == generation);
        pause.map(|pause| pause.until_ms).filter(|until_ms| *until_ms > now_ms)
    }

    /// Records the cost of a plan.
    pub(super) fn record_plan(&mut self, key: &Key, generation: u64, plan: &Plan, now_ms: u64) {
        let writes = plan.steps.iter().filter(|step| !matches!(step.action, Action::Status(_)));
        let free = match writes.count() {
            0 => VISITS_FREE,
            writes => writes.max(WRITES_COUNTED_MIN) * VISITS_PER_WRITE,
        };
        let visits_ms = (plan.visited.saturating_sub(free) / VISITS_PER_MS) as u64;
        let bytes = plan.broadcast_bytes.saturating_sub(BROADCAST_BYTES_FREE);
        let broadcast_ms = (bytes / BROADCAST_BYTES_PER_MS) as u64;
        let mut until_ms = now_ms;
        if broadcast_ms > 0 {
            let end_ms = self.broadcasts_end_ms.max(now_ms) + broadcast_ms;
            self.broadcasts_end_ms = end_ms.min(now_ms + PAUSE_MS_MAX);
            until_ms = self.broadcasts_end_ms;
        }
        if visits_ms > 0 {
            let end_ms = self.visits_end_ms.max(now_ms) + visits_ms;
            self.visits_end_ms = end_ms.min(now_ms + PAUSE_MS_MAX);
            until_ms = until_ms.max(self.visits_end_ms);
        }
        if until_ms > now_ms {
            self.pauses.insert(key.clone(), Pause { generation, until_ms });
        } else {
            self.forget(key);
        }
    }

    /// Pauses a workload that has pods to create or delete, but must wait for the nodes.
    pub(super) fn pause_for_backpressure(&mut self, key: &Key, generation: u64, now_ms: u64) {
        self.pauses
            .insert(key.clone(), Pause { generation, until_ms: now_ms + BACKPRESSURE_PAUSE_MS });
    }

    /// Removes the workload's pause.
    pub(super) fn forget(&mut self, key: &Key) {
        self.pauses.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::{kind::Kind, v1::Pod};

    use super::*;

    fn key(number: usize) -> Key {
        Key::new(Kind::ReplicaSet, "n", format!("w{number}"))
    }

    /// Returns the number of plans in ten seconds, for workloads that change every millisecond.
    fn count_plans(workloads: usize, plan: &Plan) -> usize {
        let mut pacing = Pacing::default();
        let keys: Vec<Key> = (0..workloads).map(key).collect();
        let mut plans = 0;
        for now_ms in 0..10_000 {
            for key in &keys {
                if pacing.paused_until(key, 1, now_ms).is_none() {
                    pacing.record_plan(key, 1, plan, now_ms);
                    plans += 1;
                }
            }
        }
        plans
    }

    #[test]
    fn a_small_workload_in_a_small_cluster_never_waits() {
        let plan = Plan { visited: 1_000, broadcast_bytes: 100 * 9_000, ..Plan::default() };
        assert_eq!(count_plans(1, &plan), 10_000);
    }

    #[test]
    fn the_pods_visited_in_a_second_do_not_grow_with_the_workloads() {
        for (workloads, visited) in [(1, 15_000), (10, 15_000), (10, 50_000)] {
            let plans = count_plans(workloads, &Plan { visited, ..Plan::default() });
            let additional_plans = plans - workloads;
            assert!(
                (450_000..=550_000).contains(&(additional_plans * visited)),
                "{plans} x {visited}"
            );
        }
    }

    #[test]
    fn a_workload_that_grows_does_not_wait() {
        let mut pacing = Pacing::default();
        let mut pods = 0;
        let mut visited = 0;
        while pods < 15_000 {
            let mut plan = Plan { visited: pods, ..Plan::default() };
            (0..PODS_PER_PLAN_MAX).for_each(|_| plan.create(Pod::default()));
            pacing.record_plan(&key(0), 1, &plan, 0);
            assert_eq!(pacing.paused_until(&key(0), 1, 0), None, "with {pods} pods");
            visited += pods;
            pods += plan.steps.len();
        }
        assert!(visited <= pods * 8, "{visited}");
    }

    #[test]
    fn a_service_of_a_large_cluster_waits_unless_its_spec_changes() {
        let mut pacing = Pacing::default();
        for (mebibytes, until_ms) in [(17, 1_024), (17, 2_048), (720, 30_000)] {
            let plan = Plan { broadcast_bytes: mebibytes << 20, ..Plan::default() };
            pacing.record_plan(&key(0), 1, &plan, 0);
            assert_eq!(pacing.paused_until(&key(0), 1, 5), Some(until_ms));
            assert_eq!(
                (pacing.paused_until(&key(0), 2, 5), pacing.paused_until(&key(1), 1, 5)),
                (None, None)
            );
        }
    }
}
