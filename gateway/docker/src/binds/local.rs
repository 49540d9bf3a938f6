//! The files of a bind mount on this machine. The container chooses names and links, so no link is
//! ever followed. All functions block.

use std::{
    collections::BTreeSet,
    fs::{File, Metadata, Permissions},
    io::{self, Read, Write},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::{MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{self, AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
};

use super::{
    Bind, ENTRIES_MAX,
    hash::Hasher,
    plan::{Base, Entry, Tree, Version, ancestors, change_time},
    trash::Trash,
};

/// The prefix of the files that are being downloaded.
pub(super) const TEMPORARY_PREFIX: &str = ".boss-download-";
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Opens a directory to look up names in it. Only Linux needs no read permission for that.
#[cfg(target_os = "linux")]
const SEARCH: OFlags = DIRECTORY.union(OFlags::PATH);
#[cfg(not(target_os = "linux"))]
const SEARCH: OFlags = DIRECTORY;

/// A mounted directory, or the directory of a mounted file.
pub(super) struct Local {
    root: PathBuf,
    /// The name of a mounted file.
    file: Option<String>,
    /// The paths at which the container has other mounts.
    covered: BTreeSet<String>,
}

/// A new entry under a temporary name. It is removed unless it is committed.
pub(super) struct Staged {
    dir: OwnedFd,
    temporary: String,
    name: String,
    path: String,
}

/// Is told of each directory before it is read.
type OnDirectory<'a> = &'a dyn Fn(BorrowedFd<'_>, &str);

impl Local {
    pub(super) fn new(bind: &Bind, covered: BTreeSet<String>) -> Self {
        let (root, file) = match (bind.source.parent(), bind.source.file_name()) {
            (Some(dir), Some(name)) if bind.is_file => (dir, Some(name.to_string_lossy().into())),
            _ => (&*bind.source, None),
        };
        Self { root: root.to_owned(), file, covered }
    }

    /// Whether another mount hides this path from the container.
    pub(super) fn is_covered(&self, path: &str) -> bool {
        self.covered.contains(path) || ancestors(path).any(|dir| self.covered.contains(dir))
    }

    /// The directories that lead to other mounts, which the node creates and keeps.
    pub(super) fn mount_point_parents(&self) -> BTreeSet<&str> {
        self.covered.iter().flat_map(|path| ancestors(path)).collect()
    }

    /// The path of all that is mounted.
    pub(super) fn top(&self) -> String {
        self.file.clone().unwrap_or_default()
    }

    /// Lists these trees. Fails if the root is gone, which must not look like an empty directory.
    pub(super) fn scan(&self, scope: &[String], on_directory: OnDirectory<'_>) -> io::Result<Tree> {
        let root = self.open_root()?;
        on_directory(root.as_fd(), "");
        let mut tree = Tree::new();
        let mut pending = Vec::new();
        for top in scope.iter().filter(|top| !self.is_covered(top)) {
            let found = if top.is_empty() { Some(Entry::Directory) } else { self.entry(top)? };
            if self.file.is_none() && found == Some(Entry::Directory) {
                pending.push(top.clone());
            }
            tree.extend(found.filter(|_| !top.is_empty()).map(|entry| (top.clone(), entry)));
        }
        while let Some(path) = pending.pop() {
            let dir = match descend(root.try_clone()?, &path, false) {
                Err(error) if is_absent(&error) => continue,
                opened => opened?,
            };
            on_directory(dir.as_fd(), &path);
            let Ok(readable) = fs::openat(&dir, ".", DIRECTORY, Mode::empty()) else { continue };
            for child in Dir::new(readable)? {
                let child = child?;
                let Ok(name) = child.file_name().to_str() else { continue };
                if matches!(name, "." | "..") || name.starts_with(TEMPORARY_PREFIX) {
                    continue;
                }
                let inner =
                    if path.is_empty() { name.to_owned() } else { format!("{path}/{name}") };
                let entry = entry_at(&dir, name)?.filter(|_| !self.covered.contains(&inner));
                let Some(entry) = entry else { continue };
                pending.extend((entry == Entry::Directory).then(|| inner.clone()));
                if tree.insert(inner, entry).is_none() && tree.len() > ENTRIES_MAX {
                    let problem =
                        format!("it has more than {ENTRIES_MAX} files: mount a part of it");
                    return Err(io::Error::other(problem));
                }
            }
        }
        Ok(tree)
    }

    /// Opens a regular file for reading.
    pub(super) fn open(&self, path: &str) -> io::Result<(File, Version)> {
        let (dir, name) = self.parent(path, false)?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = fs::openat(dir, name, flags, Mode::empty())?;
        let stat = fs::fstat(&file)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok((file.into(), version(&stat)))
    }

    /// Returns the hash of a regular file.
    pub(super) fn hash(&self, path: &str) -> io::Result<u64> {
        let mut hasher = Hasher::new();
        io::copy(&mut hasher.reader(self.open(path)?.0), &mut io::sink())?;
        Ok(hasher.finish())
    }

    /// Writes a tar archive, and returns each entry as it was read and as it will be unpacked.
    /// Leaves out files that cannot be read.
    pub(super) fn pack(&self, entries: Tree, output: impl Write) -> io::Result<Base> {
        let mut archive = tar::Builder::new(output);
        let mut packed = Base::new();
        for (path, mut entry) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            header.set_mode(0o755);
            let mut copy = entry.clone();
            match &mut entry {
                Entry::Directory => {
                    let (dir, name) = self.parent(&path, false)?;
                    let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW);
                    header.set_mode(stat.map_or(0o755, |stat| copied_mode(stat.st_mode)));
                    header.set_mtime(stat.map_or(0, |stat| stat.st_mtime.max(0).unsigned_abs()));
                    header.set_entry_type(tar::EntryType::Directory);
                    archive.append_data(&mut header, &path, io::empty())?;
                }
                Entry::Symlink(target) => {
                    header.set_entry_type(tar::EntryType::Symlink);
                    archive.append_link(&mut header, &path, target)?;
                }
                Entry::File(read) => {
                    let Ok((file, current)) = self.open(&path) else { continue };
                    *read = current;
                    header.set_size(current.size);
                    header.set_mode(current.mode);
                    header.set_mtime(current.modified.0.max(0).unsigned_abs());
                    // A file that shrinks meanwhile has another version, and is sent again.
                    let content = file.chain(io::repeat(0)).take(current.size);
                    let mut hasher = Hasher::new();
                    archive.append_data(&mut header, &path, hasher.reader(content))?;
                    // An archive has whole seconds.
                    let (modified, hash) = ((current.modified.0.max(0), 0), Some(hasher.finish()));
                    copy = Entry::File(Version { modified, inode: None, hash, ..current });
                }
            }
            packed.insert(path, (entry, copy));
        }
        archive.into_inner()?.flush()?;
        Ok(packed)
    }

    /// Returns the owner of the mounted directory or file, as `UID:GID`.
    pub(super) fn owner(&self) -> io::Result<String> {
        let name = self.file.as_deref().unwrap_or(".");
        let top = fs::statat(self.open_root()?, name, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(format!("{}:{}", top.st_uid, top.st_gid))
    }

    /// Returns the mode for the copy of a directory.
    pub(super) fn directory_mode(&self, path: &str) -> io::Result<u32> {
        Ok(copied_mode(fs::fstat(descend(self.open_root()?, path, false)?)?.st_mode))
    }

    /// Creates the copy of a directory that has this mode.
    pub(super) fn make_dir(&self, path: &str, mode: u32) -> io::Result<()> {
        descend(self.open_root()?, path, true)?;
        self.set_directory_mode(path, mode)
    }

    pub(super) fn set_directory_mode(&self, path: &str, mode: u32) -> io::Result<()> {
        let dir =
            fs::openat(descend(self.open_root()?, path, false)?, ".", DIRECTORY, Mode::empty())?;
        File::from(dir).set_permissions(Permissions::from_mode(copied_mode(mode)))
    }

    /// Creates the file that is to replace `path`. `unique` is a random number.
    pub(super) fn stage_file(
        &self,
        path: &str,
        mode: u32,
        unique: u64,
    ) -> io::Result<(Staged, File)> {
        let staged = self.stage(path, unique)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&staged.dir, &staged.temporary, flags, Mode::RUSR)?);
        // The file must stay readable, so that it can be compared and copied.
        file.set_permissions(Permissions::from_mode(mode & 0o777 | 0o400))?;
        Ok((staged, file))
    }

    pub(super) fn stage_link(&self, path: &str, target: &str, unique: u64) -> io::Result<Staged> {
        let staged = self.stage(path, unique)?;
        fs::symlinkat(target, &staged.dir, &staged.temporary)?;
        Ok(staged)
    }

    /// Removes a file, a link or an empty directory, unless it has changed since it was scanned.
    pub(super) fn remove(
        &self,
        path: &str,
        scanned: &Entry,
        trash: Option<&Trash>,
    ) -> io::Result<()> {
        let (dir, name) = self.parent(path, false)?;
        if entry_at(&dir, name)?.as_ref() != Some(scanned) {
            return Ok(());
        }
        if *scanned == Entry::Directory {
            return Ok(fs::unlinkat(dir, name, AtFlags::REMOVEDIR)?);
        }
        trash.map_or(Ok(()), |trash| trash.take(&dir, path, scanned))?;
        // Copying takes time, in which the file may have changed.
        if entry_at(&dir, name)?.as_ref() == Some(scanned) {
            fs::unlinkat(dir, name, AtFlags::empty())?;
        }
        Ok(())
    }

    fn stage(&self, path: &str, unique: u64) -> io::Result<Staged> {
        let (dir, name) = self.parent(path, true)?;
        Ok(Staged {
            dir,
            temporary: format!("{TEMPORARY_PREFIX}{unique:x}"),
            name: name.to_owned(),
            path: path.to_owned(),
        })
    }

    fn entry(&self, path: &str) -> io::Result<Option<Entry>> {
        match self.parent(path, false) {
            Err(error) if is_absent(&error) => Ok(None),
            parent => parent.and_then(|(dir, name)| entry_at(&dir, name)),
        }
    }

    fn parent<'p>(&self, path: &'p str, create: bool) -> io::Result<(OwnedFd, &'p str)> {
        if !is_relative(path) || self.file.as_ref().is_some_and(|file| file != path) {
            return Err(io::Error::other(format!("{path:?} is outside of the mount")));
        }
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok((descend(self.open_root()?, dir, create)?, name))
    }

    /// Another container may have replaced a directory above the root with a link.
    fn open_root(&self) -> io::Result<OwnedFd> {
        let open = |dir: BorrowedFd<'_>, name: &Path| fs::openat(dir, name, SEARCH, Mode::empty());
        let top = open(CWD, Path::new("/"))?;
        let mut names = self.root.iter().skip(1).map(Path::new);
        names.try_fold(top, |dir, name| open(dir.as_fd(), name)).map_err(|error| {
            io::Error::other(format!("{}: {}", self.root.display(), io::Error::from(error)))
        })
    }
}

