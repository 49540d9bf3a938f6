//! The replicator of PodSnapshots and StorageSnapshots: captures them, copies them to other nodes
//! and the bucket, replaces lost copies, verifies them, and deletes expired ones. Nodes are notified
//! of a deletion, and remove the blobs themselves. Only [`layers`] and [`chunks`] know the formats.

mod capture;
mod chunks;
mod copies;
mod jobs;
pub(crate) mod layers;
mod replicate;
mod verify;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    features::Feature,
    kind::Kind,
    object::Resource,
    snapshots::Phase,
    storage_snapshots::{VERIFY, is_bucket_failure},
    v1::{Object, PodSnapshot},
};
use boss_raft_state::{Record, View, feasible::is_cordoned};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Failures, Leader, NextRun, Write,
    events::Recorder,
};
use boss_server_objects::{
    nodes::{self, is_ready},
    snapshots::{Placement, lookup::created_ms},
    uses::Uses,
};
use boss_server_sessions::Sessions;

use self::{
    copies::SnapshotNode,
    jobs::{Jobs, Progress},
};

const KINDS: [Kind; 2] = [Kind::PodSnapshot, Kind::StorageSnapshot];
/// The polling interval while snapshots exist. Nodes and pods change too often to be watched.
const INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval while pods may be waiting for a snapshot.
const INTERVAL_BUSY: Duration = Duration::from_millis(200);

/// The controller of PodSnapshots and StorageSnapshots.
pub(crate) struct Snapshots {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    failures: Failures,
    changes: Changes,
    sessions: Arc<Sessions>,
    jobs: Jobs,
    /// The progress of each snapshot, by uid.
    progress: HashMap<String, Progress>,
    last_check_ms: u64,
    /// The node that was checked last.
    last_checked: Option<(String, Kind)>,
    /// Nodes that hold a deleted snapshot of a kind, and have not been notified yet.
    nodes_to_notify: BTreeSet<(String, Kind)>,
}

/// The inputs of one reconciliation.
struct Round<'a> {
    view: &'a View,
    now_ms: u64,
    nodes: BTreeMap<String, SnapshotNode>,
    /// The snapshots of both kinds, oldest first.
    snapshots: Vec<(&'a Arc<Record>, Placement)>,
}

impl<'a> Round<'a> {
    fn new(view: &'a View, now_ms: u64) -> Self {
        let nodes = view.list(Kind::Node, None).filter_map(|record| {
            let node = record.node()?;
            let is_cordoned = is_cordoned(node);
            let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
            let mut providers = capabilities.flat_map(|capabilities| &capabilities.providers);
            let has_snapshots =
                providers.any(|provider| Feature::Snapshots.is_offered_by(provider));
            let accepts_layers = has_snapshots && !is_cordoned;
            let architecture = nodes::architecture(node).map(str::to_owned);
            let is_ready = is_ready(node);
            let node = SnapshotNode { architecture, is_ready, accepts_layers, is_cordoned };
            Some((record.key.name.clone(), node))
        });
        let records = KINDS.into_iter().flat_map(|kind| view.list(kind, None));
        let mut snapshots: Vec<_> =
            records.map(|record| (record, Placement::of(&record.object))).collect();
        snapshots.sort_by_key(|(record, _)| created_ms(record));
        Self { view, now_ms, nodes: nodes.collect(), snapshots }
    }

    fn is_ready(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.is_ready)
    }

    fn age_ms(&self, record: &Record) -> u64 {
        self.now_ms.saturating_sub(created_ms(record))
    }

    fn has_expired(&self, record: &Record) -> bool {
        let snapshot = PodSnapshot::from_object(&record.object);
        let ttl_s = snapshot.and_then(|snapshot| snapshot.spec.as_ref()?.ttl_seconds);
        !record.is_terminating()
            && ttl_s.is_some_and(|ttl_s| self.age_ms(record) >= u64::from(ttl_s) * 1_000)
    }
}

