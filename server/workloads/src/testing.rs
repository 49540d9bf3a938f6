//! A test harness for workload controllers: an in-memory registry that admits and applies their
//! plans as a leader does, until no work is left. Tests thus see a controller's final result, not
//! only its first step.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

use boss_base::clock::Clock;
use boss_proto::{ids::Revision, key::Key, kind::Kind};
use boss_raft_state::{Event, View};
use boss_server_test_cluster::TestRegistry;

use super::{
    cron_job::CronJobs,
    daemon_set::DaemonSets,
    default_accounts::DefaultAccounts,
    deployment::Deployments,
    job::{Jobs, OrphanedPods},
    network_policies::NetworkPolicies,
    plan::{Plan, PlanInput, RejectedWrite},
    reconciler::{Workload, action_to_write, affected_workloads},
    replica_set::ReplicaSets,
    service::Services,
    stateful_set::StatefulSets,
    volume_claims::VolumeClaims,
};

/// One controller.
struct Planner {
    name: &'static str,
    kind: Kind,
    plan: fn(PlanInput<'_>) -> Plan,
    /// Returns the workloads that an event queues.
    affected: fn(&View, &Event) -> Vec<Key>,
}

impl Planner {
    const fn new<W: Workload>() -> Self {
        let affected = |view: &View, event: &Event| {
            let kind = event.record.kind();
            let is_watched = kind == W::KIND || W::OWNS.contains(&kind);
            if is_watched { affected_workloads::<W>(view, event) } else { Vec::new() }
        };
        Self { name: W::NAME, kind: W::KIND, plan: W::plan, affected }
    }
}

/// Records when a controller last had an empty plan for a workload.
struct IdleSince {
    revision: Revision,
    until_ms: Option<u64>,
}

/// All controllers that produce plans.
const PLANNERS: &[Planner] = &[
    Planner::new::<ReplicaSets>(),
    Planner::new::<Deployments>(),
    Planner::new::<Jobs>(),
    Planner::new::<OrphanedPods>(),
    Planner::new::<DaemonSets>(),
    Planner::new::<CronJobs>(),
    Planner::new::<StatefulSets>(),
    Planner::new::<VolumeClaims>(),
    Planner::new::<Services>(),
    Planner::new::<super::endpoints::ServiceEndpoints>(),
    Planner::new::<NetworkPolicies>(),
    Planner::new::<DefaultAccounts>(),
];
/// More rounds than any test needs. A controller that exceeds them does not converge.
const ROUNDS_MAX: usize = 500;

/// A registry with controllers.
pub(super) struct TestCluster {
    registry: TestRegistry,
    pub(super) rejections: BTreeMap<Key, RejectedWrite>,
    idle_since: BTreeMap<(&'static str, Key), IdleSince>,
}

impl Deref for TestCluster {
    type Target = TestRegistry;

    fn deref(&self) -> &TestRegistry {
        &self.registry
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut TestRegistry {
        &mut self.registry
    }
}

impl TestCluster {
    /// Creates a registry with the default namespace and the objects in `manifests`.
    pub(super) fn with(manifests: &str) -> Self {
        let registry = TestRegistry::with(manifests);
        Self { registry, rejections: BTreeMap::new(), idle_since: BTreeMap::new() }
    }

    /// Runs all controllers until none has work left.
    #[track_caller]
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            if !self.run_round() {
                return;
            }
        }
        panic!("the controllers do not converge");
    }

    /// Runs every controller once and returns whether any had work.
    pub(super) fn run_round(&mut self) -> bool {
        let mut acted = false;
        for planner in PLANNERS {
            let keys: Vec<Key> =
                self.view().list(planner.kind, None).map(|record| record.key.clone()).collect();
            for key in keys {
                acted |= self.reconcile(&key, planner);
            }
        }
        acted
    }

    fn reconcile(&mut self, key: &Key, planner: &Planner) -> bool {
        let view = self.view();
        let Some(record) = view.get(key) else { return false };
        let now_ms = self.clock.unix_millis();
        let rejections = self.rejections.get(key);
        let plan = (planner.plan)(PlanInput { view: &view, record, now_ms, rejected: rejections });
        let id = (planner.name, key.clone());
        if plan.steps.is_empty() {
            self.idle_since
                .insert(id, IdleSince { revision: view.revision(), until_ms: plan.requeue_at_ms });
            return false;
        }
        // A leader plans only after an event or a timer, so work without either would never be done.
        if let Some(idle) = self.idle_since.remove(&id).filter(|_| rejections.is_none()) {
            let mut events = view.history().all_after(idle.revision);
            assert!(
                idle.until_ms.is_some_and(|until_ms| until_ms <= now_ms)
                    || events.any(|event| (planner.affected)(&view, event).contains(key)),
                "{} has work for {key}, but no event or timer has queued it",
                planner.name,
            );
        }
        for step in plan.steps {
            match action_to_write(&self.admission, &view, record, step.action) {
                // A rejected write was planned from a stale view. The next round corrects it.
                Ok(write) => drop(self.commit(write)),
                Err(refusal) => panic!("{key}: {refusal}"),
            }
        }
        true
    }
}
