//! Reads layers and plain files back as the exact bytes of their digests, for snapshots, other
//! nodes and registries. A plain file is stored like a layer that contains only that file.
//!
//! `archive.json` in a layer's directory holds that digest, and `archive.zst` the record from which
//! its archive is reassembled. Derived layers and those of older agents have neither.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use boss_sandbox::container::ID_RANGE_SIZE;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::{Layers, write_metadata};
use crate::{
    Digest, Error,
    decompress::{Bounded, Budget},
    digest::{self, Hashing},
    guarded::DiskGuardReader,
    pack::{Owners, Pack},
    unpack::{ArchiveAssembler, Ownership, Split, Unpacked, remove_tree, unpack},
};

pub(super) const ARCHIVE: &str = "archive.json";
pub(super) const RECORD: &str = "archive.zst";
/// The file with the digest of the copy of a layer that has no archive of its own.
const COPY: &str = "copy";
/// The name of a plain file inside its layer.
const FILE: &str = "blob";
/// Files are written in chunks of this size, and a chunk of zeros becomes a hole.
const CHUNK_BYTES: usize = 64 * 1024;

/// The digest and size of the bytes that a layer or a file represents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Archive {
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
    pub(crate) is_file: bool,
}

/// A layer or a file that has no name yet. It is removed on drop unless it has been committed.
#[derive(Debug)]
pub(crate) struct Staged {
    dir: PathBuf,
    is_file: bool,
}

impl Staged {
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Moves the file at `path`, which must be on the store's file system, in as the plain file.
    pub(crate) fn take_file(&self, path: &Path) -> Result<(), Error> {
        fs::rename(path, self.dir.join("fs").join(FILE)).map_err(Error::io("store", path))
    }

    /// Creates the plain file. Blocks.
    pub(crate) fn write_file(&self, mut source: impl Read) -> io::Result<()> {
        let mut file = File::create(self.dir.join("fs").join(FILE))?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let zeros = vec![0_u8; CHUNK_BYTES];
        while source.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            if chunk == zeros {
                file.seek(SeekFrom::Current(CHUNK_BYTES as i64))?;
            } else {
                file.write_all(&chunk)?;
            }
            chunk.clear();
        }
        let length = file.stream_position()?;
        file.set_len(length)
    }

    /// Computes and records the digest. Blocks.
    pub(crate) fn seal(&self) -> Result<Archive, Error> {
        let hash = || {
            let mut source = Hashing::sha256(open(&self.dir, self.is_file)?);
            let bytes = source.drain()?;
            io::Result::Ok(Archive { digest: source.into_sha256(), bytes, is_file: self.is_file })
        };
        let archive = hash().map_err(Error::io("read", &self.dir))?;
        if self.is_file {
            write_metadata(
                &self.dir,
                Unpacked { size_bytes: archive.bytes, ..Unpacked::default() },
            )?;
        }
        archive.write(&self.dir)?;
        Ok(archive)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.dir) {
            tracing::warn!(directory = %self.dir.display(), %error, "cannot remove an incomplete blob; retrying at the next agent start");
        }
    }
}

impl Archive {
    pub(super) fn read(layer: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(layer.join(ARCHIVE)).ok()?).ok()
    }

    pub(super) fn write(&self, layer: &Path) -> Result<(), Error> {
        let file = layer.join(ARCHIVE);
        let written = serde_json::to_vec(self).map_err(io::Error::other);
        written.and_then(|json| fs::write(&file, json)).map_err(Error::io("write", &file))
    }
}

impl Layers {
    /// The archive of the layer or file with this name; `None` if it is absent or cannot be
    /// reproduced.
    pub(crate) fn archive(&self, name: &Digest) -> Option<Archive> {
        Archive::read(&self.metadata_dir(name))
    }

    /// Opens the bytes of a layer or file, without verifying them.
    pub(crate) fn read(&self, name: &Digest, is_file: bool) -> io::Result<Box<dyn Read>> {
        let mounted = self.only_lazy(name).map(|lazy| lazy.mount_point.clone());
        open(&mounted.unwrap_or_else(|| self.layer_dir(name)), is_file)
    }

