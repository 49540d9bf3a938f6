//! Creates the files and directories of an archive, and nothing outside of its target.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, ErrorKind, Read},
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, PermissionsExt},
    },
    path::{Component, Path, PathBuf},
    time::{Duration, SystemTime},
};

use rustix::fs::{Mode, OFlags, open};
use tar::{Archive, Entry, EntryType};

use super::{
    Error, Owners, Place, Totals,
    destination::{Destination, Links},
    error_at,
    replace::{self, Temporary},
};

/// Unpacks an archive to `target`, which is interpreted according to `place`. Files get the
/// archive's modes and times. They are owned by the caller, so setuid and setgid are dropped. A
/// target that does not exist yet is created atomically.
pub fn unpack(archive: impl Read, target: &Path, place: Place) -> Result<Totals, Error> {
    unpack_with(archive, target, place, Links::Confined, Owners::Caller)
}

/// Like [`unpack`], but follows existing directory symlinks under `target`, wherever they lead. Use
/// it only in a process that runs with a sandbox's root directory and user. Links from the archive
/// still cannot lead outside.
pub fn unpack_in_sandbox(
    archive: impl Read,
    target: &Path,
    place: Place,
    owners: Owners,
) -> Result<Totals, Error> {
    unpack_with(archive, target, place, Links::FollowExisting, owners)
}

fn unpack_with(
    archive: impl Read,
    target: &Path,
    place: Place,
    links: Links,
    owners: Owners,
) -> Result<Totals, Error> {
    if place == Place::Inside && !target.exists() {
        fs::create_dir(target).map_err(error_at(target))?;
    }
    let resolved = || fs::canonicalize(target).map_err(error_at(target));
    match fs::metadata(target) {
        Ok(metadata) if metadata.is_dir() => {
            let Extracted { totals, directories, .. } =
                extract(archive, &resolved()?, links, owners)?;
            set_directory_metadata(directories.into_iter())?;
            Ok(totals)
        }
        Ok(_) if place == Place::Inside => Err(invalid(target, "is not a directory")),
        // If the target is a symbolic link, replace the file that it points to.
        Ok(metadata) if metadata.is_file() => overwrite(archive, &resolved()?, owners),
        Ok(_) => Err(invalid(target, "is neither a file nor a directory")),
        Err(_) => create(archive, target, owners),
    }
}

fn invalid(path: &Path, problem: &str) -> Error {
    error_at(path)(io::Error::new(ErrorKind::InvalidInput, problem))
}

/// Replaces an existing file with the archive's only file.
fn overwrite(archive: impl Read, target: &Path, owners: Owners) -> Result<Totals, Error> {
    let mut is_first = true;
    for_each_entry(archive, |entry| {
        let is_one_file = std::mem::take(&mut is_first)
            && !is_directory(entry)
            && !entry.header().entry_type().is_hard_link();
        if is_one_file {
            replace::with_entry(entry, target, owners).map_err(error_at(target))
        } else {
            Err(invalid(target, "is a file, which a directory cannot replace"))
        }
    })
}

/// Extracts the archive next to a target that does not exist yet, then renames it into place.
fn create(archive: impl Read, target: &Path, owners: Owners) -> Result<Totals, Error> {
    let no_directory =
        || error_at(target)(io::Error::new(ErrorKind::NotFound, "no such directory"));
    let name = target.file_name().ok_or_else(no_directory)?;
    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
    let resolved =
        fs::canonicalize(parent.unwrap_or(Path::new("."))).map_err(error_at(target))?.join(name);
    let staging = Temporary::beside(&resolved);
    fs::create_dir(&staging.0).map_err(error_at(target))?;
    let Extracted { totals, names, directories } =
        extract(archive, &staging.0, Links::Confined, owners)?;
    let mut names = names.into_iter();
    let source = match (names.next(), names.next()) {
        (None, _) => return Ok(totals),
        (Some(only), None) if only != "." => staging.0.join(only),
        // The archive holds a directory's contents, so the staging directory becomes the target.
        _ => staging.0.clone(),
    };
    let is_directory = fs::symlink_metadata(&source).is_ok_and(|metadata| metadata.is_dir());
    if target.as_os_str().as_bytes().ends_with(b"/") && !is_directory {
        return Err(no_directory());
    }
    fs::rename(&source, &resolved).map_err(error_at(target))?;
    set_directory_metadata(directories.into_iter().filter_map(|directory| {
        let path = resolved.join(directory.path.strip_prefix(&source).ok()?);
        Some(NewDirectory { path, ..directory })
    }))?;
    Ok(totals)
}

