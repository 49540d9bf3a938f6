//! Safe path resolution in a container. The kernel resolves paths within the container's root and
//! never follows the magic links of `/proc`, which could lead outside.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::FileExt,
    },
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{
        AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, fstat, mkdirat, openat2,
        readlinkat, symlinkat, unlinkat,
    },
    io::Errno,
    process::fchdir,
};

/// The kernel's limit on symbolic links in a path.
const LINKS_MAX: usize = 40;
/// Bounds the retries of [`open_in_root`], which a container can cause by renaming files.
const OPEN_RETRIES_MAX: usize = 10_000;
/// The maximum number of bytes to read from an image file, such as a user database or a CA bundle.
const READ_BYTES_MAX: u64 = 4 << 20;
/// The maximum number of subdirectories to list in an image.
const SUBDIRECTORIES_MAX: usize = 32;

/// The mode of created directories, unless they inherit the root's mode.
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);

/// The root directory of a container or a volume, which confines path resolution.
pub struct RootDir {
    root: OwnedFd,
    directory_mode: Mode,
}

/// The type of file to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A directory.
    Directory,
    /// A regular file.
    File,
}

impl RootDir {
    /// Wraps the root directory of a container.
    pub fn new(root: OwnedFd) -> Self {
        Self { root, directory_mode: DIRECTORY_MODE }
    }

    /// Wraps a host directory whose contents containers may control. New directories inherit its
    /// mode, so that they are writable by the same users.
    pub fn for_volume(root: OwnedFd) -> io::Result<Self> {
        let directory_mode = Mode::from_raw_mode(fstat(&root)?.st_mode);
        Ok(Self { root, directory_mode })
    }

    /// Opens `path` with `O_PATH`.
    pub fn find(&self, path: &Path) -> io::Result<OwnedFd> {
        Ok(self.open(path, OFlags::PATH)?)
    }

    /// Reads a text file, replacing invalid UTF-8.
    pub fn read(&self, path: &str) -> io::Result<String> {
        Ok(String::from_utf8(self.read_bytes(path)?)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// Reads a file. Anything but a regular file is empty.
    pub(crate) fn read_bytes(&self, path: &str) -> io::Result<Vec<u8>> {
        let file = File::from(self.open(Path::new(path), OFlags::RDONLY | OFlags::NONBLOCK)?);
        let mut bytes = Vec::new();
        let metadata = file.metadata()?;
        if metadata.is_file() {
            bytes.reserve(metadata.len().min(READ_BYTES_MAX) as usize);
            file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    }

    /// Sets the content of a regular file, creating the file if it is missing.
    pub(crate) fn write(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let (mut file, length) = self.open_regular(path, OFlags::WRONLY)?;
        // Truncating first would make ext4 flush the file when it is closed.
        file.write_all(content)?;
        if length > content.len() as u64 { file.set_len(content.len() as u64) } else { Ok(()) }
    }

    /// Lists the names of a directory's subdirectories, without hidden ones and symlinks.
    pub(crate) fn subdirectories(&self, path: &str) -> io::Result<Vec<String>> {
        let dir = Dir::new(self.open(Path::new(path), OFlags::RDONLY | OFlags::DIRECTORY)?)?;
        let entries =
            dir.map_while(Result::ok).filter(|entry| entry.file_type() == FileType::Directory);
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        Ok(names.filter(|name| !name.starts_with('.')).take(SUBDIRECTORIES_MAX).collect())
    }

    /// Opens or creates a regular file, and returns it with its length.
    fn open_regular(&self, path: &str, flags: OFlags) -> io::Result<(File, u64)> {
        let metadata = File::from(self.find_or_create(Path::new(path), Kind::File)?).metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other(format!("{path} is not a regular file")));
        }
        Ok((File::from(self.open(Path::new(path), flags)?), metadata.len()))
    }

    /// Appends a line to a regular file, creating the file if it is missing. Nothing else may
    /// change the files concurrently.
    pub fn add_line(&self, path: &str, line: &str) -> io::Result<()> {
        let (mut file, length) = self.open_regular(path, OFlags::RDWR | OFlags::APPEND)?;
        let mut last = *b"\n";
        file.read_at(&mut last, length.saturating_sub(1))?;
        let start = if last == *b"\n" { "" } else { "\n" };
        file.write_all(format!("{start}{line}\n").as_bytes())
    }

    /// Opens `path` with `O_PATH`, creating it and its parents if it does not exist.
    pub fn find_or_create(&self, path: &Path, kind: Kind) -> io::Result<OwnedFd> {
        self.create(path, kind, LINKS_MAX)
    }

    /// Creates a symbolic link, replacing a file of the same name.
    pub fn link(&self, path: &Path, target: &Path) -> io::Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let directory = self.find_or_create(parent, Kind::Directory)?;
        // If the removal fails, the creation fails and reports the error.
        let _ = unlinkat(&directory, name, AtFlags::empty());
        Ok(symlinkat(target, &directory, name)?)
    }

