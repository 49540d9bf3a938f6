//! A file tree that is never mounted: entries in memory, on top of unpacked layers. Symbolic links
//! are resolved here and never by the kernel, so none can lead to the node's files.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{self, File, Metadata},
    io,
    ops::Bound,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileTypeExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{Timespec, lgetxattr};
use tar::EntryType;

use super::{owner::Owner, path_error};
use crate::unpack::{Attributes, OPAQUE_XATTRS, OVERRIDE_STAT_XATTR, xattrs};

const SETGID: u32 = 0o2000;
/// The kernel's limits for one path.
const SYMLINKS_MAX: usize = 40;
const PATH_BYTES_MAX: usize = 4_096;
/// The memory limit for the entries of a tree, enough for about a million files.
const MEMORY_BYTES_MAX: usize = 384 << 20;
/// The memory that an entry needs besides its path, link target and extended attributes.
const ENTRY_BYTES: usize = 300;

/// A file of any type.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    /// `data` is a regular file on the node. Entries with the same `inode` are hard links.
    File {
        data: PathBuf,
        inode: Option<u64>,
    },
    Symlink(PathBuf),
    /// A named pipe, or a device with its number.
    Special(EntryType, u64),
}

impl Entry {
    /// Creates an entry that belongs to root.
    pub(super) fn new(kind: Kind, mode: u32, modified_s: i64) -> Self {
        let modified = Timespec { tv_sec: modified_s, tv_nsec: 0 };
        Self { kind, attributes: Attributes { uid: 0, gid: 0, mode, modified, xattrs: Vec::new() } }
    }

    pub(super) fn is_dir(&self) -> bool {
        self.kind == Kind::Directory
    }

    /// Reads an entry of a layer. Returns `None` for a whiteout.
    fn read(path: &Path, metadata: &Metadata) -> io::Result<Option<Self>> {
        let inode = (metadata.nlink() > 1).then(|| metadata.ino());
        let kind = match metadata.file_type() {
            kind if kind.is_dir() => Kind::Directory,
            kind if kind.is_file() => Kind::File { data: path.to_owned(), inode },
            kind if kind.is_symlink() => Kind::Symlink(fs::read_link(path)?),
            kind if kind.is_fifo() => Kind::Special(EntryType::Fifo, 0),
            kind if kind.is_block_device() => Kind::Special(EntryType::Block, metadata.rdev()),
            _ if metadata.rdev() == 0 => return Ok(None),
            _ => Kind::Special(EntryType::Char, metadata.rdev()),
        };
        let mut entry = Self::new(kind, metadata.mode() & 0o7777, metadata.mtime());
        let attributes = &mut entry.attributes;
        attributes.modified.tv_nsec = metadata.mtime_nsec();
        if metadata.is_dir() || metadata.is_file() {
            attributes.xattrs = xattrs(File::open(path)?)?;
        }
        (attributes.uid, attributes.gid) = if rustix::process::geteuid().is_root() {
            (metadata.uid(), metadata.gid())
        } else {
            recorded_owner(attributes).unwrap_or_default()
        };
        let of_node =
            ["trusted.overlay.", "user.overlay.", "security.selinux", OVERRIDE_STAT_XATTR];
        attributes
            .xattrs
            .retain(|(name, _)| !of_node.iter().any(|prefix| name.starts_with(prefix.as_bytes())));
        Ok(Some(entry))
    }

    fn memory_bytes(&self) -> usize {
        let xattrs = self.attributes.xattrs.iter();
        let xattrs = xattrs.map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        let target = if let Kind::Symlink(path) = &self.kind { path.as_os_str().len() } else { 0 };
        ENTRY_BYTES + target + xattrs.sum::<usize>()
    }
}

