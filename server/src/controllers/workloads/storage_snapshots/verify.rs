//! Reads stored snapshots back in the background, one source at a time, so that the blobs that its
//! snapshots share are read once.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use boss_bucket::Repository;
use boss_chunks::BlobId;
use boss_proto::{
    lifetime::unix_ms,
    storage_snapshots::{self, Location, Phase, VERIFY},
    v1::{SnapshotUids, StorageSnapshotStatus, storage_call::Body},
};

use super::{
    Round, StorageSnapshots, calls,
    jobs::{Finding, Job, JobResult, Outcome, Purpose},
    lookup::Snapshot,
};
use crate::sessions::Sessions;

/// The time after which a snapshot is verified again.
const INTERVAL_MS: u64 = 24 * 3_600_000;

/// Snapshots by uid.
type Statuses = Vec<(String, StorageSnapshotStatus)>;

impl StorageSnapshots {
    /// Starts the next verification that is due, unless one is running.
    pub(super) fn start_verification(&mut self, round: &Round<'_>) {
        let is_ready =
            |snapshot: &&Snapshot<'_>| snapshot.is_stored() && snapshot.phase() == Phase::Ready;
        let is_requested =
            |snapshot: &Snapshot<'_>| snapshot.record.metadata().annotations.contains_key(VERIFY);
        let is_due = |snapshot: &&Snapshot<'_>| {
            let Some(progress) = self.progress.get(snapshot.uid()) else { return false };
            let Some(status) = &snapshot.object.status else { return false };
            let verified_ms = progress.verified_ms.or(status.verified_at.as_ref().map(unix_ms));
            let last_ms =
                verified_ms.unwrap_or_else(|| storage_snapshots::captured_at_ms(snapshot.object));
            let is_readable =
                status.nodes.is_empty() || status.nodes.iter().any(|node| round.is_ready(node));
            is_readable
                && progress.verify_after_ms <= round.now_ms
                && progress.damage.is_none()
                && progress.reports.missing.is_empty()
                && (round.now_ms.saturating_sub(last_ms) >= INTERVAL_MS
                    || (is_requested(snapshot) && !progress.has_verified_on_request))
        };
        let Some(due) = round.snapshots.iter().filter(is_ready).find(is_due) else { return };
        let mut job =
            Job { purpose: Purpose::Verify, nodes: Vec::new(), uid: due.uid().to_owned() };
        let mut statuses = Statuses::new();
        let mut requested = Vec::new();
        for snapshot in
            round.snapshots.iter().filter(is_ready).filter(|other| other.may_share_chunks(due))
        {
            let mut status = snapshot.object.status.clone().unwrap_or_default();
            status.nodes.retain(|node| round.is_ready(node));
            job.nodes.extend(status.nodes.clone());
            statuses.push((snapshot.uid().to_owned(), status));
            requested.extend(is_requested(snapshot).then(|| snapshot.uid().to_owned()));
        }
        let sessions = Arc::clone(&self.sessions);
        let namespace = due.record.key.namespace.clone();
        let location = Location::of(due.object);
        self.jobs.start(job, verify(sessions, namespace, location, statuses, requested));
    }
}

async fn verify(
    sessions: Arc<Sessions>,
    namespace: String,
    location: Location,
    statuses: Statuses,
    requested: Vec<String>,
) -> JobResult {
    let mut findings = Vec::new();
    let mut by_node: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut intact_blobs = HashSet::new();
    for (uid, status) in statuses {
        for node in status.nodes {
            by_node.entry(node).or_default().push(uid.clone());
        }
        if location == Location::Bucket {
            let repository = sessions.storage().bucket()?.namespace(&namespace);
            let damage =
                match Box::pin(read_all(&repository, &status.digest, &mut intact_blobs)).await {
                    Err(error) if !error.is_data_loss() => return Err(error.into()),
                    result => result.err().map(Into::into),
                };
            findings.push(Finding { uid, node: None, damage });
        }
    }
    for (node, uids) in by_node {
        let body = Body::Verify(SnapshotUids { uids: uids.clone() });
        if let Outcome::Checked(found) =
            calls::check(Arc::clone(&sessions), node, uids, body).await?
        {
            findings.extend(found);
        }
    }
    Ok(Outcome::Verified(findings, requested))
}

async fn read_all(
    repository: &Repository,
    digest: &str,
    intact: &mut HashSet<BlobId>,
) -> Result<(), boss_bucket::Error> {
    let index = calls::read_index(repository, digest).await?;
    for id in [index.manifest, index.packs].concat() {
        if !intact.contains(&id) {
            calls::read_blob(repository, &id.to_string()).await?;
            intact.insert(id);
        }
    }
    Ok(())
}
