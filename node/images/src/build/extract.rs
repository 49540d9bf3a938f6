//! Extracts the tar archives of `ADD` into a file tree.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use boss_node_host::disk::Ledger;
use tar::EntryType;
use tokio_util::sync::CancellationToken;

use super::{
    owner::Owner,
    path_error,
    tree::{Entry, Kind, Tree},
};
use crate::{
    decompress::{Bounded, Budget, decompress},
    guarded::DiskGuardReader,
    unpack::{self, Archive, HEADER_BYTES_MAX, clean, remove_tree},
};

const BZIP2: &[u8] = b"BZh";
const XZ: &[u8] = b"\xfd7zXZ\0";
/// `xz -9` needs 65 MiB.
const XZ_MEMORY_KIB_MAX: u32 = 256 * 1024;

/// Holds the data of extracted files and heredocs until the layer is written.
pub(super) struct TempFiles {
    dir: PathBuf,
    count: u64,
    budget: Budget,
    ledger: Ledger,
    cancelled: CancellationToken,
}

impl TempFiles {
    /// `dir` is created when it is needed, and removed on drop.
    pub(super) fn new(
        dir: PathBuf,
        bytes_max: u64,
        ledger: Ledger,
        cancelled: CancellationToken,
    ) -> Self {
        Self { dir, count: 0, budget: Budget::without_holes(bytes_max), ledger, cancelled }
    }

    pub(super) fn create(&mut self) -> io::Result<(File, Kind)> {
        if self.count == 0 {
            fs::create_dir_all(&self.dir)?;
        }
        self.count += 1;
        let data = self.dir.join(self.count.to_string());
        let file = File::create(&data)?;
        let inode = Some(file.metadata()?.ino());
        Ok((file, Kind::File { data, inode }))
    }
}

impl Drop for TempFiles {
    fn drop(&mut self) {
        // The next agent removes what is left.
        let _ = remove_tree(&self.dir);
    }
}

/// Whether the file begins with a tar entry, after any decompression. Its name does not matter.
pub(super) fn is_archive(path: &Path) -> bool {
    let first = open(path).and_then(|data| Archive::new(data.take(HEADER_BYTES_MAX)).next_entry());
    matches!(first, Ok(Some(_)))
}

/// Extracts an archive into the existing directory `target`.
pub(super) fn extract(
    path: &Path,
    tree: &mut Tree,
    target: &Path,
    owner: Owner,
    temp_files: &mut TempFiles,
) -> io::Result<()> {
    let budget = temp_files.budget.clone();
    let source = DiskGuardReader::new(open(path)?, &temp_files.ledger, path)
        .until(temp_files.cancelled.clone());
    let mut archive = Archive::new(Bounded { source, budget: budget.clone() });
    loop {
        budget.begin_header(HEADER_BYTES_MAX);
        let header = archive.next_entry()?;
        budget.end_header();
        let Some(header) = header else { return Ok(()) };
        let Some(path) = locate(tree, target, &header.name)? else { continue };
        let modified_s = header.attributes.modified.tv_sec;
        tree.create_dirs(path.parent().unwrap_or(target), 0o755, Owner::default(), modified_s)?;
        let kind = match header.kind {
            EntryType::Directory => Kind::Directory,
            EntryType::Regular if header.name.ends_with(b"/") && header.size == 0 => {
                Kind::Directory
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                write_data(&header, &mut archive, temp_files)?
            }
            EntryType::Symlink => Kind::Symlink(OsStr::from_bytes(&header.link_name).into()),
            EntryType::Link => {
                let first = locate(tree, target, &header.link_name)?.unwrap_or_default();
                let first = tree.get(&first)?.filter(|entry| !entry.is_dir());
                first.ok_or_else(|| path_error(&path, "the hard link has no target"))?.kind
            }
            EntryType::Fifo | EntryType::Char | EntryType::Block => {
                Kind::Special(header.kind, header.device)
            }
            _ => return Err(path_error(&path, "unknown file type")),
        };
        tree.insert(&path, owner.apply(Entry { kind, attributes: header.attributes }))?;
    }
}

/// Resolves the name of an archive entry, except for its last component. Returns `None` for the
/// archive's root, whose attributes are not applied.
fn locate(tree: &Tree, target: &Path, name: &[u8]) -> io::Result<Option<PathBuf>> {
    let path = clean(name)?;
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };
    Ok(Some(tree.resolve(&target.join(parent))?.join(name)))
}

fn write_data(
    header: &unpack::Entry,
    data: &mut impl Read,
    temp_files: &mut TempFiles,
) -> io::Result<Kind> {
    let (mut file, kind) = temp_files.create()?;
    let length = header.size + header.holes.bytes();
    for region in header.holes.regions(length) {
        file.seek(SeekFrom::Start(region.start))?;
        io::copy(&mut data.by_ref().take(region.end - region.start), &mut file)?;
    }
    file.set_len(length)?;
    Ok(kind)
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let mut file = BufReader::new(File::open(path)?);
    if file.fill_buf()?.starts_with(BZIP2) {
        return Ok(Box::new(bzip2::bufread::MultiBzDecoder::new(file)));
    }
    if file.fill_buf()?.starts_with(XZ) {
        return Ok(Box::new(lzma_rust2::XzReader::new_mem_limit(file, true, XZ_MEMORY_KIB_MAX)));
    }
    decompress(file)
}
