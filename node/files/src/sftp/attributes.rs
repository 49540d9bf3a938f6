//! Converts between file metadata and SFTP's attributes.

use std::{
    ffi::OsStr,
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown},
    path::Path,
};

use russh_sftp::protocol::{self, FileAttributes, OpenFlags};
use rustix::fs::{AtFlags, CWD, FileType, Timespec, Timestamps, futimens, utimensat};

use crate::{info::PERMISSION_BITS, users::Users};

/// The length limit of a user or group name in a listing. The sandbox controls these names.
const NAME_CHARS_MAX: usize = 32;

pub(super) fn of(metadata: &Metadata) -> FileAttributes {
    let seconds = |time: i64| Some(u32::try_from(time.max(0)).unwrap_or(u32::MAX));
    FileAttributes {
        size: Some(metadata.len()),
        uid: Some(metadata.uid()),
        user: None,
        gid: Some(metadata.gid()),
        group: None,
        permissions: Some(metadata.mode()),
        atime: seconds(metadata.atime()),
        mtime: seconds(metadata.mtime()),
    }
}

/// Describes a directory entry, including its line for `ls -l`.
pub(super) fn entry(name: &OsStr, metadata: &Metadata, users: &Users) -> protocol::File {
    let shorten = |name: String| Some(name.chars().take(NAME_CHARS_MAX).collect::<String>());
    let attributes = FileAttributes {
        user: shorten(users.user_name(metadata.uid())),
        group: shorten(users.group_name(metadata.gid())),
        ..of(metadata)
    };
    let mut entry = protocol::File::new(name.to_string_lossy(), attributes);
    // The library distinguishes only directories.
    let kind = match FileType::from_raw_mode(metadata.mode()) {
        FileType::Directory => "d",
        FileType::Symlink => "l",
        FileType::Fifo => "p",
        FileType::Socket => "s",
        FileType::CharacterDevice => "c",
        FileType::BlockDevice => "b",
        FileType::RegularFile | FileType::Unknown => "-",
    };
    entry.longname.replace_range(..1, kind);
    entry
}

pub(super) fn set_on_path(path: &Path, attributes: &FileAttributes) -> io::Result<()> {
    if let Some(size) = attributes.size {
        super::session::open(path, OpenFlags::WRITE, 0)?.set_len(size)?;
    }
    if attributes.uid.is_some() {
        chown(path, attributes.uid, attributes.gid)?;
    }
    if let Some(mode) = attributes.permissions {
        fs::set_permissions(path, Permissions::from_mode(mode & PERMISSION_BITS))?;
    }
    if let Some(times) = timestamps(attributes) {
        utimensat(CWD, path, &times, AtFlags::empty())?;
    }
    Ok(())
}

pub(super) fn set_on_file(file: &File, attributes: &FileAttributes) -> io::Result<()> {
    if let Some(size) = attributes.size {
        file.set_len(size)?;
    }
    if attributes.uid.is_some() {
        fchown(file, attributes.uid, attributes.gid)?;
    }
    if let Some(mode) = attributes.permissions {
        file.set_permissions(Permissions::from_mode(mode & PERMISSION_BITS))?;
    }
    if let Some(times) = timestamps(attributes) {
        futimens(file, &times)?;
    }
    Ok(())
}

fn timestamps(attributes: &FileAttributes) -> Option<Timestamps> {
    let time = |seconds: u32| Timespec { tv_sec: seconds.into(), tv_nsec: 0 };
    Some(Timestamps {
        last_access: time(attributes.atime?),
        last_modification: time(attributes.mtime?),
    })
}