impl Snapshots {
    /// Creates the controller for one leadership term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        Self {
            changes: context.leader.changes(&KINDS),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            failures: context.failures,
            sessions: context.sessions,
            jobs: Jobs::default(),
            progress: HashMap::new(),
            last_check_ms: 0,
            last_checked: None,
            nodes_to_notify: BTreeSet::new(),
        }
    }

    fn progress(&mut self, record: &Record) -> &mut Progress {
        let new = || Progress::new(record.kind());
        self.progress.entry(record.metadata().uid.clone()).or_insert_with(new)
    }

    /// Shows why a snapshot has failed, or lacks a copy or its verification.
    fn report_failure(&self, record: &Record, placement: &Placement) {
        let uid = &record.metadata().uid;
        let mut message = placement.message.clone();
        let reason = match placement.phase() {
            Phase::Failed => "SnapshotFailed",
            Phase::Lost => "SnapshotLost",
            _ if is_bucket_failure(&placement.reason) => "UploadFailed",
            Phase::Pending if !placement.reason.is_empty() => "CaptureDelayed",
            _ if !placement.reason.is_empty() => "TooFewCopies",
            _ => match self.progress.get(uid).and_then(Progress::verification_error) {
                Some(error) => {
                    message = format!("cannot verify the snapshot: {error}");
                    "VerificationDelayed"
                }
                None => return self.failures.resolve(uid, event_source(record)),
            },
        };
        self.failures.report(record, event_source(record), reason, message);
    }
}

fn event_source(record: &Record) -> &'static str {
    if record.kind() == Kind::PodSnapshot { "pod-snapshots" } else { "storage-snapshots" }
}

impl Controller for Snapshots {
    const NAME: &'static str = "snapshots";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let has_snapshots = KINDS.iter().any(|kind| view.list(*kind, None).next().is_some());
        if !has_snapshots && self.progress.is_empty() && self.nodes_to_notify.is_empty() {
            return Ok(NextRun::OnChange);
        }
        let round = Round::new(&view, self.clock.unix_millis());
        self.forget_deleted(&round);
        self.check_copies(&round);
        self.start_verification(&round);
        let mut writes = Vec::new();
        let mut interval = INTERVAL;
        let mut uses = HashMap::new();
        let mut captures = capture::Captures::default();
        // The StorageSnapshots of one source are captured in turn, so that each can be incremental.
        let mut busy_sources = HashSet::new();
        for (record, stored) in &round.snapshots {
            let namespace = &*record.key.namespace;
            let uses = uses.entry(namespace);
            if round.has_expired(record)
                && uses
                    .or_insert_with(|| Uses::in_namespace(&view, namespace))
                    .find(record)
                    .is_none()
            {
                writes.push(Write::delete_unchanged(record));
                continue;
            }
            self.report_failure(record, stored);
            let mut next: Object = record.object.clone();
            match stored.phase() {
                Phase::Failed => continue,
                Phase::Pending
                    if chunks::source_uid(record).is_none_or(|uid| busy_sources.insert(uid)) =>
                {
                    self.advance_capture(&round, record, &mut captures, &mut next);
                }
                Phase::Pending => {}
                Phase::Captured | Phase::Ready | Phase::Lost => {
                    self.replicate(&round, record, stored).write_to(&mut next);
                }
            }
            if record.kind() == Kind::PodSnapshot && stored.phase() <= Phase::Captured {
                interval = INTERVAL_BUSY;
            }
            let progress = self.progress(record);
            progress.has_verified_on_request &= record.metadata().annotations.contains_key(VERIFY);
            if next != *record.object {
                writes.push(Write::status(record, next));
            } else if progress.has_verified_on_request {
                next.metadata_mut().map(|metadata| metadata.annotations.remove(VERIFY));
                writes.push(Write::update(record, next));
            }
        }
        self.leader.write(writes).await?;
        Ok(NextRun::Within(interval))
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            (job, result) = self.jobs.next() => {
                jobs::record(&mut self.progress, job, result, self.clock.unix_millis());
            }
        }
    }
}
