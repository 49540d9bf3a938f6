//! Unpacks the archive of one layer into a directory that overlayfs can stack. The archive is
//! untrusted: whatever it contains, nothing outside the directory is written.
//!
//! Whiteout entries (`.wh.NAME`, `.wh..wh..opq`) are converted to overlayfs whiteouts and opaque
//! directories.

mod archive;
mod inherit;
mod lower_links;
mod path;
mod pax;
mod sparse;
mod split;
mod tree;

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use tar::EntryType;

use self::tree::{Node, Tree, copy};
use super::{Error, decompress::Budget};

pub(super) use self::{
    archive::{Archive, Entry},
    inherit::{InheritedDirectories, StackedLayer},
    lower_links::{LowerLink, OPAQUE_XATTRS, resolve_links, xattrs},
    path::clean,
    split::{ArchiveAssembler, Split},
    tree::{Attributes, OVERRIDE_STAT_XATTR, remove_tree},
};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The prefix of all other aufs metadata.
const AUFS_METADATA: &[u8] = b".wh..wh.";
/// The size limit for the names, links and extended attributes of one entry.
pub(super) const HEADER_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The way in which the owners of a layer's files are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The files get the owners from the archive. Requires root.
    Preserved,
    /// All files belong to the agent's user. The archive's owners are recorded in the extended
    /// attribute `user.containers.override_stat`.
    Recorded,
}

/// The result of unpacking a layer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Unpacked {
    /// The total size of the files.
    pub(super) size_bytes: u64,
    /// The length of the holes in its sparse files, which take no space.
    pub(super) hole_bytes: u64,
    /// The hard links whose targets can only be in lower layers.
    pub(super) lower_links: Vec<LowerLink>,
    /// Directories that were created for their contents, without an entry of their own.
    pub(super) implicit: Vec<PathBuf>,
}

/// Unpacks into `dir`, which must exist and be empty. `archive` must be read through `split`.
pub(super) fn unpack(
    archive: impl Read,
    budget: &Budget,
    dir: &Path,
    ownership: Ownership,
    split: &Split,
) -> Result<Unpacked, Error> {
    let mut tree = Tree::open(dir, ownership).map_err(Error::io("open", dir))?;
    let mut entry_name = String::from("(first header)");
    let mut size_bytes = 0;
    let mut hole_bytes = 0_u64;
    let run = || -> io::Result<Unpacked> {
        let mut archive = Archive::new(archive);
        loop {
            budget.begin_header(HEADER_BYTES_MAX);
            let entry = archive.next_entry()?;
            budget.end_header();
            let Some(entry) = entry else { break };
            entry_name = String::from_utf8_lossy(&entry.name).into_owned();
            hole_bytes = hole_bytes.saturating_add(entry.holes.bytes());
            size_bytes += unpack_entry(&mut tree, entry, &mut archive, budget, split)?;
        }
        if tree.has_replaced() {
            split.invalidate();
        }
        let implicit = tree.implicit_directories();
        Ok(Unpacked { size_bytes, hole_bytes, lower_links: tree.finish()?, implicit })
    };
    run().map_err(|error| classify_error(error, &entry_name, dir))
}

/// Classifies an error as a malformed archive or as a local I/O failure.
fn classify_error(error: io::Error, entry_name: &str, dir: &Path) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::UnexpectedEof
        | io::ErrorKind::InvalidFilename
        | io::ErrorKind::Other => {
            Error::malformed(format!("the layer's entry {entry_name}"), error)
        }
        _ => Error::io(format!("unpack {entry_name} into"), dir)(error),
    }
}

fn unpack_entry(
    tree: &mut Tree,
    entry: Entry,
    mut data: impl Read,
    budget: &Budget,
    split: &Split,
) -> io::Result<u64> {
    let Entry { kind, name, link_name, attributes, device, size, holes } = entry;
    let path = clean(&name)?;
    let Some(base) = path.file_name() else {
        // The root itself.
        return tree.set_root_attributes(&attributes).map(|()| 0);
    };
    let base = base.as_bytes();
    if base == OPAQUE {
        return tree.make_opaque(path.parent().unwrap_or(Path::new(""))).map(|()| 0);
    }
    if base.starts_with(AUFS_METADATA) {
        return Ok(0);
    }
    if let Some(hidden) = base.strip_prefix(WHITEOUT) {
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(invalid("the whiteout has an invalid name"));
        }
        return tree.create_whiteout(&path.with_file_name(OsStr::from_bytes(hidden))).map(|()| 0);
    }
    let node = match kind {
        EntryType::Link | EntryType::Symlink if link_name.is_empty() => {
            return Err(invalid("the link has an empty target"));
        }
        EntryType::Link => return tree.hard_link(&path, &clean(&link_name)?).map(|()| 0),
        // Old archives mark directories only by a trailing slash.
        EntryType::Regular | EntryType::Continuous if name.ends_with(b"/") && size == 0 => {
            Node::Directory
        }
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            budget.charge_holes(holes.bytes())?;
            let can_reassemble = size > 0 && tree.can_read(&attributes);
            let length = size + holes.bytes();
            let fill = |file: &mut File, buffer: &mut [u8]| {
                for region in holes.regions(length) {
                    if region.start > 0 {
                        file.seek(SeekFrom::Start(region.start))?;
                    }
                    let mut data = data.by_ref().take(region.end - region.start);
                    let mut write = || copy(&mut data, file, buffer);
                    if can_reassemble { split.file(&path, region.start, write) } else { write() }?;
                }
                if length > size {
                    file.set_len(length)?;
                }
                Ok(size)
            };
            return tree.create_file(&path, &attributes, fill);
        }
        EntryType::Directory => Node::Directory,
        EntryType::Symlink => Node::Link(link_name),
        EntryType::Fifo => Node::Fifo,
        EntryType::Char => Node::CharDevice(device),
        EntryType::Block => Node::BlockDevice(device),
        other => return Err(invalid(format!("unknown entry type {:?}", other.as_byte()))),
    };
    tree.create(&path, &node, &attributes).map(|()| 0)
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

#[cfg(test)]
mod tests;
