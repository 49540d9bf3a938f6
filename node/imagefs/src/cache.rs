//! The node's cache of file content. Only the agent writes it, and only with verified chunks.
//!
//! `ID` is a complete object: a plain file that overlayfs can read. `ID.part` is sparse, and after
//! the content has one byte for each chunk, which is set once the chunk is written. Nothing is
//! synced: a reboot turns `ID` into `ID.old`, which is verified before its next use.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    ops::Range,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt},
    },
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use boss_chunks::Key;

use crate::{Device, Id, device::Object, erofs::BLOCK, invalid, kernel, lock, session::MOUNTS};

const COMPLETE: &str = "";
const PARTIAL: &str = ".part";
const UNVERIFIED: &str = ".old";

/// How long the content of a device is kept. Eviction begins with the lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Retention {
    /// No sandbox has used it since this time.
    Idle(u64),
    /// A sandbox uses it.
    InUse,
    /// A sandbox must not depend on other machines for it.
    Pinned,
}

/// The object and the bytes of it that a read lacks.
pub(crate) type Missing = (Id, Range<u64>);

/// The cache of one node.
#[derive(Debug)]
pub struct Cache {
    dir: PathBuf,
    bytes: AtomicU64,
    /// Serializes the changes of each object.
    locks: [Mutex<()>; 32],
}