    /// Unpacks a mounted lazy layer under its own name. Blocks.
    pub(crate) fn unpack_lazy(&self, name: &Digest) -> Result<(), Error> {
        let Some(archive) = self.archive(name) else {
            let files = self.fs_dir(name);
            let staged = self.stage_copy(
                &files,
                None,
                &BTreeSet::new(),
                self.bytes_max,
                CancellationToken::new(),
            )?;
            return self.commit_staged(name, &staged);
        };
        let source = self.read(name, false).map_err(Error::io("read", &self.dir))?;
        self.add_as(name, &archive.digest, source, Budget::new(self.bytes_max))
    }

    /// The path of a plain file.
    pub(crate) fn file(&self, name: &Digest) -> PathBuf {
        self.fs_dir(name).join(FILE)
    }

    /// Marks a blob that no longer matches its digest. Containers that use it keep it.
    pub(crate) fn mark_damaged(&self, name: &Digest) {
        let _ = fs::remove_file(self.layer_dir(name).join(ARCHIVE));
    }

    /// The digest of the copy that was made of a layer without an archive.
    pub(crate) fn copy_of(&self, name: &Digest) -> Option<Digest> {
        fs::read_to_string(self.metadata_dir(name).join(COPY)).ok()?.parse().ok()
    }

    pub(crate) fn record_copy(&self, name: &Digest, copy: &Digest) {
        // If this fails, the layer is just copied again.
        let _ = fs::write(self.metadata_dir(name).join(COPY), copy.as_str());
    }

    /// Writes a layer or a file again from its own bytes, if they still have their digest. After a
    /// power cut, it may be the only copy of the snapshot under a new fork. Blocks.
    pub(super) fn rebuild(&self, name: &Digest) -> Result<(), Error> {
        let damaged = || Error::damaged(name.as_str());
        let archive = self.archive(name).ok_or_else(damaged)?;
        let source = self.read(name, archive.is_file).map_err(Error::io("read", &self.dir))?;
        let staged = self.stage(archive.is_file)?;
        if archive.is_file {
            staged.write_file(source).map_err(Error::io("write", &self.dir))?;
            (staged.seal()? == archive).then_some(()).ok_or_else(damaged)?;
        } else {
            self.unpack(&archive.digest, source, Budget::new(self.bytes_max), &staged.dir)?;
        }
        remove_tree(&self.layer_dir(name)).map_err(Error::io("remove", &self.dir))?;
        self.commit_staged(name, &staged)
    }

    /// Whether the layer was unpacked, and not derived from others.
    pub(crate) fn is_from_archive(&self, name: &Digest) -> bool {
        self.layer_dir(name).join(RECORD).exists()
    }

    /// Unpacks and verifies a layer without adding it to the store. Blocks.
    pub(crate) fn stage_layer(&self, layer: &Digest, packed: impl Read) -> Result<Staged, Error> {
        let staged = self.stage(false)?;
        self.unpack(layer, packed, Budget::new(self.bytes_max), &staged.dir)?;
        Ok(staged)
    }

    /// Creates an empty staging directory for a plain file.
    pub(crate) fn stage_file(&self) -> Result<Staged, Error> {
        self.stage(true)
    }

    /// Copies an overlayfs upper directory. `first_user` is the host uid of the container's root,
    /// unless that is 0. Empty `mount_points` are left out. Blocks.
    pub(crate) fn stage_copy(
        &self,
        directory: &Path,
        first_user: Option<u32>,
        mount_points: &BTreeSet<PathBuf>,
        bytes_max: u64,
        cancelled: CancellationToken,
    ) -> Result<Staged, Error> {
        let owners = match self.ownership {
            Ownership::Preserved => first_user
                .map_or(Owners::Host, |first| Owners::From { first, count: ID_RANGE_SIZE }),
            Ownership::Recorded => Owners::Root,
        };
        let mut pack = Pack::open(directory, owners).map_err(Error::io("open", directory))?;
        pack.omit_mount_points(mount_points);
        let staged = self.stage_archive(&mut pack, bytes_max, cancelled);
        match pack.failure() {
            Some(failure) => Err(Error::Snapshot(format!("cannot read {failure}"))),
            None => staged,
        }
    }

