//! Synchronized bind mounts, for containers that cannot have a `hostPath`. Each is copied into an
//! `emptyDir` volume, and changes are copied both ways.
//!
//! Anyone in the namespace can write a pod, so what to copy is recorded on this machine.

mod hash;
mod local;
mod mirror;
mod nesting;
mod plan;
mod remote;
mod task;
mod trash;
#[cfg_attr(not(target_os = "linux"), path = "binds/no_watcher.rs")]
mod watcher;

use std::{
    collections::{BTreeSet, HashMap},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, atomic::AtomicU64},
    time::Duration,
};

use boss_base::files;
use boss_client::sandbox;
use boss_proto::{
    bind_mounts::{FILE_EXTENSION, VOLUME},
    lifetime::sandbox_uid,
    v1,
};
use http::StatusCode;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use self::{local::Local, task::Request};
use crate::{
    container::{Container, last_exit},
    engine::Engine,
    error::{Error, Result},
    ids,
};

/// Where the container also has the whole volume, because its own mounts may be read-only.
const VOLUME_PATH: &str = "/.boss-mounts";
/// The limits for the files of one mount when its container is created.
const ENTRIES_MAX: usize = 100_000;
const BYTES_MAX: u64 = 10 << 30;
/// The extension of the file beside a record that holds the time of the last exit that was waited for.
const COPIED_EXIT: &str = "exit";
/// Follows that time if the copy has failed.
const FAILED: &str = " failed";
/// How long a request waits for another attempt. A lost node must not stall every `docker ps`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The status of a request that has copied all but some of the container's files.
pub(crate) const INCOMPLETE: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;

/// One bind mount of a container.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Bind {
    /// The canonical path on this machine.
    source: PathBuf,
    target: String,
    is_file: bool,
    /// Whether it is a file in the volume. Release 0.5.0 wrote a file to its target instead.
    #[serde(default)]
    is_file_in_volume: bool,
    read_only: bool,
}

/// How a request finds what the container has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Changes {
    /// Those that the node has reported, if the container is running.
    Reported,
    /// Also those without an event, such as writes to mapped files, when the container is not running.
    All,
}

/// The reason why a file or a mount could not be synchronized.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("on this machine: {0}")]
    Local(#[from] io::Error),
    #[error("in the container: {0}")]
    Remote(#[from] sandbox::Error),
}

impl Failure {
    fn is_local_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Local(error) if matches!(error.kind(), StorageFull | QuotaExceeded))
    }

    /// Whether the file has changed since the scan. It then has an event of its own.
    fn is_outdated(&self) -> bool {
        use sandbox::Error::{FileNotFound, IsADirectory, NotADirectory};
        match self {
            Self::Local(error) => error.kind() == io::ErrorKind::NotFound,
            Self::Remote(error) => {
                matches!(error, FileNotFound(_) | NotADirectory(_) | IsADirectory(_))
            }
        }
    }

    /// Returns the error of a request that has failed to synchronize the mount at `target`.
    fn to_error(&self, target: &str) -> Error {
        let mut error = Error::internal(format!("cannot synchronize {target}: {self}"));
        if self.is_local_disk_full() {
            error.status = StatusCode::INSUFFICIENT_STORAGE;
        }
        error
    }
}

/// The state that all containers share.
#[derive(Default)]
pub(crate) struct Shared {
    /// The tasks that synchronize, by the path of their record.
    tasks: Mutex<HashMap<PathBuf, mpsc::UnboundedSender<Request>>>,
    /// The Unix time in milliseconds at which the trash is pruned next.
    prune_at: AtomicU64,
}

