//! Tracks the controller's running operations and records their results. This state may be lost
//! when the term ends, because every operation can be repeated.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use boss_proto::v1::CapturedStorage;
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture, abortable},
    stream::FuturesUnordered,
};

use crate::{
    controllers::workloads::pod_snapshots::copies::NodeReports,
    sessions::storage_snapshots::StorageError,
};

const RETRY_INITIAL_MS: u64 = 250;
const RETRY_MAX_MS: u64 = 60_000;

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Captures a snapshot on its source's node.
    Capture,
    /// Captures a snapshot into the bucket.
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
    /// How many may run on one node, and in the cluster. An upload holds blobs in this server's
    /// memory.
    fn limits(self) -> (usize, usize) {
        match self {
            Self::Capture | Self::Store => (2, 64),
            Self::Upload => (2, 8),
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
    /// The nodes that it needs. It counts against the limit of the first.
    pub(super) nodes: Vec<String>,
    /// The snapshot; empty if it concerns a whole node.
    pub(super) uid: String,
}

impl Job {
    pub(super) fn new(purpose: Purpose, node: &str, uid: &str) -> Self {
        Self { purpose, nodes: vec![node.to_owned()], uid: uid.to_owned() }
    }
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
    Captured(CapturedStorage),
    Stored,
    Checked(Vec<Finding>),
    /// Also holds the snapshots whose verification had been requested.
    Verified(Vec<Finding>, Vec<String>),
}

pub(super) type JobResult = Result<Outcome, StorageError>;

/// The progress of one snapshot, according to the results of operations.
#[derive(Default)]
pub(super) struct Progress {
    /// The capturing node and its result, or the reason why the capture has failed for good.
    pub(super) captured: Option<Result<(String, CapturedStorage), StorageError>>,
    /// Since when the capture cannot start or complete.
    pub(super) blocked_since_ms: Option<u64>,
    pub(super) reports: NodeReports,
    /// The nodes that may have data. They are notified when the snapshot is deleted.
    pub(super) nodes: BTreeSet<String>,
    /// The damage that was found in the bucket.
    pub(super) damage: Option<StorageError>,
    pub(super) verified_ms: Option<u64>,
    pub(super) has_verified_on_request: bool,
    /// When a verification that could not complete is tried again.
    pub(super) verify_after_ms: u64,
    /// The current backoff and the time of the next attempt, for each node that has failed.
    retries: BTreeMap<String, (u64, u64)>,
}

impl Progress {
    /// Forgets the failures whose backoff has elapsed.
    pub(super) fn expire_failures(&mut self, now_ms: u64) {
        let retries = &self.retries;
        self.reports
            .failing
            .retain(|node, _| retries.get(node).is_some_and(|(_, at_ms)| *at_ms > now_ms));
    }

    fn record_failure(&mut self, node: String, error: StorageError, now_ms: u64) {
        let previous_ms = self.retries.get(&node).map_or(0, |(delay_ms, _)| *delay_ms);
        let delay_ms = (2 * previous_ms).clamp(RETRY_INITIAL_MS, RETRY_MAX_MS);
        self.retries.insert(node.clone(), (delay_ms, now_ms + delay_ms));
        self.reports.failing.insert(node, error.message);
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
        let (per_node_max, total_max) = job.purpose.limits();
        let similar = || self.handles.keys().filter(|other| other.purpose == job.purpose);
        !self.handles.contains_key(job)
            && similar().count() < total_max
            && similar().filter(|other| other.nodes.first() == job.nodes.first()).count()
                < per_node_max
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
    let node = job.nodes.into_iter().next().unwrap_or_default();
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
            progress.reports.failing.clear();
            progress.captured = Some(Ok((node, captured)));
        }
        (Ok(Outcome::Stored), Some(progress)) => {
            progress.retries.remove(&node);
            progress.reports.missing.remove(&node);
            progress.reports.stored.insert(node);
        }
        (Err(error), Some(progress)) => match job.purpose {
            Purpose::Capture | Purpose::Upload | Purpose::Transfer if !error.is_transient() => {
                progress.captured = Some(Err(error));
            }
            Purpose::Capture | Purpose::Upload | Purpose::Transfer | Purpose::Store => {
                progress.record_failure(node, error, now_ms);
            }
            Purpose::Verify => {
                tracing::warn!(snapshot = job.uid, %error, "cannot verify a StorageSnapshot");
                progress.verify_after_ms = now_ms + RETRY_MAX_MS;
            }
            Purpose::Check | Purpose::Review => {}
        },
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
