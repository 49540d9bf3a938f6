//! Keeps the copies of captured snapshots: places them on nodes and in the bucket, checks that they
//! are still there, and has nodes remove those of deleted snapshots.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use boss_base::bugs::{self, Bug};
use boss_proto::{
    kind::Kind,
    lifetime::timestamp,
    object::Resource,
    snapshots::{self, FORKED_FROM, Phase, REPLICAS_DEFAULT},
    storage_snapshots::Location,
    v1::{self, PodSnapshot, SnapshotUids, snapshot_call, storage_call},
};
use boss_raft_state::{ApplyVersion, Record};
use boss_server_objects::snapshots::{Placement, lookup::Snapshot};
use boss_server_sessions::{
    Sessions,
    bucket_images::{SOURCE as BUCKET, Upload},
    storage_snapshots::StorageError,
};

use super::{
    Round, Snapshots,
    copies::{self, Policy},
    jobs::{Finding, Job, JobResult, Outcome, Purpose},
    layers,
};

/// The interval between checks that nodes still have their copies.
const CHECK_INTERVAL_MS: u64 = 10_000;
/// The maximum number of nodes in one check. In a larger cluster the nodes take turns, so that idle
/// nodes keep no tunnel open.
const CHECKS_MAX: usize = 16;
/// The delay before a fork's temporary snapshot is replicated, which leaves disk and CPU to the
/// starting forks.
const FORK_DELAY_MS: u64 = 2_000;

/// A request that nodes serve for both kinds of snapshot. Each response lists snapshots.
pub(super) enum NodeCall {
    /// Fetches a snapshot, given its namespace, name and uid, and syncs it to disk.
    Store(String, String, String),
    List,
    Verify(Vec<String>),
    Review,
}

impl NodeCall {
    async fn send(
        self,
        sessions: &Arc<Sessions>,
        kind: Kind,
        node: &str,
    ) -> Result<Vec<String>, StorageError> {
        if kind == Kind::PodSnapshot {
            let body = match self {
                Self::Store(namespace, name, _) => {
                    snapshot_call::Body::Store(v1::ResolveImageRequest {
                        namespace,
                        image: snapshots::image(&name),
                    })
                }
                Self::List => snapshot_call::Body::List(SnapshotUids::default()),
                Self::Verify(uids) => snapshot_call::Body::Verify(SnapshotUids { uids }),
                Self::Review => snapshot_call::Body::Review(SnapshotUids::default()),
            };
            return Ok(sessions.snapshot_rpc(layers::CALLER, node, body).await?.0.uids);
        }
        let body = match self {
            Self::Store(namespace, name, uid) => {
                let body = storage_call::Body::Store(v1::StorageSnapshotName { namespace, name });
                return sessions.storage_call(node, &uid, body).await.map(|_| vec![uid]);
            }
            Self::List => storage_call::Body::List(SnapshotUids::default()),
            Self::Verify(uids) => storage_call::Body::Verify(SnapshotUids { uids }),
            Self::Review => storage_call::Body::Review(SnapshotUids::default()),
        };
        Ok(sessions.storage_call(node, "", body).await?.uids)
    }

    /// Sends the call, and finds the snapshots among `uids` that its response does not list.
    pub(super) async fn check(
        self,
        sessions: Arc<Sessions>,
        kind: Kind,
        node: String,
        uids: Vec<String>,
    ) -> JobResult {
        let intact: HashSet<_> = self.send(&sessions, kind, &node).await?.into_iter().collect();
        let finding = |uid: String| {
            let damage = (!intact.contains(&uid)).then(|| StorageError::new("NoCopyLeft", ""));
            Finding { uid, node: Some(node.clone()), damage }
        };
        Ok(Outcome::Checked(uids.into_iter().map(finding).collect()))
    }
}

