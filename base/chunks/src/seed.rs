//! Seeds: files that are sent ahead only so that the next transfer can copy their chunks, to any
//! file and offset. That transfer also removes them.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use prost::Message;
use rustix::fs::{Mode, OFlags};

use crate::{
    Error, Manifest, sys,
    tree::{CHUNK_BYTES_MAX, is_plain_name},
};

/// The name of the root whose files are seeds.
pub const SEED_ROOT: &str = "seeds";

/// The position of a chunk in a seed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SeedChunk {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) name: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
}

/// Returns the chunks of the seeds that a receiver has, by their hashes.
pub(crate) fn chunks(received: &Manifest) -> HashMap<&[u8], SeedChunk> {
    let prefix = format!("{SEED_ROOT}/");
    let mut chunks = HashMap::new();
    for entry in &received.entries {
        let name = entry.path.strip_prefix(prefix.as_bytes());
        let Some(name) = name.filter(|name| is_plain_name(name)) else { continue };
        for extent in &entry.extents {
            chunks.insert(&extent.id[..], SeedChunk { name: name.to_vec(), offset: extent.offset });
        }
    }
    chunks
}

/// Reads the receiver's seeds. Both they and the positions come from the sender, and are untrusted.
pub(crate) struct SeedReader {
    dir: PathBuf,
    /// The seed that was read last, with its name.
    current: Option<(Vec<u8>, File)>,
    buffer: Vec<u8>,
}

impl SeedReader {
    pub(crate) fn new(destination: &Path) -> Self {
        Self { dir: destination.join(SEED_ROOT), current: None, buffer: Vec::new() }
    }

    pub(crate) fn read(&mut self, chunk: &SeedChunk, len: u64) -> Result<&[u8], Error> {
        if !is_plain_name(&chunk.name) || len > CHUNK_BYTES_MAX as u64 {
            return Err(Error::Invalid("a chunk is outside the seeds"));
        }
        let failed = |error| Error::at(&chunk.name, error);
        let seed = match self.current.take().filter(|(name, _)| *name == chunk.name) {
            Some(seed) => seed,
            None => (chunk.name.clone(), self.open(&chunk.name).map_err(failed)?),
        };
        let (_, file) = self.current.insert(seed);
        self.buffer.resize(len as usize, 0);
        file.read_exact_at(&mut self.buffer, chunk.offset).map_err(failed)?;
        Ok(&self.buffer)
    }

    fn open(&self, name: &[u8]) -> io::Result<File> {
        let dir = rustix::fs::open(&self.dir, sys::DIRECTORY, Mode::empty())?;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = File::from(rustix::fs::openat(dir, name, flags, Mode::empty())?);
        if !handle.metadata()?.is_file() {
            return Err(io::Error::other("is not a regular file"));
        }
        File::open(sys::path_of(&handle))
    }
}
