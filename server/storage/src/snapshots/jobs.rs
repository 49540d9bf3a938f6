//! Tracks the controller's running operations and records their results. This state may be lost
//! when the term ends, because every operation can be repeated.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use boss_bucket::Outage;
use boss_proto::{
    kind::Kind,
    v1::{CapturedStorage, ImageContent},
};
use boss_server_sessions::{bucket_images::SOURCE as BUCKET, storage_snapshots::StorageError};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture, abortable},
    stream::FuturesUnordered,
};

use super::copies::NodeReports;

const RETRY_INITIAL_MS: u64 = 250;
const RETRY_MAX_MS: u64 = 60_000;

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Captures a snapshot on its source's node.
    Capture,
    /// Captures a StorageSnapshot into the bucket.
    CaptureToBucket,
    /// Copies a PodSnapshot to the bucket.
    Upload,
    /// Stages a snapshot on the target of a move.
    Transfer,
    /// Copies a snapshot to a node.
    Store,
    /// Lists the snapshots that a node still has.
    Check,
    /// Makes a node ask which of its snapshots it may remove.
    Review,
    /// Reads snapshots back.
    Verify,
}

impl Purpose {
    /// How many may run in one group, and in the cluster. Uploads hold blobs in this server's memory.
    /// A namespace has one at a time, so that the next one can share its blobs.
    fn limits(self, kind: Kind) -> (usize, usize) {
        match self {
            Self::Capture | Self::Store if kind == Kind::PodSnapshot => (4, 128),
            Self::Capture | Self::Store => (2, 64),
            Self::CaptureToBucket => (2, 8),
            Self::Upload => (1, 4),
            Self::Transfer => (8, 32),
            Self::Check | Self::Review => (1, 64),
            Self::Verify => (1, 1),
        }
    }
}

/// Identifies an operation. Equal ones never run at the same time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Job {
    pub(super) purpose: Purpose,
    pub(super) kind: Kind,
    /// The node or the namespace against whose limit it counts.
    pub(super) group: String,
    /// The nodes that it needs.
    pub(super) nodes: Vec<String>,
    /// The snapshot; empty if it concerns a whole node.
    pub(super) uid: String,
}

impl Job {
    pub(super) fn on_node(purpose: Purpose, kind: Kind, node: &str, uid: &str) -> Self {
        let group = node.to_owned();
        Self { purpose, kind, nodes: vec![group.clone()], group, uid: uid.to_owned() }
    }
}

/// The result of a capture.
pub(super) enum Captured {
    Layers(ImageContent),
    /// Also holds the uid of the parent, whose chunks it may have reused.
    Chunks(CapturedStorage, String),
}

/// The state of one copy of a snapshot.
pub(super) struct Finding {
    pub(super) uid: String,
    /// `None` for the bucket.
    pub(super) node: Option<String>,
    /// Why the copy is not intact.
    pub(super) damage: Option<StorageError>,
}

/// The result of an operation.
pub(super) enum Outcome {
    Captured(Captured),
    Stored,
    Checked(Vec<Finding>),
    /// Also holds the snapshots whose verification had been requested.
    Verified(Vec<Finding>, Vec<String>),
}

pub(super) type JobResult = Result<Outcome, StorageError>;

/// The progress of one snapshot, according to the results of operations.
pub(super) struct Progress {
    pub(super) kind: Kind,
    /// The capturing node and its result, or the reason why the capture has failed for good.
    pub(super) captured: Option<Result<(String, Captured), StorageError>>,
    /// Since when the capture cannot start or complete.
    pub(super) blocked_since_ms: Option<u64>,
    pub(super) reports: NodeReports,
    /// The nodes that may have data. They are notified when the snapshot is deleted.
    pub(super) nodes: BTreeSet<String>,
    /// Why the last capture or upload has failed, if it is repeated.
    pub(super) error: Option<StorageError>,
    /// Why the running operation waits for the bucket.
    pub(super) outage: Outage,
    /// Whether an upload has succeeded that the stored status does not show yet.
    pub(super) is_uploaded: bool,
    /// The damage that was found in the bucket.
    pub(super) damage: Option<StorageError>,
    pub(super) verified_ms: Option<u64>,
    pub(super) has_verified_on_request: bool,
    /// When a verification that could not complete is tried again.
    pub(super) verify_after_ms: u64,
    verification_error: Option<StorageError>,
    /// The current backoff and the time of the next attempt, for each node that has failed, and for
    /// the bucket.
    retries: BTreeMap<String, (u64, u64)>,
}

impl Progress {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            captured: None,
            blocked_since_ms: None,
            reports: NodeReports::default(),
            nodes: BTreeSet::new(),
            error: None,
            outage: Outage::default(),
            is_uploaded: false,
            damage: None,
            verified_ms: None,
            has_verified_on_request: false,
            verify_after_ms: 0,
            verification_error: None,
            retries: BTreeMap::new(),
        }
    }

    /// Whether the last failure of a node or the bucket is too recent for another attempt.
    pub(super) fn is_backing_off(&self, target: &str, now_ms: u64) -> bool {
        self.retries.get(target).is_some_and(|(_, at_ms)| *at_ms > now_ms)
    }

    /// Forgets the failures of nodes whose backoff has elapsed.
    pub(super) fn expire_failures(&mut self, now_ms: u64) {
        let mut failing = std::mem::take(&mut self.reports.failing);
        failing.retain(|node, _| self.is_backing_off(node, now_ms));
        self.reports.failing = failing;
    }

    pub(super) fn verification_error(&self) -> Option<StorageError> {
        self.outage.error().map(Into::into).or_else(|| self.verification_error.clone())
    }

    fn back_off(&mut self, target: &str, now_ms: u64) {
        let previous_ms = self.retries.get(target).map_or(0, |(delay_ms, _)| *delay_ms);
        let delay_ms = (2 * previous_ms).clamp(RETRY_INITIAL_MS, RETRY_MAX_MS);
        self.retries.insert(target.to_owned(), (delay_ms, now_ms + delay_ms));
    }
}

