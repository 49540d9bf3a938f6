//! The state that the state machine publishes to readers: the newest view, and channels to wait for
//! the next one.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use arc_swap::ArcSwap;
use boss_proto::ids::{Incarnation, Revision};
use boss_raft_state::{ApplyVersion, View};
use tokio::sync::watch;

use super::{
    checkpoints::{HashCheckpoint, HashCheckpoints},
    generations::directory_bytes,
    mailbox::Mailbox,
    meta::AppliedPosition,
    snapshot::{PartialTransfer, SnapshotDir, SnapshotFile, SnapshotReceiver},
};
use crate::types::LogId;

/// The position up to which this server has applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last applied entry.
    pub log_id: Option<LogId>,
    /// The registry's revision after it.
    pub revision: Revision,
}

/// The readers' side of the state machine. Clones share it.
#[derive(Clone)]
pub struct PublishedState {
    pub(super) inner: Arc<Inner>,
}

/// The newest snapshot, shared with builders.
pub(super) type CurrentSnapshot = Arc<Mutex<Option<(AppliedPosition, SnapshotFile)>>>;

pub(super) struct Inner {
    pub(super) view: ArcSwap<View>,
    pub(super) applied: watch::Sender<Applied>,
    pub(super) snapshot: watch::Sender<Option<LogId>>,
    pub(super) directory: SnapshotDir,
    pub(super) partial_transfer: PartialTransfer,
    pub(super) checkpoints: HashCheckpoints,
    pub(super) current: CurrentSnapshot,
    pub(super) store_path: PathBuf,
    pub(super) writer: Mailbox,
}

impl PublishedState {
    /// The current view of the registry.
    #[must_use]
    pub fn view(&self) -> View {
        View::clone(&self.inner.view.load())
    }

    /// Subscribes to the applied position. It changes after each batch of entries, once the view
    /// includes them.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.inner.applied.subscribe()
    }

    /// Whether the view includes all entries up to `index`.
    pub(crate) fn has_applied(&self, index: u64) -> bool {
        self.inner.applied.borrow().log_id.is_some_and(|id| id.index >= index)
    }

    /// Subscribes to the last entry of the newest synced snapshot. No later entry may be purged
    /// from the log.
    #[must_use]
    pub fn snapshot(&self) -> watch::Receiver<Option<LogId>> {
        self.inner.snapshot.subscribe()
    }

    /// The newest snapshot and its last entry.
    #[must_use]
    pub fn current_snapshot(&self) -> Option<(Option<LogId>, SnapshotFile)> {
        let current = self.inner.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.as_ref().map(|(position, file)| (position.log_id, file.clone()))
    }

    /// The latest hash checkpoints, oldest first.
    #[must_use]
    pub fn checkpoints(&self) -> Vec<HashCheckpoint> {
        self.inner.checkpoints.all()
    }

    /// The snapshot directory.
    pub(crate) fn snapshots(&self) -> &SnapshotDir {
        &self.inner.directory
    }

    /// Waits until the store has everything that was applied before the call and is durable in the
    /// log.
    pub async fn flush(&self) {
        self.inner.writer.flush().await;
    }

    /// The number of applied batches that wait for the store. Above a limit, batches are merged and
    /// count once.
    #[must_use]
    pub fn store_lag_batches(&self) -> usize {
        self.inner.writer.queued_len()
    }

    /// Size of the store on disk.
    #[must_use]
    pub fn store_bytes(&self) -> u64 {
        directory_bytes(&self.inner.store_path)
    }

    /// The apply version for the next command.
    pub(crate) fn apply_version(&self) -> ApplyVersion {
        self.inner.view.load().apply_version()
    }

    /// The cluster incarnation that this server belongs to, or `None` before it has applied
    /// anything.
    #[must_use]
    pub fn incarnation(&self) -> Option<Incarnation> {
        let joined = self.inner.applied.borrow().log_id.is_some();
        joined.then(|| self.inner.view.load().incarnation())
    }

    /// The partial file of an interrupted snapshot transfer.
    pub(crate) fn partial_transfer(&self) -> &PartialTransfer {
        &self.inner.partial_transfer
    }

    /// Starts receiving a snapshot from another server.
    pub async fn receive_snapshot(&self) -> io::Result<SnapshotReceiver> {
        let directory = &self.inner.directory;
        SnapshotReceiver::create(&directory.temporary_path(), directory.blocking()).await
    }

    /// Publishes a new view to readers.
    pub(super) fn publish(&self, view: View, log_id: Option<LogId>) {
        let applied = Applied { log_id, revision: view.revision() };
        self.inner.view.store(Arc::new(view));
        self.inner.applied.send_replace(applied);
    }
}