    /// Unpacks an archive below `dir`, outside the store, and returns the root of its files. Blocks.
    pub(crate) fn unpack_into(&self, archive: impl Read, dir: &Path) -> Result<PathBuf, Error> {
        let root = dir.join("fs");
        let split = fs::create_dir_all(&root).and_then(|()| Split::create(&dir.join(RECORD)));
        let split = split.map_err(Error::io("write", dir))?;
        let budget = Budget::without_holes(self.bytes_max);
        let source = DiskGuardReader::new(archive, &self.ledger, dir);
        unpack(Bounded { source, budget: budget.clone() }, &budget, &root, self.ownership, &split)?;
        Ok(root)
    }

    /// Unpacks an archive that this node generates. Blocks.
    pub(crate) fn stage_archive(
        &self,
        archive: impl Read,
        bytes_max: u64,
        cancelled: CancellationToken,
    ) -> Result<Staged, Error> {
        let staged = self.stage(false)?;
        let split = Split::create(&staged.dir.join(RECORD));
        let split = split.map_err(Error::io("write", &self.dir))?;
        let budget = Budget::without_holes(bytes_max);
        let source = DiskGuardReader::new(archive, &self.ledger, &self.dir).until(cancelled);
        let archive = split.tee(Bounded { source, budget: budget.clone() });
        let unpacked = unpack_to_end(archive, &budget, &staged.dir, self.ownership, &split);
        let unpacked = unpacked.map_err(|error| match error {
            Error::Io { source, .. } if source.kind() == io::ErrorKind::FileTooLarge => {
                Error::TooLarge { bytes_max }
            }
            error => self.with_store_path(error),
        })?;
        split.finish().map_err(Error::io("write", &self.dir))?;
        write_metadata(&staged.dir, unpacked)?;
        Ok(staged)
    }

    /// Commits a sealed blob under `name`.
    pub(crate) fn commit_staged(&self, name: &Digest, staged: &Staged) -> Result<(), Error> {
        self.commit(name, &staged.dir).map_err(|error| self.with_store_path(error))
    }

    /// Returns an unused path in the staging directory, which is emptied when the agent starts.
    pub(crate) fn staging_path(&self) -> PathBuf {
        self.staging_dir().join(format!("{:016x}", rand::random::<u64>()))
    }

    fn stage(&self, is_file: bool) -> Result<Staged, Error> {
        let staged = Staged { dir: self.staging_path(), is_file };
        fs::create_dir_all(staged.dir.join("fs")).map_err(Error::io("write", &self.dir))?;
        Ok(staged)
    }

    pub(crate) fn layer_dir(&self, name: &Digest) -> PathBuf {
        self.layers_dir().join(digest::file_name(name))
    }
}

/// Unpacks the archive, and reads it to its end.
fn unpack_to_end(
    mut archive: impl Read,
    budget: &Budget,
    layer: &Path,
    ownership: Ownership,
    split: &Split,
) -> Result<Unpacked, Error> {
    let unpacked = unpack(&mut archive, budget, &layer.join("fs"), ownership, split)?;
    io::copy(&mut archive, &mut io::sink()).map_err(Error::io("write", layer))?;
    Ok(unpacked)
}

fn open(layer: &Path, is_file: bool) -> io::Result<Box<dyn Read>> {
    let root = layer.join("fs");
    if is_file {
        return Ok(Box::new(File::open(root.join(FILE))?));
    }
    Ok(Box::new(ArchiveAssembler::open(&layer.join(RECORD), &root)?))
}
