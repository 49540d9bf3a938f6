//! Packs an overlayfs upper directory as the archive of an OCI layer. A container controls the
//! directory, so no link in it is followed.

mod contents;

use std::{
    collections::{BTreeSet, HashMap},
    ffi::OsStr,
    fs::{File, Metadata},
    io::{self, Cursor, Read},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStrExt,
            fs::{FileTypeExt, MetadataExt},
        },
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{
        Dir, Mode, OFlags, ResolveFlags, Timespec, fgetxattr, flistxattr, getxattr, listxattr,
        openat2, readlinkat,
    },
    io::Errno,
};
use tar::{EntryType, Header};

pub use self::contents::Contents;

const BLOCK_BYTES: u64 = 512;
/// The kernel's limit for the list of a file's attribute names, and for one value.
const XATTR_BYTES_MAX: usize = 64 * 1024;
/// The id that a container sees for owners outside its range.
const NOBODY: u32 = 65_534;

type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// The metadata of an archive entry.
#[derive(Debug, Clone)]
pub struct Attributes {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub modified: Timespec,
    pub xattrs: Xattrs,
}

/// The mapping from owners on the host to owners in the container.
#[derive(Debug, Clone, Copy)]
pub enum Owners {
    /// The ids are the same.
    Host,
    /// The container's root is the host uid `first`, the start of a range of `count` ids.
    From { first: u32, count: u32 },
    /// The agent is not root: all files of a layer belong to the container's root.
    Root,
}

impl Owners {
    fn container_id(self, id: u32) -> u32 {
        match self {
            Self::Host => id,
            Self::From { first, count } => {
                id.checked_sub(first).filter(|id| *id < count).unwrap_or(NOBODY)
            }
            Self::Root => 0,
        }
    }

    /// Maps the ids inside file capabilities and access control lists.
    fn convert(self, name: &[u8], value: &mut Vec<u8>) {
        const REVISION_3_BYTES: usize = 24;
        const NAMED_TAGS: [u8; 2] = [2, 8];
        if matches!(self, Self::Host) {
            return;
        }
        if name == b"security.capability" && value.len() == REVISION_3_BYTES {
            // Convert to revision 2, which is revision 3 without the trailing root uid.
            value.truncate(REVISION_3_BYTES - 4);
            value[3] = 2;
        } else if name.starts_with(b"system.posix_acl_") && value.len() >= 4 {
            let (entries, _) = value[4..].as_chunks_mut::<8>();
            for entry in entries.iter_mut().filter(|entry| NAMED_TAGS.contains(&entry[0])) {
                let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
                entry[4..].copy_from_slice(&self.container_id(id).to_le_bytes());
            }
        }
    }
}

/// A reader that generates the archive on demand.
pub struct Pack {
    root: File,
    owners: Owners,
    /// A stack of the paths still to be packed.
    pending: Vec<PathBuf>,
    /// The first path of each file with several hard links, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
    headers: Cursor<Vec<u8>>,
    contents: Option<Contents>,
    /// The number of zero bytes that follow the current file's contents.
    padding: usize,
    is_closed: bool,
    current: PathBuf,
    buffer: Vec<u8>,
    failure: Option<String>,
    /// The paths that are left out.
    mount_points: BTreeSet<PathBuf>,
}

impl Pack {
    /// Packs the contents of a directory.
    pub fn open(directory: &Path, owners: Owners) -> io::Result<Self> {
        let root = File::open(directory)?;
        Ok(Self {
            pending: list_children(&root, Path::new(""))?,
            root,
            owners,
            linked: HashMap::new(),
            headers: Cursor::default(),
            contents: None,
            padding: 0,
            is_closed: false,
            current: PathBuf::new(),
            buffer: vec![0; XATTR_BYTES_MAX],
            failure: None,
            mount_points: BTreeSet::new(),
        })
    }

    /// Leaves out those of these files and directories that contain nothing but each other.
    pub fn omit_mount_points(&mut self, candidates: &BTreeSet<PathBuf>) {
        // Children come before their parents.
        for path in candidates.iter().rev() {
            if self.is_empty(path).unwrap_or(false) {
                self.mount_points.insert(path.clone());
            }
        }
    }

