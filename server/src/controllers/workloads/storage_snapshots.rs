//! The StorageSnapshot controller: captures snapshots, copies them to a peer, the bucket or the
//! target of a move, replaces lost copies, and verifies them. Nodes are notified of a deletion, and
//! remove the blobs themselves.

mod calls;
mod capture;
mod jobs;
pub(crate) mod lookup;
mod status;
mod verify;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    kind::Kind,
    storage_snapshots::{self, Location, Phase, VERIFY},
    v1::{SnapshotUids, StorageSnapshot, StorageSnapshotStatus, storage_call::Body},
};
use boss_raft::state::{Record, View, feasible::is_cordoned};

use self::{
    jobs::{Job, Jobs, Progress, Purpose},
    lookup::Snapshot,
};
use super::pod_snapshots::copies::SnapshotNode;
use crate::{
    controllers::{
        ControllerContext,
        driver::{Controller, Error, NextRun},
        events::{EventType, NewEvent, Recorder},
        leader::{Changes, Leader, Write},
        maintenance::node_health::reference,
        was_written,
    },
    sessions::{Sessions, snapshots::is_ready},
};

/// The polling interval while snapshots exist. Nodes and pods change too often to be watched.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks that nodes still have their copies.
const CHECK_INTERVAL_MS: u64 = 10_000;
/// The maximum number of nodes in one check. In a larger cluster the nodes take turns.
const CHECKS_MAX: usize = 16;

/// The StorageSnapshot controller.
pub(crate) struct StorageSnapshots {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    changes: Changes,
    sessions: Arc<Sessions>,
    jobs: Jobs,
    /// The progress of each snapshot, by uid.
    progress: HashMap<String, Progress>,
    last_check_ms: u64,
    /// The node that was checked last.
    last_checked_node: String,
    /// Nodes that hold a deleted snapshot and have not been notified yet.
    nodes_to_notify: BTreeSet<String>,
}

/// The inputs of one reconciliation.
struct Round<'a> {
    view: &'a View,
    now_ms: u64,
    nodes: BTreeMap<String, SnapshotNode>,
    /// All snapshots, oldest first.
    snapshots: Vec<Snapshot<'a>>,
}

impl<'a> Round<'a> {
    fn new(view: &'a View, now_ms: u64) -> Self {
        let nodes = view.list(Kind::Node, None).filter_map(|record| {
            let node = record.node()?;
            let is_cordoned = is_cordoned(node);
            // With one copy, a scheduled snapshot would displace the earlier ones that have two.
            let node = SnapshotNode { is_ready: is_ready(node), accepts_copies: true, is_cordoned };
            Some((record.key.name.clone(), node))
        });
        Self { view, now_ms, nodes: nodes.collect(), snapshots: lookup::all(view, None) }
    }

    fn is_ready(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.is_ready)
    }
}

impl StorageSnapshots {
    /// Creates the controller for one leadership term.
    pub(in crate::controllers) fn new(context: ControllerContext) -> Self {
        Self {
            changes: context.leader.changes(&[Kind::StorageSnapshot]),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            sessions: context.sessions,
            jobs: Jobs::default(),
            progress: HashMap::new(),
            last_check_ms: 0,
            last_checked_node: String::new(),
            nodes_to_notify: BTreeSet::new(),
        }
    }

    /// Checks that nodes still have the copies that the statuses list.
    fn check_copies(&mut self, round: &Round<'_>) {
        if round.now_ms.abs_diff(self.last_check_ms) < CHECK_INTERVAL_MS {
            return;
        }
        self.last_check_ms = round.now_ms;
        let mut by_node: BTreeMap<&String, Vec<String>> = BTreeMap::new();
        for snapshot in round.snapshots.iter().filter(|snapshot| snapshot.is_stored()) {
            for node in snapshot.object.status.iter().flat_map(|status| &status.nodes) {
                by_node.entry(node).or_default().push(snapshot.uid().to_owned());
            }
        }
        by_node.retain(|node, _| round.is_ready(node));
        let (earlier, later): (Vec<_>, Vec<_>) =
            by_node.into_iter().partition(|(node, _)| **node <= self.last_checked_node);
        for (node, uids) in later.into_iter().chain(earlier).take(CHECKS_MAX) {
            self.last_checked_node.clone_from(node);
            let check = calls::check(
                Arc::clone(&self.sessions),
                node.clone(),
                uids,
                Body::List(SnapshotUids::default()),
            );
            self.jobs.start(Job::new(Purpose::Check, node, ""), check);
        }
    }