/// The running operations. They make progress while [`Jobs::next`] is awaited.
#[derive(Default)]
pub(super) struct Jobs {
    handles: HashMap<Job, AbortHandle>,
    running: FuturesUnordered<Abortable<BoxFuture<'static, (Job, JobResult)>>>,
}

impl Jobs {
    /// Whether the job is not running, and no limit keeps it from starting.
    pub(super) fn can_start(&self, job: &Job) -> bool {
        let (per_group_max, total_max) = job.purpose.limits(job.kind);
        let is_similar = |other: &&Job| other.purpose == job.purpose && other.kind == job.kind;
        let similar = || self.handles.keys().filter(is_similar);
        !self.handles.contains_key(job)
            && similar().count() < total_max
            && similar().filter(|other| other.group == job.group).count() < per_group_max
    }

    /// Starts the job if it can, and returns whether it did.
    pub(super) fn start(
        &mut self,
        job: Job,
        work: impl Future<Output = JobResult> + Send + 'static,
    ) -> bool {
        if !self.can_start(&job) {
            return false;
        }
        let finished_job = job.clone();
        let (running, handle) = abortable(work.map(move |result| (finished_job, result)).boxed());
        self.handles.insert(job, handle);
        self.running.push(running);
        true
    }

    /// Aborts the jobs for which `is_needed` returns false.
    pub(super) fn retain(&mut self, is_needed: impl Fn(&Job) -> bool) {
        self.handles.extract_if(|job, _| !is_needed(job)).for_each(|(_, handle)| handle.abort());
    }

    /// Waits for the next job to complete. Cancel-safe.
    pub(super) async fn next(&mut self) -> (Job, JobResult) {
        loop {
            match self.running.next().await {
                Some(Ok(completed)) => {
                    self.handles.remove(&completed.0);
                    return completed;
                }
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

/// Records a result in the progress of the snapshots that it concerns. The map is keyed by uid.
pub(super) fn record(
    by_uid: &mut HashMap<String, Progress>,
    job: Job,
    result: JobResult,
    now_ms: u64,
) {
    let target = if job.purpose == Purpose::Upload { BUCKET.to_owned() } else { job.group };
    if let Some(progress) = by_uid.get_mut(&job.uid).filter(|_| job.purpose == Purpose::Verify) {
        progress.verification_error = result.as_ref().err().cloned();
    }
    match (result, by_uid.get_mut(&job.uid)) {
        (Ok(Outcome::Checked(findings)), _) => record_findings(by_uid, findings, None),
        (Ok(Outcome::Verified(findings, requested)), _) => {
            record_findings(by_uid, findings, Some(now_ms));
            for uid in requested {
                by_uid.entry(uid).and_modify(|progress| progress.has_verified_on_request = true);
            }
        }
        (_, None) => {}
        (Ok(Outcome::Captured(captured)), Some(progress)) => {
            progress.retries.clear();
            (progress.captured, progress.error) = (Some(Ok((target, captured))), None);
        }
        (Ok(Outcome::Stored), Some(progress)) if job.purpose == Purpose::Upload => {
            progress.retries.remove(&target);
            (progress.is_uploaded, progress.error) = (true, None);
        }
        (Ok(Outcome::Stored), Some(progress)) => {
            progress.retries.remove(&target);
            progress.reports.missing.remove(&target);
            progress.reports.stored.insert(target);
        }
        (Err(error), Some(progress)) => {
            progress.back_off(&target, now_ms);
            match job.purpose {
                Purpose::Capture | Purpose::CaptureToBucket | Purpose::Transfer
                    if !error.is_transient =>
                {
                    progress.captured = Some(Err(error));
                }
                Purpose::Capture
                | Purpose::CaptureToBucket
                | Purpose::Transfer
                | Purpose::Upload => {
                    progress.error = Some(error);
                }
                Purpose::Store => drop(progress.reports.failing.insert(target, error.message)),
                Purpose::Verify => progress.verify_after_ms = now_ms + RETRY_MAX_MS,
                Purpose::Check | Purpose::Review => {}
            }
        }
    }
}

fn record_findings(
    by_uid: &mut HashMap<String, Progress>,
    findings: Vec<Finding>,
    verified_ms: Option<u64>,
) {
    for Finding { uid, node, damage } in findings {
        let Some(progress) = by_uid.get_mut(&uid) else { continue };
        match (damage, node) {
            (None, _) => progress.verified_ms = verified_ms.or(progress.verified_ms),
            (Some(_), Some(node)) => {
                progress.reports.stored.remove(&node);
                progress.reports.missing.insert(node);
            }
            (damage, None) => progress.damage = damage,
        }
    }
}
