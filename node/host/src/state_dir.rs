//! The agent's state directory: records its owner and format, and locks it so that only one agent
//! uses it.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_proto::ids::{ClusterId, NodeName};
use rustix::{
    event::{Timespec, poll},
    fs::{FlockOperation, flock},
};
use serde::{Deserialize, Serialize};

/// The format of a new directory.
const FORMAT: u32 = 1;
/// The format of a directory with multi-container pods. An agent that supports only one container
/// per pod would stop the others.
const FORMAT_MULTI_CONTAINER: u32 = 2;
/// The format of a directory with sandboxes of a provider other than `process` and `container`. An
/// agent that records no provider would adopt them as processes.
const FORMAT_WITH_PROVIDERS: u32 = 3;
const OWNER: &str = "node.json";
const LOCK: &str = "lock";
/// The time to wait for the lock: a killed agent's launcher may still hold it briefly.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// The reason why the state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory cannot be read or written.
    #[error("cannot use the state directory {}: {source}", .dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another agent is using the directory.
    #[error("the state directory {} is in use by another agent: stop that one, or give this one another directory", .0.display())]
    InUse(PathBuf),
    /// The directory belongs to another node.
    #[error("the state directory {} belongs to node {owner} of cluster {cluster}: use that node's certificate, or another directory", .dir.display())]
    OtherOwner {
        /// The directory.
        dir: PathBuf,
        /// The node that created it.
        owner: String,
        /// The cluster of that node.
        cluster: String,
    },
    /// A newer agent created the directory.
    #[error("the state directory {} has format {found}, but this agent supports up to {FORMAT_WITH_PROVIDERS}: use a newer boss-node", .dir.display())]
    NewerFormat {
        /// The directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The owner file is corrupt.
    #[error("{} is damaged: {source}; if no sandbox of the directory runs any more, move the directory aside instead of deleting it: it contains the data of persistent volume claims", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        source: serde_json::Error,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    format: u32,
    cluster_id: String,
    node: String,
    /// The directory's random ID; older agents wrote none.
    #[serde(default)]
    id: String,
}

#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// The agent's locked state directory.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    lock: File,
    id: String,
}

impl StateDir {
    /// Opens the directory, or creates it for this node and cluster. Blocks for a few seconds if
    /// another agent is still shutting down.
    pub fn open(path: &Path, cluster: &ClusterId, node: &NodeName) -> Result<Self, Error> {
        let io_error = |source| Error::Io { dir: path.to_owned(), source };
        boss_base::files::create_private_directory(path).map_err(io_error)?;
        // Any user who can open the file, even read-only, could hold the lock and keep agents from
        // starting.
        let lock = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path.join(LOCK))
            .map_err(io_error)?;
        lock.set_permissions(fs::Permissions::from_mode(0o600)).map_err(io_error)?;
        lock_with_timeout(&lock, LOCK_TIMEOUT).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Error::InUse(path.to_owned()),
            _ => io_error(error),
        })?;
        let expected = Owner {
            format: FORMAT,
            cluster_id: cluster.to_string(),
            node: node.to_string(),
            id: String::new(),
        };
        let file = path.join(OWNER);
        let mut owner = match fs::read(&file) {
            Ok(bytes) => check_owner(path, &file, &bytes, expected)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => expected,
            Err(error) => return Err(io_error(error)),
        };
        if owner.id.is_empty() {
            owner.id =
                format!("{:016x}{:016x}", SystemClock.random_u64(), SystemClock.random_u64());
            let bytes = serde_json::to_vec(&owner).map_err(io::Error::from).map_err(io_error)?;
            boss_base::files::write_atomic(&file, &bytes, boss_base::files::PRIVATE)
                .map_err(io_error)?;
        }
        Ok(Self { path: path.to_owned(), lock, id: owner.id })
    }

    /// Returns the directory's globally unique ID.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The directory of all sandboxes.
    #[must_use]
    pub fn sandboxes(&self) -> PathBuf {
        self.path.join("sandboxes")
    }

    /// Returns a handle for raising the directory's format version.
    #[must_use]
    pub fn format(&self) -> Format {
        Format { owner: Some(self.path.join(OWNER)), written: Arc::default() }
    }

    /// Duplicates the lock's descriptor, for a process that must exit before the next agent starts.
    pub fn share_lock(&self) -> Result<OwnedFd, Error> {
        let shared =
            self.lock.try_clone().map_err(|source| Error::Io { dir: self.path.clone(), source })?;
        Ok(shared.into())
    }
}

/// The directory's format version, which an agent must support to use it. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Format {
    /// The file that records the format; `None` for a directory that no later agent takes over.
    owner: Option<PathBuf>,
    /// The minimum format that the file is known to have.
    written: Arc<Mutex<u32>>,
}

impl Format {
    /// Records that multi-container pods may exist, so that older agents reject the directory.
    pub fn allow_multi_container(&self) -> io::Result<()> {
        self.raise(FORMAT_MULTI_CONTAINER)
    }

    /// Records that sandboxes of providers other than `process` and `container` may exist, so that
    /// older agents reject the directory.
    pub fn allow_other_providers(&self) -> io::Result<()> {
        self.raise(FORMAT_WITH_PROVIDERS)
    }

