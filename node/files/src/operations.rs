//! The read, list, move and remove operations.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};

use crate::{
    attributes, info,
    messages::{Body, FileType, Responder, Start},
    mounts,
    users::{Owner, Users},
    write,
};

/// The maximum file data in one response.
pub(crate) const DATA_BYTES_MAX: u64 = 64 * 1024;
/// The maximum number of entries in one listing or recursive watch.
pub(crate) const ENTRIES_MAX: usize = 100_000;

/// Opens a regular file for reading. Other types are rejected because a named pipe or a device
/// could block forever or never reach EOF.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    check_regular(&fs::metadata(path)?)?;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    check_regular(&file.metadata()?).map(|()| file)
}

pub(crate) fn check_regular(metadata: &fs::Metadata) -> io::Result<()> {
    match metadata.file_type() {
        kind if kind.is_file() => Ok(()),
        kind if kind.is_dir() => Err(Errno::ISDIR.into()),
        _ => Err(io::Error::other("not a regular file")),
    }
}

pub(crate) fn read(
    path: &Path,
    start: &Start,
    users: &Users,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    let mut file = open_regular(path)?;
    if start.offset > 0 {
        file.seek(SeekFrom::Start(start.offset))?;
    }
    out.send(Body::Info(info::describe(path, &file.metadata()?, users)))?;
    let mut rest = file.take(start.length.unwrap_or(u64::MAX));
    loop {
        let mut data = Vec::with_capacity(DATA_BYTES_MAX as usize);
        if (&mut rest).take(DATA_BYTES_MAX).read_to_end(&mut data)? == 0 {
            return Ok(());
        }
        out.send(Body::Data(data))?;
    }
}

/// Lists a directory. Does not descend through symbolic links or into unreadable directories.
pub(crate) fn list(
    path: &Path,
    start: &Start,
    users: &Users,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    let mut budget = ENTRIES_MAX;
    let mut levels = vec![entries(path, &mut budget)?];
    while let Some(level) = levels.last_mut() {
        let Some(path) = level.pop() else {
            levels.pop();
            continue;
        };
        let mut info = match info::stat(&path, users) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            info => info?,
        };
        info.attributes = attributes::read(&path, &start.attribute_prefix);
        let is_directory = info.r#type() == FileType::Directory && info.symlink_target.is_empty();
        out.send(Body::Info(info))?;
        if is_directory && levels.len() < start.depth as usize {
            match entries(&path, &mut budget) {
                Err(error) if is_inaccessible(&error) => {}
                children => levels.push(children?),
            }
        }
    }
    Ok(())
}

/// Returns whether the error means that an entry below the requested path was deleted or is not
/// accessible.
pub(crate) fn is_inaccessible(error: &io::Error) -> bool {
    use ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | NotADirectory | PermissionDenied)
}

/// Returns the entries of a directory in descending order, and subtracts their number from the
/// budget.
fn entries(directory: &Path, budget: &mut usize) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.take(*budget + 1).map(|entry| Ok(entry?.path()));
    let mut paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
    *budget = budget.checked_sub(paths.len()).ok_or_else(|| {
        io::Error::other(format!(
            "more than {ENTRIES_MAX} entries; list a subdirectory or reduce the depth"
        ))
    })?;
    paths.sort_unstable_by(|a, b| b.cmp(a));
    Ok(paths)
}

pub(crate) fn rename(from: &Path, to: &Path, owner: Option<Owner>) -> io::Result<()> {
    // A missing source must leave no new directories.
    fs::symlink_metadata(from)?;
    write::create_parents(to, owner)?;
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => move_across_devices(from, to),
        renamed => renamed,
    }
}

/// Moves by copying and then removing. This is needed between volumes, and for directories of the
/// image, which overlayfs cannot rename.
fn move_across_devices(from: &Path, to: &Path) -> io::Result<()> {
    let parent = to.parent().ok_or(Errno::BUSY)?;
    if fs::symlink_metadata(from)?.is_dir() {
        check_removable(from)?;
        if fs::canonicalize(parent)?.starts_with(fs::canonicalize(from)?) {
            return Err(io::Error::other("a directory cannot be moved into itself"));
        }
    }
    let copy = write::Temporary::next_to(to);
    copy_tree(from, &copy.0)?;
    fs::rename(&copy.0, to)?;
    remove(from, true)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(from)?, to)?;
    } else if metadata.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    } else {
        io::copy(&mut open_regular(from)?, &mut File::create_new(to)?)?;
    }
    // As with mv, only root can keep the owner.
    let _ = std::os::unix::fs::lchown(to, Some(metadata.uid()), Some(metadata.gid()));
    if !metadata.is_symlink() {
        File::open(to)?.set_modified(metadata.modified()?)?;
        fs::set_permissions(to, metadata.permissions())?;
    }
    Ok(())
}

/// Removes a symbolic link itself, never its target.
pub(crate) fn remove(path: &Path, recursive: bool) -> io::Result<()> {
    // Strip a trailing slash, which would make the kernel follow a link.
    let path: PathBuf = path.components().collect();
    if !fs::symlink_metadata(&path)?.is_dir() {
        fs::remove_file(path)
    } else if recursive {
        check_removable(&path).and_then(|()| fs::remove_dir_all(path))
    } else {
        fs::remove_dir(path)
    }
}

/// Rejects directories that would be emptied but not removed: the root, a mount point, or a path
/// that ends with `..`. Also rejects a directory that contains a mount point.
fn check_removable(directory: &Path) -> io::Result<()> {
    let not_removable = || {
        io::Error::other(
            "the path is the root, a mount point or \"..\"; specify its entries instead",
        )
    };
    if directory.file_name().is_none() {
        return Err(not_removable());
    }
    match mounts::find(directory)? {
        None => Ok(()),
        Some(mount) if mount == directory => Err(not_removable()),
        Some(mount) => Err(io::Error::other(format!(
            "the directory contains the mount point {mount:?}; specify the other entries instead"
        ))),
    }
}
