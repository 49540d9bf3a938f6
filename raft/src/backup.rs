//! Offline operations on snapshot files: verifying one, and restoring a new cluster from one. No
//! server runs during these operations.

mod grace;
mod recovery;
mod salvage;
mod warm_pods;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::{
    clock::Clock,
    files,
    tasks::{Blocking, Tasks},
};
use boss_proto::{
    ids::{ClusterId, Incarnation, Revision, ServerId},
    key::Key,
    object::Resource,
    raft::v1::{Caller, Command, Operation, Update, operation::Action},
    v1::{ControlPlane, MembershipChange, Object},
};
use boss_raft_state::{State, apply, rbac::SERVERS_GROUP};
use openraft::storage::RaftLogStorage;
use pbjson_types::Timestamp;

use crate::{
    config::Limits,
    disk::DiskSpace,
    log::{self, Log, Owner},
    storage::{AppliedPosition, snapshot},
    types::{LogId, Member, Membership, StoredMembership, Vote},
};

pub use self::salvage::{SalvageError, salvage};
pub use crate::storage::snapshot::BadSnapshot;

/// A summary of a verified snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The cluster that the snapshot belongs to.
    pub cluster_id: ClusterId,
    /// The cluster incarnation in which the snapshot was taken.
    pub incarnation: Incarnation,
    /// The index of the last log entry in the snapshot.
    pub index: u64,
    /// The revision of the registry.
    pub revision: Revision,
    /// Number of objects.
    pub objects: u64,
    /// Hash of the state.
    pub state_hash: String,
    /// The format that it was written in.
    pub format: u32,
    /// The servers of the cluster at that time, voters and learners.
    pub members: Vec<Member>,
}

/// Reads the entire snapshot file and verifies every part of it.
pub fn verify(file: &Path) -> Result<SnapshotSummary, BadSnapshot> {
    load_snapshot(file).map(|(summary, _, _)| summary)
}

fn load_snapshot(file: &Path) -> Result<(SnapshotSummary, State, AppliedPosition), BadSnapshot> {
    let (meta, state, position) = snapshot::read_any(file)?;
    let members = position
        .membership
        .membership()
        .nodes()
        .map(|(id, address)| Member::new(*id, address.clone()));
    let summary = SnapshotSummary {
        cluster_id: ClusterId::new(meta.cluster_id),
        incarnation: state.incarnation(),
        index: position.log_id.map_or(0, |id| id.index),
        revision: state.revision(),
        objects: state.len() as u64,
        state_hash: state.hash().to_string(),
        format: meta.format,
        members: members.collect(),
    };
    Ok((summary, state, position))
}

/// The parameters for restoring a server from a snapshot.
#[derive(Debug, Clone)]
pub struct Restore {
    /// The snapshot file.
    pub file: PathBuf,
    /// The data directory to create. It must be empty or missing.
    pub data_dir: PathBuf,
    /// The only member of the new incarnation. Its id must never have been used by a member.
    pub member: Member,
    /// No pod or pod snapshot of the backup expires until this long after the restore.
    pub expiry_grace: Duration,
}

