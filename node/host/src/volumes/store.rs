//! The directories of PersistentVolumeClaims on this node: created, released, restored and purged. Its callers decide when.
//!
//! `claims/UID` holds the files, `claims/UID.json` records their claim, and `claims/trash.d/UID`
//! holds them after the claim was deleted. The trash is inside `claims` because that may be a
//! separate file system. Every method blocks.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::UNIX_EPOCH,
};

use boss_base::files::{PRIVATE, create_private_directory, sync_directory, write_atomic};
use boss_proto::{
    claims::Reclaim,
    ids::Uid,
    v1::{ObjectMeta, PersistentVolumeClaim, PersistentVolumeClaimSpec},
};
use boss_sandbox::disk_usage::DiskUsage;
use serde::{Deserialize, Serialize};

use super::{claimed, removal};

/// The trash directory. A name with a dot is never taken for a UID, not even by agents of earlier
/// releases.
const TRASH: &str = "trash.d";
const RECORD_EXTENSION: &str = "json";
/// The extension of a directory that is being removed.
const ERASED_EXTENSION: &str = "erased";
/// The extension of the directory into which a snapshot is restored.
const RESTORING_EXTENSION: &str = "restoring";

/// The node's record of a claim, for use after the claim is deleted from the registry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The claim's namespace.
    pub namespace: String,
    /// The namespace's UID; empty until all servers are upgraded.
    pub namespace_uid: String,
    /// The claim's name.
    pub name: String,
    /// The claim's labels.
    pub labels: BTreeMap<String, String>,
    /// The claim's spec.
    pub spec: Option<PersistentVolumeClaimSpec>,
    /// When its files were released, in seconds since the Unix epoch.
    pub released_at: Option<i64>,
    /// The uid of the snapshot from which the directory was restored, if any.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub restored_from: String,
}

impl Record {
    fn from_claim(claim: &PersistentVolumeClaim) -> Self {
        let ObjectMeta { namespace, name, labels, .. } = claim.metadata.clone().unwrap_or_default();
        let namespace_uid = claim.status.clone().unwrap_or_default().namespace_uid;
        Self { namespace, namespace_uid, name, labels, spec: claim.spec.clone(), ..Self::default() }
    }
}

/// A directory in the store.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The uid of the claim that it was created for.
    pub id: Uid,
    /// Whether the directory is in the trash. If so, the record always has a release time.
    pub is_trashed: bool,
    /// The claim's record; empty if there is none.
    pub record: Record,
}

/// The store of claim directories. Changes to one directory never interleave.
#[derive(Debug)]
pub struct ClaimStore {
    root: PathBuf,
    change_lock: Mutex<()>,
}

/// The uid that names a claim's directory.
#[must_use]
pub fn uid_of(claim: &PersistentVolumeClaim) -> Uid {
    Uid::from(claim.metadata.as_ref().map_or("", |metadata| &*metadata.uid))
}

