//! Starts the capture of a snapshot, and records its result or why it cannot begin.

use std::{collections::HashMap, sync::Arc};

use boss_proto::{
    inodes,
    kind::Kind,
    object::Resource,
    snapshots::Phase,
    v1::{Object, PodSnapshot, object::Body},
};
use boss_raft_state::{ApplyVersion, Record, quota::QuotaResource};
use boss_server_controller::events::{EventType, NewEvent, reference};
use boss_server_objects::{
    builds,
    snapshots::{
        Placement,
        lookup::{Snapshot, created_ms},
    },
};
use boss_server_sessions::storage_snapshots::StorageError;

use super::{
    Round, Snapshots, chunks, event_source,
    jobs::{Captured, Job, Purpose},
    layers,
};

/// A capture fails if it is blocked for this long: a much later one would not hold the files that
/// its creator intended.
const BLOCKED_MAX_MS: u64 = 60_000;

/// What is left of each namespace's quota after the captures of one round.
#[derive(Default)]
pub(super) struct Captures(HashMap<String, Option<u64>>);

impl Snapshots {
    /// Advances a snapshot that has not been captured yet.
    pub(super) fn advance_capture(
        &mut self,
        round: &Round<'_>,
        record: &Arc<Record>,
        captures: &mut Captures,
        next: &mut Object,
    ) {
        // The build controller stores its images itself.
        if PodSnapshot::from_object(&record.object).is_some_and(builds::is_built) {
            return;
        }
        let namespace = &record.key.namespace;
        let quota_left = captures
            .0
            .entry(namespace.clone())
            .or_insert_with(|| round.view.quota_left(namespace, QuotaResource::SnapshotStorage));
        let source_node = match Snapshot::new(record) {
            Some(snapshot) => chunks::source_node(round, &snapshot),
            None => layers::source_node(round, record),
        };
        let events = self.events.clone();
        let progress = self.progress(record);
        let mut placement = Placement::of(next);
        let result = match (&progress.captured, &mut next.body, source_node) {
            (Some(Ok((node, Captured::Layers(content)))), Some(Body::PodSnapshot(snapshot)), _) => {
                if let Some(message) = inodes::content_warning(content) {
                    let (involved_object, source) = (reference(record), event_source(record));
                    let (event_type, reason) = (EventType::Warning, inodes::IN_USE);
                    events.record(NewEvent {
                        involved_object,
                        source,
                        reason,
                        message,
                        event_type,
                    });
                }
                layers::record_capture(round.view, snapshot, node, content, quota_left)
            }
            (
                Some(Ok((node, Captured::Chunks(captured, parent)))),
                Some(Body::StorageSnapshot(snapshot)),
                _,
            ) => chunks::record_capture(snapshot, node, captured, parent, quota_left),
            (Some(Err(error)), ..) => Err(error.clone()),
            (_, _, Err(error)) => Err(error),
            (_, _, Ok(node)) => match progress.error.clone() {
                Some(error) if progress.is_backing_off(&node, round.now_ms) => Err(error),
                _ => {
                    // Otherwise no status is written, which would only delay that of the result.
                    if let Some(outage) = progress.outage.error() {
                        let error = StorageError::from(outage);
                        placement.set_phase(Phase::Pending, &error.reason, error.message);
                        placement.write_to(next);
                    }
                    return self.start_capture(round, record, node, *quota_left);
                }
            },
        };
        let Err(error) = result else { return };
        // A StorageSnapshot may first have waited for earlier ones of its source.
        let since_ms =
            if record.kind() == Kind::PodSnapshot { created_ms(record) } else { round.now_ms };
        let blocked_ms =
            round.now_ms.saturating_sub(*progress.blocked_since_ms.get_or_insert(since_ms));
        let may_recover = error.is_transient && blocked_ms < BLOCKED_MAX_MS;
        let phase = if may_recover { Phase::Pending } else { Phase::Failed };
        placement.set_phase(phase, &error.reason, error.message);
        placement.write_to(next);
    }

    fn start_capture(
        &mut self,
        round: &Round<'_>,
        record: &Arc<Record>,
        node: String,
        bytes_max: Option<u64>,
    ) {
        let mut job = Job::on_node(Purpose::Capture, record.kind(), &node, &record.metadata().uid);
        let sessions = Arc::clone(&self.sessions);
        let leader = self.leader.clone();
        let progress = self.progress(record);
        progress.nodes.insert(node.clone());
        let Some(snapshot) = Snapshot::new(record) else {
            if self.jobs.can_start(&job) {
                self.jobs
                    .start(job, layers::capture(sessions, round.view, record, node, bytes_max));
            }
            return;
        };
        let capture = chunks::Capture {
            sessions,
            namespace: record.key.namespace.clone(),
            uid: job.uid.clone(),
            node,
            outage: progress.outage.clone(),
        };
        let source = boss_proto::storage_snapshots::source(snapshot.object);
        if let Some(target) = boss_proto::storage_snapshots::target_node(snapshot.object) {
            progress.nodes.insert(target.to_owned());
            job.purpose = Purpose::Transfer;
            job.nodes.push(target.to_owned());
            self.jobs.start(job, capture.transfer(source, target.to_owned(), record.revision.0));
            return;
        }
        if snapshot.is_in_bucket() {
            job.purpose = Purpose::CaptureToBucket;
        }
        if self.jobs.can_start(&job) {
            let (call, mut parent_uid) = chunks::capture_call(round, &snapshot, bytes_max);
            if round.view.apply_version() < ApplyVersion::WITH_STORAGE_LEDGER {
                parent_uid.clear();
            }
            self.jobs.start(job, capture.run(leader, call, parent_uid));
        }
    }
}

/// Deducts the size of a captured snapshot from the quota, which others may have used up since its
/// capture began.
pub(super) fn charge(quota_left: &mut Option<u64>, bytes: u64) -> Result<(), StorageError> {
    let Some(left) = quota_left else { return Ok(()) };
    let message = "the snapshot exceeds the quota snapshots.storage: delete other snapshots, or raise the quota";
    *left = left.checked_sub(bytes).ok_or_else(|| StorageError::new("QuotaExceeded", message))?;
    Ok(())
}