    fn create(&self, path: &Path, kind: Kind, links_left: usize) -> io::Result<OwnedFd> {
        match self.open(path, OFlags::PATH) {
            Err(Errno::NOENT) if links_left > 0 => {}
            result => return Ok(result?),
        }
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let directory = self.create(parent, Kind::Directory, links_left - 1)?;
        // For a dangling symlink, create its target.
        if let Ok(link) = readlinkat(&directory, name, Vec::new()) {
            let link = PathBuf::from(link.to_string_lossy().into_owned());
            return self.create(&parent.join(link), kind, links_left - 1);
        }
        let created = match kind {
            Kind::Directory => mkdirat(&directory, name, self.directory_mode),
            Kind::File => {
                let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
                rustix::fs::openat(&directory, name, flags, Mode::from_raw_mode(0o644)).map(drop)
            }
        };
        match created {
            Ok(()) | Err(Errno::EXIST) => Ok(self.open(path, OFlags::PATH)?),
            Err(error) => Err(error.into()),
        }
    }

    fn open(&self, path: &Path, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        open_in_root(&self.root, path.strip_prefix("/").unwrap_or(path), flags)
    }
}

/// Opens `path` as if `root` were the root directory. An empty path names `root` itself.
pub fn open_in_root(root: impl AsFd, path: &Path, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let mut retries = 0..OPEN_RETRIES_MAX;
    loop {
        match openat2(&root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
            // A rename or a mount anywhere on the host makes the kernel abort the resolution of `..`.
            Err(Errno::AGAIN | Errno::INTR) if retries.next().is_some() => {}
            opened => return opened,
        }
    }
}

/// Changes to `dir` in the container. Does not follow magic links, because a symlink to an open
/// descriptor could lead to the host's files.
pub fn change_directory(dir: &str) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = openat2(CWD, dir, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
    Ok(fchdir(directory)?)
}

/// Returns whether a path is absolute and contains no `..`.
pub fn is_normalized(path: &Path) -> bool {
    path.is_absolute()
        && path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink, thread};

    use super::*;

    #[test]
    fn a_link_to_a_parent_directory_resolves_while_other_files_are_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir_all(path("root/etc")).unwrap();
        fs::create_dir(path("first")).unwrap();
        symlink("../etc/../etc", path("root/etc/link")).unwrap();
        let root = RootDir::new(File::open(path("root")).unwrap().into());
        thread::scope(|scope| {
            let renames = scope.spawn(|| {
                for _ in 0..5_000 {
                    fs::rename(path("first"), path("second")).unwrap();
                    fs::rename(path("second"), path("first")).unwrap();
                }
            });
            while !renames.is_finished() {
                root.find(Path::new("/etc/link")).expect("the link resolves");
            }
        });
    }
}