    fn is_empty(&self, path: &Path) -> io::Result<bool> {
        let metadata = self.open_below(path, OFlags::PATH)?.metadata()?;
        if !metadata.is_dir() {
            return Ok(metadata.is_file() && metadata.len() == 0);
        }
        let children = list_children(&self.open_below(path, OFlags::DIRECTORY)?, path)?;
        Ok(children.iter().all(|child| self.mount_points.contains(child)))
    }

    /// The file that could not be read, and the cause.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    fn read_next(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.headers.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            if let Some(contents) = self.contents.as_mut().filter(|contents| !contents.is_at_end())
            {
                return match contents.read(buffer)? {
                    0 => {
                        Err(io::Error::other("the file changed while it was being read; try again"))
                    }
                    count => Ok(count),
                };
            }
            let mut headers = vec![0; std::mem::take(&mut self.padding)];
            match self.pending.pop() {
                Some(path) if self.mount_points.contains(&path) => {}
                Some(path) => self.add(path, &mut headers)?,
                None if self.is_closed => return Ok(0),
                None => {
                    self.is_closed = true;
                    headers.extend([0; 2 * BLOCK_BYTES as usize]);
                }
            }
            self.headers = Cursor::new(headers);
        }
    }

    fn add(&mut self, path: PathBuf, out: &mut Vec<u8>) -> io::Result<()> {
        self.current.clone_from(&path);
        let name = path.file_name().unwrap_or_default().as_bytes();
        if name.starts_with(b".wh.") {
            return Err(io::Error::other("images reserve names that begin with .wh.; rename it"));
        }
        let handle = self.open_below(&path, OFlags::PATH)?;
        let metadata = handle.metadata()?;
        let kind = metadata.file_type();
        if kind.is_socket() {
            return Ok(());
        }
        if kind.is_char_device() && metadata.rdev() == 0 {
            let whiteout = [&b".wh."[..], name].concat();
            return write_whiteout(&path.with_file_name(OsStr::from_bytes(&whiteout)), out);
        }
        let mut entry = Entry::from_metadata(&path, &metadata, self.owners);
        if !kind.is_dir() && metadata.nlink() > 1 {
            let first = self.linked.entry((metadata.dev(), metadata.ino()));
            let first = first.or_insert_with(|| path.clone());
            if *first != path {
                return entry.write_link(EntryType::Link, first.as_os_str().as_bytes(), out);
            }
        }
        if !kind.is_dir() && !kind.is_file() {
            // A descriptor that was opened with O_PATH reaches attributes only through its path.
            let path = format!("/proc/self/fd/{}", handle.as_raw_fd());
            let (xattrs, _) = self.xattrs(
                |names| listxattr(&path, names),
                |name, value| getxattr(&path, name, value),
            )?;
            entry.record_xattrs(&xattrs);
        }
        if kind.is_symlink() {
            let target = readlinkat(&handle, "", Vec::new())?;
            return entry.write_link(EntryType::Symlink, target.as_bytes(), out);
        }
        if !kind.is_dir() && !kind.is_file() {
            return entry.write_special(&metadata, out);
        }
        let file = self.open_below(&path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?;
        if file.metadata()?.ino() != metadata.ino() {
            return Err(io::Error::other("the file changed while it was being read; try again"));
        }
        let (xattrs, is_opaque) = self.xattrs(
            |names| flistxattr(&file, names),
            |name, value| fgetxattr(&file, name, value),
        )?;
        entry.record_xattrs(&xattrs);
        if kind.is_file() {
            let contents = entry.write_file(&path, file, &metadata, out)?;
            self.padding = padding(contents.remaining());
            self.contents = Some(contents);
            return Ok(());
        }
        self.pending.extend(list_children(&file, &path)?);
        entry.write(EntryType::Directory, 0, out)?;
        if is_opaque { write_whiteout(&path.join(".wh..wh..opq"), out) } else { Ok(()) }
    }

    fn open_below(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        Ok(openat2(&self.root, path, flags, Mode::empty(), resolve)?.into())
    }

    /// The file's own attributes, and whether overlayfs has marked it as opaque.
    fn xattrs(
        &mut self,
        list: impl FnOnce(&mut [u8]) -> Result<usize, Errno>,
        get: impl Fn(&[u8], &mut [u8]) -> Result<usize, Errno>,
    ) -> io::Result<(Xattrs, bool)> {
        let length = match list(&mut self.buffer[..]) {
            Err(Errno::NOTSUP) => 0,
            listed => listed?,
        };
        let names = self.buffer[..length].to_vec();
        let overlay_prefix: &[u8] = match self.owners {
            Owners::Host | Owners::From { .. } => b"trusted.overlay.",
            Owners::Root => b"user.overlay.",
        };
        let mut xattrs = Xattrs::new();
        let mut is_opaque = false;
        for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let length = get(name, &mut self.buffer[..])?;
            let mut value = self.buffer[..length].to_vec();
            match name.strip_prefix(overlay_prefix) {
                Some(b"opaque") => is_opaque = value == b"y",
                Some(b"redirect" | b"metacopy") => {
                    let problem = "overlayfs stored it as a redirect or a metadata-only copy; copy the \
                                   files to a new pod";
                    return Err(io::Error::other(problem));
                }
                Some(_) => {}
                // The SELinux label belongs to the node.
                None if name == b"security.selinux" => {}
                None if name.contains(&b'=') => {
                    return Err(io::Error::other("an extended attribute has = in its name"));
                }
                None => {
                    self.owners.convert(name, &mut value);
                    xattrs.push((name.to_vec(), value));
                }
            }
        }
        xattrs.sort();
        Ok((xattrs, is_opaque))
    }
}

