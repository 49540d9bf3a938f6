//! Starts the capture of a snapshot and its copies, and computes the statuses that result.

use std::sync::Arc;

use boss_proto::{
    claims::pending_restore,
    storage_snapshots::{self, Location, Phase},
    v1::{CaptureStorageCall, StorageSnapshotName, StorageSnapshotStatus},
};

use super::{
    Round, StorageSnapshots, calls,
    jobs::{Job, Purpose},
    lookup::Snapshot,
    status::{self, set_phase},
};
use crate::{
    controllers::workloads::pod_snapshots::source::quota_left,
    sessions::storage_snapshots::StorageError,
};

/// A capture fails if it is blocked for this long: a much later one would not hold the files that
/// its creator intended.
const BLOCKED_MAX_MS: u64 = 60_000;

impl StorageSnapshots {
    /// Advances a snapshot that has not been captured yet.
    pub(super) fn advance_capture(
        &mut self,
        round: &Round<'_>,
        snapshot: &Snapshot<'_>,
        status: &mut StorageSnapshotStatus,
    ) {
        let progress = self.progress.entry(snapshot.uid().to_owned()).or_default();
        progress.expire_failures(round.now_ms);
        let error = match &progress.captured {
            Some(Ok((node, captured))) => {
                let quota = quota_left(round.view, &snapshot.record.key.namespace);
                return status::record_capture(snapshot.object, node, captured, quota, status);
            }
            Some(Err(error)) => error.clone(),
            None => {
                match (source_node(round, snapshot), progress.reports.failing.values().next()) {
                    (Err(error), _) => error,
                    (Ok(_), Some(message)) => StorageError::new(StorageError::UNREACHABLE, message),
                    // No status is written, because that would only delay the write of the result.
                    (Ok(node), None) => return self.start_capture(round, snapshot, node),
                }
            }
        };
        let blocked_ms =
            round.now_ms.saturating_sub(*progress.blocked_since_ms.get_or_insert(round.now_ms));
        let may_recover = error.is_transient() && blocked_ms < BLOCKED_MAX_MS;
        set_phase(status, if may_recover { Phase::Pending } else { Phase::Failed }, error);
    }

    fn start_capture(&mut self, round: &Round<'_>, snapshot: &Snapshot<'_>, node: String) {
        let Snapshot { record, object } = *snapshot;
        let target = storage_snapshots::target_node(object).map(str::to_owned);
        let to_bucket = Location::of(object) == Location::Bucket;
        let purpose = match target {
            Some(_) => Purpose::Transfer,
            None if to_bucket => Purpose::Upload,
            None => Purpose::Capture,
        };
        let mut job = Job::new(purpose, &node, snapshot.uid());
        job.nodes.extend(target.clone());
        if !self.jobs.can_start(&job) {
            return;
        }
        self.progress.entry(job.uid.clone()).or_default().nodes.extend(job.nodes.clone());
        let namespace = record.key.namespace.clone();
        let bytes_max = quota_left(round.view, &namespace);
        let sessions = Arc::clone(&self.sessions);
        let capture = calls::Capture { sessions, namespace, uid: job.uid.clone(), node };
        let source = storage_snapshots::source(object);
        if let Some(target) = target {
            self.jobs.start(job, capture.transfer(source, target, record.revision.0));
            return;
        }
        let mut earlier = round.snapshots.iter().rev();
        let parent =
            earlier.find(|other| other.phase() == Phase::Ready && other.may_share_chunks(snapshot));
        let parent_status = parent.and_then(|parent| parent.object.status.as_ref());
        let call = CaptureStorageCall {
            source: Some(source),
            key: None,
            parent_digest: parent_status.map(|status| status.digest.clone()).unwrap_or_default(),
            to_bucket,
            bytes_max,
            files_only: storage_snapshots::is_scheduled(object),
        };
        self.jobs.start(job, capture.run(self.leader.clone(), call));
    }

    /// Advances a captured snapshot that is stored on peers.
    pub(super) fn advance_copies(
        &mut self,
        round: &Round<'_>,
        snapshot: &Snapshot<'_>,
        status: &mut StorageSnapshotStatus,
    ) {
        let progress = self.progress.entry(snapshot.uid().to_owned()).or_default();
        progress.expire_failures(round.now_ms);
        let before = status.nodes.clone();
        // The same source gets the same peer, which then has the chunks of earlier snapshots.
        let seed = snapshot.source_key().to_string();
        let key = &snapshot.record.key;
        for node in status::plan_copies(&seed, &round.nodes, &mut progress.reports, status) {
            let name =
                StorageSnapshotName { namespace: key.namespace.clone(), name: key.name.clone() };
            let job = Job::new(Purpose::Store, &node, snapshot.uid());
            let store = calls::store(Arc::clone(&self.sessions), node, job.uid.clone(), name);
            self.jobs.start(job, store);
        }
        self.nodes_to_notify.extend(before.into_iter().filter(|node| !status.nodes.contains(node)));
    }
}

/// Returns the node on which the snapshot can be captured now.
fn source_node(round: &Round<'_>, snapshot: &Snapshot<'_>) -> Result<String, StorageError> {
    let key = snapshot.source_key();
    let uid = storage_snapshots::source(snapshot.object).uid;
    let source = round.view.get(&key).filter(|source| source.metadata().uid == uid);
    let Some(source) = source.filter(|source| !source.is_terminating()) else {
        return Err(StorageError::new(
            "SourceGone",
            format!("{key} was deleted before it was captured"),
        ));
    };
    let Some(node) = source.assigned_node().map(|node| node.to_string()) else {
        return Err(StorageError::new(
            "SourceUnavailable",
            format!("{key} is on no node: start a pod first"),
        ));
    };
    if source.claim().and_then(pending_restore).is_some() {
        let message = format!("{key} is still being restored: see `bossctl describe pvc`");
        return Err(StorageError::new(StorageError::UNREACHABLE, message));
    }
    for needed in [&*node].into_iter().chain(storage_snapshots::target_node(snapshot.object)) {
        if !round.is_ready(needed) {
            return Err(StorageError::unreachable(needed, "it is not Ready"));
        }
    }
    Ok(node)
}
