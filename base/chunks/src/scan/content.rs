//! Reads the data of a regular file, and divides it into chunks.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt};

use fastcdc::v2020::FastCDC;
use prost::Message;
use rustix::{fs::SeekFrom, io::Errno};

use super::Scanner;
use crate::{
    Error, sys,
    tree::{CHUNK_BYTES_MAX, Change, Entry, Extent},
};

/// How many of the largest chunks are read at once.
const BUFFER_CHUNKS: usize = 8;

/// The average chunk length for a file. It grows with the file, to keep the manifest small.
fn average_chunk_bytes(file_bytes: u64) -> usize {
    match file_bytes >> 30 {
        0..4 => CHUNK_BYTES_MAX / 64,
        4..64 => CHUNK_BYTES_MAX / 16,
        _ => CHUNK_BYTES_MAX / 4,
    }
}

impl Scanner<'_> {
    /// Adds a regular file. Chunks that `previous` has at the same offset are not sent again.
    pub(super) fn add_file(
        &mut self,
        handle: &File,
        mut entry: Entry,
        previous: Option<&Entry>,
    ) -> Result<(), Error> {
        let path = entry.path.clone();
        let failed = |error| Error::at(&path, error);
        let file = File::open(sys::path_of(handle)).map_err(failed)?;
        if entry.stamp.is_some() && !self.track_mapped_writes(&file).map_err(failed)? {
            entry.stamp = None;
        }
        self.sink.entry(&entry, previous.map_or(Change::New, |_| Change::Modified))?;
        self.tree_bytes += entry.encoded_len();
        let old_extents = previous.map_or(&[][..], |previous| &previous.extents);
        let mut position = 0;
        while position < entry.size {
            let data = next_data(&file, position, entry.size).map_err(failed)?;
            if data.start > position && previous.is_some() {
                self.sink.hole(position, data.start - position)?;
            }
            position = self.add_range(&file, &mut entry, data, old_extents)?;
        }
        self.entries.push(entry);
        Ok(())
    }

    /// A write through a shared mapping changes the ctime only if the page is clean, so this cleans
    /// all pages. Returns `false` for a file system that has no clean pages.
    fn track_mapped_writes(&self, file: &File) -> io::Result<bool> {
        if self.file_system == libc::TMPFS_MAGIC.into() {
            return Ok(false);
        }
        // The pages belong to the underlying file, which only a sync reaches.
        if self.file_system == libc::OVERLAYFS_SUPER_MAGIC.into() {
            file.sync_data()?;
        }
        sys::write_back(file, true).map(|()| true)
    }

    /// Adds the chunks of a range, and returns its end. That is earlier if the file has shrunk.
    fn add_range(
        &mut self,
        file: &File,
        entry: &mut Entry,
        mut range: Range<u64>,
        old_extents: &[Extent],
    ) -> Result<u64, Error> {
        let average = average_chunk_bytes(entry.size);
        let (min, max) = (average / 4, average * 4);
        while !range.is_empty() {
            self.check_limits()?;
            let wanted = (range.end - range.start).min((BUFFER_CHUNKS * max) as u64) as usize;
            if self.buffer.len() < wanted {
                self.buffer.resize(wanted, 0);
            }
            let len = read_up_to(file, &mut self.buffer[..wanted], range.start)
                .map_err(|error| Error::at(&entry.path, error))?;
            if len < wanted {
                range.end = range.start + len as u64;
            }
            let is_last = range.start + len as u64 == range.end;
            let mut rest = &self.buffer[..len];
            while rest.len() >= if is_last { 1 } else { max } {
                let offset = range.start;
                let hash = |data: &[u8]| blake3::keyed_hash(self.hash_key, data);
                let old = old_extents.binary_search_by_key(&offset, |extent| extent.offset).ok();
                // Trying the former boundary first saves the search for it. The last chunk ended
                // with the file, so keeping it would fragment a file that grows.
                let kept = old.filter(|index| {
                    let extent = &old_extents[*index];
                    let len = extent.len as usize;
                    (index + 1 < old_extents.len() || len == rest.len())
                        && self.sink.has(extent)
                        && rest.get(..len).is_some_and(|data| hash(data) == extent.id[..])
                });
                let extent = if let Some(index) = kept {
                    old_extents[index].clone()
                } else {
                    let (_, len) = FastCDC::new(rest, min, average, max).cut(0, rest.len());
                    let id = hash(&rest[..len]).as_bytes().to_vec();
                    let extent = Extent { offset, len: len as u32, id, location: None };
                    self.sink.chunk(&extent, &rest[..len])?;
                    extent
                };
                rest = &rest[extent.len as usize..];
                range.start += u64::from(extent.len);
                self.tree_bytes += extent.encoded_len();
                entry.extents.push(extent);
            }
        }
        Ok(range.end)
    }
}

/// Finds the next range with data. It is empty, at `size`, if only a hole is left. On most file
/// systems the seek also waits for a write that has already set the ctime.
fn next_data(file: &File, position: u64, size: u64) -> io::Result<Range<u64>> {
    let found = rustix::fs::seek(file, SeekFrom::Data(position))
        .and_then(|start| Ok(start..rustix::fs::seek(file, SeekFrom::Hole(start))?));
    match found {
        Ok(range) => Ok(range.start.min(size)..range.end.min(size)),
        Err(Errno::NXIO) => Ok(size..size),
        Err(error) => Err(error.into()),
    }
}

/// Fills the buffer, unless the file ends first.
fn read_up_to(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut len = 0;
    while len < buffer.len() {
        match file.read_at(&mut buffer[len..], offset + len as u64) {
            Ok(0) => break,
            Ok(read) => len += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(len)
}
