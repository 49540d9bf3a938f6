//! openraft's state machine over the registry. It applies entries in memory, publishes a view,
//! responds, and queues the changes for the store's writer.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, LazyLock, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::ArcSwap;
use boss_base::{
    cached,
    clock::{Clock, SystemClock},
    stage_cpu::StageCpu,
    tasks::{Tasks, hand_off_if},
};
use boss_proto::ids::ClusterId;
use boss_raft_state::{
    Change, Limits, Outcome, Position, State, View, apply_next, rows::changelog,
};
use futures_util::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use tokio::sync::watch;

use super::{
    checkpoints::{HashCheckpoint, HashCheckpoints},
    integrity,
    mailbox::{Batch, Mailbox, PositionedView},
    meta::AppliedPosition,
    published::{Applied, CurrentSnapshot, Inner, PublishedState},
    restore::OpenOptions,
    snapshot::{self, PartialTransfer, SnapshotDir, SnapshotFile},
};
use crate::{
    disk,
    export::{self, AppliedChanges, Exporter, LoggedCommand, position},
    failpoints::failpoint,
    metric_definitions,
    types::{Entry, LogId, Outcomes, SnapshotMeta, StoredMembership, TypeConfig},
};

/// The maximum number of entries per published view. A higher value needs fewer views; a lower one
/// responds sooner.
const ENTRIES_PER_VIEW_MAX: usize = 64;
/// Applying this many operations takes milliseconds, for which heartbeats must not wait.
const SLOW_BATCH_OPERATIONS: usize = 256;
/// The changes of a typical write: the object, its event and the request id.
const CHANGES_PER_WRITE: usize = 3;

/// The state machine that openraft drives.
pub struct StateMachine {
    state: State,
    applied: AppliedPosition,
    cluster_id: ClusterId,
    limits: Limits,
    tasks: Tasks,
    published: PublishedState,
    current: CurrentSnapshot,
    exporters: Vec<Arc<dyn Exporter>>,
}

/// The restored components of a state machine.
pub(super) struct StateMachineParts {
    pub(super) state: State,
    pub(super) applied: AppliedPosition,
    pub(super) directory: SnapshotDir,
    pub(super) store_path: PathBuf,
    pub(super) writer: Mailbox,
    pub(super) snapshot: Option<(AppliedPosition, SnapshotFile)>,
}

impl StateMachine {
    pub(super) fn assemble(
        options: OpenOptions,
        parts: StateMachineParts,
    ) -> (Self, PublishedState) {
        let view = parts.state.view();
        let applied = Applied { log_id: parts.applied.log_id, revision: view.revision() };
        let snapshot_log_id =
            parts.snapshot.as_ref().and_then(|(applied_position, _)| applied_position.log_id);
        let current: CurrentSnapshot = Arc::new(Mutex::new(parts.snapshot));
        let inner = Inner {
            view: ArcSwap::from_pointee(view),
            applied: watch::Sender::new(applied),
            snapshot: watch::Sender::new(snapshot_log_id),
            directory: parts.directory,
            partial_transfer: PartialTransfer::default(),
            checkpoints: HashCheckpoints::default(),
            current: Arc::clone(&current),
            store_path: parts.store_path,
            writer: parts.writer,
        };
        let published = PublishedState { inner: Arc::new(inner) };
        let machine = Self {
            state: parts.state,
            applied: parts.applied,
            cluster_id: options.cluster_id,
            limits: options.limits,
            tasks: options.tasks,
            published: published.clone(),
            current,
            exporters: options.exporters,
        };
        machine.announce_position();
        (machine, published)
    }

    /// Tells the exporters about a state that was loaded instead of applied.
    fn announce_position(&self) {
        let position = position(self.applied.log_id);
        for exporter in &self.exporters {
            exporter.begins_after(position);
            exporter.changed(&AppliedChanges {
                position,
                previous_revision: self.state.revision(),
                registry: &self.state,
                operations: &[],
                outcomes: &[],
                changes: &[],
            });
        }
    }

