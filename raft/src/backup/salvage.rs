//! Builds a snapshot from a surviving server of a lost cluster: the newest snapshot in its data
//! directory plus all later log entries. The server must be stopped.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_base::{
    clock::Clock,
    tasks::{Blocking, Tasks},
};
use boss_raft_state::{Position, State, apply};
use openraft::{EntryPayload, RaftLogReader};

use crate::{
    config::Limits,
    disk::DiskSpace,
    log::{self, Log},
    storage::{AppliedPosition, snapshot},
    types::{Entry, StoredMembership},
};

/// The reason a salvage failed. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The directory is empty or is not a data directory.
    #[error("{} is not the data directory of a server: it contains no log", .0.display())]
    NoLog(PathBuf),
    /// The server is still running, or the log is corrupt.
    #[error(transparent)]
    Log(#[from] log::OpenError),
    /// No readable snapshot covers the purged entries.
    #[error("the log starts after entry {log}, but the newest valid snapshot ends at {snapshot}")]
    Gap {
        /// The index of the last purged entry.
        log: u64,
        /// The index of the last entry in the newest readable snapshot.
        snapshot: u64,
    },
    /// A file system operation failed.
    #[error("cannot read the data directory or write the snapshot file")]
    Io(#[from] io::Error),
}

/// Writes a snapshot of everything in this data directory to `file`. It includes the last writes in
/// the log, because only the other servers knew whether those were committed.
pub async fn salvage(
    data_dir: &Path,
    file: &File,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Result<(), SalvageError> {
    let dir = data_dir.join("log");
    let owner = log::owner(&dir)?.ok_or_else(|| SalvageError::NoLog(data_dir.to_owned()))?;
    let cluster_id = owner.cluster_id.clone();
    let limits = Limits::default();
    let options = log::Options {
        dir,
        owner,
        segment_bytes: limits.segment_bytes,
        cache_bytes: limits.cache_bytes,
        disk_space: DiskSpace::unlimited(),
    };
    // Opening the log locks the directory.
    let mut log = Log::open(options, clock, tasks.clone())?;
    let (mut state, mut position) = load_newest_snapshot(&data_dir.join("snapshots"))?;
    let purged = log.purged().map_or(0, |id| id.index);
    let snapshot = position.log_id.map_or(0, |id| id.index);
    if purged > snapshot {
        return Err(SalvageError::Gap { log: purged, snapshot });
    }
    let mut next = position.log_id.map_or(0, |id| id.index + 1);
    while next < log.end() {
        let entries = log.limited_get_log_entries(next, log.end()).await?;
        let Some(last) = entries.last() else { break };
        next = last.log_id.index + 1;
        entries.iter().for_each(|entry| apply_entry(&mut state, &mut position, entry));
    }
    log.close().await?;
    Ok(snapshot::write(file, &cluster_id, &position, &state)?)
}

/// Loads the newest valid snapshot, or an empty state if the cluster has not taken one yet.
fn load_newest_snapshot(dir: &Path) -> io::Result<(State, AppliedPosition)> {
    let directory = snapshot::SnapshotDir::open(dir, Blocking::Threads)?;
    let valid = directory.list()?.into_iter().find_map(|path| match snapshot::read_any(&path) {
        Ok((_, state, position)) => Some((state, position)),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "skipping an unreadable snapshot");
            None
        }
    });
    Ok(valid.unwrap_or_default())
}

fn apply_entry(state: &mut State, position: &mut AppliedPosition, entry: &Entry) {
    let log_id = entry.log_id;
    let entry_position = Position { term: log_id.leader_id.term, index: log_id.index };
    position.log_id = Some(log_id);
    match &entry.payload {
        EntryPayload::Normal(proposal) => drop(apply(state, entry_position, proposal.command())),
        EntryPayload::Membership(members) => {
            position.membership = Arc::new(StoredMembership::new(Some(log_id), members.clone()));
            state.advance(entry_position);
        }
        EntryPayload::Blank => state.advance(entry_position),
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::SystemClock;
    use openraft::storage::{IOFlushed, RaftLogStorage};
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::{
        backup::verify,
        log::Owner,
        testing::*,
        types::{LogId, Proposal, TypeConfig},
    };

    /// The server has a snapshot up to entry 2, followed by entries 3 to 5.
    #[tokio::test]
    async fn salvage_includes_the_snapshot_and_all_later_log_entries() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = Tasks::new();
        let clock = Arc::new(SystemClock);
        let cluster = Cluster::new();
        let before = cluster.state.clone();
        let id = |index| LogId::new_term_index(1, index);
        let position = AppliedPosition { log_id: Some(id(2)), ..AppliedPosition::default() };
        let snapshots =
            snapshot::SnapshotDir::open(&dir.path().join("snapshots"), Blocking::Threads).unwrap();
        let temporary = snapshots.temporary_path();
        let file = File::create(&temporary).unwrap();
        snapshot::write(&file, &"c1".into(), &position, &before).unwrap();
        snapshots.adopt(&temporary, position.log_id).unwrap();

        let server_tasks = Tasks::new();
        let mut log = Log::open(
            log::Options {
                dir: dir.path().join("log"),
                owner: Owner { cluster_id: "c1".into(), server_id: boss_proto::ids::ServerId(7) },
                segment_bytes: 16 * 1024,
                cache_bytes: 4 * 1024,
                disk_space: DiskSpace::unlimited(),
            },
            clock.clone(),
            server_tasks.clone(),
        )
        .unwrap();
        log.purge(id(2)).await.unwrap();
        let mut entries = Vec::new();
        for (index, name) in (3..).zip(["a", "b", "c"]) {
            let operation = cluster.admit(admin(), create(pod(name)));
            let command = boss_proto::raft::v1::Command {
                format: before.apply_version().number(),
                proposed_at_ms: index,
                operations: vec![operation],
            };
            let payload = EntryPayload::Normal(Proposal::new(command).unwrap());
            entries.push(Entry { log_id: id(index), payload });
        }
        let (done, written) = TypeConfig::oneshot();
        log.append(entries, IOFlushed::signal(done)).await.unwrap();
        written.await.unwrap().unwrap();

        let path = dir.path().join("saved");
        let file = File::create(&path).unwrap();
        let while_running = salvage(dir.path(), &file, clock.clone(), &tasks).await;
        assert!(matches!(while_running, Err(SalvageError::Log(log::OpenError::Locked { .. }))));
        log.close().await.unwrap();
        drop(log);
        server_tasks.stop(std::time::Duration::from_secs(10)).await.unwrap();
        salvage(dir.path(), &file, clock.clone(), &tasks).await.unwrap();
        let contents = verify(&path).unwrap();
        assert_eq!((contents.index, contents.objects), (5, before.len() as u64 + 3));

        let without_log = salvage(&dir.path().join("snapshots"), &file, clock, &tasks).await;
        assert!(matches!(without_log, Err(SalvageError::NoLog(_))), "{without_log:?}");
        tasks.cancel();
    }
}
