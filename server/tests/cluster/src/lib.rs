//! An in-memory registry for the tests of controllers. It admits and applies writes as a leader does.

#![warn(missing_docs)]

use std::{sync::Arc, time::Duration};

use boss_base::{
    clock::{Clock, testing::ManualClock},
    sealing::KeyRing,
};
use boss_proto::{
    key::Key,
    kind::Kind,
    manifest,
    object::Resource,
    raft::v1::{Caller, Command},
    v1::{Object, Pod},
};
use boss_raft_state::{
    ApplyVersion, Outcome, Position, Record, State, View, apply, rbac::SERVERS_GROUP,
};
use boss_server_access::sealing::Sealer;
use boss_server_controller::{
    Admission, Write,
    conditions::{self, DesiredCondition},
};

/// The manifest of a ready node that runs processes; `extra_metadata` is added to its metadata.
pub fn node(name: &str, extra_metadata: &str) -> String {
    format!(
        "kind: Node\nmetadata: {{name: {name}{extra_metadata}}}
status:\n  conditions: [{{type: Ready, status: 'True'}}]\n  allocatable: {{cpu: '4', memory: 4Gi}}
  runtimeCapabilities:\n    providers:
      - {{name: process, classes: [process], healthy: true, isolationLevels: [sharedHost], networkModes: [host],
         artifactTypes: [Executable]}}"
    )
}

/// A registry with a manual clock.
pub struct TestRegistry {
    state: State,
    index: u64,
    /// Admits writes as for a controller.
    pub admission: Admission,
    /// Advances only when a test says so.
    pub clock: Arc<ManualClock>,
}

impl TestRegistry {
    /// Creates a registry with the default namespace and the objects in `manifests`.
    pub fn with(manifests: &str) -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000, 1));
        let sealer = Sealer::with_keys("c1".into(), KeyRing::default());
        let admission = Admission::new("test", sealer, clock.clone());
        let state = State::default();
        let mut world = Self { state, index: 0, admission, clock };
        world.create("kind: Namespace\nmetadata: {name: default}");
        world.create(manifests);
        world
    }

    /// Creates objects through admission, as a user would. The manifests omit `apiVersion`.
    pub fn create(&mut self, manifests: &str) {
        let text = manifests.replace("kind: ", "apiVersion: boss.dev/v1\nkind: ");
        let text = text.replace("@", "kind: ");
        for object in manifest::from_yaml(&text).expect("a manifest") {
            let write =
                self.admission.create(&self.view(), object).expect("admission accepts the object");
            self.commit(write).expect("the create is applied");
        }
    }

    /// Returns the current state.
    pub fn view(&self) -> View {
        self.state.view()
    }

    /// Applies a write. The outcome of a transaction or a rejection is returned as the error.
    pub fn commit(&mut self, write: Write) -> Result<Arc<Record>, Outcome> {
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

    /// Advances the clock.
    pub fn advance(&self, seconds: u64) {
        self.clock.advance(Duration::from_secs(seconds));
    }

    /// Returns an object of the default namespace.
    pub fn get<T: Resource + Clone>(&self, name: &str) -> T {
        let view = self.view();
        let record = view.get(&Key::new(T::KIND, "default", name)).expect("the object exists");
        T::from_object(&record.object).expect("the object has the expected kind").clone()
    }

    /// Returns the stored record of an object.
    pub fn record<T: Resource>(&self, name: &str) -> Arc<Record> {
        let namespace = if T::KIND.is_namespaced() { "default" } else { "" };
        let view = self.view();
        view.get(&Key::new(T::KIND, namespace, name)).expect("the object exists").clone()
    }

    /// Deletes an object as a user would.
    pub fn delete<T: Resource>(&mut self, name: &str) {
        let record = self.record::<T>(name);
        self.commit(Write::delete(&record)).expect("the delete is applied");
    }

    /// Returns the objects of a kind, in all namespaces.
    pub fn all<T: Resource + Clone>(&self) -> Vec<T> {
        let view = self.view();
        view.list(T::KIND, None)
            .filter_map(|record| T::from_object(&record.object).cloned())
            .collect()
    }

    /// Updates an object, without admission.
    pub fn edit<T: Resource + Clone + Into<Object>>(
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
    pub fn report(&mut self, record: &Record, phase: &str) {
        let mut pod = record.pod().expect("the record is a pod").clone();
        pod.status.get_or_insert_default().phase = phase.to_owned();
        self.commit(Write::status(record, pod)).expect("the status update is applied");
    }

    /// Reports the status of `pod`, as an agent would.
    pub fn report_status(&mut self, record: &Record, pod: Pod) {
        self.commit(Write::status(record, pod)).expect("the status update is applied");
    }

    /// Reports a whole status, given as YAML.
    pub fn report_yaml(&mut self, name: &str, status: &str) {
        let text =
            format!("apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nstatus: {status}");
        let object = manifest::from_yaml(&text).expect("a manifest").remove(0);
        let status = Pod::try_from_object(object).expect("a pod").status;
        self.report_status(&self.record::<Pod>(name), Pod { status, ..self.get(name) });
    }

    /// Binds a pod, as the scheduler would.
    pub fn bind(&mut self, name: &str, node: &str) -> Result<Arc<Record>, Outcome> {
        let record = self.record::<Pod>(name);
        self.commit(Write::bind(boss_proto::raft::v1::Bind {
            pod: Some(record.key.to_proto()),
            pod_uid: record.metadata().uid.clone(),
            node_name: node.to_owned(),
            ..Default::default()
        }))
    }

    /// Marks all pending pods as running.
    pub fn run_pods(&mut self) {
        for record in self.pods(|phase| phase == "Pending") {
            self.report(&record, "Running");
        }
    }

    /// Marks all pending pods as running and ready, with the transition time that the leader would
    /// set.
    pub fn start_pods(&mut self) {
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

    /// Returns the pods whose phase matches.
    pub fn pods(&self, phase: impl Fn(&str) -> bool) -> Vec<Arc<Record>> {
        let view = self.view();
        let has_phase = |pod: &Pod| pod.status.as_ref().is_some_and(|status| phase(&status.phase));
        view.list(Kind::Pod, None)
            .filter(|record| record.pod().is_some_and(has_phase))
            .cloned()
            .collect()
    }
}