    fn raise(&self, format: u32) -> io::Result<()> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(file) = self.owner.as_ref().filter(|_| *written < format) else { return Ok(()) };
        let mut owner: Owner = serde_json::from_slice(&fs::read(file)?)?;
        if owner.format < format {
            owner.format = format;
            let bytes = serde_json::to_vec(&owner)?;
            boss_base::files::write_atomic(file, &bytes, boss_base::files::PRIVATE)?;
        }
        *written = owner.format;
        Ok(())
    }
}

fn check_owner(dir: &Path, file: &Path, bytes: &[u8], expected: Owner) -> Result<Owner, Error> {
    let damaged = |source| Error::Damaged { path: file.to_owned(), source };
    let FormatHeader { format } = serde_json::from_slice(bytes).map_err(damaged)?;
    if format > FORMAT_WITH_PROVIDERS {
        return Err(Error::NewerFormat { dir: dir.to_owned(), found: format });
    }
    let owner: Owner = serde_json::from_slice(bytes).map_err(damaged)?;
    if owner.cluster_id != expected.cluster_id || owner.node != expected.node {
        return Err(Error::OtherOwner {
            dir: dir.to_owned(),
            owner: owner.node,
            cluster: owner.cluster_id,
        });
    }
    Ok(owner)
}

fn lock_with_timeout(lock: &File, timeout: Duration) -> io::Result<()> {
    let attempts = timeout.as_millis() / 20;
    for _ in 0..attempts {
        match flock(lock, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) => {}
            other => return Ok(other?),
        }
        // No thread or runtime exists yet, and flock has no timeout, so an empty poll sleeps
        // between attempts.
        poll(&mut [], Some(&LOCK_POLL_INTERVAL))?;
    }
    Err(io::ErrorKind::WouldBlock.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, cluster: &str, node: &str) -> Result<StateDir, Error> {
        StateDir::open(dir, &ClusterId::from(cluster), &NodeName::from(node))
    }

    #[test]
    fn directory_is_bound_to_its_node_and_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let id = open(dir.path(), "c", "n").unwrap().id;
        assert_eq!(open(dir.path(), "c", "n").unwrap().id(), id);
        assert!(matches!(open(dir.path(), "other", "n"), Err(Error::OtherOwner { .. })));
        assert!(matches!(open(dir.path(), "c", "other"), Err(Error::OtherOwner { .. })));
    }

    #[test]
    fn every_directory_gets_a_unique_id_even_from_an_older_agent() {
        let [old, new] = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        fs::write(old.path().join(OWNER), r#"{"format": 1, "cluster_id": "c", "node": "n"}"#)
            .unwrap();
        let [old_id, new_id] = [&old, &new].map(|dir| open(dir.path(), "c", "n").unwrap().id);
        assert!(!old_id.is_empty() && !new_id.is_empty() && old_id != new_id);
        assert_eq!(open(old.path(), "c", "n").unwrap().id, old_id);
    }

    #[test]
    fn newer_or_corrupt_directory_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(OWNER), r#"{"format": 4, "something": "else"}"#).unwrap();
        assert!(matches!(open(dir.path(), "c", "n"), Err(Error::NewerFormat { found: 4, .. })));
        fs::write(dir.path().join(OWNER), "{").unwrap();
        assert!(matches!(open(dir.path(), "c", "n"), Err(Error::Damaged { .. })));
    }

    #[test]
    fn format_is_raised_for_sandboxes_that_older_agents_would_misread() {
        let dir = tempfile::tempdir().unwrap();
        let format = || {
            let owner: FormatHeader =
                serde_json::from_slice(&fs::read(dir.path().join(OWNER)).unwrap()).unwrap();
            owner.format
        };
        let state = open(dir.path(), "c", "n").unwrap();
        assert_eq!(format(), 1);
        state.format().allow_multi_container().unwrap();
        assert_eq!(format(), 2);
        state.format().allow_other_providers().unwrap();
        state.format().allow_multi_container().unwrap();
        assert_eq!(format(), 3, "the format never decreases");
        let id = state.id().to_owned();
        drop(state);
        assert_eq!(open(dir.path(), "c", "n").unwrap().id(), id);
        Format::default().allow_multi_container().unwrap();
    }

    #[test]
    fn lock_file_is_private_even_if_an_older_agent_created_it() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join(LOCK);
        fs::write(&lock, "").unwrap();
        fs::set_permissions(&lock, fs::Permissions::from_mode(0o644)).unwrap();
        open(dir.path(), "c", "n").unwrap();
        assert_eq!(fs::metadata(&lock).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn two_agents_cannot_share_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), "c", "n").unwrap();
        let shared_lock = first.share_lock().unwrap();
        drop(first);
        let second = File::options().append(true).open(dir.path().join(LOCK)).unwrap();
        assert!(
            lock_with_timeout(&second, Duration::from_millis(40)).is_err(),
            "a duplicated descriptor keeps the lock"
        );
        drop(shared_lock);
        assert!(lock_with_timeout(&second, Duration::from_millis(40)).is_ok());
    }
}
