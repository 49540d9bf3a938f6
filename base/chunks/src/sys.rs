//! The file system calls that scanning and applying share.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Dir, OFlags},
    io::Errno,
};

/// The flags that open a directory, and fail for a link to one.
pub(crate) const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The kernel's limit for the value of an extended attribute, and for the list of names.
pub(crate) const XATTR_BYTES_MAX: usize = 64 * 1024;
/// The attribute that each node's own policy assigns.
const SELINUX_LABEL: &[u8] = b"security.selinux";

/// A path to exactly the file behind the descriptor, even if that is a symbolic link.
pub(crate) fn path_of(file: impl AsFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()))
}

/// The path of an entry of an open directory.
pub(crate) fn path_in(dir: impl AsFd, name: &[u8]) -> PathBuf {
    path_of(dir).join(OsStr::from_bytes(name))
}

/// The names in a directory, in no order.
pub(crate) fn names(dir: impl AsFd) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let names = Dir::read_from(dir)?.map(|entry| Ok(entry?.file_name().to_bytes().to_vec()));
    Ok(names.filter(|name| !matches!(name.as_deref(), Ok(b"." | b".."))))
}

/// The sorted names of the extended attributes that are copied. `path` is from [`path_of`].
pub(crate) fn xattr_names(path: &Path, buffer: &mut [u8]) -> io::Result<Vec<Vec<u8>>> {
    let len = match rustix::fs::listxattr(path, &mut *buffer) {
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    let names = buffer[..len].split(|byte| *byte == 0);
    let copied = names.filter(|name| !name.is_empty() && *name != SELINUX_LABEL);
    let mut names: Vec<_> = copied.map(<[u8]>::to_vec).collect();
    names.sort_unstable();
    Ok(names)
}

/// Starts writing the file's dirty pages. With `wait`, returns when they are written. Unlike fsync,
/// it does not flush the disk's cache, and so costs nothing for a clean file.
#[allow(unsafe_code, reason = "rustix has no sync_file_range")]
pub(crate) fn write_back(file: &File, wait: bool) -> io::Result<()> {
    let waits = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let flags = libc::SYNC_FILE_RANGE_WRITE | if wait { waits } else { 0 };
    // SAFETY: the call takes no pointers, and the descriptor is open while `file` is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
