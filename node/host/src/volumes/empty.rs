//! emptyDir volumes, which start empty and belong to the containers.

use std::{
    fs::{self, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt},
    },
    path::Path,
};

use boss_guest::root_dir::{Kind, RootDir};
use rustix::{
    io::Errno,
    mount::{MountFlags, mount},
};

use super::{Medium, claimed, set_group};

/// Writable by every user that a container may run as.
const WORLD_WRITABLE: u32 = 0o777;
/// The sticky bit: as on any tmpfs, only a file's owner can remove it.
const STICKY: u32 = 0o1000;
/// The setgid bit: new files inherit the directory's group.
const SETGID: u32 = 0o2000;

/// Creates the directory once. It keeps its files, and the owner and mode that an image or a program has given it.
pub(super) fn create(
    dir: &Path,
    medium: Medium,
    bytes_max: Option<u64>,
    options: &[String],
) -> io::Result<()> {
    let is_new = !dir.exists();
    claimed::create(dir)?;
    if medium == Medium::Memory && !is_mounted(dir)? {
        if is_new {
            // Set the mode here too, in case the agent cannot mount a tmpfs.
            fs::set_permissions(dir, Permissions::from_mode(WORLD_WRITABLE | STICKY))?;
        }
        mount_memory(dir, bytes_max, options)?;
    }
    Ok(())
}

/// Creates what is missing of `path` in the volume at `dir`, writable by every user. Links cannot
/// lead out of the volume. Blocks.
pub fn create_shared_path(dir: &Path, path: &Path, is_file: bool) -> io::Result<()> {
    let root = RootDir::new(fs::File::open(dir)?.into());
    let missing: Vec<&Path> =
        path.ancestors().take_while(|part| root.find(part).is_err()).collect();
    missing.into_iter().rev().try_for_each(|part| {
        let kind = if is_file && part == path { Kind::File } else { Kind::Directory };
        let created = root.find_or_create(part, kind)?;
        let permissions = Permissions::from_mode(WORLD_WRITABLE);
        fs::set_permissions(format!("/proc/self/fd/{}", created.as_raw_fd()), permissions)
    })
}

/// Applies an fsGroup to the directory, so that new files inherit it.
pub(super) fn apply_fs_group(dir: &Path, group: u32) -> io::Result<()> {
    let metadata = fs::metadata(dir)?;
    if metadata.gid() == group && metadata.mode() & SETGID != 0 {
        return Ok(());
    }
    set_group(dir, group)?;
    let mode = WORLD_WRITABLE | SETGID | (metadata.mode() & STICKY);
    fs::set_permissions(dir, Permissions::from_mode(mode))
}

/// Mounts a tmpfs, which enforces the size limit. An agent that may not mount uses the plain
/// directory, which is also in memory, and measures its usage instead.
fn mount_memory(dir: &Path, bytes_max: Option<u64>, extra: &[String]) -> io::Result<()> {
    let mut options = format!("mode={:o}", WORLD_WRITABLE | STICKY);
    if let Some(bytes_max) = bytes_max {
        // The kernel treats size 0 as unlimited.
        options.push_str(&format!(",size={}", bytes_max.max(1)));
    }
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV;
    for option in extra {
        match option.as_str() {
            "noexec" => flags |= MountFlags::NOEXEC,
            option => options.extend([",", option]),
        }
    }
    let options = std::ffi::CString::new(options)?;
    match mount("tmpfs", dir, "tmpfs", flags, options.as_c_str()) {
        Err(Errno::PERM | Errno::ACCESS) if extra.is_empty() => Ok(()),
        mounted => Ok(mounted?),
    }
}

/// Whether the directory is a mount point.
pub(super) fn is_mounted(dir: &Path) -> io::Result<bool> {
    let parent = dir.parent().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(fs::symlink_metadata(dir)?.dev() != fs::symlink_metadata(parent)?.dev())
}