/// The owner that a rootless agent could not set when it unpacked the file.
fn recorded_owner(attributes: &Attributes) -> Option<(u32, u32)> {
    let mut xattrs = attributes.xattrs.iter();
    let (_, value) = xattrs.find(|(name, _)| name == OVERRIDE_STAT_XATTR.as_bytes())?;
    let mut fields = std::str::from_utf8(value).ok()?.split(':');
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// The tree. Except for [`Tree::resolve`], its methods take resolved paths, which are relative to
/// the root.
#[derive(Default)]
pub(super) struct Tree {
    /// Lowest first. They must not change.
    layers: Vec<PathBuf>,
    entries: BTreeMap<PathBuf, Entry>,
    memory_bytes: usize,
    /// The last result of `merged_dirs`: consecutive lookups are mostly in one directory.
    cached_dirs: RefCell<Option<(PathBuf, Vec<PathBuf>)>>,
}

impl Tree {
    pub(super) fn from_layers(layers: &[PathBuf]) -> Self {
        Self { layers: layers.to_vec(), ..Self::default() }
    }

    /// The entries on top of the layers, each directory before its contents.
    pub(super) fn entries(&self) -> &BTreeMap<PathBuf, Entry> {
        &self.entries
    }

    /// Looks up a path, without following a symbolic link.
    pub(super) fn get(&self, path: &Path) -> io::Result<Option<Entry>> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(Some(Entry::new(Kind::Directory, 0o755, 0)));
        };
        if let Some(entry) = self.entries.get(path) {
            return Ok(Some(entry.clone()));
        }
        for dir in self.merged_dirs(parent)? {
            let candidate = dir.join(name);
            if let Some(metadata) = metadata_if_exists(&candidate)? {
                return Entry::read(&candidate, &metadata);
            }
        }
        Ok(None)
    }

    /// Lists a directory in the order of its names.
    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Entry)>> {
        let mut names = BTreeSet::<OsString>::new();
        let mut after = dir.to_owned();
        while let Some(child) = self.paths_after(&after).next().filter(|path| path.starts_with(dir))
        {
            names.extend(child.file_name().map(ToOwned::to_owned));
            // This sorts between the child's descendants and its next sibling.
            after.clone_from(child);
            after.as_mut_os_string().push("\0");
        }
        for merged in self.merged_dirs(dir)? {
            for child in fs::read_dir(merged)? {
                names.insert(child?.file_name());
            }
        }
        let mut listed = Vec::new();
        for name in names {
            listed.extend(self.get(&dir.join(&name))?.map(|entry| (name, entry)));
        }
        Ok(listed)
    }

    /// Follows symbolic links and `..` as a process with this root would. The path need not exist.
    pub(super) fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        check_length(path)?;
        let mut pending: Vec<OsString> = path.iter().rev().map(ToOwned::to_owned).collect();
        let mut resolved = PathBuf::new();
        let mut symlinks = 0;
        while let Some(name) = pending.pop() {
            match name.as_bytes() {
                b"." => {}
                b"/" => resolved = PathBuf::new(),
                b".." => _ = resolved.pop(),
                _ => resolved.push(&name),
            }
            check_length(&resolved)?;
            if let Some(Entry { kind: Kind::Symlink(target), .. }) = self.get(&resolved)? {
                symlinks += 1;
                if symlinks > SYMLINKS_MAX {
                    return Err(path_error(path, "too many levels of symbolic links"));
                }
                resolved.pop();
                pending.extend(target.iter().rev().map(ToOwned::to_owned));
            }
        }
        Ok(resolved)
    }

    /// Adds or replaces an entry, whose parent must be a directory.
    pub(super) fn insert(&mut self, path: &Path, entry: Entry) -> io::Result<()> {
        let Some(name) = path.file_name() else { return Ok(()) };
        if name.as_bytes().starts_with(b".wh.") {
            return Err(path_error(path, "images reserve names that begin with .wh.; rename it"));
        }
        // A layer repeats the parents of its files, because overlayfs shows the highest directory.
        for parent in path.ancestors().skip(1).filter(|parent| parent.file_name().is_some()) {
            if self.entries.get(parent).is_some_and(Entry::is_dir) {
                break;
            }
            let directory = self.get(parent)?.filter(Entry::is_dir);
            self.put(parent, directory.ok_or_else(|| not_a_directory(parent))?)?;
        }
        if !entry.is_dir() && self.entries.contains_key(path) {
            let descendants = self.paths_after(path).take_while(|other| other.starts_with(path));
            for replaced in descendants.cloned().collect::<Vec<_>>() {
                self.entries.remove(&replaced);
            }
        }
        self.put(path, entry)
    }

    /// Creates the missing directories of a path. Below a setgid directory they inherit that bit and,
    /// unless they have an owner, its group.
    pub(super) fn create_dirs(
        &mut self,
        path: &Path,
        mode: u32,
        owner: Owner,
        modified_s: i64,
    ) -> io::Result<()> {
        let mut new = Entry::new(Kind::Directory, mode, modified_s);
        let mut missing = Vec::new();
        for dir in path.ancestors() {
            let Some(existing) = self.get(dir)? else {
                missing.push(dir);
                continue;
            };
            if !existing.is_dir() {
                return Err(not_a_directory(dir));
            }
            if existing.attributes.mode & SETGID != 0 {
                new.attributes.mode |= SETGID;
                new.attributes.gid = existing.attributes.gid;
            }
            break;
        }
        missing.into_iter().rev().try_for_each(|dir| self.insert(dir, owner.apply(new.clone())))
    }

    fn put(&mut self, path: &Path, entry: Entry) -> io::Result<()> {
        check_length(path)?;
        if let Kind::Symlink(target) = &entry.kind {
            check_length(target)?;
        }
        self.memory_bytes += path.as_os_str().len() + entry.memory_bytes();
        if self.memory_bytes > MEMORY_BYTES_MAX {
            return Err(io::Error::other("too many files for one step: copy fewer at a time"));
        }
        self.entries.insert(path.to_owned(), entry);
        Ok(())
    }

    fn paths_after<'a>(&'a self, path: &Path) -> impl Iterator<Item = &'a PathBuf> + use<'a> {
        self.entries
            .range::<Path, _>((Bound::Excluded(path), Bound::Unbounded))
            .map(|(path, _)| path)
    }

    /// The directories of the layers that overlayfs would merge into `dir`, highest first.
    fn merged_dirs(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let cached = self.cached_dirs.take();
        let below_cached =
            cached.and_then(|(path, dirs)| Some((dir.strip_prefix(path).ok()?, dirs)));
        let (rest, mut merged) =
            below_cached.unwrap_or_else(|| (dir, self.layers.iter().rev().cloned().collect()));
        for name in rest {
            for mut candidate in std::mem::take(&mut merged) {
                candidate.push(name);
                let Some(metadata) = metadata_if_exists(&candidate)? else { continue };
                let hides_lower = !metadata.is_dir() || is_opaque(&candidate);
                merged.extend(metadata.is_dir().then_some(candidate));
                if hides_lower {
                    break;
                }
            }
        }
        self.cached_dirs.replace(Some((dir.to_owned(), merged.clone())));
        Ok(merged)
    }
}

fn is_opaque(dir: &Path) -> bool {
    OPAQUE_XATTRS.iter().any(|name| lgetxattr(dir, *name, &mut [0_u8; 8][..]).is_ok())
}

fn metadata_if_exists(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        metadata => metadata.map(Some),
    }
}

fn check_length(path: &Path) -> io::Result<()> {
    if path.as_os_str().len() < PATH_BYTES_MAX {
        return Ok(());
    }
    Err(io::Error::other(format!("a path has {PATH_BYTES_MAX} bytes or more: shorten it")))
}

fn not_a_directory(path: &Path) -> io::Error {
    path_error(path, "not a directory: remove the file first, or choose another path")
}
