//! Records everything in an archive except its files' contents, so that the identical archive can
//! be reassembled from the unpacked layer, as tar-split does for Docker. A layer is thus stored
//! once, and other nodes can still verify its digest.
//!
//! The record is a zstd stream of segments: a kind, a length and a count of bytes, both as 64-bit little-endian numbers, and
//! those bytes. They are a part of the archive, or the path of a file of that length. For a data
//! region after a hole, its offset in the file comes before the path.

use std::{
    cell::{Cell, RefCell},
    ffi::OsStr,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Take, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use boss_guest::root_dir::open_in_root;
use rustix::fs::OFlags;

use super::invalid;

const LITERAL: u8 = b'L';
const FILE: u8 = b'F';
const REGION: u8 = b'R';
/// The record is mostly zeros, which the fastest level compresses as well as any.
const LEVEL: i32 = 1;

/// Writes the record while an archive is unpacked.
pub(crate) struct Split {
    record: RefCell<zstd::Encoder<'static, BufWriter<File>>>,
    is_in_file: Cell<bool>,
    is_exact: Cell<bool>,
    bytes: Cell<u64>,
}

/// A reader that records the archive that passes through it.
struct Tee<'a, R> {
    source: R,
    split: &'a Split,
}

impl Split {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let record = zstd::Encoder::new(BufWriter::new(File::create(path)?), LEVEL)?;
        Ok(Self {
            record: RefCell::new(record),
            is_in_file: Cell::new(false),
            is_exact: Cell::new(true),
            bytes: Cell::new(0),
        })
    }

    /// Wraps the archive's reader. There must be no buffer on top of the result.
    pub(crate) fn tee(&self, source: impl Read) -> impl Read {
        Tee { source, split: self }
    }

    /// Finishes the record, and returns the length of the archive; `None` if it cannot be
    /// reassembled.
    pub(crate) fn finish(self) -> io::Result<Option<u64>> {
        self.record.into_inner().finish()?.flush()?;
        Ok(self.is_exact.get().then_some(self.bytes.get()))
    }

    /// Records that the archive bytes that `write` reads are stored in the file at `path`, starting
    /// at `offset`.
    pub(super) fn file(
        &self,
        path: &Path,
        offset: u64,
        write: impl FnOnce() -> io::Result<u64>,
    ) -> io::Result<u64> {
        self.is_in_file.set(true);
        let size = write()?;
        self.is_in_file.set(false);
        let path = path.as_os_str().as_bytes();
        if offset == 0 {
            self.add(FILE, size, path)?;
        } else {
            self.add(REGION, size, &[&offset.to_le_bytes()[..], path].concat())?;
        }
        Ok(size)
    }

    /// Marks the archive as not reproducible: an entry has replaced another, whose contents may be
    /// lost.
    pub(super) fn invalidate(&self) {
        self.is_exact.set(false);
    }

    fn add(&self, kind: u8, length: u64, bytes: &[u8]) -> io::Result<()> {
        let mut record = self.record.borrow_mut();
        record.write_all(&[kind])?;
        record.write_all(&length.to_le_bytes())?;
        record.write_all(&(bytes.len() as u64).to_le_bytes())?;
        record.write_all(bytes)
    }
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut count = self.source.read(buffer)?;
        // The record must not depend on how the archive has arrived: a layer that is indexed again
        // has to yield the same chunks.
        while !self.split.is_in_file.get() && (1..buffer.len()).contains(&count) {
            match self.source.read(&mut buffer[count..])? {
                0 => break,
                more => count += more,
            }
        }
        self.split.bytes.set(self.split.bytes.get() + count as u64);
        if count > 0 && !self.split.is_in_file.get() {
            self.split.add(LITERAL, count as u64, &buffer[..count])?;
        }
        Ok(count)
    }
}

/// Reassembles an archive from its record and the layer's files. A modified file shows up as a
/// different digest.
pub(crate) struct ArchiveAssembler {
    record: Take<zstd::Decoder<'static, BufReader<File>>>,
    root: File,
    file: Option<Take<File>>,
}

impl ArchiveAssembler {
    pub(crate) fn open(record: &Path, root: &Path) -> io::Result<Self> {
        let record = zstd::Decoder::new(File::open(record)?)?.take(0);
        Ok(Self { record, root: File::open(root)?, file: None })
    }

    /// Advances to the next segment, and returns whether there is one.
    fn next_segment(&mut self) -> io::Result<bool> {
        let mut kind = [0];
        let mut length = [0; 8];
        let mut count = [0; 8];
        let record = self.record.get_mut();
        if record.read(&mut kind)? == 0 {
            return Ok(false);
        }
        record.read_exact(&mut length)?;
        record.read_exact(&mut count)?;
        self.record.set_limit(u64::from_le_bytes(count));
        self.file = match kind[0] {
            LITERAL => None,
            FILE | REGION => {
                let mut offset = [0; 8];
                if kind[0] == REGION {
                    self.record.read_exact(&mut offset)?;
                }
                let mut path = Vec::new();
                self.record.read_to_end(&mut path)?;
                let mut file = self.open_file(OsStr::from_bytes(&path))?;
                file.seek(SeekFrom::Start(u64::from_le_bytes(offset)))?;
                Some(file.take(u64::from_le_bytes(length)))
            }
            _ => return Err(invalid("the layer's archive record is corrupt")),
        };
        Ok(true)
    }

    /// Resolves the path as it was resolved when the file was written.
    fn open_file(&self, path: &OsStr) -> io::Result<File> {
        Ok(open_in_root(&self.root, Path::new(path), OFlags::RDONLY | OFlags::NOFOLLOW)?.into())
    }
}

impl Read for ArchiveAssembler {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = match &mut self.file {
                Some(file) => file.read(buffer)?,
                None => self.record.read(buffer)?,
            };
            if count > 0 || buffer.is_empty() || !self.next_segment()? {
                return Ok(count);
            }
        }
    }
}