impl Staged {
    /// Moves the entry into place and returns it, unless the path has changed since it was scanned.
    pub(super) fn commit(
        self,
        scanned: Option<&Entry>,
        trash: Option<&Trash>,
    ) -> io::Result<Option<Entry>> {
        if let Some((trash, old)) = trash.zip(scanned) {
            trash.copy(&self.dir, &self.path, old)?;
        }
        if entry_at(&self.dir, &self.name)?.as_ref() != scanned {
            return Ok(None);
        }
        match self.open_both() {
            Some((mut new, mut old)) => {
                let length = io::copy(&mut new, &mut old)?;
                old.set_len(length)?;
                // Only its owner can change the mode of a file that others may write.
                let _ = old.set_permissions(new.metadata()?.permissions());
            }
            None => fs::renameat(&self.dir, &self.temporary, &self.dir, &self.name)?,
        }
        entry_at(&self.dir, &self.name)
    }

    /// Opens the new file and the old one, if that can be overwritten. It then keeps its owner, and
    /// the writes of a program that has it open are not lost. Another link to it may be outside the mount.
    fn open_both(&self) -> Option<(File, File)> {
        let open = |name: &str, access: OFlags| {
            let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = File::from(fs::openat(&self.dir, name, flags, Mode::empty()).ok()?);
            let is_plain =
                |file: Metadata| file.is_file() && file.nlink() == 1 && file.mode() & 0o6000 == 0;
            file.metadata().is_ok_and(is_plain).then_some(file)
        };
        Some((open(&self.temporary, OFlags::RDONLY)?, open(&self.name, OFlags::WRONLY)?))
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        let _ = fs::unlinkat(&self.dir, &self.temporary, AtFlags::empty());
    }
}

