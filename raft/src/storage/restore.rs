//! Restores the state machine from disk: from the store if it is valid, else from the newest valid
//! snapshot, else empty. openraft then replays the rest from the log.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::ids::{ClusterId, ServerId};
use boss_raft_state::{
    ApplyVersion, Limits, State,
    rows::{BadRows, changelog},
};
use rustix::io::Errno;
use tokio::sync::watch;

use super::{
    generations::{SledGenerations, StoreGenerations},
    mailbox::Mailbox,
    meta::{AppliedPosition, BadMeta, Meta},
    published::PublishedState,
    sled_store::SledStorage,
    snapshot::{self, BadSnapshot, SnapshotDir, SnapshotFile},
    state_machine::{StateMachine, StateMachineParts},
    store::{Storage, StoreError},
    writer::{self, StoreLimits, Writer},
};
use crate::{
    config::Store,
    disk,
    export::{Exporter, durable_and_exported},
    log::can_contain,
    types::LogId,
};

/// How long to wait for a process that was just killed to release the store's lock.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The options for opening a state machine.
#[derive(Clone)]
pub struct OpenOptions {
    /// The server's data directory. The state machine creates `state` and `snapshots` in it.
    pub dir: PathBuf,
    /// The cluster that the data must belong to.
    pub cluster_id: ClusterId,
    /// The id of this server.
    pub server_id: ServerId,
    /// The last durable entry of the log, which must already be open.
    pub durable_log: watch::Receiver<Option<LogId>>,
    /// The task group that owns the threads.
    pub tasks: Tasks,
    /// The limits of the state. They must be the same on every server.
    pub limits: Limits,
    /// The limits of the state store.
    pub store: StoreLimits,
    /// The sinks for applied entries, such as the audit log.
    pub exporters: Vec<Arc<dyn Exporter>>,
    /// The kind of state store.
    pub store_kind: Store,
}

