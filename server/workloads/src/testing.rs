//! A test harness for workload controllers: an in-memory registry that admits and applies their
//! plans as a leader does, until no work is left. Tests thus see a controller's final result, not
//! only its first step.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::{
    clock::{Clock, testing::ManualClock},
    sealing::KeyRing,
};
use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    manifest,
    object::Resource,
    raft::v1::{Caller, Command},
    v1::{Object, Pod},
};
use boss_raft::{
    ApplyVersion,
    state::{Event, Outcome, Position, Record, State, View, apply, rbac::SERVERS_GROUP},
};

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
use crate::{
    controllers::{
        admission::Admission,
        conditions::{self, DesiredCondition},
        leader::Write,
    },
    sealing::Sealer,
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

/// The manifest of a ready node that runs processes; `extra_metadata` is added to its metadata.
pub(super) fn node(name: &str, extra_metadata: &str) -> String {
    format!(
        "kind: Node\nmetadata: {{name: {name}{extra_metadata}}}
status:\n  conditions: [{{type: Ready, status: 'True'}}]\n  allocatable: {{cpu: '4', memory: 4Gi}}
  runtimeCapabilities:\n    providers:
      - {{name: process, classes: [process], healthy: true, isolationLevels: [sharedHost], networkModes: [host],
         artifactTypes: [Executable]}}"
    )
}

/// A registry with controllers and a manual clock.
pub(super) struct TestCluster {
    state: State,
    index: u64,
    pub(super) admission: Admission,
    pub(super) clock: Arc<ManualClock>,
    pub(super) rejections: BTreeMap<Key, RejectedWrite>,
    idle_since: BTreeMap<(&'static str, Key), IdleSince>,
}

impl TestCluster {
    /// Creates a registry with the default namespace and the objects in `manifests`.
    pub(super) fn with(manifests: &str) -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000, 1));
        let sealer = Sealer::with_keys("c1".into(), KeyRing::default());
        let admission = Admission::new("test", sealer, clock.clone());
        let state = State::default();
        let rejections = BTreeMap::new();
        let mut world =
            Self { state, index: 0, admission, clock, rejections, idle_since: BTreeMap::new() };
        world.create("kind: Namespace\nmetadata: {name: default}");
        world.create(manifests);
        world
    }

    /// Creates objects through admission, as a user would. The manifests omit `apiVersion`.
    pub(super) fn create(&mut self, manifests: &str) {
        let text = manifests.replace("kind: ", "apiVersion: boss.dev/v1\nkind: ");
        let text = text.replace("@", "kind: ");
        for object in manifest::from_yaml(&text).expect("a manifest") {
            let write =
                self.admission.create(&self.view(), object).expect("admission accepts the object");
            self.commit(write).expect("the create is applied");
        }
    }

    pub(super) fn view(&self) -> View {
        self.state.view()
    }

    pub(super) fn commit(&mut self, write: Write) -> Result<Arc<Record>, Outcome> {
        self.index += 1;
        let caller = Caller { groups: vec![SERVERS_GROUP.to_owned()], ..Caller::default() };
        let command = Command {
            format: ApplyVersion::NEWEST.number(),
            proposed_at_ms: self.clock.unix_millis(),
            operations: vec![write.operation(caller, 1)],
        };
        let at = Position { term: 1, index: self.index };
        match apply(&mut self.state, at, &command).outcomes.remove(0) {
            Outcome::Written { record, .. } | Outcome::Deleted { record, .. } => Ok(record),
            outcome @ Outcome::Txn { .. } => Err(outcome),
            outcome => Err(outcome),
        }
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

    pub(super) fn advance(&self, seconds: u64) {
        self.clock.advance(Duration::from_secs(seconds));
    }

    pub(super) fn get<T: Resource + Clone>(&self, name: &str) -> T {
        let view = self.view();
        let record = view.get(&Key::new(T::KIND, "default", name)).expect("the object exists");
        T::from_object(&record.object).expect("the object has the expected kind").clone()
    }

    /// Returns the stored record of an object.
    pub(super) fn record<T: Resource>(&self, name: &str) -> Arc<Record> {
        let namespace = if T::KIND.is_namespaced() { "default" } else { "" };
        let view = self.view();
        view.get(&Key::new(T::KIND, namespace, name)).expect("the object exists").clone()
    }

    /// Deletes an object as a user would.
    pub(super) fn delete<T: Resource>(&mut self, name: &str) {
        let record = self.record::<T>(name);
        self.commit(Write::delete(&record)).expect("the delete is applied");
    }

    pub(super) fn all<T: Resource + Clone>(&self) -> Vec<T> {
        let view = self.view();
        view.list(T::KIND, None)
            .filter_map(|record| T::from_object(&record.object).cloned())
            .collect()
    }

    /// Updates an object as a user would.
    pub(super) fn edit<T: Resource + Clone + Into<Object>>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut T),
    ) {
        let record = &self.record::<T>(name);
        let mut object =
            T::from_object(&record.object).expect("the object has the expected kind").clone();
        change(&mut object);
        self.commit(Write::update(record, object)).expect("the update is applied");
    }

    /// Reports the pod's phase, as an agent would.
    pub(super) fn report(&mut self, record: &Record, phase: &str) {
        let mut pod = record.pod().expect("the record is a pod").clone();
        pod.status.get_or_insert_default().phase = phase.to_owned();
        self.commit(Write::status(record, pod)).expect("the status update is applied");
    }

    /// Reports the status of `pod`, as an agent would.
    pub(super) fn report_status(&mut self, record: &Record, pod: Pod) {
        self.commit(Write::status(record, pod)).expect("the status update is applied");
    }

    /// Reports a whole status, given as YAML.
    pub(super) fn report_yaml(&mut self, name: &str, status: &str) {
        let text =
            format!("apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nstatus: {status}");
        let object = manifest::from_yaml(&text).expect("a manifest").remove(0);
        let status = Pod::try_from_object(object).expect("a pod").status;
        self.report_status(&self.record::<Pod>(name), Pod { status, ..self.get(name) });
    }

    /// Binds a pod, as the scheduler would.
    pub(super) fn bind(&mut self, name: &str, node: &str) -> Result<Arc<Record>, Outcome> {
        let record = self.record::<Pod>(name);
        self.commit(Write::bind(boss_proto::raft::v1::Bind {
            pod: Some(record.key.to_proto()),
            pod_uid: record.metadata().uid.clone(),
            node_name: node.to_owned(),
            ..Default::default()
        }))
    }

    /// Marks all pending pods as running.
    pub(super) fn run_pods(&mut self) {
        for record in self.pods(|phase| phase == "Pending") {
            self.report(&record, "Running");
        }
    }

    /// Marks all pending pods as running and ready, with the transition time that the leader would
    /// set.
    pub(super) fn start_pods(&mut self) {
        for record in self.pods(|phase| phase == "Pending") {
            let mut pod = record.pod().expect("the record is a pod").clone();
            let status = pod.status.get_or_insert_default();
            status.phase = "Running".to_owned();
            let condition =
                DesiredCondition { r#type: "Ready", status: "True", reason: "", message: "" };
            conditions::set(&mut status.conditions, condition, 1, self.clock.unix_millis());
            self.report_status(&record, pod);
        }
    }

    pub(super) fn pods(&self, phase: impl Fn(&str) -> bool) -> Vec<Arc<Record>> {
        let view = self.view();
        let has_phase = |pod: &Pod| pod.status.as_ref().is_some_and(|status| phase(&status.phase));
        view.list(Kind::Pod, None)
            .filter(|record| record.pod().is_some_and(has_phase))
            .cloned()
            .collect()
    }
}
