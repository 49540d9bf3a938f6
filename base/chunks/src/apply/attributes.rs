//! Sets the owner, extended attributes, permissions and times of a file.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, chown},
};

use rustix::fs::{AtFlags, CWD, FileType, Timespec, Timestamps, XattrFlags};

use crate::{sys, tree::Entry};

/// Gives the file behind `handle` the attributes of `entry`. `buffer` is scratch space.
pub(super) fn set(handle: &File, entry: &Entry, buffer: &mut [u8]) -> io::Result<()> {
    let path = sys::path_of(handle);
    // The owner comes first: changing it clears setuid bits and file capabilities. Without root,
    // all files belong to the agent's user, whose id may differ between nodes.
    if rustix::process::geteuid().is_root() {
        chown(&path, Some(entry.uid), Some(entry.gid))?;
    }
    // The file may have attributes of an earlier copy, or an inherited ACL.
    for name in sys::xattr_names(&path, buffer)? {
        if entry.xattrs.iter().all(|xattr| xattr.name != name) {
            rustix::fs::removexattr(&path, &name[..])?;
        }
    }
    for xattr in &entry.xattrs {
        rustix::fs::setxattr(&path, &xattr.name[..], &xattr.value, XattrFlags::empty())?;
    }
    if entry.file_type() != FileType::Symlink {
        fs::set_permissions(&path, Permissions::from_mode(entry.mode & 0o7777))?;
    }
    let time = Timespec { tv_sec: entry.mtime_seconds, tv_nsec: entry.mtime_nanos.into() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, &path, &times, AtFlags::empty())?)
}
