//! Asks a container's monitor for a checkpoint, stores one in a snapshot, and plans its restore.

use std::{
    cmp::Reverse,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use boss_node_images::{Capture, SavedState};
use boss_proto::intent::Reason;
use boss_sandbox::{
    SandboxId, Spec,
    cgroup::Freezer,
    checkpoint::{self, Checkpoint, Purpose, Restore, SaveRequest},
    control::{Connection, Feature, Report, Request},
};

use super::criu::Criu;
use crate::{
    Error, Resources,
    monitored::{inherits_used_files, is_imported},
};

/// The file of a snapshot with the small files of its checkpoint.
const ARCHIVE: &str = "checkpoint.tar";
/// The large files are stored on their own, so that forks link to them. A snapshot's status lists
/// each, which limits their number.
const LARGE_FILE_BYTES_MIN: u64 = 1 << 20;
const LARGE_FILES_MAX: usize = 16;

/// Returns CRIU, or the reason why the operation is impossible without it.
pub(super) async fn require(criu: &Criu, reason: Reason) -> Result<PathBuf, Error> {
    let message = "the node has no working CRIU: `bossctl doctor` says how to install it";
    criu.program().await.ok_or_else(|| Error::sandbox(reason, message))
}

/// Returns the request to save one container, without causing disk pressure.
pub(super) fn request(
    criu: PathBuf,
    checkpoint: Checkpoint,
    freezer: Freezer,
    purpose: Purpose,
) -> SaveRequest {
    let free_bytes_min =
        checkpoint.dir().parent().map_or(0, boss_node_host::pressure::disk_threshold);
    SaveRequest { criu, checkpoint, freezer, purpose, free_bytes_min, pod: None }
}

/// Has the monitor of the sandbox in `dir` write a checkpoint.
pub(super) async fn save(dir: &Path, request: SaveRequest) -> Result<(), Error> {
    request_save(dir, request).await.map(drop).map_err(save_failed)
}

/// Sends the request to the monitor, and returns the connection once the container is saved.
pub(super) async fn request_save(dir: &Path, request: SaveRequest) -> io::Result<Connection> {
    let exited = || io::Error::other("the container has exited");
    let mut connection = Connection::open(dir).await.map_err(|_| exited())?;
    let greeting = connection.greeting().await?.ok_or_else(exited)?;
    let feature =
        if request.pod.is_some() { Feature::PodCheckpoints } else { Feature::Checkpoints };
    if !greeting.supports(feature, dir).await? {
        return Err(io::Error::other(
            "an earlier release has started the container: stop and start the pod first",
        ));
    }
    connection.send(&Request::Checkpoint(Box::new(request))).await?;
    loop {
        if let Report::Command(result) = connection.next().await?.ok_or_else(exited)? {
            return result.map(|_| connection).map_err(|refusal| io::Error::other(refusal.message));
        }
    }
}

/// Moves the files of a checkpoint into a snapshot.
pub(super) async fn store(checkpoint: Checkpoint, capture: &mut Capture) -> Result<(), Error> {
    let mut files = Vec::new();
    for entry in fs::read_dir(checkpoint.dir()).map_err(save_failed)?.flatten() {
        let bytes = entry.metadata().map_err(save_failed)?.len();
        files.push((Reverse(bytes), entry.file_name().to_string_lossy().into_owned()));
    }
    files.sort();
    let is_large = |(Reverse(bytes), _): &&(Reverse<u64>, String)| *bytes >= LARGE_FILE_BYTES_MIN;
    for (_, name) in files.iter().take(LARGE_FILES_MAX).filter(is_large) {
        fs::rename(checkpoint.dir().join(name), capture.file(name)).map_err(save_failed)?;
    }
    let archive = capture.file(ARCHIVE);
    let pack = move || {
        let mut builder = tar::Builder::new(io::BufWriter::new(File::create(archive)?));
        builder.append_dir_all(".", checkpoint.dir())?;
        builder.into_inner()?.into_inner()?;
        checkpoint.discard()
    };
    boss_base::tasks::spawn_blocking(pack).await.map_err(save_failed)?.map_err(save_failed)
}

/// Returns what the sandbox in `dir` restores: its pod's checkpoint, or else that of its image.
pub(super) async fn plan_restore(
    criu: &Criu,
    spec: &Spec,
    dir: &Path,
    resources: &Resources,
) -> Result<Option<Restore>, Error> {
    let own = Checkpoint::of_pod(dir);
    let snapshot = resources.image.as_ref().and_then(|image| image.saved.clone());
    let (checkpoint, is_copy) = match snapshot {
        _ if spec.id.attempt == SandboxId::CREATED || is_imported(dir) => return Ok(None),
        _ if own.is_usable() && own.has_containers() => (own.container(&spec.container), false),
        _ if own.is_usable() => (own, false),
        // The snapshot's processes would find files that are newer than their memory.
        Some(_) if inherits_used_files(spec, dir) => return Ok(None),
        Some(snapshot) => {
            let copy = Checkpoint::at(dir.join(checkpoint::TEMPORARY));
            let unpacked = boss_base::tasks::spawn_blocking(move || unpack(&snapshot, copy)).await;
            let unpacked = unpacked.map_err(io::Error::other).flatten().map_err(|error| {
                let message = format!("cannot read the memory of the snapshot: {error}");
                Error::sandbox(Reason::RestoreFailed, message)
            })?;
            (unpacked, true)
        }
        None => return Ok(None),
    };
    let criu = require(criu, Reason::RestoreFailed).await?;
    let addresses =
        resources.network.as_ref().map(|network| (network.addresses.v4, network.addresses.v6));
    Ok(Some(Restore { checkpoint, is_copy, criu, addresses }))
}

fn unpack(snapshot: &SavedState, copy: Checkpoint) -> io::Result<Checkpoint> {
    copy.create()?;
    for (name, file) in &snapshot.files {
        let name = Path::new(name).file_name().ok_or(io::ErrorKind::InvalidData)?;
        if name == ARCHIVE {
            tar::Archive::new(io::BufReader::new(File::open(&file.path)?)).unpack(copy.dir())?;
        } else {
            fs::hard_link(&file.path, copy.dir().join(name))?;
        }
    }
    Ok(copy)
}

pub(super) fn save_failed(cause: impl std::fmt::Display) -> Error {
    Error::sandbox(Reason::CheckpointFailed, format!("cannot save the processes: {cause}"))
}
