//! The StorageSnapshots on this node's disk. Its callers decide what is kept. Every method blocks.
//!
//! `snapshots/UID` has a hard link to each blob of a snapshot, and `blobs` has one more, by which a
//! later snapshot finds it. So the link count tells when a blob is unused. `staging/SOURCE_UID`
//! holds the files of a pod that moves here; those of a claim are staged among the claims.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use boss_base::files::{PRIVATE, create_private_directory, sync_directory, write_atomic};
use boss_chunks::{BlobId, Index};
use boss_proto::v1::{CapturedStorage, StorageSource};
use prost::Message;
use rustix::io::Errno;

use super::removal;
use crate::disk::Ledger;

const STATE_FILE: &str = "state";

/// What the node knows about the directory of a snapshot, or about a staging directory.
#[derive(Clone, PartialEq, Message)]
pub struct State {
    /// The UID of the StorageSnapshot.
    #[prost(string, tag = "1")]
    pub snapshot_uid: String,
    /// The last incarnation of the cluster that is known to have had the snapshot.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// Whether all blobs, or all staged files, are on disk.
    #[prost(bool, tag = "3")]
    pub is_complete: bool,
    /// The name of the index, for a complete set of blobs.
    #[prost(string, tag = "4")]
    pub digest: String,
    /// The result, if this node has read the source.
    #[prost(message, optional, tag = "5")]
    pub captured: Option<CapturedStorage>,
    /// The revision of the staged snapshot.
    #[prost(uint64, tag = "6")]
    pub revision: u64,
    /// The uid of the source, if it is a pod whose memory was uploaded to the bucket.
    #[prost(string, tag = "7")]
    pub uploaded_pod: String,
    /// The uid of the source, if it is a claim that was uploaded to the bucket.
    #[prost(string, tag = "8")]
    pub uploaded_claim: String,
}

/// The store of snapshots and staging directories.
#[derive(Debug)]
pub struct SnapshotStore {
    root: PathBuf,
    claim_staging: PathBuf,
    state_lock: Mutex<()>,
    ledger: Ledger,
}

impl SnapshotStore {
    /// Uses `root` for the snapshots, and does not create it yet.
    pub fn new(root: PathBuf, claim_staging: PathBuf, ledger: Ledger) -> Self {
        Self { root, claim_staging, state_lock: Mutex::default(), ledger }
    }

    /// The ledger that writes to this store must ask for room.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The directory with every blob that this node has.
    pub fn blobs(&self) -> PathBuf {
        self.root.join("blobs")
    }

    /// The directory of a snapshot.
    pub fn directory(&self, uid: &str) -> io::Result<PathBuf> {
        Ok(self.root.join("snapshots").join(checked(uid)?))
    }

    /// The staging directory of a source. It is on the file system that will hold the files.
    pub fn staging(&self, source: &StorageSource) -> io::Result<PathBuf> {
        let uid = checked(&source.uid)?;
        let root = if source.is_claim { &self.claim_staging } else { &self.root.join("staging") };
        Ok(root.join(uid))
    }

