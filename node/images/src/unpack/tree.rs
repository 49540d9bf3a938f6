//! Writes a layer's directory tree below one descriptor. The kernel resolves every path inside it,
//! so no link in the archive can lead out, wherever it points.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    rc::Rc,
};

pub(crate) use boss_guest::pack::Attributes;
use boss_guest::root_dir::open_in_root;
use rustix::{
    fs::{
        AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps, Uid,
        XattrFlags, chmodat, chownat, fchmod, fchown, fsetxattr, futimens, linkat, lsetxattr,
        mkdirat, mknodat, openat, renameat_with, statat, symlinkat, unlinkat, utimensat,
    },
    io::Errno,
};

use super::{LowerLink, Ownership, invalid};

const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// The mode of directories without an archive entry.
const DEFAULT_MODE: u32 = 0o755;
const BUFFER_BYTES: usize = 128 * 1024;
/// The extended attribute in which fuse-overlayfs and podman look for owners that could not be set.
pub(crate) const OVERRIDE_STAT_XATTR: &str = "user.containers.override_stat";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// A file system entry without contents.
#[derive(Debug)]
pub(super) enum Node {
    Directory,
    Link(Vec<u8>),
    Fifo,
    CharDevice(u64),
    BlockDevice(u64),
}

/// The mode and time of a directory. They are set last: creating files in it needs write permission
/// and changes its time.
struct DeferredAttributes {
    mode: u32,
    modified: Option<Timespec>,
    /// Also set last, or the entries that are created in the directory would inherit it.
    default_acl: Option<Vec<u8>>,
}

impl DeferredAttributes {
    const IMPLICIT: Self = Self { mode: DEFAULT_MODE, modified: None, default_acl: None };
}

/// The directory tree that is being filled.
pub(super) struct Tree {
    root: Rc<OwnedFd>,
    ownership: Ownership,
    directories: BTreeMap<PathBuf, DeferredAttributes>,
    /// The parent directory of the previous entry, cached because the next entry usually shares it.
    cached_parent: Option<(PathBuf, Rc<OwnedFd>)>,
    lower_links: Vec<LowerLink>,
    buffer: Vec<u8>,
    has_replaced: bool,
}

impl Tree {
    pub(super) fn open(dir: &Path, ownership: Ownership) -> io::Result<Self> {
        let root = Rc::new(openat(CWD, dir, DIRECTORY_FLAGS, Mode::empty())?);
        let directories = [(PathBuf::new(), DeferredAttributes::IMPLICIT)];
        let buffer = vec![0; BUFFER_BYTES];
        let directories = directories.into();
        Ok(Self {
            root,
            ownership,
            directories,
            cached_parent: None,
            lower_links: Vec::new(),
            buffer,
            has_replaced: false,
        })
    }

    /// Whether an entry has replaced another.
    pub(super) fn has_replaced(&self) -> bool {
        self.has_replaced
    }

    /// Whether this process can read a file with these attributes again.
    pub(super) fn can_read(&self, attributes: &Attributes) -> bool {
        self.ownership == Ownership::Preserved || attributes.mode & 0o400 != 0
    }

    /// Sets the attributes of the root.
    pub(super) fn set_root_attributes(&mut self, attributes: &Attributes) -> io::Result<()> {
        self.set_dir_attributes(Path::new(""), &self.root.clone(), attributes)
    }

    /// Writes a file, replacing any existing entry, and returns its size.
    pub(super) fn write_file(
        &mut self,
        path: &Path,
        contents: &mut impl Read,
        attributes: &Attributes,
    ) -> io::Result<u64> {
        self.create_file(path, attributes, |file, buffer| copy(contents, file, buffer))
    }

    /// Like `write_file`, but `fill` writes the contents. It receives the file and a buffer.
    pub(super) fn create_file(
        &mut self,
        path: &Path,
        attributes: &Attributes,
        fill: impl FnOnce(&mut File, &mut [u8]) -> io::Result<u64>,
    ) -> io::Result<u64> {
        let (parent, name) = self.parent_and_name(path)?;
        // Never open an existing file, and never follow a link.
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let create = || openat(&parent, name, flags, Mode::from_raw_mode(0o600));
        let mut file = File::from(self.create_or_replace(&parent, name, create)?);
        let size = fill(&mut file, &mut self.buffer)?;
        self.set_owner(&file, attributes, FileType::RegularFile)?;
        // After the chown, which clears setuid bits and capabilities.
        fchmod(&file, Mode::from_raw_mode(attributes.mode))?;
        set_xattrs(&file, attributes)?;
        futimens(&file, &times(attributes.modified))?;
        Ok(size)
    }

