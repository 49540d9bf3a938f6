//! Removes volume directories, whatever permissions their containers have set.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use rustix::mount::{UnmountFlags, unmount};

/// Removes the path, if it exists, with all mounts and files below it.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let metadata = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    if !metadata.is_dir() {
        return fs::remove_file(path);
    }
    unmount_volumes(path);
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            make_accessible(path);
            fs::remove_dir_all(path)
        }
        removed => removed,
    }
}

/// Removes the contents of a directory, but not the directory itself.
pub fn remove_contents(directory: &Path) -> io::Result<()> {
    fs::read_dir(directory)?.try_for_each(|entry| remove(&entry?.path()))
}

/// Lists the names in a directory; empty if it does not exist.
pub(super) fn entries(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Unmounts the directory and its direct children. Only a pod's volumes are mounted, each on its
/// own directory.
fn unmount_volumes(dir: &Path) {
    // Errors are ignored: most directories are not mount points.
    let detach = |path: &Path| unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    let _ = detach(dir);
    for name in entries(dir).unwrap_or_default() {
        let _ = detach(&dir.join(name));
    }
}

/// Gives the owner full access to a directory and all its subdirectories, where possible.
pub fn make_accessible(dir: &Path) {
    let _ = fs::set_permissions(dir, Permissions::from_mode(0o700));
    let children = fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = children.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.for_each(|entry| make_accessible(&entry.path()));
}