    /// The state of a directory; empty if it has none.
    pub fn state(&self, dir: &Path) -> io::Result<State> {
        match fs::read(dir.join(STATE_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(State::default()),
            bytes => State::decode(&*bytes?).map_err(io::Error::other),
        }
    }

    /// Changes the state of a directory durably, and creates the directory if necessary.
    pub fn update(&self, dir: &Path, change: impl FnOnce(&mut State)) -> io::Result<()> {
        let _guard = self.state_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.state(dir)?;
        let mut state = before.clone();
        change(&mut state);
        if state == before {
            return Ok(());
        }
        if !dir.is_dir() {
            create_private_directory(dir)?;
            dir.ancestors().skip(1).take(3).try_for_each(sync_directory)?;
        }
        write_atomic(&dir.join(STATE_FILE), &state.encode_to_vec(), PRIVATE)
    }

    /// Lists the directories of snapshots.
    pub fn snapshot_directories(&self) -> io::Result<Vec<PathBuf>> {
        children(&self.root.join("snapshots"))
    }

    /// Lists the staging directories.
    pub fn staging_directories(&self) -> io::Result<Vec<PathBuf>> {
        Ok([children(&self.root.join("staging"))?, children(&self.claim_staging)?].concat())
    }

    /// Adds a blob that the node already has to a directory. Returns `false` if it has none.
    pub fn link(&self, dir: &Path, id: BlobId) -> bool {
        let name = id.to_string();
        fs::hard_link(self.blobs().join(&name), dir.join(&name)).is_ok() || dir.join(name).exists()
    }

    /// Writes a blob into the directory of a snapshot, and syncs it.
    pub fn put(&self, dir: &Path, id: BlobId, blob: &[u8]) -> io::Result<()> {
        let partial = dir.join(format!("{id}.partial"));
        let path = dir.join(id.to_string());
        self.write_file(&partial, blob)?.sync_all()?;
        fs::rename(partial, &path)?;
        create_private_directory(&self.blobs())?;
        match fs::hard_link(path, self.blobs().join(id.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    }

    /// Writes a blob into a temporary directory, without syncing it.
    pub fn put_temporary(&self, dir: &Path, id: BlobId, blob: &[u8]) -> io::Result<()> {
        let partial = dir.join(format!("{id}.partial"));
        self.write_file(&partial, blob)?;
        fs::rename(partial, dir.join(id.to_string()))
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> io::Result<File> {
        self.ledger.ensure_blocking(path, bytes.len())?;
        let mut file = File::create(path)?;
        file.write_all(bytes)?;
        Ok(file)
    }

    /// Removes the blobs that a snapshot does not need, and marks it as complete.
    pub fn complete(&self, dir: &Path, digest: BlobId, index: &Index) -> io::Result<()> {
        let mut needed: Vec<_> = index.blobs().chain([digest]).collect();
        needed.sort_unstable();
        let mut found = 0;
        for name in removal::entries(dir)? {
            match name.parse::<BlobId>() {
                Ok(id) if needed.binary_search(&id).is_ok() => found += 1,
                Ok(_) => fs::remove_file(dir.join(name))?,
                Err(_) => {}
            }
        }
        if found < needed.len() {
            return Err(io::Error::other("a blob was found corrupt meanwhile"));
        }
        sync_directory(dir)?;
        self.update(dir, |state| {
            state.is_complete = true;
            state.digest = digest.to_string();
        })
    }

    /// Reads a blob of a snapshot. Returns `None`, and discards it, if it is damaged.
    pub fn read(&self, dir: &Path, id: BlobId) -> io::Result<Option<Vec<u8>>> {
        match fs::read(dir.join(id.to_string())) {
            Ok(blob) if BlobId::of(&blob) == id => Ok(Some(blob)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let state = self.state(dir)?;
                let index = state.digest.parse().and_then(|digest| Index::load(dir, digest));
                // A request for a blob of another snapshot proves no damage.
                if state.is_complete && !index.is_ok_and(|index| index.blobs().all(|own| own != id))
                {
                    self.update(dir, |state| state.is_complete = false)?;
                }
                Ok(None)
            }
            Err(error) if Errno::from_io_error(&error) != Some(Errno::IO) => Err(error),
            Ok(_) | Err(_) => self.discard(id).map(|()| None),
        }
    }

    /// Removes a corrupt blob. The snapshots that have it become incomplete.
    pub fn discard(&self, id: BlobId) -> io::Result<()> {
        tracing::warn!(blob = %id, "removing a corrupt blob of a StorageSnapshot");
        removal::remove(&self.blobs().join(id.to_string()))?;
        for dir in self.snapshot_directories()? {
            let path = dir.join(id.to_string());
            if path.exists() {
                self.update(&dir, |state| state.is_complete = false)?;
                removal::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Reads the snapshots back, and returns those that are intact. Shared blobs are read once.
    pub fn verify(&self, uids: Vec<String>) -> io::Result<Vec<String>> {
        let mut results: HashMap<BlobId, bool> = HashMap::new();
        let mut intact = Vec::new();
        for uid in uids {
            let dir = self.directory(&uid)?;
            let Ok(digest) = self.state(&dir)?.digest.parse() else { continue };
            let index = self.read(&dir, digest)?.and_then(|blob| Index::decode(&blob).ok());
            for id in index.iter().flat_map(Index::blobs) {
                if results.get(&id) != Some(&true) || !dir.join(id.to_string()).exists() {
                    results.insert(id, self.read(&dir, id)?.is_some());
                }
            }
            if self.state(&dir)?.is_complete {
                intact.push(uid);
            }
        }
        Ok(intact)
    }

    /// Removes a directory, if it exists. An interrupted removal leaves none that looks complete.
    pub fn remove(&self, dir: &Path) -> io::Result<()> {
        removal::remove(&dir.join(STATE_FILE))?;
        removal::remove(dir)
    }

    /// Removes the blobs that no snapshot has.
    pub fn remove_unused_blobs(&self) -> io::Result<()> {
        let is_unused = |path: &PathBuf| path.metadata().is_ok_and(|stat| stat.nlink() == 1);
        children(&self.blobs())?
            .into_iter()
            .filter(is_unused)
            .try_for_each(|path| removal::remove(&path))
    }
}

/// A directory that is removed when this is dropped.
pub struct Scratch(pub PathBuf);

impl Scratch {
    /// Creates the directory, without anything that an earlier agent left in it.
    pub fn create(path: PathBuf) -> io::Result<Self> {
        removal::remove(&path)?;
        create_private_directory(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = removal::remove(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot remove temporary files");
        }
    }
}

fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(removal::entries(dir)?.into_iter().map(|name| dir.join(name)).collect())
}

fn checked(uid: &str) -> io::Result<&str> {
    let is_uid = uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_uid && !uid.is_empty() { Ok(uid) } else { Err(io::ErrorKind::InvalidFilename.into()) }
}