    /// Creates an entry without contents, replacing any existing one. An existing directory is
    /// kept, with its contents, if the new entry is a directory too.
    pub(super) fn create(
        &mut self,
        path: &Path,
        node: &Node,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let (parent, name) = self.parent_and_name(path)?;
        let mode = Mode::from_raw_mode(attributes.mode);
        let created = match node {
            Node::Directory => {
                let dir = self.create_dir(&parent, name)?;
                return self.set_dir_attributes(path, &dir, attributes);
            }
            Node::Link(target) => self.create_or_replace(&parent, name, || {
                symlinkat(OsStr::from_bytes(target), &parent, name)
            }),
            Node::Fifo => self.create_or_replace(&parent, name, || {
                mknodat(&parent, name, FileType::Fifo, mode, 0)
            }),
            Node::CharDevice(device) => self.create_or_replace(&parent, name, || {
                mknodat(&parent, name, FileType::CharacterDevice, mode, *device)
            }),
            Node::BlockDevice(device) => self.create_or_replace(&parent, name, || {
                mknodat(&parent, name, FileType::BlockDevice, mode, *device)
            }),
        };
        match created {
            // Only root can create devices; containers get theirs from the launcher.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && node.is_device() => {
                return Ok(());
            }
            result => result?,
        }
        if self.ownership == Ownership::Preserved {
            let (uid, gid) = owner(attributes);
            chownat(&parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if !matches!(node, Node::Link(_)) {
            // The entry was just created and is not a link. The umask may have cleared some bits.
            chmodat(&parent, name, mode, AtFlags::empty())?;
        }
        for (key, value) in immediate_xattrs(attributes) {
            // A link or a special file cannot be opened, and only a path reaches its attributes.
            let path = Path::new("/proc/self/fd").join(parent.as_raw_fd().to_string()).join(name);
            ignore_unsupported(lsetxattr(path, key.as_slice(), value, XattrFlags::empty()))?;
        }
        utimensat(&parent, name, &times(attributes.modified), AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(())
    }

    /// Creates a hard link. A target that is missing from this layer may be in a lower one, and is
    /// recorded.
    pub(super) fn hard_link(&mut self, path: &Path, target: &Path) -> io::Result<()> {
        if path == target {
            return Ok(());
        }
        let lower_link = || LowerLink { path: path.to_owned(), target: target.to_owned() };
        let target_name = target
            .file_name()
            .ok_or_else(|| invalid("the hard link points to the root directory"))?;
        let target_parent = match self.open_dir(parent_of(target), OFlags::empty()) {
            Err(Errno::NOENT | Errno::NOTDIR) => {
                self.lower_links.push(lower_link());
                return Ok(());
            }
            opened => opened?,
        };
        if let Err(Errno::NOENT) = statat(&target_parent, target_name, AtFlags::SYMLINK_NOFOLLOW) {
            self.lower_links.push(lower_link());
            return Ok(());
        }
        let (parent, name) = self.parent_and_name(path)?;
        // Do not follow: if the target is a symbolic link, link to the link itself.
        let link = || linkat(&target_parent, target_name, &parent, name, AtFlags::empty());
        self.create_or_replace(&parent, name, link)
    }

    /// Hides this name in lower layers. An entry of this layer is newer, and is kept.
    pub(super) fn create_whiteout(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.parent_and_name(path)?;
        match mknodat(&parent, name, FileType::CharacterDevice, Mode::empty(), 0) {
            Ok(()) => Ok(()),
            Err(Errno::EXIST) if is_dir(&parent, name)? => self.make_opaque(path),
            Err(Errno::EXIST) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Hides the contents that lower layers have in this directory.
    pub(super) fn make_opaque(&mut self, path: &Path) -> io::Result<()> {
        let dir = self.ensure_dir(path)?;
        self.mark_opaque(&dir)
    }

    /// The directories below the root that have had no entry so far.
    pub(super) fn implicit_directories(&self) -> Vec<PathBuf> {
        let implicit = self.directories.iter().filter(|(_, deferred)| deferred.modified.is_none());
        implicit.map(|(path, _)| path.clone()).filter(|path| path.parent().is_some()).collect()
    }

    /// Applies the deferred attributes, and returns the links whose targets are still missing.
    pub(super) fn finish(mut self) -> io::Result<Vec<LowerLink>> {
        self.cached_parent = None;
        let mut links = std::mem::take(&mut self.lower_links);
        // A later entry may have replaced the link.
        links.retain(|link| self.is_absent(&link.path));
        // Inner directories first: an outer one may become inaccessible.
        for (path, deferred) in self.directories.iter().rev() {
            let opened = match self.open_dir(path, OFlags::NOFOLLOW) {
                // Another entry has replaced the directory.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => continue,
                opened => opened?,
            };
            if let Some(acl) = &deferred.default_acl {
                ignore_unsupported(fsetxattr(&opened, DEFAULT_ACL, acl, XattrFlags::empty()))?;
            }
            if let Some(modified) = deferred.modified {
                futimens(&opened, &times(modified))?;
            }
            fchmod(&opened, Mode::from_raw_mode(deferred.mode))?;
        }
        Ok(links)
    }

    fn is_absent(&self, path: &Path) -> bool {
        let parent = self.open_dir(parent_of(path), OFlags::empty());
        let name = path.file_name().unwrap_or_default();
        parent.is_err()
            || parent.is_ok_and(|dir| statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_err())
    }

    fn mark_opaque(&self, dir: impl AsFd) -> io::Result<()> {
        // An overlay that is mounted without root, with the option `userxattr`, reads the `user`
        // attribute.
        let name = match self.ownership {
            Ownership::Preserved => "trusted.overlay.opaque",
            Ownership::Recorded => "user.overlay.opaque",
        };
        Ok(fsetxattr(dir, name, b"y", XattrFlags::empty())?)
    }

    fn set_dir_attributes(
        &mut self,
        path: &Path,
        dir: &OwnedFd,
        attributes: &Attributes,
    ) -> io::Result<()> {
        self.set_owner(dir, attributes, FileType::Directory)?;
        set_xattrs(dir, attributes)?;
        let default_acl = attributes.xattrs.iter().rfind(|(name, _)| name == DEFAULT_ACL);
        let deferred = DeferredAttributes {
            mode: attributes.mode,
            modified: Some(attributes.modified),
            default_acl: default_acl.map(|(_, value)| value.clone()),
        };
        self.directories.insert(path.to_owned(), deferred);
        Ok(())
    }

    fn set_owner(
        &self,
        file: impl AsFd,
        attributes: &Attributes,
        kind: FileType,
    ) -> io::Result<()> {
        let (uid, gid) = owner(attributes);
        match self.ownership {
            Ownership::Preserved => Ok(fchown(file, uid, gid)?),
            Ownership::Recorded if (attributes.uid, attributes.gid) == (0, 0) => Ok(()),
            Ownership::Recorded => {
                let kind = if kind == FileType::Directory { "dir" } else { "file" };
                let text =
                    format!("{}:{}:{:o}:{kind}", attributes.uid, attributes.gid, attributes.mode);
                ignore_unsupported(fsetxattr(
                    file,
                    OVERRIDE_STAT_XATTR,
                    text.as_bytes(),
                    XattrFlags::empty(),
                ))
            }
        }
    }

    /// Opens an entry's parent directory, creating it if needed, and returns it with the entry's
    /// name.
    fn parent_and_name<'p>(&mut self, path: &'p Path) -> io::Result<(Rc<OwnedFd>, &'p OsStr)> {
        let name = path.file_name().ok_or_else(|| invalid("the path has no file name"))?;
        Ok((self.ensure_dir(parent_of(path))?, name))
    }

    /// Opens a directory inside the root, creating missing components.
    fn ensure_dir(&mut self, path: &Path) -> io::Result<Rc<OwnedFd>> {
        if path.as_os_str().is_empty() {
            return Ok(self.root.clone());
        }
        if let Some((cached_parent, dir)) = &self.cached_parent
            && cached_parent == path
        {
            return Ok(dir.clone());
        }
        let opened = match self.open_dir(path, OFlags::empty()) {
            Ok(opened) => opened,
            Err(Errno::NOENT | Errno::NOTDIR) => {
                let (parent, name) = self.parent_and_name(path)?;
                let created = self.create_dir(&parent, name)?;
                self.directories.insert(path.to_owned(), DeferredAttributes::IMPLICIT);
                created
            }
            Err(error) => return Err(error.into()),
        };
        let opened = Rc::new(opened);
        self.cached_parent = Some((path.to_owned(), opened.clone()));
        Ok(opened)
    }

    /// Opens a directory, following links inside the root as the container would.
    fn open_dir(&self, path: &Path, extra_flags: OFlags) -> rustix::io::Result<OwnedFd> {
        open_in_root(&self.root, path, DIRECTORY_FLAGS | extra_flags)
    }

    /// Creates a directory, or opens the existing one.
    fn create_dir(&mut self, parent: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
        // Private until the layer is complete, and writable whatever mode the archive gives it.
        let create = || mkdirat(parent, name, Mode::RWXU);
        if let Err(error) = create() {
            if error != Errno::EXIST {
                return Err(error.into());
            }
            if !is_dir(parent, name)? {
                let was_whiteout = is_whiteout(parent, name)?;
                self.create_or_replace(parent, name, create)?;
                if was_whiteout {
                    // The lower directory was deleted and this one is new, so the old contents must
                    // not show through.
                    self.mark_opaque(openat(
                        parent,
                        name,
                        DIRECTORY_FLAGS | OFlags::NOFOLLOW,
                        Mode::empty(),
                    )?)?;
                }
            }
        }
        Ok(openat(parent, name, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty())?)
    }

    /// Runs `create`, and retries it after removing an entry that is in the way.
    fn create_or_replace<T>(
        &mut self,
        parent: &OwnedFd,
        name: &OsStr,
        create: impl Fn() -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        match create() {
            Err(Errno::EXIST) => {
                // The removed entry may be the cached directory.
                self.cached_parent = None;
                self.has_replaced = true;
                remove(parent, name)?;
                Ok(create()?)
            }
            created => Ok(created?),
        }
    }
}

impl Node {
    fn is_device(&self) -> bool {
        matches!(self, Self::CharDevice(_) | Self::BlockDevice(_))
    }
}

/// Copies `contents` to the file's position, and returns their length.
pub(super) fn copy(
    contents: &mut impl Read,
    file: &mut File,
    buffer: &mut [u8],
) -> io::Result<u64> {
    let mut size = 0;
    loop {
        let count = contents.read(buffer)?;
        if count == 0 {
            return Ok(size);
        }
        file.write_all(&buffer[..count])?;
        size += count as u64;
    }
}

/// Removes a directory recursively, including entries whose modes would protect them from their
/// owner.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    let name = path.file_name().ok_or_else(|| invalid("the path has no file name"))?;
    match openat(CWD, parent_of(path), DIRECTORY_FLAGS, Mode::empty()) {
        Err(Errno::NOENT) => Ok(()),
        parent => remove(&parent?, name),
    }
}

/// Removes an entry without following links. Inner directories are moved up before they are
/// emptied, so that depth costs neither stack nor descriptors.
fn remove(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    let Some(top) = unlink_or_open(parent, name)? else {
        return Ok(());
    };
    let mut moved = 0_u64;
    loop {
        let names = list_dir(&top)?;
        if names.is_empty() {
            return Ok(unlinkat(parent, name, AtFlags::REMOVEDIR)?);
        }
        for name in names {
            let Some(dir) = unlink_or_open(&top, &name)? else { continue };
            for inner in list_dir(&dir)? {
                if unlink_or_open(&dir, &inner)?.is_some() {
                    move_up(&dir, &inner, &top, &mut moved)?;
                }
            }
            unlinkat(&top, &name, AtFlags::REMOVEDIR)?;
        }
    }
}

fn move_up(dir: &OwnedFd, name: &OsStr, top: &OwnedFd, moved: &mut u64) -> io::Result<()> {
    loop {
        *moved += 1;
        match renameat_with(dir, name, top, moved.to_string(), RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => {}
            renamed => return Ok(renamed?),
        }
    }
}

/// Unlinks a non-directory; for a directory, makes it accessible and opens it.
fn unlink_or_open(parent: &OwnedFd, name: &OsStr) -> io::Result<Option<OwnedFd>> {
    match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(None),
        Err(Errno::ISDIR) => {}
        Err(error) => return Err(error.into()),
    }
    if !rustix::process::geteuid().is_root() {
        chmodat(parent, name, Mode::RWXU, AtFlags::empty())?;
    }
    Ok(Some(openat(parent, name, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty())?))
}

fn list_dir(dir: &OwnedFd) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            names.push(OsStr::from_bytes(name).to_owned());
        }
    }
    Ok(names)
}

