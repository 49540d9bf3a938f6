//! The controller that uses StorageSnapshots for claims and pods: it takes and prunes scheduled
//! snapshots, gives claims their `dataSource`, moves claims, and recovers those of deleted nodes.

mod claims;
mod schedule;

use std::{collections::HashSet, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    storage_snapshots::Location,
    v1::{ObjectMeta, StorageSnapshot, StorageSnapshotSpec},
};
use boss_raft_state::Record;
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Failures, Leader, NextRun, Write,
    events::{EventType, NewEvent, Recorder, reference},
    was_written,
};

pub(super) use self::{claims::restore_advice, schedule::policy_of};

/// The polling interval while a schedule exists or a claim waits. Nodes and pods change too often
/// to be watched.
const INTERVAL: Duration = Duration::from_secs(1);

/// The controller of snapshot schedules, and of claims that get their files from a snapshot.
pub(crate) struct ClaimSnapshots {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    changes: Changes,
    schedules: schedule::Schedules,
    failures: Failures,
    /// The uids of the objects that had a failure in the last reconciliation.
    failing: HashSet<String>,
}

/// The writes of one reconciliation.
#[derive(Default)]
struct Plan {
    steps: Vec<PlannedWrite>,
    /// What cannot be done for claims and pods, with the reason and the message.
    warnings: Vec<(Key, &'static str, String)>,
    /// Whether something waits for time to pass, or for a pod or node.
    needs_polling: bool,
}

struct PlannedWrite {
    key: Key,
    write: Write,
    /// Recorded if the write succeeds.
    event: Option<NewEvent>,
}

impl Plan {
    fn add(&mut self, key: &Key, write: Write) {
        self.steps.push(PlannedWrite { key: key.clone(), write, event: None });
    }

    fn warn(&mut self, record: &Record, reason: &'static str, message: String) {
        self.warnings.push((record.key.clone(), reason, message));
        self.needs_polling = true;
    }

    fn add_with_event(
        &mut self,
        record: &Record,
        write: Write,
        (event_type, reason, message): (EventType, &'static str, String),
    ) {
        let involved_object = reference(record);
        let event =
            NewEvent { involved_object, source: ClaimSnapshots::NAME, reason, message, event_type };
        self.steps.push(PlannedWrite { key: record.key.clone(), write, event: Some(event) });
    }

    fn create(&mut self, source: &Record, snapshot: StorageSnapshot) {
        let metadata = snapshot.metadata.clone().unwrap_or_default();
        let key = Key::new(Kind::StorageSnapshot, metadata.namespace, metadata.name);
        self.add(&key, Write::create(snapshot).on_behalf_of(source, "SnapshotRefused"));
    }
}

/// Builds a snapshot of a claim or a pod, with one label.
fn new_snapshot(
    source: &Record,
    name: String,
    (label, value): (&str, &str),
    location: Location,
) -> StorageSnapshot {
    let metadata = ObjectMeta {
        name,
        namespace: source.key.namespace.clone(),
        uid: Uid::random().to_string(),
        labels: [(label.to_owned(), value.to_owned())].into(),
        ..ObjectMeta::default()
    };
    let mut spec = StorageSnapshotSpec {
        source_uid: source.metadata().uid.clone(),
        location: location.to_string(),
        ..StorageSnapshotSpec::default()
    };
    let field = if source.kind() == Kind::Pod { &mut spec.pod_name } else { &mut spec.claim_name };
    field.clone_from(&source.key.name);
    StorageSnapshot { metadata: Some(metadata), spec: Some(spec), ..StorageSnapshot::default() }
}

impl ClaimSnapshots {
    /// Creates the controller for one leadership term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        let kinds = [Kind::PersistentVolumeClaim, Kind::StorageClass, Kind::StorageSnapshot];
        Self {
            changes: context.leader.changes(&kinds),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            schedules: schedule::Schedules::default(),
            failures: context.failures,
            failing: HashSet::new(),
        }
    }
}

impl Controller for ClaimSnapshots {
    const NAME: &'static str = "claim-snapshots";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if view.apply_version() < boss_raft_state::ApplyVersion::WITH_HIBERNATION {
            return Ok(NextRun::OnChange);
        }
        let now_ms = self.clock.unix_millis();
        let mut plan = Plan::default();
        claims::plan(&view, now_ms, &mut plan);
        self.schedules.plan(&view, now_ms, &mut plan);
        let earlier = std::mem::take(&mut self.failing);
        for (key, reason, message) in plan.warnings {
            if let Some(record) =
                view.get(&key).filter(|record| self.failing.insert(record.metadata().uid.clone()))
            {
                self.failures.report(record, Self::NAME, reason, message);
            }
        }
        earlier.difference(&self.failing).for_each(|uid| self.failures.resolve(uid, Self::NAME));
        let writes = plan.steps.iter().map(|step| step.write.clone()).collect();
        let outcomes = self.leader.write(writes).await?;
        for (outcome, PlannedWrite { key, event, .. }) in outcomes.iter().zip(plan.steps) {
            match was_written(outcome, &key) {
                Ok(true) => event.into_iter().for_each(|event| self.events.record(event)),
                Ok(false) => {}
                // One namespace's quota must not hold up the others, and may be raised.
                Err(_) => plan.needs_polling = true,
            }
        }
        Ok(if plan.needs_polling { NextRun::Within(INTERVAL) } else { NextRun::OnChange })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}
