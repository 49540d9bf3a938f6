//! Folders that outlive pods: the containers' own, whoever they are. What is in them stays as the programs have made it.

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

/// A new folder is open to every user that a container may have.
const OPEN_TO_ALL: u32 = 0o777;
/// What is made in the folder is its group's.
const GROUP_INHERITED: u32 = 0o2000;
/// The group may do with files what their owner may, as far as that is reading and writing.
const GROUP_WRITES: u32 = 0o060;
const GROUP_ENTERS: u32 = 0o070;
/// Made in part; no name of a claim's folder.
const HALF: &str = "half";
/// Beside the folder: a file for each pod that has it, called by the pod's uid, with its name.
const PODS: &str = "pods";

/// Makes the folder if there is none. A program may close it afterwards: it is never opened again.
pub(super) fn make(folder: &Path) -> io::Result<()> {
    if folder.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        return Ok(());
    }
    let half = folder.with_extension(HALF);
    removal::remove(&half)?;
    create_private_directory(&half)?;
    fs::set_permissions(&half, Permissions::from_mode(OPEN_TO_ALL))?;
    fs::rename(half, folder)
}

/// Notes that a pod has the folder; not if another one of the same name has it still.
pub(super) fn hold(folder: &Path, pod: &Uid, name: &str) -> io::Result<bool> {
    let pods = folder.with_extension(PODS);
    create_private_directory(&pods)?;
    for other in removal::entries(&pods)?.iter().filter(|other| **other != pod.as_str()) {
        if fs::read_to_string(pods.join(other)).is_ok_and(|other| other == name) {
            return Ok(false);
        }
    }
    if bugs::on(Bug::VolumeEmptied) {
        removal::remove_contents(folder)?;
    }
    write_atomic(&pods.join(pod.as_str()), name.as_bytes(), PRIVATE)?;
    Ok(true)
}

/// Whether any pod has the folder.
pub(super) fn is_held(folder: &Path) -> io::Result<bool> {
    Ok(!removal::entries(&folder.with_extension(PODS))?.is_empty())
}

/// All pods but these have none of the folders below `claims` any more.
pub(super) fn release(claims: &Path, stays: impl Fn(&Uid) -> bool) -> io::Result<()> {
    let folders = removal::entries(claims)?.into_iter().map(|name| claims.join(name));
    for pods in folders.filter(|path| path.extension().is_some_and(|kind| kind == PODS)) {
        for pod in removal::entries(&pods)?.iter().filter(|pod| !stays(&Uid::from(&***pod))) {
            removal::remove(&pods.join(pod))?;
        }
        // It goes if nobody is in it.
        let _ = fs::remove_dir(pods);
    }
    Ok(())
}

/// Lets a group have all that is in the folder. Looks at all of it only when the folder itself is not the group's yet.
pub(super) fn share(folder: &Path, group: u32) -> io::Result<()> {
    let found = fs::symlink_metadata(folder)?;
    if found.gid() == group && found.mode() & GROUP_INHERITED != 0 {
        return Ok(());
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = open(folder, flags, Mode::empty())?;
    // Itself last: an agent that dies before begins anew.
    share_below(&root, Gid::from_raw(group))?;
    rustix::fs::fchown(&root, None, Some(Gid::from_raw(group)))?;
    open_to_group(root.as_fd(), GROUP_ENTERS | GROUP_INHERITED)
}

/// Other pods may change the folder meanwhile: nothing is found by its path, and no link is followed.
fn share_below(folder: &OwnedFd, group: Gid) -> io::Result<()> {
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match share_entry(folder, name, group) {
            // It is gone, or something else by now.
            Err(error) if is_changed(&error) => {}
            shared => shared?,
        }
    }
    Ok(())
}

fn share_entry(folder: &OwnedFd, name: &CStr, group: Gid) -> io::Result<()> {
    let found = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    chownat(folder, name, None, Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match FileType::from_raw_mode(found.st_mode) {
        FileType::Directory => {
            let inner = openat(folder, name, flags | OFlags::DIRECTORY, Mode::empty())?;
            share_below(&inner, group)?;
            open_to_group(inner.as_fd(), GROUP_ENTERS | GROUP_INHERITED)
        }
        FileType::RegularFile => {
            let file = openat(folder, name, flags, Mode::empty())?;
            open_to_group(file.as_fd(), GROUP_WRITES)
        }
        _ => Ok(()),
    }
}

fn open_to_group(file: BorrowedFd<'_>, more: u32) -> io::Result<()> {
    let mode = rustix::fs::fstat(file)?.st_mode & 0o7777;
    Ok(fchmod(file, Mode::from_raw_mode(mode | more))?)
}

fn is_changed(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let found = Errno::from_io_error(error);
    matches!(found, Some(Errno::NOENT | Errno::LOOP | Errno::NOTDIR | Errno::NXIO))
}