impl Read for Pack {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.read_next(buffer);
        if let Err(error) = &read {
            self.failure = Some(format!("{:?}: {error}", Path::new("/").join(&self.current)));
        }
        read
    }
}

/// Lists a directory in descending order, so that equal directories give equal archives.
fn list_children(directory: &File, path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut children = Vec::new();
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            children.push(path.join(OsStr::from_bytes(name)));
        }
    }
    children.sort_by(|left, right| right.cmp(left));
    Ok(children)
}

/// Writes a whiteout: an empty file whose name marks a deletion.
fn write_whiteout(path: &Path, out: &mut Vec<u8>) -> io::Result<()> {
    Entry::with_path(path).write(EntryType::Regular, 0, out)
}

/// The number of zero bytes that follow data of this length.
pub fn padding(length: u64) -> usize {
    (length.wrapping_neg() % BLOCK_BYTES) as usize
}

/// A header, and the PAX records for what it cannot hold.
pub struct Entry {
    header: Header,
    records: Vec<u8>,
}

impl Entry {
    fn with_path(path: &Path) -> Self {
        let mut entry = Self { header: blank_header(), records: Vec::new() };
        let path = path.as_os_str().as_bytes();
        if !copy_truncated(&mut entry.header.as_old_mut().name, path) {
            entry.record(b"path", path);
        }
        entry
    }

