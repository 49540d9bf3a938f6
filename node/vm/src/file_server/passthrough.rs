//! Performs FUSE operations on the files below the thread's root. The thread's working directory
//! must be `/proc/self/fd`: system calls that do not accept an `O_PATH` descriptor are given the
//! descriptor's number as a relative path, which never follows a symlink in the volume.

use std::{
    collections::HashMap,
    ffi::CStr,
    fs::File,
    io,
    mem::MaybeUninit,
    os::fd::{AsRawFd, OwnedFd},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use fuse_backend_rs::{
    abi::fuse_abi::{Attr, CreateIn, LK_FLOCK, WRITE_KILL_PRIV, stat64, statvfs64},
    api::filesystem::{
        Context, DirEntry, Entry, FileLock, FileSystem, FsOptions, GetxattrReply, ListxattrReply,
        OpenOptions, SetattrValid, ZeroCopyReader, ZeroCopyWriter,
    },
};
use nix::{
    libc,
    unistd::{Gid, Uid, fchownat},
};
use rustix::{
    fs::{
        self, AtFlags, CWD, FallocateFlags, FileType, FlockOperation, Mode, OFlags, RawDir,
        RenameFlags, SeekFrom, Statx, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, XattrFlags,
    },
    io::Errno,
};

use super::{
    credentials,
    inodes::{Inodes, file_type, status},
    locks::Locks,
};

/// How long the guest caches metadata. Changes on the host, such as a ConfigMap update, may take
/// this long to become visible.
const CACHE_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const XATTR_BYTES_MAX: usize = 64 * 1024;
const ACL_PREFIX: &[u8] = b"system.posix_acl_";
const DIRECTORY_BUFFER_BYTES: usize = 8 * 1024;

/// The file system that a guest mounts.
pub(super) struct Passthrough(Mutex<State>);

struct State {
    inodes: Inodes,
    handles: HashMap<u64, Handle>,
    last_handle: u64,
    locks: Locks,
}

/// An open file or directory.
struct Handle {
    file: File,
    is_appending: bool,
    /// Keeps the inode usable after it is unlinked.
    inode: Arc<OwnedFd>,
}

impl Passthrough {
    pub(super) fn new(root: OwnedFd) -> Self {
        Self(Mutex::new(State {
            inodes: Inodes::new(root),
            handles: HashMap::new(),
            last_handle: 0,
            locks: Locks::default(),
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn descriptor(&self, inode: u64) -> io::Result<Arc<OwnedFd>> {
        self.state().inodes.descriptor(inode)
    }

    fn directory(&self, inode: u64, name: &CStr) -> io::Result<Arc<OwnedFd>> {
        self.state().inodes.directory(inode, name)
    }

    /// Passes the entries from `offset` on to `add`, until that returns 0 because the reply is
    /// full.
    fn list(
        &self,
        handle: u64,
        offset: u64,
        mut add: impl FnMut(DirEntry<'_>, &CStr) -> io::Result<usize>,
    ) -> io::Result<()> {
        let directory = self.state().handle(handle)?.file.try_clone()?;
        fs::seek(&directory, SeekFrom::Start(offset))?;
        let mut buffer = [MaybeUninit::uninit(); DIRECTORY_BUFFER_BYTES];
        let mut entries = RawDir::new(&directory, &mut buffer);
        while let Some(dir_entry) = entries.next().transpose()? {
            let entry = DirEntry {
                ino: dir_entry.ino(),
                offset: dir_entry.next_entry_cookie(),
                type_: match dir_entry.file_type() {
                    FileType::Unknown => libc::DT_UNKNOWN.into(),
                    file_kind => file_kind.as_raw_mode() >> 12,
                },
                name: dir_entry.file_name().to_bytes(),
            };
            if add(entry, dir_entry.file_name())? == 0 {
                break;
            }
        }
        Ok(())
    }
}

impl State {
    fn handle(&mut self, handle: u64) -> io::Result<&mut Handle> {
        Ok(self.handles.get_mut(&handle).ok_or(Errno::BADF)?)
    }

    fn add_handle(&mut self, inode: u64, file: File) -> io::Result<u64> {
        let inode = self.inodes.descriptor(inode)?;
        self.last_handle += 1;
        self.handles.insert(self.last_handle, Handle { file, is_appending: false, inode });
        Ok(self.last_handle)
    }
}

impl FileSystem for Passthrough {
    type Inode = u64;
    type Handle = u64;

    fn init(&self, _capable: FsOptions) -> io::Result<FsOptions> {
        Ok(FsOptions::DO_READDIRPLUS
            | FsOptions::READDIRPLUS_AUTO
            | FsOptions::BIG_WRITES
            | FsOptions::MAX_PAGES
            | FsOptions::POSIX_LOCKS
            | FsOptions::FLOCK_LOCKS
            | FsOptions::POSIX_ACL
            | FsOptions::DONT_MASK
            // Otherwise the guest asks for the attribute `security.capability` before each write.
            | FsOptions::HANDLE_KILLPRIV_V2)
    }

    fn lookup(&self, _: &Context, parent: u64, name: &CStr) -> io::Result<Entry> {
        let (inode, status) = self.state().inodes.look_up(parent, name)?;
        let attr = attributes(&status);
        Ok(Entry {
            inode,
            attr,
            attr_timeout: CACHE_TIMEOUT,
            entry_timeout: CACHE_TIMEOUT,
            ..Entry::default()
        })
    }

    fn forget(&self, _: &Context, inode: u64, count: u64) {
        self.state().inodes.forget(inode, count);
    }

    fn getattr(&self, _: &Context, inode: u64, _: Option<u64>) -> io::Result<(stat64, Duration)> {
        Ok((attributes(&status(self.descriptor(inode)?)?), CACHE_TIMEOUT))
    }

    fn setattr(
        &self,
        caller: &Context,
        inode: u64,
        requested: stat64,
        handle: Option<u64>,
        valid: SetattrValid,
    ) -> io::Result<(stat64, Duration)> {
        let file = self.descriptor(inode)?;
        if valid.intersects(SetattrValid::UID | SetattrValid::GID) {
            let user = valid.contains(SetattrValid::UID).then(|| Uid::from_raw(requested.st_uid));
            let group = valid.contains(SetattrValid::GID).then(|| Gid::from_raw(requested.st_gid));
            fchownat(&file, "", user, group, nix::fcntl::AtFlags::AT_EMPTY_PATH)?;
        }
        if valid.contains(SetattrValid::MODE) {
            fs::chmod(path(&file), Mode::from_raw_mode(requested.st_mode))?;
        }
        if valid.contains(SetattrValid::SIZE) {
            let opened = reopen(&file, OFlags::WRONLY)?;
            let truncate = || opened.set_len(requested.st_size.cast_unsigned());
            credentials::modify(valid.contains(SetattrValid::KILL_SUIDGID), truncate)?;
        }
        if valid.intersects(SetattrValid::ATIME | SetattrValid::MTIME) {
            let time = |set_flag, now_flag, tv_sec, tv_nsec| {
                if valid.contains(now_flag) {
                    Timespec { tv_sec: 0, tv_nsec: UTIME_NOW }
                } else if valid.contains(set_flag) {
                    Timespec { tv_sec, tv_nsec }
                } else {
                    Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }
                }
            };
            let stat64 { st_atime, st_atime_nsec, st_mtime, st_mtime_nsec, .. } = requested;
            let last_access =
                time(SetattrValid::ATIME, SetattrValid::ATIME_NOW, st_atime, st_atime_nsec);
            let last_modification =
                time(SetattrValid::MTIME, SetattrValid::MTIME_NOW, st_mtime, st_mtime_nsec);
            let times = Timestamps { last_access, last_modification };
            fs::utimensat(CWD, path(&file), &times, AtFlags::empty())?;
        }
        self.getattr(caller, inode, handle)
    }

    fn readlink(&self, _: &Context, inode: u64) -> io::Result<Vec<u8>> {
        Ok(fs::readlinkat(self.descriptor(inode)?, c"", Vec::new())?.into_bytes())
    }

    fn symlink(
        &self,
        caller: &Context,
        target: &CStr,
        parent: u64,
        name: &CStr,
    ) -> io::Result<Entry> {
        let directory = self.directory(parent, name)?;
        credentials::create_as(caller, 0, || fs::symlinkat(target, directory, name))?;
        self.lookup(caller, parent, name)
    }

    fn mknod(
        &self,
        caller: &Context,
        parent: u64,
        name: &CStr,
        mode: u32,
        device: u32,
        umask: u32,
    ) -> io::Result<Entry> {
        let directory = self.directory(parent, name)?;
        let file_type = FileType::from_raw_mode(mode);
        let mode = Mode::from_raw_mode(mode);
        let create = || fs::mknodat(directory, name, file_type, mode, device.into());
        credentials::create_as(caller, umask, create)?;
        self.lookup(caller, parent, name)
    }

    fn mkdir(
        &self,
        caller: &Context,
        parent: u64,
        name: &CStr,
        mode: u32,
        umask: u32,
    ) -> io::Result<Entry> {
        let directory = self.directory(parent, name)?;
        let create = || fs::mkdirat(directory, name, Mode::from_raw_mode(mode));
        credentials::create_as(caller, umask, create)?;
        self.lookup(caller, parent, name)
    }

    fn unlink(&self, _: &Context, parent: u64, name: &CStr) -> io::Result<()> {
        Ok(fs::unlinkat(self.directory(parent, name)?, name, AtFlags::empty())?)
    }

    fn rmdir(&self, _: &Context, parent: u64, name: &CStr) -> io::Result<()> {
        Ok(fs::unlinkat(self.directory(parent, name)?, name, AtFlags::REMOVEDIR)?)
    }

    fn rename(
        &self,
        _: &Context,
        old_parent: u64,
        old_name: &CStr,
        new_parent: u64,
        new_name: &CStr,
        flags: u32,
    ) -> io::Result<()> {
        let from = self.directory(old_parent, old_name)?;
        let to = self.directory(new_parent, new_name)?;
        fs::renameat_with(from, old_name, to, new_name, RenameFlags::from_bits_retain(flags))?;
        let inodes = &mut self.state().inodes;
        inodes.record_name(new_parent, new_name);
        // After `RENAME_EXCHANGE`, the old name refers to the other file.
        inodes.record_name(old_parent, old_name);
        Ok(())
    }

    fn link(&self, caller: &Context, inode: u64, parent: u64, name: &CStr) -> io::Result<Entry> {
        let file = self.descriptor(inode)?;
        fs::linkat(CWD, path(&file), self.directory(parent, name)?, name, AtFlags::SYMLINK_FOLLOW)?;
        self.lookup(caller, parent, name)
    }

    fn open(
        &self,
        _: &Context,
        inode: u64,
        flags: u32,
        _: u32,
    ) -> io::Result<(Option<u64>, OpenOptions, Option<u32>)> {
        let file = reopen(&*self.descriptor(inode)?, access_mode(flags))?;
        Ok((Some(self.state().add_handle(inode, file)?), OpenOptions::empty(), None))
    }

    fn create(
        &self,
        caller: &Context,
        parent: u64,
        name: &CStr,
        requested: CreateIn,
    ) -> io::Result<(Entry, Option<u64>, OpenOptions, Option<u32>)> {
        let directory = self.directory(parent, name)?;
        let flags = access_mode(requested.flags) | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let is_exclusive = OFlags::from_bits_retain(requested.flags).contains(OFlags::EXCL);
        let create =
            || match fs::openat(directory, name, flags, Mode::from_raw_mode(requested.mode)) {
                // Another pod has just created the file. `ESTALE` makes the guest repeat the lookup
                // and check the file's permissions.
                Err(Errno::EXIST) if !is_exclusive => Err(Errno::STALE),
                created => created,
            };
        let file = credentials::create_as(caller, requested.umask, create)?;
        let entry = self.lookup(caller, parent, name)?;
        let handle = self.state().add_handle(entry.inode, file.into())?;
        Ok((entry, Some(handle), OpenOptions::empty(), None))
    }

    fn read(
        &self,
        _: &Context,
        _: u64,
        handle: u64,
        reply: &mut dyn ZeroCopyWriter,
        size: u32,
        offset: u64,
        _: Option<u64>,
        _: u32,
    ) -> io::Result<usize> {
        reply.write_from(&mut self.state().handle(handle)?.file, size as usize, offset)
    }

    fn write(
        &self,
        _: &Context,
        _: u64,
        handle: u64,
        data: &mut dyn ZeroCopyReader,
        size: u32,
        offset: u64,
        _: Option<u64>,
        is_writeback: bool,
        flags: u32,
        fuse_flags: u32,
    ) -> io::Result<usize> {
        let mut state = self.state();
        let Handle { file, is_appending, .. } = state.handle(handle)?;
        // Never append during writeback. The pages of a shared mapping may be written through any
        // handle, and must be written at their own offsets.
        let should_append =
            !is_writeback && OFlags::from_bits_retain(flags).contains(OFlags::APPEND);
        if should_append != *is_appending {
            fs::fcntl_setfl(&*file, if should_append { OFlags::APPEND } else { OFlags::empty() })?;
            *is_appending = should_append;
        }
        let write = || data.read_to(file, size as usize, offset);
        credentials::modify(fuse_flags & WRITE_KILL_PRIV != 0, write)
    }

    fn flush(&self, _: &Context, inode: u64, handle: u64, owner: u64) -> io::Result<()> {
        let mut state = self.state();
        state.locks.release_owner(inode, owner);
        // Network file systems report failed writes when a descriptor is closed.
        Ok(nix::unistd::close(state.handle(handle)?.file.try_clone()?)?)
    }

    fn fsync(&self, _: &Context, _: u64, is_data_only: bool, handle: u64) -> io::Result<()> {
        let mut state = self.state();
        let file = &state.handle(handle)?.file;
        if is_data_only { file.sync_data() } else { file.sync_all() }
    }

    fn fallocate(
        &self,
        _: &Context,
        _: u64,
        handle: u64,
        mode: u32,
        offset: u64,
        length: u64,
    ) -> io::Result<()> {
        let mode = FallocateFlags::from_bits_retain(mode);
        Ok(fs::fallocate(&self.state().handle(handle)?.file, mode, offset, length)?)
    }

    fn lseek(&self, _: &Context, _: u64, handle: u64, offset: u64, whence: u32) -> io::Result<u64> {
        let position = match whence.cast_signed() {
            libc::SEEK_DATA => SeekFrom::Data(offset),
            libc::SEEK_HOLE => SeekFrom::Hole(offset),
            _ => return Err(Errno::INVAL.into()),
        };
        Ok(fs::seek(&self.state().handle(handle)?.file, position)?)
    }

    fn release(
        &self,
        _: &Context,
        inode: u64,
        _: u32,
        handle: u64,
        _: bool,
        _: bool,
        _: Option<u64>,
    ) -> io::Result<()> {
        let mut state = self.state();
        state.locks.release_handle(inode, handle);
        state.handles.remove(&handle);
        Ok(())
    }

    #[expect(unsafe_code, reason = "no crate returns a statvfs64")]
    fn statfs(&self, _: &Context, inode: u64) -> io::Result<statvfs64> {
        let file = self.descriptor(inode)?;
        let mut stats = MaybeUninit::zeroed();
        // SAFETY: `found` has room for the result, and all its fields are integers.
        unsafe {
            nix::errno::Errno::result(libc::fstatvfs64(file.as_raw_fd(), stats.as_mut_ptr()))?;
            Ok(stats.assume_init())
        }
    }

    fn setxattr(
        &self,
        _: &Context,
        inode: u64,
        name: &CStr,
        value: &[u8],
        flags: u32,
    ) -> io::Result<()> {
        if !is_shared_xattr(name.to_bytes()) {
            return Err(Errno::OPNOTSUPP.into());
        }
        let file = self.descriptor(inode)?;
        Ok(fs::setxattr(path(&file), name, value, XattrFlags::from_bits_retain(flags))?)
    }

    fn getxattr(
        &self,
        _: &Context,
        inode: u64,
        name: &CStr,
        size: u32,
    ) -> io::Result<GetxattrReply> {
        if !is_shared_xattr(name.to_bytes()) {
            return Err(Errno::NODATA.into());
        }
        let file = self.descriptor(inode)?;
        // A size of 0 asks for the length, which rustix does not return for an empty buffer.
        let limit = if size == 0 { XATTR_BYTES_MAX } else { size as usize };
        let mut value = vec![0; XATTR_BYTES_MAX.min(limit)];
        let length = match fs::getxattr(path(&file), name, &mut value[..]) {
            // Any other error would fail the guest's permission checks on a file system without
            // ACLs.
            Err(Errno::OPNOTSUPP) if name.to_bytes().starts_with(ACL_PREFIX) => Err(Errno::NODATA),
            length => length,
        }?;
        value.truncate(length);
        Ok(if size == 0 {
            GetxattrReply::Count(length as u32)
        } else {
            GetxattrReply::Value(value)
        })
    }

    fn listxattr(&self, _: &Context, inode: u64, size: u32) -> io::Result<ListxattrReply> {
        let file = self.descriptor(inode)?;
        let mut buffer = vec![0; XATTR_BYTES_MAX];
        let length = fs::listxattr(path(&file), &mut buffer[..])?;
        let names = buffer[..length].split_inclusive(|byte| *byte == 0);
        let names: Vec<u8> =
            names.filter(|name| is_shared_xattr(name)).flatten().copied().collect();
        match size as usize {
            0 => Ok(ListxattrReply::Count(names.len() as u32)),
            size if size < names.len() => Err(Errno::RANGE.into()),
            _ => Ok(ListxattrReply::Names(names)),
        }
    }

    fn removexattr(&self, _: &Context, inode: u64, name: &CStr) -> io::Result<()> {
        if !is_shared_xattr(name.to_bytes()) {
            return Err(Errno::NODATA.into());
        }
        let file = self.descriptor(inode)?;
        Ok(fs::removexattr(path(&file), name)?)
    }

    fn opendir(&self, _: &Context, inode: u64, _: u32) -> io::Result<(Option<u64>, OpenOptions)> {
        let directory = reopen(&*self.descriptor(inode)?, OFlags::RDONLY | OFlags::DIRECTORY)?;
        Ok((Some(self.state().add_handle(inode, directory)?), OpenOptions::empty()))
    }

    fn readdir(
        &self,
        _: &Context,
        _: u64,
        handle: u64,
        _: u32,
        offset: u64,
        add: &mut dyn FnMut(DirEntry) -> io::Result<usize>,
    ) -> io::Result<()> {
        self.list(handle, offset, |entry, _| add(entry))
    }

    fn readdirplus(
        &self,
        caller: &Context,
        inode: u64,
        handle: u64,
        _: u32,
        offset: u64,
        add: &mut dyn FnMut(DirEntry, Entry) -> io::Result<usize>,
    ) -> io::Result<()> {
        self.list(handle, offset, |entry, name| {
            // If the lookup fails, return node ID 0, which means that the entry has no attributes.
            // This applies to `.`, `..` and files that have just been removed.
            let looked_up = self.lookup(caller, inode, name).unwrap_or_default();
            let added = add(entry, looked_up);
            if !matches!(added, Ok(1..)) {
                self.forget(caller, looked_up.inode, 1);
            }
            added
        })
    }

    fn fsyncdir(
        &self,
        caller: &Context,
        inode: u64,
        is_data_only: bool,
        handle: u64,
    ) -> io::Result<()> {
        self.fsync(caller, inode, is_data_only, handle)
    }

    fn releasedir(&self, _: &Context, _: u64, _: u32, handle: u64) -> io::Result<()> {
        self.state().handles.remove(&handle);
        Ok(())
    }

    fn getlk(
        &self,
        _: &Context,
        inode: u64,
        handle: u64,
        owner: u64,
        lock: FileLock,
        _: u32,
    ) -> io::Result<FileLock> {
        let state = self.state();
        let handle = state.handles.get(&handle).ok_or(Errno::BADF)?;
        state.locks.get((inode, owner), lock, &handle.file)
    }

    fn setlk(
        &self,
        _: &Context,
        inode: u64,
        handle: u64,
        owner: u64,
        lock: FileLock,
        flags: u32,
    ) -> io::Result<()> {
        let State { handles, locks, .. } = &mut *self.state();
        let opened = handles.get(&handle).ok_or(Errno::BADF)?;
        if flags & LK_FLOCK != 0 {
            let operation = match lock.lock_type.cast_signed() {
                libc::F_RDLCK => FlockOperation::NonBlockingLockShared,
                libc::F_WRLCK => FlockOperation::NonBlockingLockExclusive,
                _ => FlockOperation::NonBlockingUnlock,
            };
            return Ok(fs::flock(&opened.file, operation)?);
        }
        // The owner may take a write lock later, through another handle.
        let open = || {
            reopen(&opened.inode, OFlags::RDWR).or_else(|_| reopen(&opened.inode, OFlags::RDONLY))
        };
        locks.set((inode, owner), handle, lock, open)
    }

    fn setlkw(
        &self,
        caller: &Context,
        inode: u64,
        handle: u64,
        owner: u64,
        lock: FileLock,
        flags: u32,
    ) -> io::Result<()> {
        self.setlk(caller, inode, handle, owner, lock, flags)
    }
}

/// The path of a descriptor, relative to `/proc/self/fd`.
fn path(descriptor: &OwnedFd) -> String {
    descriptor.as_raw_fd().to_string()
}

/// Opens only regular files and directories: a FIFO would block the server.
fn reopen(descriptor: &OwnedFd, flags: OFlags) -> io::Result<File> {
    if !matches!(file_type(&status(descriptor)?), FileType::RegularFile | FileType::Directory) {
        return Err(Errno::BADF.into());
    }
    Ok(fs::open(path(descriptor), flags | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// The guest's kernel implements the other flags: it truncates, bypasses its cache for `O_DIRECT`,
/// and syncs for `O_SYNC`.
fn access_mode(flags: u32) -> OFlags {
    OFlags::from_bits_retain(flags) & OFlags::RWMODE
}

/// The namespaces `security` and `trusted` have a meaning to the node's kernel, so guests neither
/// see nor set them.
fn is_shared_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name.starts_with(ACL_PREFIX)
}

fn attributes(status: &Statx) -> stat64 {
    let attributes = Attr {
        ino: status.stx_ino,
        size: status.stx_size,
        blocks: status.stx_blocks,
        atime: status.stx_atime.tv_sec.cast_unsigned(),
        mtime: status.stx_mtime.tv_sec.cast_unsigned(),
        ctime: status.stx_ctime.tv_sec.cast_unsigned(),
        atimensec: status.stx_atime.tv_nsec,
        mtimensec: status.stx_mtime.tv_nsec,
        ctimensec: status.stx_ctime.tv_nsec,
        mode: status.stx_mode.into(),
        nlink: status.stx_nlink,
        uid: status.stx_uid,
        gid: status.stx_gid,
        rdev: fs::makedev(status.stx_rdev_major, status.stx_rdev_minor) as u32,
        blksize: status.stx_blksize,
        flags: 0,
    };
    attributes.into()
}

#[cfg(test)]
mod tests {
    use fuse_backend_rs::api::filesystem::ROOT_ID;

    use super::*;

    #[test]
    fn a_size_of_zero_returns_the_length_of_an_extended_attribute() {
        let dir = tempfile::tempdir().unwrap();
        fs::setxattr(dir.path(), "user.name", b"value", XattrFlags::empty()).unwrap();
        let server = Passthrough::new(File::open(dir.path()).unwrap().into());
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_FS).unwrap();
        std::env::set_current_dir("/proc/self/fd").unwrap();
        let reply = server.getxattr(&Context::default(), ROOT_ID, c"user.name", 0);
        assert!(matches!(reply, Ok(GetxattrReply::Count(5))));
    }
}
