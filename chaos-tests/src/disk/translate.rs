//! Conversions between FUSE types and those of a [`Store`].

use std::time::{Duration, SystemTime};

use boss_base::clock::{Clock, SystemClock};
use fuser::{FileAttr, FileType, INodeNo, Mode, Owner, TimeOrNow};
use nix::errno::Errno;

use super::{
    content::PAGE,
    store::{Attributes, Ino, Kind, Meta, ROOT, Store},
};

/// The position of the mount generation in an inode number, so that numbers from before a power cut
/// are detected as stale.
const GENERATION_SHIFT: u32 = 40;
const BLOCKS_PER_PAGE: u64 = PAGE as u64 / 512;
pub(super) const PAGE_BYTES: u32 = PAGE as u32;

pub(super) fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(SystemClock.unix_millis())
}

pub(super) fn error(errno: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(errno as i32)
}

/// The inode number that the kernel sees in the given mount generation.
pub(super) fn to_kernel_ino(generation: u64, ino: Ino) -> u64 {
    if ino == ROOT { ROOT } else { generation << GENERATION_SHIFT | ino }
}

pub(super) fn from_kernel_ino(store: &Store, ino: INodeNo) -> Result<Ino, Errno> {
    let ino = u64::from(ino);
    if ino == ROOT {
        return Ok(ROOT);
    }
    let generation = ino >> GENERATION_SHIFT;
    let ino = ino & ((1 << GENERATION_SHIFT) - 1);
    if generation == store.generation() { Ok(ino) } else { Err(Errno::ESTALE) }
}

pub(super) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Link => FileType::Symlink,
    }
}

pub(super) fn to_file_attr(store: &Store, attributes: &Attributes) -> FileAttr {
    let time = attributes.meta.modified;
    FileAttr {
        ino: INodeNo(to_kernel_ino(store.generation(), attributes.ino)),
        size: attributes.size,
        blocks: attributes.pages * BLOCKS_PER_PAGE,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: file_type(attributes.kind),
        perm: attributes.meta.mode,
        nlink: if attributes.kind == Kind::Directory { 2 } else { 1 },
        uid: attributes.meta.owner.0,
        gid: attributes.meta.owner.1,
        rdev: 0,
        blksize: PAGE_BYTES,
        flags: 0,
    }
}

pub(super) fn meta(owner: Owner, mode: Mode, now: SystemTime) -> Meta {
    Meta { mode: mode.bits(), owner: (owner.uid, owner.gid), modified: now }
}

pub(super) fn time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => now(),
    }
}