    fn from_metadata(path: &Path, metadata: &Metadata, owners: Owners) -> Self {
        let attributes = Attributes {
            uid: owners.container_id(metadata.uid()),
            gid: owners.container_id(metadata.gid()),
            mode: metadata.mode() & 0o7777,
            modified: Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() },
            xattrs: Vec::new(),
        };
        Self::new(path, &attributes)
    }

    /// Starts the header of a file of any type.
    pub fn new(path: &Path, attributes: &Attributes) -> Self {
        let mut entry = Self::with_path(path);
        entry.header.set_mode(attributes.mode);
        entry.header.set_uid(attributes.uid.into());
        entry.header.set_gid(attributes.gid.into());
        entry.record_xattrs(&attributes.xattrs);
        let Timespec { tv_sec: seconds, tv_nsec: nanoseconds } = attributes.modified;
        entry.header.set_mtime(u64::try_from(seconds).unwrap_or_default());
        // Build tools compare times to the nanosecond.
        if seconds < 0 && nanoseconds > 0 {
            let fraction = 1_000_000_000 - nanoseconds;
            entry.record(b"mtime", format!("-{}.{fraction:09}", -(seconds + 1)).as_bytes());
        } else if seconds < 0 {
            entry.record(b"mtime", seconds.to_string().as_bytes());
        } else if nanoseconds > 0 {
            entry.record(b"mtime", format!("{seconds}.{nanoseconds:09}").as_bytes());
        }
        entry
    }

    /// A record begins with its own length, those digits included.
    fn record(&mut self, key: &[u8], value: &[u8]) {
        let rest = key.len() + value.len() + " =\n".len();
        let mut length = rest;
        while length != rest + length.to_string().len() {
            length = rest + length.to_string().len();
        }
        for part in [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"] {
            self.records.extend_from_slice(part);
        }
    }

    fn record_xattrs(&mut self, xattrs: &Xattrs) {
        for (name, value) in xattrs {
            self.record(&[&b"SCHILY.xattr."[..], name].concat(), value);
        }
    }

    /// Writes a hard link or a symbolic link.
    pub fn write_link(
        mut self,
        kind: EntryType,
        target: &[u8],
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        if !copy_truncated(&mut self.header.as_old_mut().linkname, target) {
            self.record(b"linkpath", target);
        }
        self.write(kind, 0, out)
    }

    /// Writes the header of a regular file. The returned contents and their padding must follow.
    pub fn write_file(
        mut self,
        path: &Path,
        file: File,
        metadata: &Metadata,
        out: &mut Vec<u8>,
    ) -> io::Result<Contents> {
        let contents = Contents::new(file, metadata)?;
        let stored = contents.remaining();
        let mut map = Vec::new();
        if stored < metadata.len() {
            self.record(b"GNU.sparse.major", b"1");
            self.record(b"GNU.sparse.minor", b"0");
            self.record(b"GNU.sparse.name", path.as_os_str().as_bytes());
            self.record(b"GNU.sparse.realsize", metadata.len().to_string().as_bytes());
            map = contents.sparse_map(metadata.len());
        }
        self.write(EntryType::Regular, map.len() as u64 + stored, out)?;
        out.extend(map);
        Ok(contents)
    }

    fn write_special(self, metadata: &Metadata, out: &mut Vec<u8>) -> io::Result<()> {
        let kind = match metadata.file_type() {
            kind if kind.is_char_device() => EntryType::Char,
            kind if kind.is_block_device() => EntryType::Block,
            _ => EntryType::Fifo,
        };
        self.write_device(kind, metadata.rdev(), out)
    }

    /// Writes a device or a named pipe.
    pub fn write_device(
        mut self,
        kind: EntryType,
        device: u64,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        self.header.set_device_major(rustix::fs::major(device))?;
        self.header.set_device_minor(rustix::fs::minor(device))?;
        self.write(kind, 0, out)
    }

    /// Writes the header of an entry with `size` bytes of data.
    pub fn write(self, kind: EntryType, size: u64, out: &mut Vec<u8>) -> io::Result<()> {
        let mut push = |mut header: Header, kind: EntryType, size: u64, data: &[u8]| {
            header.set_entry_type(kind);
            header.set_size(size);
            header.set_cksum();
            out.extend_from_slice(header.as_bytes());
            out.extend_from_slice(data);
            out.resize(out.len() + padding(data.len() as u64), 0);
        };
        if !self.records.is_empty() {
            let mut header = blank_header();
            header.set_path("PaxHeader")?;
            push(header, EntryType::XHeader, self.records.len() as u64, &self.records);
        }
        push(self.header, kind, size, &[]);
        Ok(())
    }
}

fn blank_header() -> Header {
    let mut header = Header::new_ustar();
    header.set_mode(0);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Copies as much as fits, and returns whether all of it did.
fn copy_truncated(field: &mut [u8], text: &[u8]) -> bool {
    let length = text.len().min(field.len());
    field[..length].copy_from_slice(&text[..length]);
    length == text.len()
}