impl Cache {
    /// Returns the cache below `dir`, without accessing it.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.join("objects"), bytes: AtomicU64::new(0), locks: Default::default() }
    }

    /// The directory of the objects.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The size at the last eviction, and what was written since.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Marks all content as unverified, because a power cut may have lost parts of it.
    pub(crate) fn invalidate(&self) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        for entry in fs::read_dir(&self.dir)?.collect::<io::Result<Vec<_>>>()? {
            let path = entry.path();
            let Some(id) = Id::parse(entry.file_name().as_bytes()) else { continue };
            if path == self.path(id, COMPLETE) {
                fs::rename(path, self.path(id, UNVERIFIED))?;
            } else if path == self.path(id, PARTIAL) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Returns those of the chunks that must be fetched. `key` verifies content of an earlier boot.
    #[must_use]
    pub fn missing(&self, device: &Device, chunks: &[usize], key: &Key) -> Vec<usize> {
        let mut missing = Vec::new();
        for (object, chunks) in by_object(device, chunks) {
            let _changing = self.lock(object.id);
            if !self.is_complete(&object) && self.verify(device, &object, key).is_err() {
                let file = File::open(self.path(object.id, PARTIAL));
                let has =
                    |at: usize| file.as_ref().is_ok_and(|file| has(file, &object, at..at + 1));
                missing.extend(chunks.iter().filter(|at| !has(**at)));
            }
        }
        missing
    }

    /// Stores the verified data of distinct chunks.
    pub fn store(&self, device: &Device, chunks: &[usize], data: &[Vec<u8>]) -> io::Result<()> {
        let lengths = chunks.iter().map(|at| device.chunk(*at).len);
        if !lengths.eq(data.iter().map(|data| data.len() as u64)) {
            return Err(invalid("a chunk has another length"));
        }
        let mut rest = data;
        for (object, chunks) in by_object(device, chunks) {
            let data = rest.split_off(..chunks.len()).unwrap_or_default();
            let _changing = self.lock(object.id);
            if self.is_complete(&object) {
                continue;
            }
            let path = self.path(object.id, PARTIAL);
            let file =
                File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
            let is_whole = chunks.len() == object.chunks.len();
            for (at, data) in chunks.iter().zip(data) {
                file.write_all_at(data, device.chunk(*at).offset)?;
                self.bytes.fetch_add(data.len().next_multiple_of(BLOCK) as u64, Ordering::Relaxed);
                if !is_whole {
                    file.write_all_at(&[1], flag_offset(&object, *at))?;
                }
            }
            if is_whole || has(&file, &object, object.chunks.clone()) {
                if file.metadata()?.len() != object.size {
                    file.set_len(object.size)?;
                }
                fs::rename(path, self.path(object.id, COMPLETE))?;
            }
        }
        Ok(())
    }

    /// Removes objects whose retention is below `keep`, until at most `bytes_max` are left. An
    /// object of none of the `devices` goes first. Returns the number of bytes removed.
    pub fn evict(
        &self,
        bytes_max: u64,
        devices: &[(Arc<Device>, Retention)],
        keep: Retention,
    ) -> u64 {
        let counted = self.bytes();
        let mut files = Vec::new();
        let mut retentions = HashMap::new();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if let (Some(id), Ok(file)) = (Id::parse(name.as_bytes()), entry.metadata()) {
                files.push((id, (file.mtime(), file.mtime_nsec()), file.blocks() * 512, name));
                retentions.insert(id, None);
            }
        }
        for (device, retention) in devices {
            for object in device.objects_from(0) {
                retentions.entry(object.id).and_modify(|old| *old = Some(*retention).max(*old));
            }
        }
        files.sort_by_cached_key(|(id, written, ..)| (retentions[id], *written));
        let before: u64 = files.iter().map(|(_, _, bytes, _)| bytes).sum();
        let mut left = before;
        let mut was_in_use = false;
        for (id, _, bytes, name) in files {
            if left <= bytes_max || retentions[&id] >= Some(keep) {
                break;
            }
            let _changing = self.lock(id);
            was_in_use |= retentions[&id] >= Some(Retention::InUse);
            left -= fs::remove_file(self.dir.join(name)).map_or(0, |()| bytes);
        }
        if was_in_use && let Ok(mounts) = fs::read_link(self.dir.with_file_name(MOUNTS)) {
            kernel::release_closed_files(&mounts.to_string_lossy());
        }
        self.bytes.store(left + self.bytes().saturating_sub(counted), Ordering::Relaxed);
        before - left
    }

    /// Reads a device into a buffer of zeros.
    pub(crate) fn read_device(
        &self,
        device: &Device,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<(), Missing> {
        crate::erofs::read_metadata(device.metadata(), device.size(), offset, buffer);
        let end = offset + buffer.len() as u64;
        for object in device.objects_from(offset).take_while(|object| object.address < end) {
            let from = object.address.max(offset);
            let to = (object.address + object.size).min(end);
            let part = &mut buffer[(from - offset) as usize..(to - offset) as usize];
            self.read(device, &object, from - object.address, part)?;
        }
        Ok(())
    }

    /// Reads an object into a buffer of zeros.
    pub(crate) fn read(
        &self,
        device: &Device,
        object: &Object,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<(), Missing> {
        let bytes = offset..offset + buffer.len() as u64;
        let chunks = device.overlapping(object, &bytes);
        if chunks.is_empty() {
            return Ok(());
        }
        let open = |suffix| File::open(self.path(object.id, suffix)).ok();
        let file =
            open(COMPLETE).or_else(|| open(PARTIAL).filter(|file| has(file, object, chunks)));
        if file.ok_or((object.id, bytes.clone()))?.read_exact_at(buffer, offset).is_ok() {
            return Ok(());
        }
        // The agent would find an unreadable copy present, and never replace it.
        for suffix in [COMPLETE, PARTIAL] {
            let _ = fs::remove_file(self.path(object.id, suffix));
        }
        Err((object.id, bytes))
    }

    /// Makes an unverified object complete, or removes it.
    fn verify(&self, device: &Device, object: &Object, key: &Key) -> io::Result<()> {
        let path = self.path(object.id, UNVERIFIED);
        let file = File::open(&path)?;
        let is_intact = |at| {
            let chunk = device.chunk(at);
            let mut data = vec![0; chunk.len as usize];
            file.read_exact_at(&mut data, chunk.offset).is_ok() && key.chunk_id(&data) == chunk.hash
        };
        if file.metadata()?.len() == object.size && object.chunks.clone().all(is_intact) {
            return fs::rename(path, self.path(object.id, COMPLETE));
        }
        fs::remove_file(path).and(Err(io::ErrorKind::InvalidData.into()))
    }

    fn is_complete(&self, object: &Object) -> bool {
        self.path(object.id, COMPLETE).exists()
    }

    fn path(&self, id: Id, suffix: &str) -> PathBuf {
        self.dir.join(format!("{id}{suffix}"))
    }

    fn lock(&self, id: Id) -> MutexGuard<'_, ()> {
        lock(&self.locks[usize::from(id.0[0]) % self.locks.len()])
    }
}

fn by_object<'a>(
    device: &Device,
    chunks: &'a [usize],
) -> impl Iterator<Item = (Object, &'a [usize])> {
    let groups = chunks.chunk_by(|a, b| device.object_of(*a).chunks.contains(b));
    groups.map(|group| (device.object_of(group[0]), group))
}

/// Whether a partial file has all of these chunks.
fn has(file: &File, object: &Object, chunks: Range<usize>) -> bool {
    let mut flags = vec![0; chunks.len()];
    file.read_exact_at(&mut flags, flag_offset(object, chunks.start)).is_ok() && !flags.contains(&0)
}

fn flag_offset(object: &Object, chunk: usize) -> u64 {
    object.size + (chunk - object.chunks.start) as u64
}
