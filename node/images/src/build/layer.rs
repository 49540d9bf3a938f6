//! Writes the entries of a file tree as the archive of a layer.

use std::{
    collections::{HashMap, btree_map},
    fs::File,
    io::{self, Cursor, Read},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use tar::EntryType;

use super::tree::{Entry, Kind, Tree};
use crate::pack;

/// Two blocks of zeros end an archive.
const TRAILER_BYTES: u64 = 1_024;

/// Returns a reader that generates the archive on demand.
pub(super) fn archive(tree: &Tree) -> impl Read {
    let entries = Entries {
        remaining: tree.entries().iter(),
        linked: HashMap::new(),
        current: Box::new(io::empty()),
    };
    entries.chain(io::repeat(0).take(TRAILER_BYTES))
}

struct Entries<'a> {
    remaining: btree_map::Iter<'a, PathBuf, Entry>,
    /// The first path of each inode.
    linked: HashMap<u64, &'a Path>,
    current: Box<dyn Read>,
}

impl<'a> Entries<'a> {
    fn encode(&mut self, path: &'a Path, entry: &Entry) -> io::Result<Box<dyn Read>> {
        let header = pack::Entry::new(path, &entry.attributes);
        let mut out = Vec::new();
        match &entry.kind {
            Kind::Directory => header.write(EntryType::Directory, 0, &mut out)?,
            Kind::Special(kind, device) => header.write_device(*kind, *device, &mut out)?,
            Kind::Symlink(target) => {
                header.write_link(EntryType::Symlink, target.as_os_str().as_bytes(), &mut out)?;
            }
            Kind::File { data, inode } => {
                let first = inode.map_or(path, |inode| *self.linked.entry(inode).or_insert(path));
                if first == path {
                    let file = File::open(data)?;
                    let metadata = file.metadata()?;
                    let contents = header.write_file(path, file, &metadata, &mut out)?;
                    let padding = io::repeat(0).take(pack::padding(contents.remaining()) as u64);
                    return Ok(Box::new(Cursor::new(out).chain(contents).chain(padding)));
                }
                header.write_link(EntryType::Link, first.as_os_str().as_bytes(), &mut out)?;
            }
        }
        Ok(Box::new(Cursor::new(out)))
    }
}

impl Read for Entries<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.current.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some((path, entry)) = self.remaining.next() else { return Ok(0) };
            self.current = self.encode(path, entry)?;
        }
    }
}