/// Whether the path names something below a directory.
pub(super) fn is_relative(path: &str) -> bool {
    path.split('/').all(|name| !matches!(name, "" | "." | ".."))
}

fn descend(mut dir: OwnedFd, path: &str, create: bool) -> io::Result<OwnedFd> {
    if !path.is_empty() && !is_relative(path) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for name in path.split_terminator('/') {
        if create {
            // If this fails, so does the next call.
            let _ = fs::mkdirat(&dir, name, Mode::from_raw_mode(0o777));
        }
        dir = fs::openat(&dir, name, SEARCH, Mode::empty())?;
    }
    Ok(dir)
}

/// Returns `None` also for devices, sockets and pipes, and for what this user cannot reach.
fn entry_at(dir: &OwnedFd, name: &str) -> io::Result<Option<Entry>> {
    let stat = match fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT | Errno::ACCESS) => return Ok(None),
        stat => stat?,
    };
    Ok(match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => Some(Entry::Directory),
        FileType::RegularFile => Some(Entry::File(version(&stat))),
        FileType::Symlink => {
            let target = fs::readlinkat(dir, name, Vec::new()).ok();
            target.and_then(|target| target.into_string().ok()).map(Entry::Symlink)
        }
        _ => None,
    })
}

#[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
fn version(stat: &Stat) -> Version {
    let nanos = |nanos| u32::try_from(nanos).unwrap_or(0);
    Version {
        size: stat.st_size.unsigned_abs(),
        modified: (stat.st_mtime, nanos(stat.st_mtime_nsec)),
        mode: u32::from(stat.st_mode & 0o777),
        inode: Some((stat.st_ino, change_time(stat.st_ctime, nanos(stat.st_ctime_nsec)))),
        hash: None,
    }
}

