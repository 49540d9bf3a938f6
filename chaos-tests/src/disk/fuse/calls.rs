//! The FUSE operations, each of which maps to one operation of the store.

use std::{
    ffi::OsStr,
    path::Path,
    sync::{PoisonError, atomic::Ordering},
};

use fuser::{
    FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    WriteFlags,
};
use nix::libc;

use super::{
    super::{
        store::{AttributeChange, Store},
        translate::{
            PAGE_BYTES, file_type, from_kernel_ino, meta, time, to_file_attr, to_kernel_ino,
        },
    },
    FuseDisk, Listing, NOT_CACHED, reply_empty,
};

/// The inode count that `statfs` reports, which is more than any test uses.
const FILES: u64 = 1 << 20;
/// The maximum length of a file name.
const NAME_BYTES: u32 = 255;

impl Filesystem for FuseDisk {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.reply_with_entry(parent, reply, |store, parent| store.lookup(parent, name));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.with_inode(ino, |store, ino| Ok(to_file_attr(store, &store.attributes(ino)?))) {
            Ok(attr) => reply.attr(&NOT_CACHED, &attr),
            Err(errno) => reply.error(errno),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid: user, gid: group, size, mtime, .. } = changes;
        let (mode, modified) = (mode.map(|mode| mode.bits()), mtime.map(time));
        let change = AttributeChange { mode, user, group, size, modified };
        let changed = self.with_inode(ino, |store, ino| {
            let attributes = store.set_attributes(ino, &change)?;
            Ok(to_file_attr(store, &attributes))
        });
        match changed {
            Ok(attr) => reply.attr(&NOT_CACHED, &attr),
            Err(errno) => reply.error(errno),
        }
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.with_inode(ino, |store, ino| store.target(ino)) {
            Ok(target) => reply.data(target.as_os_str().as_encoded_bytes()),
            Err(errno) => reply.error(errno),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::RegularFile {
            reply.error(fuser::Errno::EPERM);
            return;
        }
        self.reply_with_entry(parent, reply, |store, parent| {
            store.create_file(parent, name, meta(owner, mode & !umask, store.now))
        });
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.reply_with_entry(parent, reply, |store, parent| {
            store.create_dir(parent, name, meta(owner, mode & !umask, store.now))
        });
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.reply_with_entry(parent, reply, |store, parent| {
            store.create_link(
                parent,
                name,
                target.to_owned(),
                meta(owner, Mode::from_bits_truncate(0o777), store.now),
            )
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(
            reply,
            self.with_inode(parent, |store, parent| store.remove_file(parent, name)),
        );
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.with_inode(parent, |store, parent| store.remove_dir(parent, name)));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        to: INodeNo,
        to_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let replace = !flags.contains(RenameFlags::RENAME_NOREPLACE);
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            reply.error(fuser::Errno::EINVAL);
            return;
        }
        reply_empty(
            reply,
            self.with_inode(parent, |store, parent| {
                let to = from_kernel_ino(store, to)?;
                store.rename((parent, name), (to, to_name), replace)
            }),
        );
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.with_inode(ino, Store::open) {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO),
            Err(errno) => reply.error(errno),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let created = self.with_inode(parent, |store, parent| {
            let created = store.create_file(parent, name, meta(owner, mode & !umask, store.now))?;
            store.open(created.ino)?;
            Ok(to_file_attr(store, &created))
        });
        match created {
            Ok(attr) => {
                reply.created(
                    &NOT_CACHED,
                    &attr,
                    Generation(0),
                    FileHandle(0),
                    FopenFlags::FOPEN_DIRECT_IO,
                );
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        reply_empty(
            reply,
            self.with_inode(ino, |store, ino| {
                store.close(ino);
                Ok(())
            }),
        );
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.with_inode(ino, |store, ino| store.read(ino, offset, size as usize)) {
            Ok(bytes) => reply.data(&bytes),
            Err(errno) => reply.error(errno),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let written = self.with_inode(ino, |store, ino| {
            let written = store.write(ino, offset, data)?;
            if flags.0 & libc::O_DSYNC != 0 {
                store.sync(ino)?;
            }
            Ok(written)
        });
        match written {
            Ok(count) => reply.written(u32::try_from(count).unwrap_or(u32::MAX)),
            Err(errno) => reply.error(errno),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if !FallocateFlags::FALLOC_FL_KEEP_SIZE.contains(mode) {
            reply.error(fuser::Errno::EOPNOTSUPP);
            return;
        }
        let bytes = offset..offset.saturating_add(length);
        let keep_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
        reply_empty(
            reply,
            self.with_inode(ino, |store, ino| store.allocate(ino, bytes, keep_size)),
        );
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(ino, reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(ino, reply);
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let entries = self.with_inode(ino, |store, ino| {
            let generation = store.generation();
            let entries = store.entries(ino)?.into_iter();
            Ok(entries
                .map(|(name, ino, kind)| (name, to_kernel_ino(generation, ino), file_type(kind)))
                .collect::<Listing>())
        });
        match entries {
            Ok(entries) => {
                let handle = self.handles.fetch_add(1, Ordering::Relaxed);
                self.open_dirs
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(handle, entries);
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn readdir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let open_dirs = self.open_dirs.lock().unwrap_or_else(PoisonError::into_inner);
        let entries = open_dirs.get(&handle.0).map_or(&[][..], Vec::as_slice);
        let rest = entries.iter().enumerate().skip(usize::try_from(offset).unwrap_or(usize::MAX));
        for (number, (name, ino, kind)) in rest {
            if reply.add(INodeNo(*ino), number as u64 + 1, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.open_dirs.lock().unwrap_or_else(PoisonError::into_inner).remove(&handle.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (total, free) = self.lock().space();
        reply.statfs(total, free, free, FILES, FILES, PAGE_BYTES, NAME_BYTES, PAGE_BYTES);
    }
}
