//! On-demand snapshots of everything acknowledged so far, for backups and for servers that replace
//! a diverged state.

use std::{io, time::Duration};

use boss_base::files::AsyncFile;
use boss_proto::ids::{Incarnation, Revision};

use super::Handle;
use crate::{
    reads::ReadError,
    storage::{SnapshotFile, snapshot},
};

/// Long enough for a snapshot of a large registry on a slow disk.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How often the trigger is repeated. The core builds one snapshot at a time and drops triggers in
/// the meantime.
const TRIGGER_INTERVAL: Duration = Duration::from_secs(1);

/// A snapshot, open for reading from its start.
#[derive(Debug)]
pub struct OpenSnapshot {
    /// The index of the last log entry in the snapshot.
    pub index: u64,
    /// The revision of the registry.
    pub revision: Revision,
    /// The cluster incarnation.
    pub incarnation: Incarnation,
    /// Hash of the state.
    pub state_hash: String,
    /// Size of the file.
    pub bytes: u64,
    /// The open file, which stays readable after a newer snapshot replaces it.
    pub file: AsyncFile,
}

/// The reason no snapshot could be provided.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The linearizable read that determines the acknowledged writes failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The snapshot was not written in time.
    #[error("no snapshot was written within {SNAPSHOT_TIMEOUT:?}")]
    Timeout,
    /// The snapshot file cannot be read.
    #[error("the snapshot cannot be read")]
    Io(#[from] io::Error),
}

impl Handle {
    /// Returns a snapshot that contains every write acknowledged, by any server, before this call.
    pub async fn save_snapshot(&self) -> Result<OpenSnapshot, SnapshotError> {
        let index = self.linearizable_read().await?.applied_index();
        let file = self.snapshot_at(index).await?;
        self.open_snapshot(file).await
    }

    /// Returns a snapshot file that covers at least `index`, which this server must have applied.
    pub(crate) async fn snapshot_at(&self, index: u64) -> Result<SnapshotFile, SnapshotError> {
        let mut newest = self.0.published.snapshot();
        let written = async {
            loop {
                if let Some((Some(id), file)) = self.0.published.current_snapshot()
                    && id.index >= index
                    && !file.is_corrupt()
                {
                    return Ok(file);
                }
                self.0.raft.trigger().snapshot().await.map_err(|_| ReadError::ShuttingDown)?;
                let _ = tokio::time::timeout(TRIGGER_INTERVAL, newest.changed()).await;
            }
        };
        tokio::time::timeout(SNAPSHOT_TIMEOUT, written).await.unwrap_or(Err(SnapshotError::Timeout))
    }

    /// Spawns a task that is cancelled when this server stops.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        super::start::spawn(&self.0.tasks, name, boss_base::tasks::OnExit::Log, work);
    }

    /// Verifies the integrity of a snapshot file.
    pub(crate) async fn check_snapshot(&self, file: &SnapshotFile) -> io::Result<()> {
        let file = file.clone();
        let cluster_id = self.0.cluster_id.clone();
        let checked =
            self.0.tasks.run_blocking("check-snapshot", move || file.check(&cluster_id)).await;
        checked.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    async fn open_snapshot(&self, file: SnapshotFile) -> Result<OpenSnapshot, SnapshotError> {
        let opened = file.open().await?;
        let path = file.path().clone();
        let cluster_id = self.0.cluster_id.clone();
        let read = move || snapshot::describe(&path, &cluster_id);
        let description =
            self.0.tasks.run_blocking("describe-snapshot", read).await.map_err(io::Error::other)?;
        let header = description.map_err(io::Error::other)?;
        Ok(OpenSnapshot {
            index: header.applied_index,
            revision: Revision(header.revision),
            incarnation: Incarnation(header.incarnation),
            state_hash: boss_raft_state::Digest::from_bytes(&header.hash)
                .unwrap_or_default()
                .to_string(),
            bytes: file.len(),
            file: opened,
        })
    }
}
