//! What one server of a lost cluster holds, as a snapshot: the newest one in its data folder, and all that stands in its log
//! behind that. Works on files alone; the server must not run.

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
use openraft::{EntryPayload, RaftLogReader};

use crate::{
    config::Limits,
    disk::Room,
    log::{self, Log},
    state::{Position, State, apply},
    storage::{Place, snapshot},
    types::{Entry, StoredMembership},
};

/// Nothing can be saved of the folder; it is as it was.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// It is another folder, or an empty one.
    #[error("{} is no data directory of a server: it holds no log", .0.display())]
    Nothing(PathBuf),
    /// Its server runs, or the log is damaged.
    #[error(transparent)]
    Log(#[from] log::OpenError),
    /// What was purged is in no snapshot that can be read.
    #[error("the log begins behind entry {log}, and the newest whole snapshot ends at {snapshot}")]
    Gap {
        /// The last entry that the log has let go.
        log: u64,
        /// The last one that is in a snapshot.
        snapshot: u64,
    },
    /// The disk says no.
    #[error("the data directory cannot be read, or the file not be written")]
    Io(#[from] io::Error),
}

/// Writes a snapshot of all that the server of this data folder has into `file`. Whether its last writes were acknowledged only
/// the others knew: they are in it.
pub async fn salvage(
    data_dir: &Path,
    file: &File,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Result<(), SalvageError> {
    let dir = data_dir.join("log");
    let owner = log::owner(&dir)?.ok_or_else(|| SalvageError::Nothing(data_dir.to_owned()))?;
    let cluster_id = owner.cluster_id.clone();
    let limits = Limits::default();
    let options = log::Options {
        dir,
        owner,
        segment_bytes: limits.segment_bytes,
        cache_bytes: limits.cache_bytes,
        room: Room::unlimited(),
    };
    // It locks the folder.
    let mut log = Log::open(options, clock, tasks.clone())?;
    let (mut state, mut place) = newest(&data_dir.join("snapshots"))?;
    let purged = log.purged().map_or(0, |id| id.index);
    let snapshot = place.log_id.map_or(0, |id| id.index);
    if purged > snapshot {
        return Err(SalvageError::Gap { log: purged, snapshot });
    }
    let mut next = place.log_id.map_or(0, |id| id.index + 1);
    while next < log.end() {
        let entries = log.limited_get_log_entries(next, log.end()).await?;
        let Some(last) = entries.last() else { break };
        next = last.log_id.index + 1;
        entries.iter().for_each(|entry| follow(&mut state, &mut place, entry));
    }
    log.close().await?;
    Ok(snapshot::write(file, &cluster_id, &place, &state)?)
}

/// The newest snapshot that is whole; a young cluster has none.
fn newest(dir: &Path) -> io::Result<(State, Place)> {
    let directory = snapshot::Directory::open(dir, Blocking::Threads)?;
    let whole = directory.list()?.into_iter().find_map(|path| match snapshot::read_any(&path) {
        Ok((_, state, place)) => Some((state, place)),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "a snapshot is passed over");
            None
        }
    });
    Ok(whole.unwrap_or_default())
}

fn follow(state: &mut State, place: &mut Place, entry: &Entry) {
    let log_id = entry.log_id;
    let at = Position { term: log_id.leader_id.term, index: log_id.index };
    place.log_id = Some(log_id);
    match &entry.payload {
        EntryPayload::Normal(proposal) => drop(apply(state, at, proposal.command())),
        EntryPayload::Membership(members) => {
            place.membership = Arc::new(StoredMembership::new(Some(log_id), members.clone()));
            state.advance(at);
        }
        EntryPayload::Blank => state.advance(at),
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
        state::testing::*,
        types::{LogId, Proposal, TypeConfig},
    };

    /// A server with a snapshot up to entry 2, and entries 3 to 5 behind it.
    #[tokio::test]
    async fn all_that_the_last_server_has_is_in_the_snapshot() {
        let folder = tempfile::tempdir().unwrap();
        let tasks = Tasks::new();
        let clock = Arc::new(SystemClock);
        let cluster = Cluster::new();
        let before = cluster.state.clone();
        let id = |index| LogId::new_term_index(1, index);
        let place = Place { log_id: Some(id(2)), ..Place::default() };
        let snapshots =
            snapshot::Directory::open(&folder.path().join("snapshots"), Blocking::Threads).unwrap();
        let temporary = snapshots.temporary();
        let file = File::create(&temporary).unwrap();
        snapshot::write(&file, &"c1".into(), &place, &before).unwrap();
        snapshots.adopt(&temporary, place.log_id).unwrap();

        let of_server = Tasks::new();
        let mut log = Log::open(
            log::Options {
                dir: folder.path().join("log"),
                owner: Owner { cluster_id: "c1".into(), server_id: boss_proto::ids::ServerId(7) },
                segment_bytes: 16 * 1024,
                cache_bytes: 4 * 1024,
                room: Room::unlimited(),
            },
            clock.clone(),
            of_server.clone(),
        )
        .unwrap();
        log.purge(id(2)).await.unwrap();
        let mut entries = Vec::new();
        for (index, name) in (3..).zip(["a", "b", "c"]) {
            let operation = cluster.admitted(admin(), create(pod(name)));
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

        let path = folder.path().join("saved");
        let file = File::create(&path).unwrap();
        let running = salvage(folder.path(), &file, clock.clone(), &tasks).await;
        assert!(matches!(running, Err(SalvageError::Log(log::OpenError::Locked { .. }))));
        log.close().await.unwrap();
        drop(log);
        of_server.stop(std::time::Duration::from_secs(10)).await.unwrap();
        salvage(folder.path(), &file, clock.clone(), &tasks).await.unwrap();
        let contents = verify(&path).unwrap();
        assert_eq!((contents.index, contents.objects), (5, before.len() as u64 + 3));

        let nothing = salvage(&folder.path().join("snapshots"), &file, clock, &tasks).await;
        assert!(matches!(nothing, Err(SalvageError::Nothing(_))), "{nothing:?}");
        tasks.cancel();
    }
}
