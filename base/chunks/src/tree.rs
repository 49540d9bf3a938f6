//! The description of a directory tree. These messages are stored, so they may only grow.

use rustix::fs::FileType;

/// The limit for the directories above an entry. Each needs an open descriptor.
pub(crate) const DEPTH_MAX: usize = 256;
/// The limit for the encoded entries of a tree, which are held in memory.
pub(crate) const TREE_BYTES_MAX: usize = 256 << 20;
/// The length of the largest chunk.
pub(crate) const CHUNK_BYTES_MAX: usize = 4 << 20;

/// A file of any type. A directory precedes its contents.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    /// The name of the root, and the names below it, joined by slashes.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    /// The type and the permissions.
    #[prost(uint32, tag = "2")]
    pub mode: u32,
    /// The owner.
    #[prost(uint32, tag = "3")]
    pub uid: u32,
    /// The group.
    #[prost(uint32, tag = "4")]
    pub gid: u32,
    /// The modification time, in seconds since the Unix epoch.
    #[prost(int64, tag = "5")]
    pub mtime_seconds: i64,
    /// The fraction of that second.
    #[prost(uint32, tag = "6")]
    pub mtime_nanos: u32,
    /// The length of a regular file.
    #[prost(uint64, tag = "7")]
    pub size: u64,
    /// The number of a device.
    #[prost(uint64, tag = "8")]
    pub device: u64,
    /// The target of a symbolic link.
    #[prost(bytes = "vec", tag = "9")]
    pub target: Vec<u8>,
    /// The path of an earlier entry with the same inode. If it is set, only `path` is set too.
    #[prost(bytes = "vec", tag = "10")]
    pub hard_link: Vec<u8>,
    /// The extended attributes.
    #[prost(message, repeated, tag = "11")]
    pub xattrs: Vec<Xattr>,
    /// The data of a regular file, by offset. The rest of the file is holes.
    #[prost(message, repeated, tag = "12")]
    pub extents: Vec<Extent>,
    /// Set only if every later change of the file is certain to change it.
    #[prost(message, optional, tag = "13")]
    pub(crate) stamp: Option<Stamp>,
}

/// An extended attribute.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Xattr {
    /// The name, with its namespace.
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    /// The value.
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// A chunk at its place in a file.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Extent {
    /// The position in the file.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// The uncompressed length.
    #[prost(uint32, tag = "2")]
    pub len: u32,
    /// The keyed hash of the data.
    #[prost(bytes = "vec", tag = "3")]
    pub id: Vec<u8>,
    /// Set in the manifest of a stored snapshot.
    #[prost(message, optional, tag = "4")]
    pub(crate) location: Option<Location>,
}

/// The place of an encrypted chunk in a pack.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Location {
    /// The position in the manifest's list of packs.
    #[prost(uint32, tag = "1")]
    pub(crate) pack: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) offset: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) len: u32,
}

/// Identifies one version of a file on the node that scanned it.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Stamp {
    #[prost(uint64, tag = "1")]
    pub(crate) inode: u64,
    #[prost(int64, tag = "2")]
    pub(crate) ctime_seconds: i64,
    #[prost(uint32, tag = "3")]
    pub(crate) ctime_nanos: u32,
}

/// How an entry differs from the one with its path in the previous scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Change {
    /// It replaces whatever had its path.
    New = 0,
    /// A regular file keeps the data that is not sent again.
    Modified = 1,
    Unchanged = 2,
}

impl Entry {
    pub(crate) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    /// A copy without what only the scanning side needs.
    pub(crate) fn header(&self) -> Self {
        Self {
            path: self.path.clone(),
            target: self.target.clone(),
            hard_link: self.hard_link.clone(),
            xattrs: self.xattrs.clone(),
            extents: Vec::new(),
            stamp: None,
            ..*self
        }
    }
}

/// The size of the files' data, without holes.
pub(crate) fn data_bytes(entries: &[Entry]) -> u64 {
    entries.iter().flat_map(|entry| &entry.extents).map(|extent| u64::from(extent.len)).sum()
}

/// Whether the name denotes an entry of a directory, and nothing outside it.
pub(crate) fn is_plain_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/')
}