    /// Queues a full rewrite of the store from the current state.
    pub(super) fn replace_store(&self) {
        self.published.inner.writer.replace(PositionedView {
            position: self.applied.clone(),
            view: self.published.view(),
        });
    }

    fn apply_entry(&mut self, entry: &Entry, changes: &mut Vec<Change>) -> Vec<Outcome> {
        let log_id = entry.log_id;
        let at = Position { term: log_id.leader_id.term, index: log_id.index };
        self.applied.log_id = Some(log_id);
        let previous_revision = self.state.revision();
        let first_change = changes.len();
        let outcomes = self.apply_payload(entry, at, changes);
        for exporter in &self.exporters {
            let logged = match &entry.payload {
                EntryPayload::Normal(proposal) => Some(LoggedCommand {
                    command: proposal.command(),
                    bytes: proposal.encoded().len(),
                }),
                EntryPayload::Membership(_) | EntryPayload::Blank => None,
            };
            exporter.applied(at, logged, &outcomes);
            exporter.changed(&AppliedChanges {
                position: at,
                previous_revision,
                registry: &self.state,
                operations: logged.map_or(&[], |logged| &logged.command.operations),
                outcomes: &outcomes,
                changes: &changes[first_change..],
            });
        }
        if HashCheckpoints::is_due(entry) {
            self.published
                .inner
                .checkpoints
                .record(HashCheckpoint { log_id, hash: self.state.hash() });
        }
        outcomes
    }

    fn apply_payload(
        &mut self,
        entry: &Entry,
        at: Position,
        changes: &mut Vec<Change>,
    ) -> Vec<Outcome> {
        let log_id = entry.log_id;
        match &entry.payload {
            EntryPayload::Normal(proposal) => {
                let panics = self.state.panics();
                let outcomes = apply_next(&mut self.state, at, proposal.command(), changes);
                cached!(counter metric_definitions::OPERATIONS_APPLIED)
                    .increment(outcomes.len() as u64);
                if self.state.panics() > panics {
                    metrics::counter!(metric_definitions::APPLY_PANICS)
                        .increment(self.state.panics() - panics);
                    tracing::error!(%log_id, "applying an operation panicked; it was discarded");
                }
                return outcomes;
            }
            EntryPayload::Membership(membership) => {
                self.applied.membership =
                    Arc::new(StoredMembership::new(Some(log_id), membership.clone()));
            }
            EntryPayload::Blank => {}
        }
        self.state.advance(at);
        Vec::new()
    }