fn set_xattrs(file: impl AsFd, attributes: &Attributes) -> io::Result<()> {
    for (name, value) in immediate_xattrs(attributes) {
        ignore_unsupported(fsetxattr(&file, name.as_slice(), value, XattrFlags::empty()))?;
    }
    Ok(())
}

/// The extended attributes that are set when their file is created.
fn immediate_xattrs(attributes: &Attributes) -> impl Iterator<Item = &(Vec<u8>, Vec<u8>)> {
    attributes.xattrs.iter().filter(|(name, _)| {
        // These would redirect overlayfs to other files.
        let is_overlay_xattr =
            name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.");
        !is_overlay_xattr && name != DEFAULT_ACL
    })
}

/// Ignores unsupported attributes, as Docker does: not every file system has every attribute, and
/// some require root.
fn ignore_unsupported(result: rustix::io::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn is_dir(parent: &OwnedFd, name: &OsStr) -> io::Result<bool> {
    let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
}

fn is_whiteout(parent: &OwnedFd, name: &OsStr) -> io::Result<bool> {
    let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    Ok(kind == FileType::CharacterDevice && stat.st_rdev == 0)
}

fn parent_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

fn owner(attributes: &Attributes) -> (Option<Uid>, Option<Gid>) {
    (Some(Uid::from_raw(attributes.uid)), Some(Gid::from_raw(attributes.gid)))
}

fn times(modified: Timespec) -> Timestamps {
    Timestamps { last_access: modified, last_modification: modified }
}
