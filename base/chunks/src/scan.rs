//! Walks directory trees that a sandbox may change meanwhile. Every file is reached through the
//! descriptor of its directory, and its type is known before it is opened for reading.

mod content;

use std::{
    collections::HashMap,
    fs::{File, Metadata},
    io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::MetadataExt,
    },
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use prost::Message;
use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags},
    io::Errno,
    time::{ClockId, clock_gettime},
};

use crate::{
    Error, sys,
    tree::{Change, DEPTH_MAX, Entry, Extent, Stamp, TREE_BYTES_MAX, Xattr, is_plain_name},
};

/// Some file systems store the ctime in whole seconds, so a file that is newer than this can change
/// again without getting a new ctime. The next scan reads such a file again.
const SETTLE_TIME: Duration = Duration::from_millis(1_050);

/// The directories to copy.
#[derive(Debug)]
pub struct Source {
    roots: Vec<(String, PathBuf)>,
    is_cancelled: AtomicBool,
    pub(crate) settle_time: Duration,
}

impl Source {
    /// Each root becomes a subdirectory of the copy, under its name. Mounts below it are left out.
    #[must_use]
    pub fn new(roots: Vec<(String, PathBuf)>) -> Self {
        Self { roots, is_cancelled: AtomicBool::new(false), settle_time: SETTLE_TIME }
    }

    pub(crate) fn has_root(&self, name: &str) -> bool {
        self.roots.iter().any(|(root, _)| root == name)
    }

    /// Makes running and later scans fail.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// The receiver of a scan. A regular file's entry is followed by its new chunks and its holes.
pub(crate) trait Sink {
    /// Whether the receiver still has a chunk of the previous scan.
    fn has(&self, extent: &Extent) -> bool;

    fn entry(&mut self, entry: &Entry, change: Change) -> Result<(), Error>;

    fn chunk(&mut self, extent: &Extent, data: &[u8]) -> Result<(), Error>;

    /// Reports a hole in a modified file.
    fn hole(&mut self, offset: u64, len: u64) -> Result<(), Error>;
}

struct Scanner<'a> {
    source: &'a Source,
    hash_key: &'a [u8; 32],
    sink: &'a mut dyn Sink,
    previous: HashMap<&'a [u8], &'a Entry>,
    entries: Vec<Entry>,
    /// The encoded size of the entries, and of the names that are yet to be visited.
    tree_bytes: usize,
    /// The first path of each inode of the current root that has several.
    links: HashMap<(u64, u64), Vec<u8>>,
    /// The file system type of the current root.
    file_system: i128,
    buffer: Vec<u8>,
}

/// Describes the source, and reads only the files that may differ from `previous`.
pub(crate) fn scan(
    source: &Source,
    hash_key: &[u8; 32],
    previous: &[Entry],
    sink: &mut dyn Sink,
) -> Result<Vec<Entry>, Error> {
    let mut scanner = Scanner {
        source,
        hash_key,
        sink,
        previous: previous.iter().map(|entry| (&entry.path[..], entry)).collect(),
        entries: Vec::new(),
        tree_bytes: 0,
        links: HashMap::new(),
        file_system: 0,
        buffer: vec![0; sys::XATTR_BYTES_MAX],
    };
    for (name, path) in &source.roots {
        let name = name.as_bytes();
        if !is_plain_name(name) {
            return Err(Error::Invalid("the name of a root is not a file name"));
        }
        let failed = |error| Error::at(name, error);
        let root = rustix::fs::open(path, sys::DIRECTORY, Mode::empty()).map_err(failed)?;
        scanner.file_system = rustix::fs::fstatfs(&root).map_err(failed)?.f_type.into();
        scanner.links.clear();
        scanner.visit(&File::from(root), name.to_vec(), 0)?;
    }
    Ok(scanner.entries)
}