/// The mode of a directory's copy, with setgid and the sticky bit. Its owner always keeps access.
pub(super) fn copied_mode(mode: impl Into<u32>) -> u32 {
    mode.into() & 0o3777 | 0o700
}

fn is_absent(error: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | NotADirectory | PermissionDenied)
        || Errno::from_io_error(error) == Some(Errno::LOOP)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_path_and_no_link_leads_out_of_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let (source, outside) = (top.join("source"), top.join("outside"));
        std::fs::create_dir(&source).unwrap();
        std::fs::create_dir(&outside).unwrap();
        std::fs::write(outside.join("secret"), "text").unwrap();
        symlink(&outside, source.join("link")).unwrap();
        symlink(outside.join("secret"), source.join("file")).unwrap();
        let bind = Bind::new(source.to_str().unwrap(), "/m", false, false).unwrap();
        let local = Local::new(&bind, BTreeSet::new());
        for path in ["link/secret", "../outside/secret", "/etc/passwd", "a/../../outside/secret"] {
            assert!(
                local.open(path).is_err() && local.stage_file(path, 0o644, 1).is_err(),
                "{path}"
            );
            assert!(local.make_dir(&format!("{path}-new"), 0o755).is_err(), "{path}");
        }
        assert!(local.open("file").is_err());
        let tree = local.scan(&[String::new(), "link/secret".to_owned()], &|_, _| ()).unwrap();
        assert_eq!(Vec::from_iter(tree.keys()), ["file", "link"]);
        assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1);

        let replaced = Local::new(&Bind { source: source.join("link"), ..bind }, BTreeSet::new());
        assert!(replaced.scan(&[String::new()], &|_, _| ()).is_err());
    }
}