/// The reason a restore failed. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file is not a valid snapshot.
    #[error(transparent)]
    Snapshot(#[from] BadSnapshot),
    /// The snapshot is empty because it was taken before the cluster was formed.
    #[error("the snapshot is empty; take a snapshot of a formed cluster")]
    Empty,
    /// The id may belong to a server of the previous incarnation, whose disk may come back.
    #[error(
        "server ids up to {highest} were allocated before the snapshot was taken, so server {id} may still exist: choose a higher one"
    )]
    IdInUse {
        /// The requested id.
        id: ServerId,
        /// The highest id that has been allocated. Ids up to this one are never reused.
        highest: ServerId,
    },
    /// The data directory is not empty.
    #[error("{} is not empty: a restore creates a new data directory and never changes an existing one", .0.display())]
    NotEmpty(PathBuf),
    /// A file system operation failed.
    #[error("{}", path.display())]
    Io {
        /// The path being written.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The log of the new server could not be created.
    #[error("cannot create the log of the new server")]
    Log(#[from] log::OpenError),
}

/// Creates the data directory of a single-server cluster in a new incarnation, with the state of
/// the snapshot. The directory appears atomically.
pub async fn restore(
    restore: &Restore,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Result<SnapshotSummary, RestoreError> {
    let (summary, mut state, position) = load_snapshot(&restore.file)?;
    let last = position.log_id.ok_or(RestoreError::Empty)?;
    let id = restore.member.id;
    let highest = highest_id(&summary, &state);
    if id <= highest {
        return Err(RestoreError::IdInUse { id, highest });
    }
    check_empty(&restore.data_dir)?;
    state.begin_incarnation(Incarnation::random(), clock.unix_millis());
    cancel_membership_change(&mut state, clock.unix_seconds());
    for object in warm_pods::orphan_all(&state, clock.unix_millis()) {
        update(&mut state, object);
    }
    if !restore.expiry_grace.is_zero() {
        let grace_ms = u64::try_from(restore.expiry_grace.as_millis()).unwrap_or(u64::MAX);
        for object in grace::postpone_expiries(&state, clock.unix_millis().saturating_add(grace_ms))
        {
            update(&mut state, object);
        }
    }
    for object in recovery::mark_all(&state) {
        update(&mut state, object);
    }
    let position = AppliedPosition {
        log_id: Some(last),
        membership: Arc::new(single_voter_membership(&restore.member, last)),
    };
    let staging_dir = staging_path(&restore.data_dir);
    let io_error_at = |path: &Path| {
        let path = path.to_owned();
        move |source| RestoreError::Io { path, source }
    };
    remove_staging_dir(&staging_dir).map_err(io_error_at(&staging_dir))?;
    files::create_private_directory(&staging_dir).map_err(io_error_at(&staging_dir))?;
    write_snapshot(&staging_dir, &summary.cluster_id, &position, &state)
        .map_err(io_error_at(&staging_dir))?;
    let owner = Owner { cluster_id: summary.cluster_id.clone(), server_id: restore.member.id };
    write_log(&staging_dir.join("log"), owner, last, clock, tasks).await?;
    files::sync_directory(&staging_dir).map_err(io_error_at(&staging_dir))?;
    fs::rename(&staging_dir, &restore.data_dir).map_err(io_error_at(&restore.data_dir))?;
    let parent = parent_of(&restore.data_dir);
    files::sync_directory(&parent).map_err(io_error_at(&parent))?;
    let incarnation = state.incarnation();
    let revision = state.revision();
    let state_hash = state.hash().to_string();
    Ok(SnapshotSummary {
        incarnation,
        revision,
        state_hash,
        members: vec![restore.member.clone()],
        ..summary
    })
}

/// The highest server id ever allocated, according to the snapshot.
fn highest_id(summary: &SnapshotSummary, state: &State) -> ServerId {
    let recorded = control_plane(state)
        .and_then(|plane| Some(ServerId(plane.spec.as_ref()?.highest_server_id)));
    summary.members.iter().map(|member| member.id).chain(recorded).max().unwrap_or_default()
}

/// The `ControlPlane` object, in which the servers record their membership.
fn control_plane(state: &State) -> Option<&ControlPlane> {
    ControlPlane::from_object(&state.get(&Key::control_plane())?.object)
}

/// Cancels the membership change that was in progress in the previous incarnation. The server to be
/// added or removed no longer exists, and the change would block all later ones. If apply rejects
/// this write, the operator can still run `bossctl cluster cancel-change`.
fn cancel_membership_change(state: &mut State, now_s: u64) {
    let Some(mut control_plane_object) = control_plane(state).cloned() else { return };
    let spec = control_plane_object.spec.get_or_insert_default();
    let Some(change) = spec.change.take() else { return };
    // As after any cancelled change: if the new server still starts, it is told to exit.
    spec.removed_server_ids.extend(change.add.as_ref().map(|member| member.id));
    spec.finished.push(MembershipChange {
        phase: "Cancelled".to_owned(),
        message: "the cluster was restored from a snapshot that was taken before its end"
            .to_owned(),
        finished_at: Some(Timestamp {
            seconds: i64::try_from(now_s).unwrap_or(i64::MAX),
            nanos: 0,
        }),
        ..change
    });
    update(state, control_plane_object.into_object());
}

/// Updates an object in the restored state, with the permissions of the servers.
fn update(state: &mut State, object: Object) {
    let name = "system:restore".to_owned();
    let caller = Caller {
        uid: name.clone(),
        username: name,
        groups: vec![SERVERS_GROUP.to_owned()],
        ..Caller::default()
    };
    // Applied as part of the last entry, because the log continues right after that entry.
    let position = state.applied();
    let operation = Operation {
        caller: Some(caller),
        leader_term: Some(position.term),
        action: Some(Action::Update(Update { object: Some(object) })),
        ..Operation::default()
    };
    let proposed_at_ms = state.time_ms();
    apply(
        state,
        position,
        &Command { operations: vec![operation], proposed_at_ms, ..Command::default() },
    );
}

fn single_voter_membership(member: &Member, log_id: LogId) -> StoredMembership {
    let nodes = BTreeMap::from([(member.id.0, member.address())]);
    let membership = Membership::new(vec![BTreeSet::from([member.id.0])], nodes);
    StoredMembership::new(Some(log_id), membership.expect("the only voter has an address"))
}

fn check_empty(data_dir: &Path) -> Result<(), RestoreError> {
    let mut entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => {
            entries.map_err(|source| RestoreError::Io { path: data_dir.to_owned(), source })?
        }
    };
    if entries.next().is_none() { Ok(()) } else { Err(RestoreError::NotEmpty(data_dir.to_owned())) }
}

/// The staging directory. It is a sibling of the data directory, so that one rename completes the
/// restore.
fn staging_path(data_dir: &Path) -> PathBuf {
    let name = data_dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    parent_of(data_dir).join(format!(".{name}.restoring"))
}

fn parent_of(data_dir: &Path) -> PathBuf {
    match data_dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    }
}

fn remove_staging_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn write_snapshot(
    data_dir: &Path,
    cluster_id: &ClusterId,
    position: &AppliedPosition,
    state: &State,
) -> io::Result<()> {
    let directory = snapshot::SnapshotDir::open(&data_dir.join("snapshots"), Blocking::Threads)?;
    let temporary = directory.temporary_path();
    let file = fs::File::options().write(true).create_new(true).open(&temporary)?;
    snapshot::write(&file, cluster_id, position, state)?;
    directory.adopt(&temporary, position.log_id).map(drop)
}

/// Writes an empty log that starts after the snapshot. The vote has the snapshot's term, so the
/// next leader gets a higher term, as log ids require.
async fn write_log(
    dir: &Path,
    owner: Owner,
    last: LogId,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Result<(), RestoreError> {
    let limits = Limits::default();
    let server = owner.server_id;
    let options = log::Options {
        dir: dir.to_owned(),
        owner,
        segment_bytes: limits.segment_bytes,
        cache_bytes: limits.cache_bytes,
        disk_space: DiskSpace::unlimited(),
    };
    let mut log = Log::open(options, clock, tasks.clone())?;
    let write = async {
        log.save_vote(&Vote::new(last.leader_id.term, server.0)).await?;
        log.purge(last).await?;
        log.close().await
    };
    write.await.map_err(|source| RestoreError::Io { path: dir.to_owned(), source })
}

#[cfg(test)]
mod tests;
