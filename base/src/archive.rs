//! Packs and unpacks tar archives, for copying files between machines.
//!
//! All operations use the permissions, root directory and working directory of the calling process,
//! so a caller that unpacks on behalf of another user must switch to that user first. Symbolic
//! links in a path are resolved here and never followed by the kernel, because some links in /proc
//! escape any root.

mod destination;
mod messages;
mod pack;
mod replace;
mod unpack;

use std::{
    io,
    path::{Path, PathBuf},
};

pub use self::{
    messages::{MessageReader, MessageWriter},
    pack::pack,
    unpack::{unpack, unpack_in_sandbox},
};

/// Counts of the entries and bytes in a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of files, directories and links.
    pub entries: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The number of devices, sockets and pipes, which are not copied.
    pub skipped: u64,
}

/// How the target path of an unpack is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// Unpack into the target if it is a directory. Otherwise the copy becomes the target.
    Named,
    /// Unpack into the target directory, creating it if necessary.
    Inside,
}

/// Who owns the unpacked files. Only root can give them to other users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owners {
    /// The user who unpacks them.
    Caller,
    /// The users and groups that the archive has.
    Archive,
    /// This user ID and group ID.
    Fixed(u32, u32),
}

impl Owners {
    /// Gives a new file, directory or link the owner of its entry.
    fn apply(self, header: &tar::Header, path: &Path) -> io::Result<()> {
        let id = |number: io::Result<u64>| u32::try_from(number?).map_err(io::Error::other);
        let (uid, gid) = match self {
            Self::Caller => return Ok(()),
            Self::Archive => (id(header.uid())?, id(header.gid())?),
            Self::Fixed(uid, gid) => (uid, gid),
        };
        std::os::unix::fs::lchown(path, Some(uid), Some(gid))
    }
}

/// The reason that a copy failed or is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on a file or directory failed.
    #[error("{}: {source}", path.display())]
    File {
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The archive could not be read or written completely.
    #[error("{}", error_chain(.0))]
    Archive(io::Error),
    /// An entry would be written outside of the target directory.
    #[error("{}: the archive names a path outside of its target directory", .0.display())]
    Outside(PathBuf),
}

/// Appends the error's causes. The tar crate reports the operation at the top and the cause one
/// level below.
fn error_chain(error: &io::Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(current) = cause {
        let current_text = current.to_string();
        if !text.contains(&current_text) {
            text = format!("{text}: {current_text}");
        }
        cause = current.source();
    }
    text
}

fn error_at(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::File { path, source }
}

#[cfg(test)]
mod tests;
