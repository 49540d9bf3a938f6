//! Installs one file or link from an archive. It is written under a temporary name and renamed, so
//! an interrupted copy keeps the old file, and a running program can be replaced. A file that
//! cannot be replaced, such as a mount point, is overwritten in place.

use std::{
    error::Error as _,
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags, open};
#[cfg(target_os = "linux")]
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};
use tar::Entry;

use super::Owners;

/// A temporary path that is removed recursively on drop, unless it was renamed.
pub(super) struct Temporary(pub(super) PathBuf);

impl Temporary {
    /// An unused name in the directory of `path`.
    pub(super) fn beside(path: &Path) -> Self {
        Self(path.with_file_name(format!(".boss-copy-{:016x}", rand::random::<u64>())))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if fs::remove_file(&self.0).is_err_and(|error| error.kind() != ErrorKind::NotFound) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// Makes `target` the file or symbolic link of this entry.
pub(super) fn with_entry(
    entry: &mut Entry<'_, impl Read>,
    target: &Path,
    owners: Owners,
) -> io::Result<()> {
    let temporary = Temporary::beside(target);
    let is_file = !entry.header().entry_type().is_symlink();
    match entry.unpack(&temporary.0) {
        Ok(_) => {
            owners.apply(entry.header(), &temporary.0).and_then(|()| rename(&temporary, target))
        }
        // The temporary file could not be created, so nothing of the entry has been read.
        Err(error) if is_file && can_write_into(target, &error) && !temporary.0.exists() => {
            let size = entry.size();
            if write_into(target, entry, size)? == size {
                Ok(())
            } else {
                Err(ErrorKind::UnexpectedEof.into())
            }
        }
        // Report only the cause, because the tar crate's message names the temporary file.
        Err(error) => Err(match error.source() {
            Some(cause) => io::Error::new(error.kind(), cause.to_string()),
            None => error,
        }),
    }
}

/// Makes `target` a hard link to `source`, or a copy of it where a mount lies between them.
pub(super) fn with_link(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(source)?;
    let is_same =
        |other: fs::Metadata| (other.dev(), other.ino()) == (metadata.dev(), metadata.ino());
    if fs::symlink_metadata(target).is_ok_and(is_same) {
        return Ok(());
    }
    let temporary = Temporary::beside(target);
    let created = fs::hard_link(source, &temporary.0).or_else(|error| match error.kind() {
        ErrorKind::CrossesDevices if metadata.is_file() => fs::copy(source, &temporary.0).map(drop),
        _ => Err(error),
    });
    match created {
        Ok(()) => rename(&temporary, target),
        Err(error) if metadata.is_file() && can_write_into(target, &error) => {
            copy_into(target, source)
        }
        Err(error) => Err(error),
    }
}

fn rename(temporary: &Temporary, target: &Path) -> io::Result<()> {
    match fs::rename(&temporary.0, target) {
        Err(error) if can_write_into(target, &error) && is_regular(&temporary.0) => {
            copy_into(target, &temporary.0)
        }
        renamed => renamed,
    }
}

/// Whether the error means that the file cannot be replaced but may still be writable in place.
fn can_write_into(target: &Path, error: &io::Error) -> bool {
    use ErrorKind::{PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | ResourceBusy)
        && is_regular(target)
}

fn is_regular(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_file())
}

fn copy_into(target: &Path, source: &Path) -> io::Result<()> {
    let source = File::open(source)?;
    write_into(target, &source, source.metadata()?.len()).map(drop)
}

/// Overwrites the file in place. It keeps its owner and mode, and on Linux also its content if
/// there is no space for `size` bytes.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "nothing is preallocated"))]
fn write_into(target: &Path, mut content: impl Read, size: u64) -> io::Result<u64> {
    // The target may have been replaced by a symbolic link or a FIFO since it was checked.
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(open(target, flags, Mode::empty())?);
    // Other errors only mean that the file system cannot preallocate.
    #[cfg(target_os = "linux")]
    if let Err(full @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) =
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, size)
    {
        return Err(full.into());
    }
    let written = io::copy(&mut content, &mut file)?;
    file.set_len(written)?;
    Ok(written)
}
