//! The directories of persistent volumes, which outlive pods. They belong to the containers,
//! whatever user these run as, and their content stays as the containers left it.

use std::{
    ffi::CStr,
    fs::{self, Permissions},
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::{MetadataExt, PermissionsExt},
    },
    path::Path,
};

use boss_base::{
    bugs::{self, Bug},
    files::{PRIVATE, create_private_directory, write_atomic},
};
use boss_proto::ids::Uid;
use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, chownat, fchmod, open, openat, statat,
};

use super::removal;

/// A new directory is writable by every user that a container may run as.
const WORLD_WRITABLE: u32 = 0o777;
/// The setgid bit: new files inherit the directory's group.
const SETGID: u32 = 0o2000;
/// Read and write permission for the group.
const GROUP_RW: u32 = 0o060;
const GROUP_RWX: u32 = 0o070;
/// The extension of a partly created directory; never part of a claim directory's name.
const PARTIAL_EXTENSION: &str = "half";
/// The extension of a sibling directory with one file per pod that holds the claim. The file is
/// named after the pod's UID and contains its name.
const PODS_EXTENSION: &str = "pods";

/// Creates the directory unless it exists. If a container restricts its permissions later, they are
/// never reset.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    if dir.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
        return Ok(());
    }
    let partial = dir.with_extension(PARTIAL_EXTENSION);
    removal::remove(&partial)?;
    create_private_directory(&partial)?;
    fs::set_permissions(&partial, Permissions::from_mode(WORLD_WRITABLE))?;
    fs::rename(partial, dir)
}

/// Records that a pod holds the directory. Returns `false` if another pod of the same name still
/// holds it.
pub(super) fn try_acquire(dir: &Path, pod: &Uid, name: &str) -> io::Result<bool> {
    let pods = dir.with_extension(PODS_EXTENSION);
    create_private_directory(&pods)?;
    for other in removal::entries(&pods)?.iter().filter(|other| **other != pod.as_str()) {
        if fs::read_to_string(pods.join(other)).is_ok_and(|other| other == name) {
            return Ok(false);
        }
    }
    if bugs::on(Bug::VolumeEmptied) {
        removal::remove_contents(dir)?;
    }
    write_atomic(&pods.join(pod.as_str()), name.as_bytes(), PRIVATE)?;
    Ok(true)
}

/// The pods that hold the directory, sorted.
pub(super) fn holders(dir: &Path) -> io::Result<Vec<Uid>> {
    let mut pods = removal::entries(&dir.with_extension(PODS_EXTENSION))?;
    pods.sort_unstable();
    Ok(pods.into_iter().map(Uid::from).collect())
}

/// Releases the directories below `claims` for all pods for which `should_keep` is false.
pub(super) fn release(claims: &Path, should_keep: impl Fn(&Uid) -> bool) -> io::Result<()> {
    let dirs = removal::entries(claims)?.into_iter().map(|name| claims.join(name));
    for pods in
        dirs.filter(|path| path.extension().is_some_and(|extension| extension == PODS_EXTENSION))
    {
        for pod in removal::entries(&pods)?.iter().filter(|pod| !should_keep(&Uid::from(&***pod))) {
            removal::remove(&pods.join(pod))?;
        }
        // Succeeds only if no pod is left.
        let _ = fs::remove_dir(pods);
    }
    Ok(())
}

/// Applies an fsGroup to all files in the directory. Skips the walk if the directory itself already
/// has the group.
pub(super) fn apply_fs_group(dir: &Path, group: u32) -> io::Result<()> {
    let metadata = fs::symlink_metadata(dir)?;
    if metadata.gid() == group && metadata.mode() & SETGID != 0 {
        return Ok(());
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = open(dir, flags, Mode::empty())?;
    // Change the root last, so that the walk is repeated if the agent crashes before it finishes.
    apply_group_below(&root, Gid::from_raw(group))?;
    rustix::fs::fchown(&root, None, Some(Gid::from_raw(group)))?;
    add_permissions(root.as_fd(), GROUP_RWX | SETGID)
}

/// Applies the group recursively. Other pods may change the directory meanwhile, so this uses
/// descriptors instead of paths and follows no symlinks.
fn apply_group_below(dir: &OwnedFd, group: Gid) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match apply_group_to_entry(dir, name, group) {
            // The entry was removed or replaced meanwhile.
            Err(error) if is_concurrent_change(&error) => {}
            result => result?,
        }
    }
    Ok(())
}

fn apply_group_to_entry(dir: &OwnedFd, name: &CStr, group: Gid) -> io::Result<()> {
    let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    chownat(dir, name, None, Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => {
            let inner = openat(dir, name, flags | OFlags::DIRECTORY, Mode::empty())?;
            apply_group_below(&inner, group)?;
            add_permissions(inner.as_fd(), GROUP_RWX | SETGID)
        }
        FileType::RegularFile => {
            let file = openat(dir, name, flags, Mode::empty())?;
            add_permissions(file.as_fd(), GROUP_RW)
        }
        _ => Ok(()),
    }
}

fn add_permissions(file: BorrowedFd<'_>, bits: u32) -> io::Result<()> {
    let mode = rustix::fs::fstat(file)?.st_mode & 0o7777;
    Ok(fchmod(file, Mode::from_raw_mode(mode | bits))?)
}

fn is_concurrent_change(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::NOENT | Errno::LOOP | Errno::NOTDIR | Errno::NXIO))
}