impl Scanner<'_> {
    /// Adds the file behind `handle`, which need not be open for reading.
    fn visit(&mut self, handle: &File, path: Vec<u8>, depth: usize) -> Result<(), Error> {
        self.check_limits()?;
        let failed = |error| Error::at(&path, error);
        // The time is read first, so that a later change has a later ctime.
        let now = clock_gettime(ClockId::Realtime);
        let metadata = handle.metadata().map_err(failed)?;
        if let Some(hard_link) = self.first_link(&metadata, &path) {
            return self.add(Entry { path, hard_link, ..Entry::default() }, Change::New);
        }
        let stamp = Stamp {
            inode: metadata.ino(),
            ctime_seconds: metadata.ctime(),
            ctime_nanos: metadata.ctime_nsec() as u32,
        };
        let previous = self.previous.get(&path[..]).copied();
        let unchanged = previous.filter(|previous| {
            previous.stamp == Some(stamp)
                && (!metadata.is_file() || previous.size == metadata.len())
                && previous.extents.iter().all(|extent| self.sink.has(extent))
        });
        if let Some(previous) = unchanged {
            self.add(previous.clone(), Change::Unchanged)?;
        } else {
            let mut entry = self.describe(handle, &metadata, path.clone()).map_err(failed)?;
            let age = i128::from(now.tv_sec - metadata.ctime()) * 1_000_000_000
                + i128::from(now.tv_nsec - metadata.ctime_nsec());
            entry.stamp = (age >= self.source.settle_time.as_nanos() as i128).then_some(stamp);
            if metadata.is_file() {
                let previous = previous.filter(|entry| entry.file_type() == FileType::RegularFile);
                self.add_file(handle, entry, previous)?;
            } else {
                self.add(entry, Change::New)?;
            }
        }
        if metadata.is_dir() { self.visit_children(handle, &path, depth) } else { Ok(()) }
    }

    fn visit_children(&mut self, handle: &File, path: &[u8], depth: usize) -> Result<(), Error> {
        if depth >= DEPTH_MAX {
            return Err(Error::TooLarge("more than 256 levels of directories"));
        }
        let failed = |error| Error::at(path, error);
        let mut names = Vec::new();
        let listing = match File::open(sys::path_of(handle)).and_then(sys::names) {
            // The directory was removed meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            listing => listing.map_err(failed)?,
        };
        for name in listing {
            let name = name.map_err(failed)?;
            self.tree_bytes += name.len() + size_of::<Vec<u8>>();
            self.check_limits()?;
            names.push(name);
        }
        names.sort_unstable();
        for name in names {
            self.tree_bytes -= name.len() + size_of::<Vec<u8>>();
            let path = [path, &name].join(&b'/');
            let child = open_child(handle.as_fd(), &name).map_err(|error| Error::at(&path, error));
            if let Some(child) = child? {
                self.visit(&child, path, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Returns the path under which the inode was added, or else remembers this one.
    fn first_link(&mut self, metadata: &Metadata, path: &[u8]) -> Option<Vec<u8>> {
        if metadata.is_dir() || metadata.nlink() < 2 {
            return None;
        }
        let inode = (metadata.dev(), metadata.ino());
        let first = self.links.entry(inode).or_insert_with(|| path.to_vec());
        (first != path).then(|| first.clone())
    }

    fn describe(&mut self, handle: &File, metadata: &Metadata, path: Vec<u8>) -> io::Result<Entry> {
        let mut entry = Entry {
            path,
            mode: metadata.mode(),
            uid: metadata.uid(),
            gid: metadata.gid(),
            mtime_seconds: metadata.mtime(),
            mtime_nanos: metadata.mtime_nsec() as u32,
            size: if metadata.is_file() { metadata.len() } else { 0 },
            device: metadata.rdev(),
            ..Entry::default()
        };
        if metadata.is_symlink() {
            entry.target = rustix::fs::readlinkat(handle, "", Vec::new())?.into_bytes();
        }
        let own_path = sys::path_of(handle);
        let buffer = &mut self.buffer[..sys::XATTR_BYTES_MAX];
        for name in sys::xattr_names(&own_path, buffer)? {
            match rustix::fs::getxattr(&own_path, &name[..], &mut *buffer) {
                // The attribute was removed meanwhile.
                Err(Errno::NODATA) => {}
                len => entry.xattrs.push(Xattr { name, value: buffer[..len?].to_vec() }),
            }
        }
        Ok(entry)
    }

    fn add(&mut self, entry: Entry, change: Change) -> Result<(), Error> {
        self.sink.entry(&entry, change)?;
        self.tree_bytes += entry.encoded_len();
        self.entries.push(entry);
        Ok(())
    }

    fn check_limits(&self) -> Result<(), Error> {
        if self.source.is_cancelled.load(Ordering::Relaxed) {
            Err(Error::Cancelled)
        } else if self.tree_bytes > TREE_BYTES_MAX / 2 {
            // The other half is left for the locations of the chunks.
            Err(Error::TooLarge("too many files, about a million"))
        } else {
            Ok(())
        }
    }
}

/// Opens an entry without reading or following it. `None` if it is gone, or is a mount point.
fn open_child(dir: BorrowedFd<'_>, name: &[u8]) -> io::Result<Option<File>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match rustix::fs::openat2(dir, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        Err(Errno::NOENT | Errno::XDEV) => Ok(None),
        opened => Ok(Some(opened?.into())),
    }
}
