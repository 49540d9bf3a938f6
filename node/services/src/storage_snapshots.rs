//! Takes, stores, moves and restores the StorageSnapshots of claims and pods on this node, and
//! removes those that the servers no longer need here.

mod calls;
mod capture;
mod fetch;
mod inventory;
mod memory;
mod review;
mod transfer;

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, Weak},
};

use boss_base::{clock::Clock, tasks::Tasks};
use boss_client::Client;
use boss_node_host::volumes::{Volumes, snapshots::SnapshotStore};
use boss_node_runtime as runtime;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// The name under which a snapshot holds the files of a claim.
pub(crate) const CLAIM_ROOT: &str = "data";
/// The directory for temporary blobs or seeds, in the directory of a snapshot.
const SCRATCH_DIR: &str = "scratch";

/// The reason why a snapshot cannot be taken, stored or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node has too little free space.
    #[error("the node's disk is full: {}", boss_node_host::disk::ADVICE)]
    DiskFull,
    /// The snapshot is larger than the remaining quota.
    #[error(
        "the snapshot exceeds the quota snapshots.storage: delete other snapshots, or raise the quota"
    )]
    QuotaExceeded,
    /// The snapshot, or its source, is not in the state that the request needs.
    #[error("{0}")]
    Unavailable(String),
    /// The files cannot be read or written.
    #[error(transparent)]
    Files(boss_chunks::Error),
    /// The pod cannot be exported or paused.
    #[error(transparent)]
    Provider(#[from] runtime::Error),
    /// A request to the servers has failed.
    #[error(transparent)]
    Server(#[from] boss_client::Error),
}

impl From<boss_chunks::Error> for Error {
    fn from(error: boss_chunks::Error) -> Self {
        match error {
            error if error.is_disk_full() => Self::DiskFull,
            boss_chunks::Error::Io(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                Self::QuotaExceeded
            }
            error => Self::Files(error),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        boss_chunks::Error::from(error).into()
    }
}

impl Error {
    fn unavailable(message: impl Into<String>) -> Self {
        Self::Unavailable(message.into())
    }

    /// The reason in the snapshot's status.
    fn reason(&self) -> &'static str {
        match self {
            Self::DiskFull => "DiskFull",
            Self::QuotaExceeded => "QuotaExceeded",
            Self::Unavailable(_) => "SourceUnavailable",
            Self::Files(_) | Self::Provider(_) | Self::Server(_) => "NodeError",
        }
    }
}

/// The StorageSnapshots of this node. Clones share the state.
#[derive(Clone)]
pub struct StorageSnapshots {
    client: Client,
    volumes: Volumes,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    locks: Arc<Mutex<HashMap<PathBuf, Weak<AsyncMutex<()>>>>>,
}

/// The exclusive use of a directory. Blocking work holds a clone, because it outlives a cancelled
/// caller.
#[derive(Clone)]
pub(crate) struct Locked {
    dir: PathBuf,
    _guard: Arc<OwnedMutexGuard<()>>,
}

impl StorageSnapshots {
    pub(super) fn new(
        client: Client,
        volumes: Volumes,
        clock: Arc<dyn Clock>,
        tasks: Tasks,
    ) -> Self {
        Self { client, volumes, clock, tasks, locks: Arc::default() }
    }

    fn store(&self) -> &SnapshotStore {
        self.volumes.snapshots()
    }

    fn mutex(&self, dir: &Path) -> Arc<AsyncMutex<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(dir).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(dir.to_owned(), Arc::downgrade(&lock));
        lock
    }

    /// Waits for the exclusive use of a directory.
    pub(crate) async fn lock(&self, dir: PathBuf) -> Locked {
        Locked { _guard: Arc::new(self.mutex(&dir).lock_owned().await), dir }
    }

    /// Takes the exclusive use of a directory, unless it is in use.
    pub(crate) fn try_lock(&self, dir: PathBuf) -> Option<Locked> {
        Some(Locked { _guard: Arc::new(self.mutex(&dir).try_lock_owned().ok()?), dir })
    }

    /// Locks the directory of a snapshot, and creates it if necessary.
    async fn open(&self, uid: &str) -> Result<Locked, Error> {
        let locked = self.lock(self.store().directory(uid)?).await;
        let uid = uid.to_owned();
        let incarnation = self.client.incarnation().0;
        self.run_locked(&locked, move |store, dir| {
            Ok(store.update(dir, |state| {
                state.snapshot_uid = uid;
                state.incarnation = incarnation;
            })?)
        })
        .await?;
        Ok(locked)
    }

    async fn run_locked<T: Send + 'static>(
        &self,
        locked: &Locked,
        work: impl FnOnce(&SnapshotStore, &Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let locked = locked.clone();
        self.run_blocking(move |store| {
            // Without this, the closure would capture only the path, and not the guard.
            let locked = locked;
            work(store, &locked.dir)
        })
        .await
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SnapshotStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let volumes = self.volumes.clone();
        let result = self.tasks.run_blocking("storage snapshot", move || work(volumes.snapshots()));
        result.await.map_err(|_| Error::unavailable("the agent is stopping: try again"))?
    }
}
