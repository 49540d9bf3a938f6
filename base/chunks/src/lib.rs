//! Incremental copies of directory trees, in content-defined chunks. Synchronous.
//!
//! A scan reads the files that differ from an earlier scan. [`Capture`] stores their chunks in
//! encrypted blobs, which [`restore()`] reads. [`send`] streams them to a [`Receiver`] instead. No
//! symbolic link is ever followed, neither in a tree that changes meanwhile nor in a manifest.
//!
//! An [`Indexer`] stores the layers of images in the same format, and a [`ReadPlan`] reads single chunks.

mod apply;
mod blob;
mod capture;
mod changes;
mod indexer;
mod manifest;
mod ranges;
mod restore;
mod scan;
mod seed;
mod sys;
#[cfg(test)]
mod tests;
mod tree;

use std::io;

pub use self::{
    blob::{BLOB_BYTES_MAX, BlobId, Key},
    capture::{Capture, Summary},
    changes::{Receiver, Sent, send},
    indexer::{BlobSet, Indexer, LAYER_ROOT, PREFETCH_LABEL},
    manifest::{Index, Manifest},
    ranges::{Locations, ReadPlan},
    restore::restore,
    scan::Source,
    seed::SEED_ROOT,
    tree::{Entry, Extent, Xattr},
};

/// Called before about this many bytes are written to a disk. An error ends the writing.
pub type Room = Box<dyn FnMut(usize) -> io::Result<()> + Send>;

/// The reason why a tree cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file of the tree cannot be accessed.
    #[error("{path:?}: {source}")]
    File {
        /// The beginning of its path in the tree.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// A blob cannot be read, or does not have its original content.
    #[error("blob {0} is missing or corrupt")]
    Damaged(BlobId),
    /// A manifest or a stream of changes describes no valid tree.
    #[error("the list of files is invalid: {0}")]
    Invalid(&'static str),
    /// The tree exceeds a limit.
    #[error("the source has {0}: remove files, or divide them among several volumes")]
    TooLarge(&'static str),
    /// The caller has cancelled the scan.
    #[error("the snapshot was cancelled")]
    Cancelled,
    /// The output cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// The most bytes of a path that an error shows.
    const PATH_BYTES_MAX: usize = 200;

    fn at(path: &[u8], source: impl Into<io::Error>) -> Self {
        let shown = &path[..path.len().min(Self::PATH_BYTES_MAX)];
        Self::File { path: String::from_utf8_lossy(shown).into_owned(), source: source.into() }
    }

    /// Whether the cause is a full disk.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::File { source, .. } | Self::Io(source)
            if source.kind() == io::ErrorKind::StorageFull)
    }
}