struct Extracted {
    totals: Totals,
    /// The top-level names. The directory itself is named `.`.
    names: BTreeSet<OsString>,
    /// The created directories, parents first.
    directories: Vec<NewDirectory>,
}

/// A created directory. Its mode and time are set last, because a read-only directory could not be
/// filled, renamed or cleaned up.
struct NewDirectory {
    path: PathBuf,
    mode: u32,
    modified: Option<SystemTime>,
}

fn extract(
    archive: impl Read,
    root: &Path,
    links: Links,
    owners: Owners,
) -> Result<Extracted, Error> {
    let mut destination = Destination::new(root, links);
    let mut names = BTreeSet::new();
    let mut directories = Vec::new();
    let totals = for_each_entry(archive, |entry| {
        let name = entry.path().map_err(Error::Archive)?.into_owned();
        let first = name.components().find(|part| matches!(part, Component::Normal(_)));
        names.insert(first.unwrap_or(Component::CurDir).as_os_str().to_owned());
        let Some(path) = destination.locate(&name)? else { return Ok(()) };
        if is_directory(entry) {
            // An existing directory is left unchanged.
            if !path.is_dir() {
                directories.push(create_directory(entry, path.clone())?);
                owners.apply(entry.header(), &path).map_err(error_at(&path))?;
            }
            return Ok(());
        }
        let kind = entry.header().entry_type();
        // A hard link to a symbolic link is itself a symbolic link.
        if kind.is_symlink() || kind.is_hard_link() {
            destination.add_link(&path);
        }
        if !kind.is_hard_link() {
            return replace::with_entry(entry, &path, owners).map_err(error_at(&path));
        }
        let source = entry.link_name().map_err(Error::Archive)?.filter(|path| path.is_relative());
        let source = source.map(|source| destination.locate(&source)).transpose()?.flatten();
        replace::with_link(&source.ok_or(Error::Outside(name))?, &path).map_err(error_at(&path))
    });
    if totals.is_err() {
        // The next attempt leaves them unchanged, and must be able to fill them.
        let writable = |new: NewDirectory| NewDirectory { mode: new.mode | 0o700, ..new };
        let _ = set_directory_metadata(directories.drain(..).map(writable));
    }
    Ok(Extracted { totals: totals?, names, directories })
}

fn create_directory(entry: &Entry<'_, impl Read>, path: PathBuf) -> Result<NewDirectory, Error> {
    // Keep the sticky bit, or users of a shared directory could remove each other's files.
    let mode = entry.header().mode().map_or(0o755, |mode| mode & 0o7777);
    let seconds = entry.header().mtime().ok();
    let modified = seconds
        .and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
    DirBuilder::new().mode(mode | 0o700).create(&path).map_err(error_at(&path))?;
    Ok(NewDirectory { path, mode, modified })
}

fn set_directory_metadata(
    directories: impl DoubleEndedIterator<Item = NewDirectory>,
) -> Result<(), Error> {
    directories.rev().try_for_each(|NewDirectory { path, mode, modified }| {
        let set = || {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = File::from(open(&path, flags, Mode::empty())?);
            modified.map_or(Ok(()), |modified| directory.set_modified(modified))?;
            directory.set_permissions(Permissions::from_mode(mode))
        };
        set().map_err(error_at(&path))
    })
}

/// Calls `visit` for each file, directory and link, and reads the archive to its end.
fn for_each_entry<R: Read>(
    archive: R,
    mut visit: impl FnMut(&mut Entry<'_, R>) -> Result<(), Error>,
) -> Result<Totals, Error> {
    let mut archive = Archive::new(archive);
    let mut totals = Totals::default();
    for entry in archive.entries().map_err(Error::Archive)? {
        let mut entry = entry.map_err(Error::Archive)?;
        match entry.header().entry_type() {
            // These entries only describe other entries.
            EntryType::XGlobalHeader
            | EntryType::XHeader
            | EntryType::GNULongName
            | EntryType::GNULongLink => {}
            EntryType::Char | EntryType::Block | EntryType::Fifo => totals.skipped += 1,
            _ => {
                totals.entries += 1;
                totals.bytes = totals.bytes.saturating_add(entry.size());
                visit(&mut entry)?;
            }
        }
    }
    // Drain the stream, because the sender may report an error after the last entry.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(Error::Archive)?;
    Ok(totals)
}

/// Whether the entry is a directory. Old tar formats mark directories only by a trailing slash.
fn is_directory(entry: &Entry<'_, impl Read>) -> bool {
    entry.header().entry_type().is_dir() || entry.path_bytes().ends_with(b"/")
}
