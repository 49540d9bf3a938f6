//! Volumes that begin empty and are the containers' own.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use rustix::{
    io::Errno,
    mount::{MountFlags, mount},
};

use super::{Medium, claimed, give_to};

/// Whoever the containers are, they may write.
const OPEN_TO_ALL: u32 = 0o777;
/// As on any tmpfs, only its owner can remove a file.
const STICKY: u32 = 0o1000;
/// What is made in the folder is its group's.
const GROUP_INHERITED: u32 = 0o2000;

/// Creates the directory once. It keeps its files, and the owner and mode that an image or a program has given it.
pub(super) fn make(folder: &Path, medium: Medium, bytes_max: Option<u64>) -> io::Result<()> {
    let is_new = !folder.exists();
    claimed::make(folder)?;
    if medium == Medium::Memory && !is_mounted(folder)? {
        if is_new {
            // For an agent that cannot mount.
            fs::set_permissions(folder, Permissions::from_mode(OPEN_TO_ALL | STICKY))?;
        }
        mount_memory(folder, bytes_max)?;
    }
    Ok(())
}

/// Lets a group have all that is made in the folder.
pub(super) fn share(folder: &Path, group: u32) -> io::Result<()> {
    let found = fs::metadata(folder)?;
    if found.gid() == group && found.mode() & GROUP_INHERITED != 0 {
        return Ok(());
    }
    give_to(folder, group)?;
    let mode = OPEN_TO_ALL | GROUP_INHERITED | (found.mode() & STICKY);
    fs::set_permissions(folder, Permissions::from_mode(mode))
}

/// A file system of its own has a bound that nobody can pass. Who may not mount one has the folder, which is in memory, too, and
/// is measured.
fn mount_memory(folder: &Path, bytes_max: Option<u64>) -> io::Result<()> {
    let mut options = format!("mode={:o}", OPEN_TO_ALL | STICKY);
    if let Some(bytes_max) = bytes_max {
        // The kernel reads 0 as no bound.
        options.push_str(&format!(",size={}", bytes_max.max(1)));
    }
    let options = std::ffi::CString::new(options)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    match mount("tmpfs", folder, "tmpfs", flags, options.as_c_str()) {
        Err(Errno::PERM | Errno::ACCESS) => Ok(()),
        mounted => Ok(mounted?),
    }
}

/// Whether something is mounted on the folder.
pub(super) fn is_mounted(folder: &Path) -> io::Result<bool> {
    let above = folder.parent().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(fs::symlink_metadata(folder)?.dev() != fs::symlink_metadata(above)?.dev())
}