    /// Cancels the work for deleted snapshots, and notifies their nodes. An unreachable node catches
    /// up by itself later.
    fn forget_deleted(&mut self, round: &Round<'_>) {
        let existing = round.snapshots.iter().filter(|snapshot| snapshot.phase() != Phase::Failed);
        let existing: HashSet<&str> = existing.map(Snapshot::uid).collect();
        let deleted = self.progress.extract_if(|uid, _| !existing.contains(uid.as_str()));
        self.nodes_to_notify.extend(deleted.flat_map(|(_, progress)| progress.nodes));
        self.jobs.retain(|job| {
            (job.uid.is_empty() || existing.contains(job.uid.as_str()))
                && job.nodes.iter().all(|node| round.is_ready(node))
        });
        self.nodes_to_notify.retain(|node| {
            let body = Body::Review(SnapshotUids::default());
            let review = calls::check(Arc::clone(&self.sessions), node.clone(), Vec::new(), body);
            // A call that is already running may have started before the deletion.
            round.is_ready(node) && !self.jobs.start(Job::new(Purpose::Review, node, ""), review)
        });
    }

    fn record_warning(&self, record: &Record, status: &StorageSnapshotStatus) {
        let reason = match status.phase.parse() {
            Ok(Phase::Failed) => "SnapshotFailed",
            Ok(Phase::Lost) => "SnapshotLost",
            _ if status.reason == "TooFewCopies" => "TooFewCopies",
            _ => return,
        };
        self.events.record(NewEvent {
            involved_object: reference(record),
            source: Self::NAME,
            reason,
            message: status.message.clone(),
            event_type: EventType::Warning,
        });
    }
}

impl Controller for StorageSnapshots {
    const NAME: &'static str = "storage-snapshots";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if self.progress.is_empty()
            && self.nodes_to_notify.is_empty()
            && view.list(Kind::StorageSnapshot, None).next().is_none()
        {
            return Ok(NextRun::OnChange);
        }
        let round = Round::new(&view, self.clock.unix_millis());
        self.forget_deleted(&round);
        self.check_copies(&round);
        self.start_verification(&round);
        let mut writes = Vec::new();
        let mut written = Vec::new();
        // The snapshots of one source are captured one after another, so that each can be incremental.
        let mut busy_sources = HashSet::new();
        for snapshot in round.snapshots.iter().filter(|snapshot| snapshot.phase() != Phase::Failed)
        {
            let Snapshot { record, object } = *snapshot;
            let mut status = object.status.clone().unwrap_or_default();
            let progress = self.progress.entry(snapshot.uid().to_owned()).or_default();
            progress.nodes.extend(status.nodes.iter().chain(&status.pending_nodes).cloned());
            if status.captured_at.is_none() {
                if busy_sources.insert(storage_snapshots::source(object).uid) {
                    self.advance_capture(&round, snapshot, &mut status);
                }
            } else if snapshot.is_stored() && Location::of(object) == Location::Peers {
                self.advance_copies(&round, snapshot, &mut status);
            }
            let progress = self.progress.entry(snapshot.uid().to_owned()).or_default();
            status::record_verification(progress, &mut status);
            let is_requested = record.metadata().annotations.contains_key(VERIFY);
            progress.has_verified_on_request &= is_requested;
            if object.status.as_ref() != Some(&status) && !status.phase.is_empty() {
                let updated = StorageSnapshot { status: Some(status.clone()), ..object.clone() };
                writes.push(Write::status(record, updated));
                let is_news = object
                    .status
                    .as_ref()
                    .is_none_or(|old| old.message != status.message || old.phase != status.phase);
                written.push((record, is_news.then_some(status)));
            } else if progress.has_verified_on_request {
                let mut updated = object.clone();
                updated.metadata.get_or_insert_default().annotations.remove(VERIFY);
                writes.push(Write::update(record, updated));
                written.push((record, None));
            }
        }
        let outcomes = self.leader.write(writes).await?;
        for (outcome, (record, status)) in outcomes.iter().zip(written) {
            if let (true, Some(status)) = (was_written(outcome, &record.key)?, status) {
                self.record_warning(record, &status);
            }
        }
        Ok(NextRun::Within(INTERVAL))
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