impl Snapshots {
    /// Returns the next placement of a captured snapshot, and starts the copies that it lacks.
    pub(super) fn replicate(
        &mut self,
        round: &Round<'_>,
        record: &Arc<Record>,
        stored: &Placement,
    ) -> Placement {
        let mut next = stored.clone();
        let progress = self.progress(record);
        progress.expire_failures(round.now_ms);
        progress.nodes.extend(stored.nodes.iter().chain(&stored.pending_nodes).cloned());
        next.verified_at = progress.verified_ms.map(timestamp).or(stored.verified_at);
        if let Some(snapshot) = Snapshot::new(record) {
            if let Some(damage) = progress.damage.clone() {
                next.set_phase(Phase::Lost, &damage.reason, damage.message);
            } else if snapshot.is_stored() && !snapshot.is_in_bucket() {
                let replicas =
                    if bugs::on(Bug::VolumeSnapshotNotCopied) { 1 } else { REPLICAS_DEFAULT };
                // The same source gets the same peer, which then has the chunks of earlier snapshots.
                self.place(round, record, replicas, &snapshot.source_key().to_string(), &mut next);
            }
            return next;
        }
        let is_for_fork = record.metadata().labels.contains_key(FORKED_FROM);
        if is_for_fork && round.age_ms(record) < FORK_DELAY_MS {
            return next;
        }
        progress.is_uploaded &= !stored.in_bucket;
        progress.damage.take_if(|_| !stored.in_bucket);
        next.in_bucket = (stored.in_bucket && progress.damage.is_none()) || progress.is_uploaded;
        let snapshot = PodSnapshot::from_object(&record.object);
        let spec = snapshot.and_then(|snapshot| snapshot.spec.clone()).unwrap_or_default();
        let replicas = if bugs::on(Bug::SnapshotNotCopied) {
            1
        } else {
            spec.replicas.unwrap_or(REPLICAS_DEFAULT)
        };
        self.place(round, record, replicas, &record.metadata().uid, &mut next);
        let is_upload_wanted = match spec.location.parse() {
            Ok(Location::Bucket) => true,
            Ok(Location::Peers) => false,
            Err(_unset) => {
                self.sessions.storage().settings().is_some_and(|settings| settings.pod_snapshots)
                    && round.view.apply_version() >= ApplyVersion::WITH_HIBERNATION
                    && !is_for_fork
            }
        };
        if is_upload_wanted && !next.in_bucket && next.phase() != Phase::Lost {
            // The snapshot is acknowledged only once the bucket has it.
            if stored.phase() != Phase::Ready {
                next.phase = Phase::Captured.to_string();
            }
            self.upload(round, record, &mut next);
        }
        next
    }

    fn place(
        &mut self,
        round: &Round<'_>,
        record: &Record,
        replicas: u32,
        seed: &str,
        next: &mut Placement,
    ) {
        let kind = record.kind();
        let stored = next.clone();
        let reports = &mut self.progress(record).reports;
        // Drop the reports that the stored status already reflects.
        reports.missing.retain(|node| stored.nodes.contains(node));
        reports.stored.retain(|node| stored.lists(node));
        let architecture = PodSnapshot::from_object(&record.object)
            .and_then(|snapshot| Some(&*snapshot.status.as_ref()?.content.as_ref()?.architecture))
            .filter(|name| !name.is_empty());
        let policy = Policy { kind, replicas: replicas as usize, seed, architecture };
        let targets = copies::plan(policy, next, &round.nodes, reports);
        // A node may fetch the blobs only after the stored status lists it.
        for node in targets.into_iter().filter(|node| stored.lists(node)) {
            let uid = record.metadata().uid.clone();
            let job = Job::on_node(Purpose::Store, kind, &node, &uid);
            let call =
                NodeCall::Store(record.key.namespace.clone(), record.key.name.clone(), uid.clone());
            let sessions = Arc::clone(&self.sessions);
            self.jobs.start(job, async move {
                let is_stored = call.send(&sessions, kind, &node).await?.contains(&uid);
                let message = "the node has a different snapshot with this name";
                is_stored
                    .then_some(Outcome::Stored)
                    .ok_or_else(|| StorageError::new("NodeError", message))
            });
        }
        let dropped = stored.nodes.into_iter().filter(|node| !next.nodes.contains(node));
        self.nodes_to_notify.extend(dropped.map(|node| (node, kind)));
    }

