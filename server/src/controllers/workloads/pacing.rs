//! When a large workload may have its next plan. A plan goes through all pods of its workload, so a plan for each change of a pod
//! would cost pods x pods. Pauses follow from counts, not from measured time: a small workload never has one. Pure.

use std::collections::HashMap;

use boss_proto::key::Key;

use super::plan::{Action, Plan};

/// Objects that any plan may go through without a pause.
const VISITS_FREE: usize = 1_000;
/// The same for each write that is not a status.
const VISITS_PER_WRITE: usize = 16;
/// Further visits are followed by a pause of about ten times what they take.
const VISITS_PER_MS: usize = 100;
/// Pods that one plan may create or delete; others' writes go in between.
const PODS_PER_PLAN_MIN: usize = 512;
const PODS_PER_PLAN_MAX: usize = 2_048;
/// What a plan may cause to be sent to nodes without a pause.
const BROADCAST_BYTES_FREE: usize = 1 << 20;
/// More is sent at 16 MiB a second.
const BROADCAST_BYTES_PER_MS: usize = 16 << 10;
/// For so long at most a Service of a large cluster names a pod that is gone.
const BROADCAST_PAUSE_MS_MAX: usize = 10_000;

/// How many pods one plan creates or deletes for a workload that has so many: enough to be worth going through them.
pub(super) fn pods_per_plan(pods: usize) -> usize {
    pods.div_ceil(VISITS_PER_WRITE).clamp(PODS_PER_PLAN_MIN, PODS_PER_PLAN_MAX)
}

/// The pauses of one controller's workloads.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    pauses: HashMap<Key, Pause>,
    /// The pauses for visits follow each other, so that ten large workloads take no more CPU than one.
    visits_end_ms: u64,
}

#[derive(Debug)]
struct Pause {
    generation: u64,
    until_ms: u64,
}

impl Pacing {
    /// Until when the workload has to wait. A change of its spec never does.
    pub(super) fn pause(&self, key: &Key, generation: u64, now_ms: u64) -> Option<u64> {
        let pause = self.pauses.get(key).filter(|pause| pause.generation == generation);
        pause.map(|pause| pause.until_ms).filter(|until_ms| *until_ms > now_ms)
    }

    /// Takes in what a plan has cost.
    pub(super) fn planned(&mut self, key: &Key, generation: u64, plan: &Plan, now_ms: u64) {
        let writes = plan.steps.iter().filter(|step| !matches!(step.action, Action::Status(_)));
        let free = match writes.count() {
            0 => VISITS_FREE,
            writes => writes.max(PODS_PER_PLAN_MIN) * VISITS_PER_WRITE,
        };
        let visits_ms = (plan.visited.saturating_sub(free) / VISITS_PER_MS) as u64;
        let bytes = plan.broadcast_bytes.saturating_sub(BROADCAST_BYTES_FREE);
        let broadcast_ms = (bytes / BROADCAST_BYTES_PER_MS).min(BROADCAST_PAUSE_MS_MAX);
        let mut until_ms = now_ms + broadcast_ms as u64;
        if visits_ms > 0 {
            self.visits_end_ms = self.visits_end_ms.max(now_ms) + visits_ms;
            until_ms = until_ms.max(self.visits_end_ms);
        }
        if until_ms > now_ms {
            self.pauses.insert(key.clone(), Pause { generation, until_ms });
        } else {
            self.forget(key);
        }
    }

    /// The workload is gone.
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

    /// Plans in ten seconds, for workloads that change every millisecond.
    fn plans(workloads: usize, plan: &Plan) -> usize {
        let mut pacing = Pacing::default();
        let keys: Vec<Key> = (0..workloads).map(key).collect();
        let mut plans = 0;
        for now_ms in 0..10_000 {
            for key in &keys {
                if pacing.pause(key, 1, now_ms).is_none() {
                    pacing.planned(key, 1, plan, now_ms);
                    plans += 1;
                }
            }
        }
        plans
    }

    #[test]
    fn a_small_workload_in_a_small_cluster_never_waits() {
        let plan = Plan { visited: 1_000, broadcast_bytes: 100 * 9_000, ..Plan::default() };
        assert_eq!(plans(1, &plan), 10_000);
    }

    #[test]
    fn the_pods_visited_in_a_second_do_not_grow_with_the_workloads() {
        for (workloads, visited) in [(1, 15_000), (10, 15_000), (10, 50_000)] {
            let plans = plans(workloads, &Plan { visited, ..Plan::default() });
            let further = plans - workloads;
            assert!((900_000..=1_100_000).contains(&(further * visited)), "{plans} x {visited}");
        }
    }

    #[test]
    fn a_workload_that_grows_does_not_wait() {
        let mut pacing = Pacing::default();
        let (mut pods, mut visited) = (0, 0);
        while pods < 15_000 {
            let mut plan = Plan { visited: pods, ..Plan::default() };
            (0..pods_per_plan(pods)).for_each(|_| plan.create(Pod::default()));
            pacing.planned(&key(0), 1, &plan, 0);
            assert_eq!(pacing.pause(&key(0), 1, 0), None, "with {pods} pods");
            visited += pods;
            pods += plan.steps.len();
        }
        assert!(visited <= pods * VISITS_PER_WRITE, "{visited}");
    }

    #[test]
    fn a_service_of_a_large_cluster_waits_unless_its_spec_changes() {
        let mut pacing = Pacing::default();
        for (mebibytes, until_ms) in [(17, 1_024), (720, 10_000)] {
            let plan = Plan { broadcast_bytes: mebibytes << 20, ..Plan::default() };
            pacing.planned(&key(0), 1, &plan, 0);
            assert_eq!(pacing.pause(&key(0), 1, 5), Some(until_ms));
            assert_eq!((pacing.pause(&key(0), 2, 5), pacing.pause(&key(1), 1, 5)), (None, None));
        }
    }
}
