//! Replaces this server's state at its next start. It stages a snapshot from another server, and a
//! marker file with the snapshot's name and the reason.
//!
//! The marker is removed once the new state is installed, so after a crash at any point the
//! replacement either starts over or has not begun.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use boss_base::files;
use boss_proto::ids::ClusterId;
use boss_raft_state::Limits;
use openraft::storage::RaftLogStorage;

use super::snapshot::{self, SnapshotDir, SnapshotFile};
use crate::{failpoints::failpoint, log::Log, types::LogId};

/// The marker file in the data directory. It holds the snapshot's name, a newline, and the reason.
const MARKER_FILE: &str = "replace-state";
/// Enough for a file name and a sentence.
const MARKER_BYTES_MAX: usize = 16 * 1024;

/// A request to replace the state at the next start.
#[derive(Debug, Clone)]
pub(crate) struct ReplacementRequest {
    pub(crate) data_dir: PathBuf,
    pub(crate) cluster_id: ClusterId,
    /// The minimum index that the snapshot must cover, because the log may start after it.
    pub(crate) min_index: u64,
    pub(crate) reason: String,
}

/// A staged replacement for which the data directory has been prepared.
#[derive(Debug, Clone)]
pub(crate) struct PreparedReplacement {
    /// The last entry in the new state.
    pub(crate) log_id: LogId,
    pub(crate) reason: String,
}

/// Verifies the whole snapshot, moves it to its final name, and writes the marker file.
pub(crate) fn stage(
    directory: &SnapshotDir,
    file: &SnapshotFile,
    request: &ReplacementRequest,
) -> io::Result<()> {
    let adopted = snapshot::read(file.path(), &request.cluster_id, Limits::default())
        .map_err(|error| invalid(error.to_string()))
        .and_then(|(_, position)| match position.log_id {
            Some(id) if id.index >= request.min_index => directory.adopt(file.path(), Some(id)),
            _ => Err(invalid(format!("the snapshot ends before entry {}", request.min_index))),
        });
    if adopted.is_err() {
        directory.discard(file.path());
    }
    failpoint!("replacement.adopted");
    let adopted = adopted?;
    let name = adopted.path().file_name().unwrap_or_default().to_string_lossy();
    let marker = format!("{name}\n{}\n", request.reason);
    files::write_atomic(&request.data_dir.join(MARKER_FILE), marker.as_bytes(), files::PRIVATE)?;
    failpoint!("replacement.noted");
    Ok(())
}

/// Prepares the staged replacement, if there is one. Afterwards the store and the other snapshots
/// are deleted, because none of them can be trusted, and the log has no entry that conflicts with
/// the new state.
pub(crate) async fn prepare(
    data_dir: &Path,
    cluster_id: &ClusterId,
    log: &mut Log,
) -> io::Result<Option<PreparedReplacement>> {
    let marker = match files::read_bounded(&data_dir.join(MARKER_FILE), MARKER_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        marker => String::from_utf8_lossy(&marker?).into_owned(),
    };
    let (name, reason) = marker.split_once('\n').unwrap_or((&marker, ""));
    let path = data_dir.join("snapshots").join(name);
    let position = snapshot::read_meta(&path, cluster_id).and_then(|meta| Ok(meta.position()?));
    let position = position.map_err(|error| {
        invalid(format!("cannot read the replacement snapshot {}: {error}", path.display()))
    })?;
    let prepared = position
        .log_id
        .map(|log_id| PreparedReplacement { log_id, reason: reason.trim().to_owned() });
    let purged = log.get_log_state().await?.last_purged_log_id;
    let Some(prepared) =
        prepared.filter(|prepared| Some(prepared.log_id.index) >= purged.map(|id| id.index))
    else {
        tracing::warn!(
            name,
            "the log starts after the replacement state; keeping this server's own state"
        );
        finish(data_dir)?;
        return Ok(None);
    };
    // If the log continues from the new state, keep it: it holds everything that was acknowledged
    // since.
    if !log.contains(prepared.log_id) {
        // The log ends before the new state, or its entry at that index was never committed, and
        // neither was any later one.
        log.truncate_after(purged).await?;
    }
    failpoint!("replacement.log-fits");
    remove_all_but(data_dir, name)?;
    Ok(Some(prepared))
}

fn remove_all_but(data_dir: &Path, snapshot: &str) -> io::Result<()> {
    match fs::remove_dir_all(data_dir.join("state")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    failpoint!("replacement.store-removed");
    for entry in fs::read_dir(data_dir.join("snapshots"))? {
        let entry = entry?;
        if *entry.file_name() != *snapshot {
            fs::remove_file(entry.path())?;
            failpoint!("replacement.snapshot-removed");
        }
    }
    Ok(())
}

/// Removes the marker file after the new state is installed, so that the next start is an ordinary
/// one.
pub(crate) fn finish(data_dir: &Path) -> io::Result<()> {
    failpoint!("replacement.stands");
    fs::remove_file(data_dir.join(MARKER_FILE))?;
    files::sync_directory(data_dir)?;
    failpoint!("replacement.done");
    Ok(())
}

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}