impl Bind {
    /// Checks that the source can be copied. `create` makes a missing one a directory. Blocks.
    pub(crate) fn new(source: &str, target: &str, read_only: bool, create: bool) -> Result<Self> {
        let refusal = |problem: &dyn std::fmt::Display| {
            Error::invalid(format!("cannot synchronize the bind mount of {source}: {problem}"))
        };
        if create && !Path::new(source).exists() {
            fs::create_dir_all(source).map_err(|error| refusal(&error))?;
        }
        let source = fs::canonicalize(source).map_err(|error| refusal(&error))?;
        let is_special = ["/dev", "/proc", "/sys"].iter().any(|dir| source.starts_with(dir));
        if is_special || !(source.is_dir() || source.is_file()) {
            return Err(refusal(
                &"only files and directories can be copied to a node: remove the mount",
            ));
        }
        let (is_file, target) = (source.is_file(), target.to_owned());
        let bind = Self { source, target, is_file, is_file_in_volume: is_file, read_only };
        let local = Local::new(&bind, BTreeSet::new());
        let tree = local.scan(&[local.top()], &|_, _| ()).map_err(|error| refusal(&error))?;
        if tree.values().map(plan::Entry::bytes).sum::<u64>() > BYTES_MAX {
            let limit = BYTES_MAX >> 30;
            return Err(refusal(&format!("it has more than {limit} GiB: mount a part of it")));
        }
        Ok(bind)
    }

    /// The path in the volume of the mount with this index.
    fn sub_path(&self, index: usize) -> String {
        if self.is_file_in_volume { format!("{index}.{FILE_EXTENSION}") } else { index.to_string() }
    }
}

/// Adds these mounts and their volume to a new pod, which has all of its other mounts. Blocks.
pub(crate) fn add_to_pod(spec: &mut v1::PodSpec, binds: &mut [Bind]) {
    if binds.iter().any(|bind| !bind.read_only) {
        // The servers would delete output that has not been copied.
        spec.ttl_seconds_after_finished = None;
    }
    let empty_dir = Some(v1::EmptyDirVolume::default());
    spec.volumes.push(v1::Volume { name: VOLUME.to_owned(), empty_dir, ..Default::default() });
    let mount = |path: &str, sub_path, read_only| v1::VolumeMount {
        name: VOLUME.to_owned(),
        mount_path: path.to_owned(),
        sub_path,
        read_only,
        ..Default::default()
    };
    let Some(main) = spec.containers.first_mut() else { return };
    nesting::resolve_links(binds, &mut main.volume_mounts);
    main.volume_mounts.push(mount(VOLUME_PATH, String::new(), false));
    for (index, bind) in binds.iter().enumerate() {
        main.volume_mounts.push(mount(&bind.target, bind.sub_path(index), bind.read_only));
    }
}

/// Whether the pod's bind mounts are synchronized.
pub(crate) fn are_used(pod: &v1::Pod) -> bool {
    pod.spec.iter().flat_map(|spec| &spec.volumes).any(|volume| volume.name == VOLUME)
}

/// Records the mounts of a pod that this process has created.
pub(crate) fn record(engine: &Engine, pod: &v1::Pod, binds: &[Bind]) -> Result<()> {
    let write = || {
        files::create_private_directory(&engine.state_dir)?;
        files::write_atomic(&record_path(engine, pod), &serde_json::to_vec(binds)?, files::PRIVATE)
    };
    write().map_err(|error| {
        Error::internal(format!("cannot write to {}: {error}", engine.state_dir.display()))
    })
}

/// Whether the container has no such mounts, or those of this machine and user.
pub(crate) fn are_available(engine: &Engine, container: &Container) -> bool {
    !are_used(&container.pod) || record_path(engine, &container.pod).exists()
}

/// Forgets the mounts of a removed container.
pub(crate) fn forget(engine: &Engine, container: &Container) {
    if are_used(&container.pod) {
        let path = record_path(engine, &container.pod);
        engine.binds.tasks.lock().unwrap_or_else(PoisonError::into_inner).remove(&path);
        let _ = fs::remove_file(&path);
        let _ = fs::remove_file(path.with_extension(COPIED_EXIT));
    }
}

/// Keeps the mounts of a running container synchronized in the background. Returns whether this
/// process is the one that synchronizes them.
pub(crate) fn follow(engine: &Engine, container: &Container) -> bool {
    request(engine, container, Changes::Reported).is_some()
}

