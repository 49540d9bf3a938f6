//! Makes files and folders of an archive, and nothing outside of where it is to go. A file that is there already is replaced,
//! not written into: a program that runs can be copied over.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs,
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
};

use tar::{Archive, EntryType};

use super::{Error, Place, Totals, at};

/// Unpacks into `target`, or as it. Files get modes and times of the archive and belong to whoever unpacks, which is why they lose
/// setuid and setgid. What becomes the target is there whole, or not at all.
pub fn unpack(archive: impl Read, target: &Path, place: Place) -> Result<Totals, Error> {
    if place == Place::Inside && !target.exists() {
        fs::create_dir(target).map_err(at(target))?;
    }
    if place == Place::Inside || target.is_dir() {
        let folder = fs::canonicalize(target).map_err(at(target))?;
        return Ok(extract(archive, &folder)?.0);
    }
    let target = &through_links(target)?;
    let no_folder =
        || at(target)(io::Error::new(io::ErrorKind::NotFound, "there is no such folder"));
    let name = target.file_name().ok_or_else(no_folder)?;
    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = fs::canonicalize(parent.unwrap_or(Path::new("."))).map_err(at(target))?;
    let staging = Staging::within(&parent)?;
    let (totals, names) = extract(archive, &staging.0)?;
    if totals.entries == 0 {
        return Ok(totals);
    }
    let mut names = names.into_iter();
    let source = match (names.next(), names.next()) {
        (Some(only), None) if only != "." => staging.0.join(only),
        // The contents of a folder.
        _ => staging.0.clone(),
    };
    let is_folder = fs::symlink_metadata(&source).is_ok_and(|found| found.is_dir());
    if target.as_os_str().as_bytes().ends_with(b"/") && !is_folder {
        return Err(no_folder());
    }
    fs::rename(source, parent.join(name)).map_err(at(target))?;
    Ok(totals)
}

/// Whoever names a link means the file behind it. A device or pipe is no place for a file, and must not become one.
fn through_links(target: &Path) -> Result<PathBuf, Error> {
    match fs::metadata(target) {
        Ok(found) if found.is_file() => fs::canonicalize(target).map_err(at(target)),
        Ok(_) => {
            let problem = "is neither a file nor a folder";
            Err(at(target)(io::Error::new(io::ErrorKind::InvalidInput, problem)))
        }
        Err(_) => Ok(target.to_owned()),
    }
}

/// A folder that is gone afterwards, with all that nobody has taken out of it.
struct Staging(PathBuf);

impl Staging {
    fn within(parent: &Path) -> Result<Self, Error> {
        let mut number = std::process::id();
        loop {
            let path = parent.join(format!(".boss-copy-{number}"));
            match fs::create_dir(&path) {
                Ok(()) => return Ok(Self(path)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    number = number.wrapping_add(1);
                }
                Err(error) => return Err(at(parent)(error)),
            }
        }
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // It has become the target itself, or somebody can do nothing about it.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Also gives the names at the top; that of the folder itself is a dot.
fn extract(archive: impl Read, folder: &Path) -> Result<(Totals, BTreeSet<OsString>), Error> {
    let mut archive = Archive::new(archive);
    let mut totals = Totals::default();
    let mut names = BTreeSet::new();
    let mut folders = Vec::new();
    for entry in archive.entries().map_err(Error::Archive)? {
        let mut entry = entry.map_err(Error::Archive)?;
        let path = entry.path().map_err(Error::Archive)?.into_owned();
        // It speaks of those that follow.
        if entry.header().entry_type().is_pax_global_extensions() {
            continue;
        }
        if !is_portable(entry.header().entry_type()) {
            totals.skipped += 1;
            continue;
        }
        totals.entries += 1;
        totals.bytes += entry.size();
        let top = path.components().find(|part| matches!(part, Component::Normal(_)));
        names.insert(top.unwrap_or(Component::CurDir).as_os_str().to_owned());
        if entry.header().entry_type().is_dir() {
            // At the end: what is in it would change its time, or could not be written. One that is there stays as it is.
            if !folder.join(&path).is_dir() {
                // Without its sticky bit, all who may write to a folder could remove each other's files.
                entry.set_preserve_permissions(true);
                folders.push((path, entry));
            }
        } else if !entry.unpack_in(folder).map_err(Error::Archive)? {
            return Err(Error::Outside(path));
        }
    }
    // Those inside come after their parents.
    for (path, mut entry) in folders.into_iter().rev() {
        if !entry.unpack_in(folder).map_err(Error::Archive)? {
            return Err(Error::Outside(path));
        }
    }
    // Who sent it may still say that something is missing.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(Error::Archive)?;
    Ok((totals, names))
}

fn is_portable(kind: EntryType) -> bool {
    !(kind.is_character_special() || kind.is_block_special() || kind.is_fifo())
}