impl ClaimStore {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, change_lock: Mutex::default() }
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// The directory with a claim's files.
    pub fn directory(&self, id: &Uid) -> PathBuf {
        self.root.join(id.as_str())
    }

    /// Whether the claim's files are in the trash.
    #[must_use]
    pub fn is_trashed(&self, id: &Uid) -> bool {
        self.trash_path(id).is_dir()
    }

    /// Whether any pod uses the directory, including pods that are no longer in the registry.
    pub fn is_held(&self, id: &Uid) -> io::Result<bool> {
        Ok(!self.holders(id)?.is_empty())
    }

    /// The pods that use the directory, sorted.
    pub fn holders(&self, id: &Uid) -> io::Result<Vec<Uid>> {
        claimed::holders(&self.directory(id))
    }

    /// The uid of the snapshot from which the claim's directory was restored; empty if none.
    #[must_use]
    pub(crate) fn restored_from(&self, id: &Uid) -> String {
        self.read_record(id).unwrap_or_default().restored_from
    }

    /// When the directory was created, in milliseconds since the epoch; 0 if there is none. A file
    /// system without creation times gives the time of the last change.
    #[must_use]
    pub fn created_ms(&self, id: &Uid, is_trashed: bool) -> u64 {
        let path = if is_trashed { self.trash_path(id) } else { self.directory(id) };
        let time = path.metadata().and_then(|stat| stat.created().or_else(|_| stat.modified()));
        let elapsed = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        elapsed.and_then(|elapsed| u64::try_from(elapsed.as_millis()).ok()).unwrap_or(0)
    }

    /// The directory that holds a claim's files while they are being restored.
    #[must_use]
    pub fn restore_directory(&self, id: &Uid) -> PathBuf {
        self.directory(id).with_extension(RESTORING_EXTENSION)
    }

    /// Prepares the restore that the claim's status requests, and returns `false` if it is already
    /// done. Files from the claim's earlier time on this node are kept, under another id.
    pub fn begin_restore(&self, claim: &PersistentVolumeClaim) -> io::Result<bool> {
        let _guard = self.lock();
        let id = uid_of(claim);
        let origin = boss_proto::claims::pending_restore(claim);
        let restored_from = origin.map(|origin| origin.snapshot_uid.clone()).unwrap_or_default();
        let record = self.read_record(&id).unwrap_or_default();
        if record.restored_from == restored_from && self.directory(&id).is_dir() {
            return Ok(false);
        }
        for former in [self.directory(&id), self.trash_path(&id)] {
            if former.is_dir() {
                let other = Uid::random();
                self.write_record(&other, &record)?;
                fs::rename(&former, former.with_file_name(other.as_str()))?;
            }
        }
        create_private_directory(&self.restore_directory(&id))?;
        // The record must not describe the former directory after a power cut.
        sync_directory(&self.root)?;
        self.write_record(&id, &Record { restored_from, ..Record::from_claim(claim) })?;
        Ok(true)
    }

    /// Makes the restored `files` the claim's directory.
    pub fn finish_restore(&self, id: &Uid, files: &Path) -> io::Result<()> {
        let _guard = self.lock();
        fs::rename(files, self.directory(id))?;
        sync_directory(&self.root)?;
        removal::remove(&self.restore_directory(id))
    }

    /// Updates the claim's record, and returns whether the claim has a directory. Creates the
    /// directory only for a new claim that has never had one.
    pub fn provision(&self, claim: &PersistentVolumeClaim, is_new: bool) -> io::Result<bool> {
        let _guard = self.lock();
        let id = uid_of(claim);
        let directory = self.directory(&id);
        if !directory.is_dir() {
            if !is_new || self.is_trashed(&id) || self.record_file(&id).exists() {
                return Ok(false);
            }
            create_private_directory(&self.root)?;
            claimed::create(&directory)?;
        }
        // A full disk must not keep a pod from accessing the files that it could clean up.
        let record = Record { restored_from: self.restored_from(&id), ..Record::from_claim(claim) };
        ignore_disk_full(self.write_record(&id, &record))?;
        Ok(true)
    }

    /// Applies the decision of [`boss_proto::claims::reclaim`] to the files of a deleted claim.
    pub fn release(
        &self,
        claim: &PersistentVolumeClaim,
        reclaim: Reclaim,
        now: i64,
    ) -> io::Result<()> {
        let id = uid_of(claim);
        removal::remove(&self.restore_directory(&id))?;
        if reclaim == Reclaim::Erase {
            return self.purge(&id);
        }
        let guard = self.lock();
        let directory = self.directory(&id);
        let trashed = self.trash_path(&id);
        if reclaim == Reclaim::Retain && trashed.is_dir() && !directory.is_dir() {
            fs::rename(&trashed, &directory)?;
        }
        if !directory.is_dir() {
            return if trashed.is_dir() { Ok(()) } else { removal::remove(&self.record_file(&id)) };
        }
        let record = Record { released_at: Some(now), ..Record::from_claim(claim) };
        ignore_disk_full(self.write_record(&id, &record))?;
        if reclaim == Reclaim::Retain {
            return Ok(());
        }
        let trash = self.root.join(TRASH);
        match create_private_directory(&trash).and_then(|()| fs::rename(&directory, &trashed)) {
            // The disk is full, so delete the files now. Under disk pressure the trash would be
            // emptied immediately anyway.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                drop(guard);
                self.purge(&id)
            }
            moved => moved.and_then(|()| sync_directory(&trash)),
        }
    }

    /// Restores `entry` as the directory of `claim`. Fails with `AlreadyExists` if the claim
    /// already has a directory.
    pub fn restore(&self, entry: &Entry, claim: &PersistentVolumeClaim) -> io::Result<()> {
        let _guard = self.lock();
        let id = uid_of(claim);
        let directory = self.directory(&id);
        if directory.exists() || (id != entry.id && self.is_trashed(&id)) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(self.path_of(entry), directory)?;
        sync_directory(&self.root)?;
        removal::remove(&self.record_file(&entry.id))?;
        ignore_disk_full(self.write_record(&id, &Record::from_claim(claim)))
    }

    /// Permanently removes a directory, whether or not it is in the trash.
    pub fn purge(&self, id: &Uid) -> io::Result<()> {
        self.erase(id, &[self.directory(id), self.trash_path(id)])
    }

    /// Permanently removes a directory if it is still in the trash, and has not been restored
    /// meanwhile.
    pub fn purge_trashed(&self, id: &Uid) -> io::Result<()> {
        self.erase(id, &[self.trash_path(id)])
    }

    /// Finishes the removals that were interrupted when a previous agent stopped.
    pub fn finish_purges(&self) -> io::Result<()> {
        for parent in [self.root.clone(), self.root.join(TRASH)] {
            let paths = removal::entries(&parent)?.into_iter().map(|name| parent.join(name));
            for path in paths.filter(|path| {
                path.extension().is_some_and(|extension| extension == ERASED_EXTENSION)
            }) {
                removal::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Lists all directories, including those of existing claims.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let _guard = self.lock();
        let mut entries = Vec::new();
        for (parent, is_trashed) in [(self.root.clone(), false), (self.root.join(TRASH), true)] {
            let names = removal::entries(&parent)?.into_iter();
            // Skips `lost+found`, which exists if this is a separate file system.
            let is_uid = |name: &String| {
                name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            };
            for name in names.filter(is_uid) {
                let Ok(metadata) = fs::metadata(parent.join(&name)) else { continue };
                let id = Uid::from(name);
                let mut record = self.read_record(&id).unwrap_or_default();
                if is_trashed {
                    // If no release time is recorded, use the ctime, which was last updated when
                    // the directory was moved to the trash.
                    record.released_at.get_or_insert(metadata.ctime());
                }
                entries.extend(metadata.is_dir().then_some(Entry { id, is_trashed, record }));
            }
        }
        Ok(entries)
    }

    /// Returns the entry's disk usage.
    #[must_use]
    pub fn usage_bytes(&self, entry: &Entry) -> u64 {
        let mut usage = DiskUsage::default();
        usage.add_dir(&self.path_of(entry));
        usage.bytes()
    }

    /// Removes the directories. Renames them first, so that a partly removed directory is never
    /// mistaken for a complete one, and the slow removal blocks no other claim.
    fn erase(&self, id: &Uid, paths: &[PathBuf]) -> io::Result<()> {
        let guard = self.lock();
        for path in paths.iter().filter(|path| path.exists()) {
            match fs::rename(path, path.with_extension(ERASED_EXTENSION)) {
                // Even a rename needs free space, so on a full disk remove the files in place.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => removal::remove(path)?,
                renamed => renamed?,
            }
        }
        if !self.directory(id).exists() {
            removal::remove(&self.record_file(id))?;
        }
        drop(guard);
        paths.iter().try_for_each(|path| removal::remove(&path.with_extension(ERASED_EXTENSION)))
    }

    /// The directory of an entry, which may be in the trash.
    pub fn path_of(&self, entry: &Entry) -> PathBuf {
        if entry.is_trashed { self.trash_path(&entry.id) } else { self.directory(&entry.id) }
    }

    fn trash_path(&self, id: &Uid) -> PathBuf {
        self.root.join(TRASH).join(id.as_str())
    }

    fn record_file(&self, id: &Uid) -> PathBuf {
        self.directory(id).with_extension(RECORD_EXTENSION)
    }

    fn read_record(&self, id: &Uid) -> Option<Record> {
        serde_json::from_slice(&fs::read(self.record_file(id)).ok()?).ok()
    }

    fn write_record(&self, id: &Uid, record: &Record) -> io::Result<()> {
        if self.read_record(id).as_ref() == Some(record) {
            return Ok(());
        }
        write_atomic(&self.record_file(id), &serde_json::to_vec(record)?, PRIVATE)
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.change_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn ignore_disk_full(written: io::Result<()>) -> io::Result<()> {
    written.or_else(
        |error| if error.kind() == io::ErrorKind::StorageFull { Ok(()) } else { Err(error) },
    )
}

#[cfg(test)]
mod tests;