    fn upload(&mut self, round: &Round<'_>, record: &Record, next: &mut Placement) {
        let progress = self.progress(record);
        if let Some(error) =
            progress.outage.error().map(StorageError::from).or(progress.error.clone())
        {
            next.set_phase(next.phase(), &error.reason, error.message);
        }
        let outage = progress.outage.clone();
        let nodes: Vec<_> =
            next.nodes.iter().filter(|node| round.is_ready(node)).cloned().collect();
        let is_due = !progress.is_backing_off(BUCKET, round.now_ms) && !nodes.is_empty();
        let (namespace, uid) = (record.key.namespace.clone(), record.metadata().uid.clone());
        let job = Job {
            purpose: Purpose::Upload,
            kind: record.kind(),
            group: namespace.clone(),
            nodes: Vec::new(),
            uid: uid.clone(),
        };
        if is_due && self.jobs.can_start(&job) {
            let upload = Upload { namespace, uid, content: layers::content(record), nodes };
            self.jobs.start(
                job,
                layers::upload(self.leader.clone(), Arc::clone(&self.sessions), outage, upload),
            );
        }
    }

    /// Checks that nodes still have the copies that the statuses list: a disk may have been
    /// replaced or damaged.
    pub(super) fn check_copies(&mut self, round: &Round<'_>) {
        if round.now_ms.abs_diff(self.last_check_ms) < CHECK_INTERVAL_MS {
            return;
        }
        self.last_check_ms = round.now_ms;
        let mut by_node: BTreeMap<(String, Kind), Vec<String>> = BTreeMap::new();
        for (record, placement) in round.snapshots.iter().filter(|(record, _)| is_stored(record)) {
            for node in placement.nodes.iter().filter(|node| round.is_ready(node)) {
                by_node
                    .entry((node.clone(), record.kind()))
                    .or_default()
                    .push(record.metadata().uid.clone());
            }
        }
        let (earlier, later): (Vec<_>, Vec<_>) =
            by_node.into_iter().partition(|(key, _)| Some(key) <= self.last_checked.as_ref());
        for ((node, kind), uids) in later.into_iter().chain(earlier).take(CHECKS_MAX) {
            self.last_checked = Some((node.clone(), kind));
            let job = Job::on_node(Purpose::Check, kind, &node, "");
            self.jobs
                .start(job, NodeCall::List.check(Arc::clone(&self.sessions), kind, node, uids));
        }
    }

    /// Cancels the work for deleted snapshots, and notifies their nodes. An unreachable node catches
    /// up by itself later.
    pub(super) fn forget_deleted(&mut self, round: &Round<'_>) {
        let existing = round.snapshots.iter().filter(|(_, stored)| stored.phase() != Phase::Failed);
        let existing: HashSet<&str> = existing.map(|(record, _)| &*record.metadata().uid).collect();
        for (_, progress) in self.progress.extract_if(|uid, _| !existing.contains(uid.as_str())) {
            self.nodes_to_notify
                .extend(progress.nodes.into_iter().map(|node| (node, progress.kind)));
        }
        self.jobs.retain(|job| {
            (job.uid.is_empty() || existing.contains(job.uid.as_str()))
                && job.nodes.iter().all(|node| round.is_ready(node))
        });
        self.nodes_to_notify.retain(|(node, kind)| {
            let review =
                NodeCall::Review.check(Arc::clone(&self.sessions), *kind, node.clone(), Vec::new());
            // A call that is already running may have started before the deletion.
            round.is_ready(node)
                && !self.jobs.start(Job::on_node(Purpose::Review, *kind, node, ""), review)
        });
    }
}

/// Whether the snapshot is stored, and not staged for a move.
pub(super) fn is_stored(record: &Arc<Record>) -> bool {
    Snapshot::new(record).is_none_or(|snapshot| snapshot.is_stored())
}
