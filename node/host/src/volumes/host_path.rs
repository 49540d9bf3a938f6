//! hostPath volumes: checks the file type at the path, and creates a missing file or directory if
//! the type allows it.

use std::{
    fs::{self, FileType, Permissions},
    io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    str::FromStr,
};

/// The required file type of a hostPath.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Any type. A missing path is created as a directory, as on Kubernetes nodes.
    Any,
    /// A directory.
    Directory,
    /// A directory, which is created if it is missing.
    DirectoryOrCreate,
    /// A file.
    File,
    /// A file, which is created if it is missing. Its parent directory must exist.
    FileOrCreate,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// The host path is missing or has the wrong type.
#[derive(Debug, thiserror::Error)]
#[error("{} of the node {problem}", .path.display())]
pub struct Mismatch {
    path: PathBuf,
    problem: String,
}

/// An invalid hostPath type.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid hostPath type")]
pub struct UnknownType(String);

impl FromStr for Kind {
    type Err = UnknownType;

    fn from_str(text: &str) -> Result<Self, UnknownType> {
        Ok(match text {
            "" => Self::Any,
            "Directory" => Self::Directory,
            "DirectoryOrCreate" => Self::DirectoryOrCreate,
            "File" => Self::File,
            "FileOrCreate" => Self::FileOrCreate,
            "Socket" => Self::Socket,
            "CharDevice" => Self::CharDevice,
            "BlockDevice" => Self::BlockDevice,
            _ => return Err(UnknownType(text.to_owned())),
        })
    }
}

impl Kind {
    /// Returns a description of the required type and a predicate for it.
    fn requirement(self) -> (&'static str, fn(&FileType) -> bool) {
        match self {
            Self::Any => ("anything", |_| true),
            Self::Directory | Self::DirectoryOrCreate => ("a directory", FileType::is_dir),
            Self::File | Self::FileOrCreate => ("a file", FileType::is_file),
            Self::Socket => ("a socket", FileTypeExt::is_socket),
            Self::CharDevice => ("a character device", FileTypeExt::is_char_device),
            Self::BlockDevice => ("a block device", FileTypeExt::is_block_device),
        }
    }
}

pub(super) fn check(path: &Path, kind: Kind) -> Result<(), Mismatch> {
    let mismatch = |problem: String| Mismatch { path: path.to_owned(), problem };
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create(path, kind).and_then(|()| fs::metadata(path))
        }
        result => result,
    };
    let (name, has_type) = kind.requirement();
    match metadata {
        Ok(metadata) if has_type(&metadata.file_type()) => Ok(()),
        Ok(_) => Err(mismatch(format!("is not {name}: see hostPath.type"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(mismatch("does not exist: create it, or see hostPath.type".to_owned()))
        }
        Err(error) => Err(mismatch(format!("cannot be used: {error}"))),
    }
}

fn create(path: &Path, kind: Kind) -> io::Result<()> {
    match kind {
        Kind::Any | Kind::DirectoryOrCreate => {
            fs::create_dir_all(path)?;
            fs::set_permissions(path, Permissions::from_mode(0o755))
        }
        Kind::FileOrCreate => {
            let file = fs::File::options().write(true).create_new(true).open(path)?;
            file.set_permissions(Permissions::from_mode(0o644))
        }
        // The path stays missing, and the caller's next check reports that.
        _ => Ok(()),
    }
}
