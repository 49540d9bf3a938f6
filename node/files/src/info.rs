//! Builds the metadata that is reported for a file.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
};

use crate::{
    messages::{FileType, Info},
    path_to_string,
    users::Users,
};

pub(crate) const PERMISSION_BITS: u32 = 0o7777;

/// Returns the metadata of `path`. Follows a symbolic link if its target exists.
pub(crate) fn stat(path: &Path, users: &Users) -> io::Result<Info> {
    let link_metadata = fs::symlink_metadata(path)?;
    if !link_metadata.is_symlink() {
        return Ok(describe(path, &link_metadata, users));
    }
    let symlink_target =
        fs::read_link(path).map(|target| path_to_string(&target)).unwrap_or_default();
    Ok(Info {
        symlink_target,
        ..describe(path, &fs::metadata(path).unwrap_or(link_metadata), users)
    })
}

pub(crate) fn describe(path: &Path, metadata: &Metadata, users: &Users) -> Info {
    let kind = match metadata.file_type() {
        kind if kind.is_file() => FileType::File,
        kind if kind.is_dir() => FileType::Directory,
        kind if kind.is_symlink() => FileType::Symlink,
        _ => FileType::Other,
    };
    Info {
        path: path_to_string(path),
        r#type: kind as i32,
        size: metadata.len(),
        mode: metadata.mode() & PERMISSION_BITS,
        uid: metadata.uid(),
        gid: metadata.gid(),
        owner: users.user_name(metadata.uid()),
        group: users.group_name(metadata.gid()),
        modified_seconds: metadata.mtime(),
        modified_nanos: u32::try_from(metadata.mtime_nsec()).unwrap_or(0),
        inode: metadata.ino(),
        changed_seconds: metadata.ctime(),
        changed_nanos: u32::try_from(metadata.ctime_nsec()).unwrap_or(0),
        ..Info::default()
    }
}