/// The reason the state cannot be opened. Nothing was deleted.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log lacks entries that this server has acknowledged.
    #[error(
        "server {server} has lost part of its log: its state is at entry {state}, its log ends at {log} and does not \
        contain that entry. It must no longer vote: remove it from the cluster and add it with a fresh id and an \
        empty data directory"
    )]
    StoreAheadOfLog {
        /// The id of this server.
        server: ServerId,
        /// Last entry in the state.
        state: u64,
        /// Last entry in the log and the snapshots.
        log: u64,
    },
    /// No readable snapshot covers the purged entries.
    #[error(
        "{path}: the log begins after entry {log}, but no intact snapshot covers that entry (the state is at entry \
         {state}): one is damaged or missing. Remove this server from the cluster and add it with a fresh id and an \
         empty data directory"
    )]
    SnapshotLost {
        /// The snapshot directory.
        path: PathBuf,
        /// The last entry of the state that could be restored, or 0 if there is none.
        state: u64,
        /// Last entry that was purged.
        log: u64,
    },
    /// The data belongs to another cluster.
    #[error(
        "{path} belongs to cluster {found}, but this server belongs to {expected}: check the data directory and the cluster id"
    )]
    ForeignCluster {
        /// The path that was read.
        path: PathBuf,
        /// The cluster id in the data.
        found: String,
        /// This server's cluster id.
        expected: String,
    },
    /// A newer build wrote the data.
    #[error("{path} has format {found}, which this build does not support: use a newer build")]
    NewerFormat {
        /// The path that was read.
        path: PathBuf,
        /// The format of the data.
        found: u32,
    },
    /// The state has a newer apply version than this build supports.
    #[error(
        "{path} has apply version {found}, but this build supports up to {}: use a newer build",
        ApplyVersion::NEWEST
    )]
    NewerApplyVersion {
        /// The path that was read.
        path: PathBuf,
        /// The apply version of the data.
        found: ApplyVersion,
    },
    /// Another server is using the data.
    #[error("{path} is in use by another process")]
    Locked {
        /// The path that is locked.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("failed to read or write {path}")]
    Io {
        /// The path that was accessed.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Reading the state failed because of a bug in Boss.
    #[error("internal error while reading the state")]
    Internal,
}

/// A state with its log position.
pub(super) type Restored = (State, AppliedPosition);

impl StateMachine {
    /// Restores the state, and starts the writer thread of the state store if one is configured.
    pub async fn open(options: OpenOptions) -> Result<(Self, PublishedState), OpenError> {
        let snapshots = options.dir.join("snapshots");
        let directory = SnapshotDir::open(&snapshots, options.tasks.blocking())
            .map_err(|source| io_error(&snapshots, source))?;
        match options.store_kind {
            Store::Sled => Self::open_with_sled(options, directory).await,
            Store::None => Self::open_without_store(options, directory).await,
        }
    }

    /// Restores from the newest valid snapshot, without a state store.
    async fn open_without_store(
        options: OpenOptions,
        directory: SnapshotDir,
    ) -> Result<(Self, PublishedState), OpenError> {
        let read = {
            let directory = directory.clone();
            let options = options.clone();
            move || load_newest_valid(list_snapshots(&directory, &options)?, &options)
        };
        let loaded = options
            .tasks
            .run_blocking("restore", read)
            .await
            .map_err(|_| OpenError::Internal)??;
        let ((state, position), snapshot) = loaded;
        // There is no writer, so the mailbox is closed from the start.
        let writer = Mailbox::new(0);
        writer.close();
        let parts = StateMachineParts {
            state,
            applied: position,
            directory,
            store_path: options.dir.join("state"),
            writer,
            snapshot,
        };
        Ok(Self::assemble(options, parts))
    }

    async fn open_with_sled(
        options: OpenOptions,
        directory: SnapshotDir,
    ) -> Result<(Self, PublishedState), OpenError> {
        let store_path = options.dir.join("state");
        let (generations, storage) = open_store(&options.tasks, &store_path).await?;
        let read = {
            let directory = directory.clone();
            let options = options.clone();
            let path = store_path.clone();
            move || restore(generations, storage, &directory, &options, &path)
        };
        let result = options
            .tasks
            .run_blocking("restore", read)
            .await
            .map_err(|_| OpenError::Internal)??;
        let mailbox = Mailbox::new(options.store.waiting_bytes_max);
        let writer = Writer::new(writer::WriterParts {
            generations: result.generations,
            storage: result.storage,
            cluster_id: options.cluster_id.clone(),
            durable: options.exporters.iter().fold(options.durable_log.clone(), |log, exporter| {
                durable_and_exported(log, exporter, &options.tasks)
            }),
            mailbox: mailbox.for_writer(),
            token: options.tasks.token(),
            runtime: tokio::runtime::Handle::current(),
            limits: options.store,
        });
        options
            .tasks
            .spawn_thread("store-writer", OnExit::Log, || writer.run())
            .map_err(|source| io_error(&store_path, source))?;
        let (state, position) = result.restored;
        let parts = StateMachineParts {
            state,
            applied: position,
            directory,
            store_path,
            writer: mailbox,
            snapshot: result.snapshot,
        };
        let (machine, published) = Self::assemble(options, parts);
        if result.store_is_stale {
            machine.replace_store();
        }
        Ok((machine, published))
    }
}

struct RestoreResult {
    generations: SledGenerations,
    storage: SledStorage,
    restored: Restored,
    /// Whether the store's contents differ from the restored state.
    store_is_stale: bool,
    snapshot: Option<FoundSnapshot>,
}

fn restore(
    mut generations: SledGenerations,
    storage: SledStorage,
    directory: &SnapshotDir,
    options: &OpenOptions,
    store_path: &Path,
) -> Result<RestoreResult, OpenError> {
    let snapshots = list_snapshots(directory, options)?;
    let snapshot_log_id = snapshots.first().and_then(|(position, _)| position.log_id);
    let (storage, stored) = match load(&storage, options) {
        Ok(stored) => (storage, stored),
        Err(UnusableStore::Refuse(problem)) => return Err(problem.into_open_error(store_path)),
        Err(UnusableStore::Rebuild(problem)) => {
            drop(storage);
            (
                reset_store(&mut generations, store_path, &problem)
                    .map_err(|error| store_error(store_path, error))?,
                None,
            )
        }
    };
    if let Some((_, position)) = &stored {
        check_not_ahead(position, snapshot_log_id, options)?;
    }
    match stored {
        // The snapshot is not read in full here. A server that installs it verifies it.
        Some(restored) if index(restored.1.log_id) >= index(snapshot_log_id) => Ok(RestoreResult {
            generations,
            storage,
            restored,
            store_is_stale: false,
            snapshot: snapshots.into_iter().next(),
        }),
        stale => {
            let (from_snapshot, snapshot) = load_newest_valid(snapshots, options)?;
            let (restored, store_is_stale) = match stale {
                // The snapshots that are ahead of the store are corrupt, and the store is newer
                // than the remaining ones.
                Some(stored) if index(stored.1.log_id) > index(from_snapshot.1.log_id) => {
                    (stored, false)
                }
                _ => (from_snapshot, snapshot.is_some()),
            };
            Ok(RestoreResult { generations, storage, restored, store_is_stale, snapshot })
        }
    }
}

fn index(log_id: Option<LogId>) -> Option<u64> {
    log_id.map(|log_id| log_id.index)
}

fn check_not_ahead(
    stored: &AppliedPosition,
    snapshot_log_id: Option<LogId>,
    options: &OpenOptions,
) -> Result<(), OpenError> {
    let log = *options.durable_log.borrow();
    if can_contain(log, stored.log_id) || can_contain(snapshot_log_id, stored.log_id) {
        return Ok(());
    }
    Err(OpenError::StoreAheadOfLog {
        server: options.server_id,
        state: index(stored.log_id).unwrap_or_default(),
        log: index(log).max(index(snapshot_log_id)).unwrap_or_default(),
    })
}

type FoundSnapshot = (AppliedPosition, SnapshotFile);

/// Lists the snapshots whose metadata can be read, newest first.
fn list_snapshots(
    directory: &SnapshotDir,
    options: &OpenOptions,
) -> Result<Vec<FoundSnapshot>, OpenError> {
    let paths = directory.list().map_err(|source| io_error(&options.dir, source))?;
    let mut snapshots = Vec::new();
    for path in paths {
        let snapshot_info = snapshot::read_meta(&path, &options.cluster_id).and_then(|meta| {
            Ok((meta.position()?, SnapshotFile::from_path(path.clone(), directory.blocking())?))
        });
        snapshots.extend(skip_if_corrupt(snapshot_info, &path)?);
    }
    // Sort by content, because the files may have been renamed.
    snapshots.sort_by_key(|(position, _)| std::cmp::Reverse(position.log_id));
    Ok(snapshots)
}

/// Loads the newest valid snapshot, or the empty state if there is none.
fn load_newest_valid(
    snapshots: Vec<FoundSnapshot>,
    options: &OpenOptions,
) -> Result<(Restored, Option<FoundSnapshot>), OpenError> {
    for (position, file) in snapshots {
        let read = snapshot::read(file.path(), &options.cluster_id, options.limits);
        if let Some(restored) = skip_if_corrupt(read, file.path())? {
            return Ok((restored, Some((position, file))));
        }
    }
    Ok(((State::with_limits(options.limits), AppliedPosition::default()), None))
}

/// Skips a corrupt snapshot. A later check against the log determines whether an older one is
/// enough.
fn skip_if_corrupt<T>(read: Result<T, BadSnapshot>, path: &Path) -> Result<Option<T>, OpenError> {
    let path = path.to_owned();
    match read {
        Ok(value) => Ok(Some(value)),
        Err(BadSnapshot::Damaged(problem)) => {
            tracing::warn!(path = %path.display(), problem, "skipping a damaged snapshot");
            Ok(None)
        }
        Err(BadSnapshot::ForeignCluster { found, expected }) => {
            Err(OpenError::ForeignCluster { path, found, expected })
        }
        Err(BadSnapshot::NewerFormat { found }) => Err(OpenError::NewerFormat { path, found }),
        Err(BadSnapshot::NewerApplyVersion { found }) => {
            Err(OpenError::NewerApplyVersion { path, found })
        }
        Err(BadSnapshot::Io(source)) if source.raw_os_error() == Some(Errno::IO.raw_os_error()) => {
            tracing::warn!(path = %path.display(), "skipping a snapshot because of an I/O error");
            Ok(None)
        }
        Err(BadSnapshot::Io(source)) => Err(OpenError::Io { path, source }),
    }
}

/// The reason the store cannot be used.
enum UnusableStore {
    /// The store must be deleted and rebuilt.
    Rebuild(String),
    /// The start must fail and leave the store untouched, for example because it belongs to another
    /// cluster.
    Refuse(Refusal),
}

enum Refusal {
    Meta(BadMeta),
    Io(io::Error),
}

impl Refusal {
    fn into_open_error(self, path: &Path) -> OpenError {
        let path = path.to_owned();
        match self {
            Self::Io(source) => OpenError::Io { path, source },
            Self::Meta(BadMeta::ForeignCluster { found, expected }) => {
                OpenError::ForeignCluster { path, found, expected: expected.to_string() }
            }
            Self::Meta(BadMeta::NewerFormat { found }) => OpenError::NewerFormat { path, found },
            Self::Meta(BadMeta::NewerApplyVersion { found }) => {
                OpenError::NewerApplyVersion { path, found }
            }
            Self::Meta(BadMeta::Unreadable(problem)) => {
                OpenError::Io { path, source: io::Error::other(problem) }
            }
        }
    }
}

impl From<BadMeta> for UnusableStore {
    fn from(error: BadMeta) -> Self {
        match error {
            BadMeta::Unreadable(problem) => Self::Rebuild(problem),
            BadMeta::ForeignCluster { .. }
            | BadMeta::NewerFormat { .. }
            | BadMeta::NewerApplyVersion { .. } => Self::Refuse(Refusal::Meta(error)),
        }
    }
}

impl From<StoreError> for UnusableStore {
    fn from(error: StoreError) -> Self {
        match error {
            // As in `try_open_store`, a full disk is not treated as corruption.
            StoreError::Io(error) if disk::is_disk_full_error(&error) => {
                Self::Refuse(Refusal::Io(error))
            }
            StoreError::Io(error) => Self::Rebuild(error.to_string()),
            StoreError::Corrupt(_) | StoreError::Locked | StoreError::TooLarge { .. } => {
                Self::Rebuild(error.to_string())
            }
        }
    }
}

/// Loads the state from the store, if there is one and its hash matches. sled may panic on corrupt
/// data.
fn load(storage: &impl Storage, options: &OpenOptions) -> Result<Option<Restored>, UnusableStore> {
    catch_unwind(AssertUnwindSafe(|| read(storage, options))).unwrap_or_else(|_| {
        Err(UnusableStore::Rebuild("sled panicked while reading the store".to_owned()))
    })
}

fn read(storage: &impl Storage, options: &OpenOptions) -> Result<Option<Restored>, UnusableStore> {
    let Some(meta) = storage.meta()? else {
        let partially_written =
            || UnusableStore::Rebuild("the store is partially written".to_owned());
        return if storage.is_empty()? { Ok(None) } else { Err(partially_written()) };
    };
    let meta = Meta::read(&meta, &options.cluster_id)?;
    let corrupt = |problem: BadRows| StoreError::Corrupt(problem.to_string());
    let mut reader = changelog::Reader::new(meta.header()?, options.limits).map_err(corrupt)?;
    storage.scan(&mut |key, value| reader.row(key, value).map_err(corrupt))?;
    Ok(Some((reader.finish().map_err(corrupt)?, meta.position()?)))
}

/// Opens the store. Waits for the lock of a process that has just died, and replaces a store that
/// cannot be opened.
async fn open_store(
    tasks: &Tasks,
    path: &Path,
) -> Result<(SledGenerations, SledStorage), OpenError> {
    let mut waited = Duration::ZERO;
    loop {
        let owned_path = path.to_owned();
        let opened = tasks
            .run_blocking("open-store", move || try_open_store(&owned_path))
            .await
            .map_err(|_| OpenError::Internal)?;
        match opened {
            Err(StoreError::Locked) if waited < LOCK_WAIT_MAX => {
                // There is no notification when a lock is released, so poll.
                tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
                waited += LOCK_RETRY_INTERVAL;
            }
            opened => return opened.map_err(|error| store_error(path, error)),
        }
    }
}

/// Makes one attempt to open the store. sled may panic on corrupt data.
fn try_open_store(path: &Path) -> Result<(SledGenerations, SledStorage), StoreError> {
    let mut generations = SledGenerations::open(path).map_err(StoreError::Io)?;
    let opened =
        catch_unwind(AssertUnwindSafe(|| generations.open_current())).unwrap_or_else(|_| {
            Err(StoreError::Corrupt("sled panicked while opening the store".to_owned()))
        });
    let storage = match opened {
        Ok(Some(storage)) => storage,
        Ok(None) => generations.reset()?,
        Err(StoreError::Corrupt(problem)) => reset_store(&mut generations, path, &problem)?,
        // Treat unreadable data as corrupt. A full disk is reported instead, so that the caller can
        // release the reserve and retry.
        Err(StoreError::Io(error)) if !disk::is_disk_full_error(&error) => {
            reset_store(&mut generations, path, &error.to_string())?
        }
        Err(error) => return Err(error),
    };
    // Clean up only while holding the store's lock, because another holder could be writing a
    // generation.
    generations.remove_others();
    Ok((generations, storage))
}

fn reset_store(
    generations: &mut SledGenerations,
    path: &Path,
    problem: &str,
) -> Result<SledStorage, StoreError> {
    tracing::warn!(path = %path.display(), problem, "rebuilding the state store");
    generations.reset()
}

fn store_error(path: &Path, error: StoreError) -> OpenError {
    match error {
        StoreError::Io(source) => io_error(path, source),
        StoreError::Locked => OpenError::Locked { path: path.to_owned() },
        other => io_error(path, io::Error::other(other.to_string())),
    }
}

fn io_error(path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { path: path.to_owned(), source }
}