/// Returns when both sides have the changes that were made before this call.
pub(crate) async fn flush(engine: &Engine, container: &Container, changes: Changes) -> Result<()> {
    // A task may end just as it gets the request.
    while let Some(reply) = request(engine, container, changes) {
        if let Ok(result) = reply.await {
            return result;
        }
    }
    Ok(())
}

/// Whether [`wait_for_copy`] would wait.
pub(crate) fn has_pending_copy(engine: &Engine, container: &Container) -> bool {
    pending_exit(engine, container).is_some()
}

/// Whether the files of the last finished run could not be copied.
pub(crate) fn has_failed_copy(engine: &Engine, container: &Container) -> bool {
    pending_exit(engine, container).is_some_and(|(_, has_failed)| has_failed)
}

/// Returns when the files of the last finished run are on this machine, so that its exit can be
/// reported. After a failure, which `wait`, `start` and `rm` report, it waits only briefly.
pub(crate) async fn wait_for_copy(engine: &Engine, container: &Container) {
    let Some((exit, has_failed)) = pending_exit(engine, container) else { return };
    let limit = if has_failed { RETRY_TIMEOUT } else { Duration::MAX };
    let result = tokio::time::timeout(limit, flush(engine, container, Changes::All)).await;
    // The container may have been removed meanwhile.
    if are_available(engine, container) {
        if let (Ok(Err(error)), false) = (&result, has_failed) {
            engine.warn_about(container, format_args!("its last changes are not copied: {error}"));
        }
        let state = if matches!(result, Ok(Ok(()))) { exit } else { exit + FAILED };
        let _ = fs::write(record_path(engine, &container.pod).with_extension(COPIED_EXIT), state);
    }
}

/// Returns the time of the last exit, unless its files have been copied, and whether that has failed.
fn pending_exit(engine: &Engine, container: &Container) -> Option<(String, bool)> {
    let time = last_exit(&container.pod).filter(|_| are_used(&container.pod))?.finished_at?;
    let exit = format!("{}.{:09}", time.seconds, time.nanos);
    let path = record_path(engine, &container.pod);
    let state = fs::read_to_string(path.with_extension(COPIED_EXIT)).unwrap_or_default();
    let has_failed = state.strip_suffix(FAILED) == Some(&exit);
    (path.exists() && state != exit).then_some((exit, has_failed))
}

/// Sends a request to the container's task, which is started if necessary. Returns `None` if this
/// process has nothing to synchronize.
fn request(
    engine: &Engine,
    container: &Container,
    changes: Changes,
) -> Option<oneshot::Receiver<Result<()>>> {
    if !are_used(&container.pod) || engine.tasks.token().is_cancelled() {
        return None;
    }
    let path = record_path(engine, &container.pod);
    let mut tasks = engine.binds.tasks.lock().unwrap_or_else(PoisonError::into_inner);
    tasks.retain(|_, task| !task.is_closed());
    if !tasks.contains_key(&path) {
        let lock = File::open(&path).ok()?;
        // Another `bossctl serve` of this user may be doing it.
        flock(&lock, FlockOperation::NonBlockingLockExclusive).ok()?;
        let binds = serde_json::from_reader(io::BufReader::new(&lock)).ok()?;
        let (sender, mut requests) = mpsc::unbounded_channel();
        let (owner, container) = (Arc::clone(engine), container.clone());
        engine.spawn("docker bind mounts", async move {
            task::run(&owner, &container, binds, &mut requests).await;
            // The next task starts as soon as the channel is closed.
            drop(lock);
            drop(requests);
        });
        tasks.insert(path.clone(), sender);
    }
    let (reply, result) = oneshot::channel();
    let _ = tasks.get(&path)?.send(Request { changes, reply });
    Some(result)
}

/// The name comes from the UID, which no user can choose.
fn record_path(engine: &Engine, pod: &v1::Pod) -> PathBuf {
    engine.state_dir.join(format!("mounts-{}.json", ids::hash(sandbox_uid(pod))))
}
