//! Writes the entries of a tree into a directory that only the caller uses, and removes what is not
//! among them. The entries are untrusted: each is created in a directory that an earlier one opened.

mod attributes;

use std::{
    collections::HashSet,
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

use rustix::{
    fs::{AtFlags, FallocateFlags, FileType, Mode, OFlags},
    io::Errno,
};

use crate::{
    Error, Room, sys,
    tree::{Change, DEPTH_MAX, Entry, is_plain_name},
};

/// With more changed files than this, one sync of the file system is faster than one of each file.
const SYNCED_FILES_MAX: usize = 128;
/// Writeback starts after this much data, so that little is left for the final sync.
const WRITEBACK_BYTES: usize = 8 << 20;
/// The room that is requested at once.
const GRANT_BYTES: usize = 256 << 10;
/// What an entry may take besides its data: an inode, a name, and the rest of its last block.
const ENTRY_BYTES: usize = 8 << 10;

/// Applies entries in the order of a scan.
pub(crate) struct Applier {
    /// The destination, and the open directories below it.
    directories: Vec<Directory>,
    /// The regular file that chunks are written to.
    file: Option<(File, Entry)>,
    /// The changed files and directories; `None` once there are too many.
    to_sync: Option<Vec<File>>,
    dirty_bytes: usize,
    buffer: Vec<u8>,
    room: Room,
    /// The part of the granted room that is not used yet.
    granted_bytes: usize,
}

struct Directory {
    handle: File,
    entry: Entry,
    names: HashSet<Vec<u8>>,
    is_changed: bool,
}

impl Applier {
    /// Opens an existing directory.
    pub(crate) fn open(destination: &Path, room: Room) -> Result<Self, Error> {
        let handle = rustix::fs::open(destination, sys::DIRECTORY, Mode::empty());
        let root = Directory {
            handle: handle.map_err(io::Error::from)?.into(),
            entry: Entry::default(),
            names: HashSet::new(),
            is_changed: true,
        };
        Ok(Self {
            directories: vec![root],
            file: None,
            to_sync: Some(Vec::new()),
            dirty_bytes: 0,
            buffer: vec![0; sys::XATTR_BYTES_MAX],
            room,
            granted_bytes: 0,
        })
    }

    /// Accounts for a write, and asks for more room if necessary.
    fn charge(&mut self, bytes: usize) -> io::Result<()> {
        if bytes > self.granted_bytes {
            self.granted_bytes = bytes.max(GRANT_BYTES);
            (self.room)(self.granted_bytes)?;
        }
        self.granted_bytes -= bytes;
        Ok(())
    }

    pub(crate) fn entry(&mut self, entry: Entry, change: Change) -> Result<(), Error> {
        self.close_file()?;
        self.charge(ENTRY_BYTES)?;
        let path = entry.path.clone();
        let (parent, name) = match path.iter().rposition(|byte| *byte == b'/') {
            Some(slash) => (&path[..slash], &path[slash + 1..]),
            None => (&[][..], &path[..]),
        };
        while self.directories.len() > 1 && self.current().entry.path != parent {
            self.close_directory()?;
        }
        let depth = self.directories.len();
        let directory = self.current();
        if directory.entry.path != parent || !is_plain_name(name) || path[0] == b'/' {
            return Err(Error::Invalid("an entry is outside its directory"));
        }
        if !directory.names.insert(name.to_vec()) {
            return Err(Error::Invalid("an entry is listed twice"));
        }
        if depth > DEPTH_MAX + 1 || (depth == 1 && entry.file_type() != FileType::Directory) {
            return Err(Error::Invalid("an entry is at an impossible depth"));
        }
        self.create(name, entry, change).map_err(|error| Error::at(&path, error))
    }

    /// Writes data of the last entry.
    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Error> {
        self.charge(data.len())?;
        self.dirty_bytes += data.len();
        let starts_writeback = self.dirty_bytes >= WRITEBACK_BYTES;
        if starts_writeback {
            self.dirty_bytes = 0;
        }
        self.change_range(offset, data.len() as u64, |file| {
            file.write_all_at(data, offset)?;
            if starts_writeback { sys::write_back(file, false) } else { Ok(()) }
        })
    }

    /// Turns a range of the last entry into a hole.
    pub(crate) fn punch_hole(&self, offset: u64, len: u64) -> Result<(), Error> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        self.change_range(offset, len, |file| Ok(rustix::fs::fallocate(file, flags, offset, len)?))
    }

    /// Completes the tree, and returns when it would survive a power cut.
    pub(crate) fn finish(mut self) -> Result<(), Error> {
        self.close_file()?;
        let root = self.directories[0].handle.try_clone()?;
        while !self.directories.is_empty() {
            self.close_directory()?;
        }
        match self.to_sync {
            Some(files) => files.iter().try_for_each(File::sync_all)?,
            None => rustix::fs::syncfs(root).map_err(io::Error::from)?,
        }
        Ok(())
    }

    fn change_range(
        &self,
        offset: u64,
        len: u64,
        change: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), Error> {
        match &self.file {
            Some((file, entry)) if offset.saturating_add(len) <= entry.size => {
                change(file).map_err(|error| Error::at(&entry.path, error))
            }
            _ => Err(Error::Invalid("data is outside its file")),
        }
    }

    fn current(&mut self) -> &mut Directory {
        self.directories.last_mut().expect("the destination is open until `finish`")
    }

    fn create(&mut self, name: &[u8], entry: Entry, change: Change) -> io::Result<()> {
        let file_type = entry.file_type();
        self.current().is_changed |= change != Change::Unchanged;
        let parent = &self.directories[self.directories.len() - 1].handle;
        let existing = match rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => None,
            stat => Some(FileType::from_raw_mode(stat?.st_mode)),
        };
        let is_kept = existing == Some(file_type)
            && (change != Change::New || file_type == FileType::Directory);
        if change != Change::New && !is_kept {
            return Err(io::Error::other("is missing from the earlier copy"));
        }
        if existing.is_some() && !is_kept {
            remove(parent, name)?;
        }
        if !entry.hard_link.is_empty() {
            return self.link(parent, name, &entry.hard_link);
        }
        match file_type {
            FileType::Directory => {
                let is_unlocked = is_kept && unlock(parent, name, Mode::RWXU)?;
                if !is_kept {
                    rustix::fs::mkdirat(parent, name, Mode::RWXU)?;
                }
                let handle = rustix::fs::openat(parent, name, sys::DIRECTORY, Mode::empty())?;
                self.directories.push(Directory {
                    handle: handle.into(),
                    entry,
                    names: HashSet::new(),
                    is_changed: is_unlocked || change != Change::Unchanged,
                });
            }
            _ if change == Change::Unchanged => {}
            FileType::RegularFile => {
                let mut flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                if is_kept {
                    unlock(parent, name, Mode::RUSR | Mode::WUSR)?;
                } else {
                    flags |= OFlags::CREATE | OFlags::EXCL;
                }
                let file = File::from(rustix::fs::openat(parent, name, flags, Mode::RWXU)?);
                file.set_len(entry.size)?;
                self.file = Some((file, entry));
            }
            _ => {
                if file_type == FileType::Symlink {
                    rustix::fs::symlinkat(&entry.target[..], parent, name)?;
                } else {
                    rustix::fs::mknodat(parent, name, file_type, Mode::RWXU, entry.device)?;
                }
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let handle = rustix::fs::openat(parent, name, flags, Mode::empty())?;
                attributes::set(&handle.into(), &entry, &mut self.buffer)?;
            }
        }
        Ok(())
    }

    /// Creates a hard link to a path in the destination.
    fn link(&self, parent: &File, name: &[u8], target: &[u8]) -> io::Result<()> {
        let mut names: Vec<_> = target.split(|byte| *byte == b'/').collect();
        let is_inside = names.iter().all(|name| is_plain_name(name));
        let last = names.pop().filter(|_| is_inside).ok_or(io::ErrorKind::InvalidFilename)?;
        let mut dir = self.directories[0].handle.try_clone()?;
        for name in names {
            dir = rustix::fs::openat(dir, name, sys::DIRECTORY, Mode::empty())?.into();
        }
        Ok(rustix::fs::linkat(dir, last, parent, name, AtFlags::empty())?)
    }

    fn close_file(&mut self) -> Result<(), Error> {
        self.file.take().map_or(Ok(()), |(file, entry)| self.complete(file, &entry))
    }

    fn close_directory(&mut self) -> Result<(), Error> {
        let Some(mut directory) = self.directories.pop() else { return Ok(()) };
        let failed = |error| Error::at(&directory.entry.path, error);
        for name in sys::names(&directory.handle).map_err(failed)? {
            let name = name.map_err(failed)?;
            if !directory.names.contains(&name) {
                remove(&directory.handle, &name).map_err(failed)?;
                directory.is_changed = true;
            }
        }
        if directory.is_changed {
            self.complete(directory.handle, &directory.entry)
        } else {
            Ok(())
        }
    }

    /// Sets the attributes. That comes last, because writing changes times and clears setuid bits.
    fn complete(&mut self, file: File, entry: &Entry) -> Result<(), Error> {
        if !entry.path.is_empty() {
            attributes::set(&file, entry, &mut self.buffer)
                .map_err(|error| Error::at(&entry.path, error))?;
        }
        self.to_sync.take_if(|files| files.len() >= SYNCED_FILES_MAX);
        if let Some(files) = &mut self.to_sync {
            files.push(file);
        }
        Ok(())
    }
}

/// Gives the owner the access that only root has anyway, and returns whether it did. The entry is
/// not a symbolic link.
fn unlock(parent: &File, name: &[u8], mode: Mode) -> io::Result<bool> {
    let is_needed = !rustix::process::geteuid().is_root();
    if is_needed {
        rustix::fs::chmodat(parent, name, mode, AtFlags::empty())?;
    }
    Ok(is_needed)
}

fn remove(parent: &File, name: &[u8]) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => fs::remove_dir_all(sys::path_in(parent, name)),
        removed => Ok(removed?),
    }
}