    fn apply_batch(
        &mut self,
        batch: Vec<Result<EntryResponder<TypeConfig>, io::Error>>,
    ) -> io::Result<()> {
        let mut changes = Vec::with_capacity(batch.len() * CHANGES_PER_WRITE);
        let mut responses = Vec::with_capacity(batch.len());
        let mut result = Ok(());
        let started_at = SystemClock.monotonic();
        for item in batch {
            match item {
                Ok((entry, responder)) => {
                    let outcomes = self.apply_entry(&entry, &mut changes);
                    responses.extend(responder.map(|responder| (responder, outcomes)));
                }
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        let elapsed = SystemClock.monotonic().saturating_sub(started_at);
        cached!(histogram metric_definitions::APPLY_SECONDS).record(elapsed.as_secs_f64());
        let view = self.state.view();
        // Publish before responding, so that a caller that has its response sees the effect.
        self.published.publish(view.clone(), self.applied.log_id);
        for (responder, outcomes) in responses {
            responder.send(Outcomes(outcomes));
        }
        self.published.inner.writer.apply(Batch {
            changes,
            after: PositionedView { position: self.applied.clone(), view },
        });
        result
    }

    fn current(&self) -> Option<(AppliedPosition, SnapshotFile)> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads and verifies a received snapshot, and only then moves it to its final name.
    async fn adopt(
        &self,
        meta: &SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<(State, AppliedPosition, SnapshotFile)> {
        let cluster_id = self.cluster_id.clone();
        let limits = self.limits;
        let directory = self.published.inner.directory.clone();
        let expected = meta.clone();
        let read = move || {
            let adopted =
                file.read(&cluster_id, limits).map_err(invalid).and_then(|(state, applied)| {
                    if applied.log_id != expected.last_log_id {
                        return Err(invalid("the snapshot's last entry differs from the one that the leader announced"));
                    }
                    let file = directory.adopt(file.path(), applied.log_id)?;
                    Ok((state, applied, file))
                });
            if adopted.is_err() {
                directory.discard(file.path());
            }
            adopted
        };
        self.tasks.run_blocking("install-snapshot", read).await.map_err(io::Error::other)?
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Writes a snapshot of an immutable view while apply continues.
pub struct SnapshotBuilder {
    view: View,
    applied: AppliedPosition,
    cluster_id: ClusterId,
    tasks: Tasks,
    published: PublishedState,
    current: CurrentSnapshot,
    exporters: Vec<Arc<dyn Exporter>>,
}

impl SnapshotBuilder {
    /// The newest snapshot that was taken.
    fn last(&self) -> Option<(AppliedPosition, SnapshotFile)> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The newest snapshot, if it is intact and at the position that this builder would write.
    fn current(&self) -> Option<SnapshotFile> {
        let is_reusable = |(applied, file): &(AppliedPosition, SnapshotFile)| {
            applied.log_id == self.applied.log_id && !file.is_corrupt()
        };
        self.last().filter(is_reusable).map(|(_, file)| file)
    }

    async fn write(&self) -> io::Result<SnapshotFile> {
        // A snapshot allows purging the log before it, and a restart begins after it, so wait until
        // everything in it is exported.
        for exporter in &self.exporters {
            export::wait_for(exporter, position(self.applied.log_id)).await;
        }
        let directory = self.published.inner.directory.clone();
        let cluster_id = self.cluster_id.clone();
        let applied = self.applied.clone();
        let view = self.view.clone();
        let last_bytes = self.last().map(|(_, file)| file.len());
        let write = move || {
            directory.check_space(expected_bytes(&view, last_bytes))?;
            if let Some(key) = integrity::find_corrupt_object(&view) {
                return Err(invalid(format!("{} is corrupt in memory", key.to_path())));
            }
            let temporary = directory.temporary_path();
            let adopted = std::fs::File::options()
                .write(true)
                .create_new(true)
                .open(&temporary)
                .and_then(|file| snapshot::write(&file, &cluster_id, &applied, &view))
                .and_then(|()| directory.adopt(&temporary, applied.log_id));
            if let Err(error) = &adopted {
                if disk::is_disk_full_error(error) {
                    directory.record_disk_full(
                        std::fs::metadata(&temporary).map_or(0, |file| file.len()),
                    );
                }
                directory.discard(&temporary);
            }
            adopted
        };
        self.tasks.run_blocking("write-snapshot", write).await.map_err(io::Error::other)?
    }

    fn postpone(&self, error: &io::Error) -> SnapshotOf<TypeConfig, SnapshotFile> {
        metrics::counter!(metric_definitions::SNAPSHOTS_POSTPONED).increment(1);
        tracing::warn!(%error, "a snapshot does not fit on the disk and is postponed");
        self.previous_snapshot()
    }

    /// Skips the snapshot of a corrupt state: it would be unreadable, and would allow purging the
    /// log that has the intact object. The next hash comparison makes this server fetch the
    /// majority's state; a single server must be restarted.
    fn skip_corrupt_state(&self, error: &io::Error) -> SnapshotOf<TypeConfig, SnapshotFile> {
        metrics::gauge!(metric_definitions::STATES_DIFFER).set(1.0);
        tracing::error!(%error, "the state is corrupt, so no snapshot is taken and the log is kept: restart this server");
        self.published.inner.checkpoints.mark_corrupt();
        self.previous_snapshot()
    }

    /// The result for a snapshot that was not taken: the previous one, or a placeholder. The core
    /// sees no progress and continues, and the requester retries.
    fn previous_snapshot(&self) -> SnapshotOf<TypeConfig, SnapshotFile> {
        let (meta, snapshot) = match self.last() {
            Some((applied, file)) => (applied.snapshot_meta(), file),
            None => (SnapshotMeta::default(), SnapshotFile::placeholder()),
        };
        SnapshotOf::<TypeConfig, SnapshotFile> { meta, snapshot }
    }
}

/// Estimates the size of a snapshot: that of the last one, unless the state has shrunk. The first
/// one is assumed to compress to half the size of its rows.
fn expected_bytes(view: &View, last_bytes: Option<u64>) -> u64 {
    let unpacked = changelog::live_bytes(view);
    last_bytes.map_or(unpacked / 2, |last_bytes| last_bytes.min(unpacked))
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotFile>, io::Error> {
        let file = match self.current() {
            Some(file) => file,
            None => {
                let started_at = SystemClock.monotonic();
                let file = match self.write().await {
                    Ok(file) => file,
                    Err(error) if disk::is_disk_full_error(&error) => {
                        return Ok(self.postpone(&error));
                    }
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                        return Ok(self.skip_corrupt_state(&error));
                    }
                    Err(error) => return Err(error),
                };
                report_snapshot(SystemClock.monotonic().saturating_sub(started_at), file.len());
                file
            }
        };
        set_current(&self.current, &self.published, &self.applied, &file);
        Ok(SnapshotOf::<TypeConfig, SnapshotFile> {
            meta: self.applied.snapshot_meta(),
            snapshot: file,
        })
    }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
fn report_snapshot(elapsed: Duration, bytes: u64) {
    metrics::histogram!(metric_definitions::SNAPSHOT_SECONDS).record(elapsed.as_secs_f64());
    metrics::gauge!(metric_definitions::SNAPSHOT_BYTES).set(bytes as f64);
}

/// Records the newest snapshot, unless a newer one was installed in the meantime.
fn set_current(
    current: &CurrentSnapshot,
    published: &PublishedState,
    applied: &AppliedPosition,
    file: &SnapshotFile,
) {
    let mut current = current.lock().unwrap_or_else(PoisonError::into_inner);
    let is_superseded = current.as_ref().is_some_and(|(other, _)| other.log_id > applied.log_id);
    if !is_superseded {
        *current = Some((applied.clone(), file.clone()));
        published.inner.snapshot.send_replace(applied.log_id);
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied.log_id, StoredMembership::clone(&self.applied.membership)))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(ENTRIES_PER_VIEW_MAX);
        while let Some(batch) = batches.next().await {
            for exporter in &self.exporters {
                exporter.wait_for_capacity().await;
            }
            static CPU: LazyLock<StageCpu> = LazyLock::new(|| StageCpu::new("apply"));
            let operations = batch.iter().flatten().map(|(entry, _)| match &entry.payload {
                EntryPayload::Normal(proposal) => proposal.command().operations.len(),
                EntryPayload::Membership(_) | EntryPayload::Blank => 0,
            });
            let is_slow = operations.sum::<usize>() >= SLOW_BATCH_OPERATIONS;
            hand_off_if(is_slow, || CPU.measure(|| self.apply_batch(batch)))?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            view: self.state.view(),
            applied: self.applied.clone(),
            cluster_id: self.cluster_id.clone(),
            tasks: self.tasks.clone(),
            published: self.published.clone(),
            current: self.current.clone(),
            exporters: self.exporters.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        let (state, applied, file) = self.adopt(meta, snapshot).await?;
        failpoint!("snapshot.adopted");
        self.state = state;
        self.applied = applied;
        self.announce_position();
        set_current(&self.current, &self.published, &self.applied, &file);
        self.published.publish(self.state.view(), self.applied.log_id);
        // The partial file of another transfer is older than this snapshot, or will be sent again.
        self.published.inner.partial_transfer.clear();
        self.replace_store();
        metrics::counter!(metric_definitions::SNAPSHOTS_INSTALLED).increment(1);
        failpoint!("snapshot.installed");
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        Ok(self.current().map(|(applied, file)| SnapshotOf::<TypeConfig, SnapshotFile> {
            meta: applied.snapshot_meta(),
            snapshot: file,
        }))
    }
}

#[cfg(test)]
mod tests;
