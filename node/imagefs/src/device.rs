//! The file that describes one virtual block device. The agent and the server both map it.
//!
//! After a header, it lists the objects (the distinct file contents) by address, their positions by
//! id, and their chunks. The EROFS metadata follows. It is valid until the next boot, but a running
//! server of an earlier release must be able to read it.

use std::{
    collections::HashMap,
    fmt,
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    path::Path,
};

use boss_chunks::Entry;
use memmap2::Mmap;

use crate::{Tree, erofs, field, invalid};

const MAGIC: &[u8; 8] = b"bossdev1";
const HEADER_BYTES: usize = 40;
const OBJECT_BYTES: usize = 40;
const POSITION_BYTES: usize = 12;
const CHUNK_BYTES: usize = 48;

/// The name of an object or a device: a hash of its content, keyed with a secret of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Id(pub(crate) [u8; 16]);

impl Id {
    pub(crate) fn of_file(entry: &Entry, salt: &[u8; 32]) -> Self {
        let mut hash = blake3::Hasher::new_keyed(salt);
        hash.update(&entry.size.to_le_bytes());
        for extent in &entry.extents {
            hash.update(&extent.offset.to_le_bytes()).update(&extent.len.to_le_bytes());
            hash.update(&extent.id);
        }
        Self::from_hash(&hash)
    }

    pub(crate) fn from_hash(hash: &blake3::Hasher) -> Self {
        Self(field(hash.finalize().as_bytes(), 0))
    }

    /// Parses the beginning of a file name.
    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        let hex = str::from_utf8(name.get(..32)?).ok()?;
        Some(Self(u128::from_str_radix(hex, 16).ok()?.to_be_bytes()))
    }

    /// The FUSE node id. It is derived, so that a new server needs no state of its predecessor.
    pub(crate) fn node(self) -> u64 {
        u64::from_le_bytes(field(&self.0, 0))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The content of one or more equal files.
pub(crate) struct Object {
    pub(crate) id: Id,
    pub(crate) address: u64,
    pub(crate) size: u64,
    pub(crate) chunks: Range<usize>,
}

/// A chunk at its place in an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Chunk {
    /// The hash by which it is fetched.
    pub hash: [u8; 32],
    /// Its length.
    pub len: u64,
    pub(crate) object: Id,
    pub(crate) offset: u64,
}

impl Chunk {
    /// The beginning of the hash, which identifies the chunk in a prefetch list.
    #[must_use]
    pub fn short_hash(&self) -> u64 {
        u64::from_le_bytes(field(&self.hash, 0))
    }
}

/// An EROFS image whose file content is in the cache. Its chunks are numbered in the order of paths.
#[derive(Debug)]
pub struct Device(Mmap);

impl Device {
    /// Writes the file for a tree.
    pub(crate) fn create(
        path: &Path,
        tree: &Tree<'_>,
        salt: &[u8; 32],
        options: erofs::Options,
    ) -> io::Result<Self> {
        let layout = erofs::layout(tree, salt, options)?;
        let (mut objects, mut positions, mut chunks) = (Vec::new(), Vec::new(), Vec::new());
        let count = |chunks: &[u8]| ((chunks.len() / CHUNK_BYTES) as u32).to_le_bytes();
        for (position, (id, address, entry)) in (0_u32..).zip(&layout.files) {
            positions.push((id.node(), position));
            objects.extend(id.0);
            objects.extend(address.to_le_bytes());
            objects.extend(entry.size.to_le_bytes());
            objects.extend(count(&chunks));
            for extent in &entry.extents {
                chunks.extend_from_slice(&extent.id);
                chunks.extend(extent.offset.to_le_bytes());
                chunks.extend(extent.len.to_le_bytes());
                chunks.extend(position.to_le_bytes());
            }
            objects.extend(count(&chunks));
        }
        positions.sort_unstable();
        for (node, position) in positions {
            objects.extend(node.to_le_bytes());
            objects.extend(position.to_le_bytes());
        }
        let files = (layout.files.len() as u32).to_le_bytes();
        let header =
            [&MAGIC[..], &layout.id.0, &layout.size.to_le_bytes(), &files, &count(&chunks)]
                .concat();
        let staged = path.with_extension("new");
        let mut file = File::create(&staged)?;
        [header, objects, chunks, layout.metadata]
            .iter()
            .try_for_each(|part| file.write_all(part))?;
        fs::rename(staged, path)?;
        Self::open(path)
    }

    #[expect(unsafe_code, reason = "two processes share the tables of hundreds of layers")]
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        // SAFETY: the file is in a private directory, and is never written once it has its name.
        let device = Self(unsafe { Mmap::map(&File::open(path)?) }?);
        let has_header = device.0.len() > HEADER_BYTES && device.0.starts_with(MAGIC);
        let is_valid = has_header && device.starts()[3] < device.0.len();
        is_valid.then_some(device).ok_or_else(|| invalid("its format is unknown"))
    }

    pub(crate) fn id(&self) -> Id {
        Id(field(&self.0, 8))
    }

    /// The size of the block device, which can map the inodes a second time.
    pub(crate) fn capacity(&self) -> u64 {
        self.size() + erofs::mapping_bytes(self.metadata())
    }

    /// The size of the image, with all content.
    #[must_use]
    pub fn size(&self) -> u64 {
        u64::from_le_bytes(field(&self.0, 24))
    }

    /// The number of chunks.
    #[must_use]
    pub fn chunk_count(&self) -> usize {
        number(&self.0, 36)
    }

    /// Returns the chunk with this number.
    #[must_use]
    pub fn chunk(&self, at: usize) -> Chunk {
        let record = &self.chunks()[at];
        Chunk {
            hash: field(record, 0),
            offset: u64::from_le_bytes(field(record, 32)),
            len: number(record, 40) as u64,
            object: self.object_of(at).id,
        }
    }

    /// Returns the chunks with these bytes of an object, if the device has the object.
    #[must_use]
    pub fn chunks_of(&self, id: Id, bytes: &Range<u64>) -> Option<Range<usize>> {
        let object = self.find(id.node()).find(|object| object.id == id)?;
        Some(self.overlapping(&object, bytes))
    }

    /// Returns the rank and the number of each chunk whose short hash has a rank.
    #[must_use]
    pub fn select(&self, ranks: &HashMap<u64, usize>) -> Vec<(usize, usize)> {
        let ranked = |at| Some((*ranks.get(&self.chunk(at).short_hash())?, at));
        (0..self.chunk_count()).filter_map(ranked).collect()
    }

    pub(crate) fn overlapping(&self, object: &Object, bytes: &Range<u64>) -> Range<usize> {
        let chunks = &self.chunks()[object.chunks.clone()];
        let offset = |record: &[u8]| u64::from_le_bytes(field(record, 32));
        let first =
            chunks.partition_point(|chunk| offset(chunk) + number(chunk, 40) as u64 <= bytes.start);
        let end = chunks.partition_point(|chunk| offset(chunk) < bytes.end);
        object.chunks.start + first..object.chunks.start + end
    }

    /// Returns the first offset from this one on that has data, or else that is in a hole or the end.
    pub(crate) fn seek(&self, object: &Object, mut offset: u64, is_data: bool) -> Option<u64> {
        for chunk in self.overlapping(object, &(offset..object.size)).map(|at| self.chunk(at)) {
            if is_data {
                return Some(offset.max(chunk.offset));
            }
            if chunk.offset > offset {
                break;
            }
            offset = chunk.offset + chunk.len;
        }
        (!is_data).then_some(offset)
    }

    /// Returns the objects with this node id.
    pub(crate) fn find(&self, node: u64) -> impl Iterator<Item = Object> {
        let positions = self.section::<POSITION_BYTES>(1);
        let node_of = |record: &[u8]| u64::from_le_bytes(field(record, 0));
        let first = positions.partition_point(|record| node_of(record) < node);
        let equal = positions[first..].iter().take_while(move |record| node_of(*record) == node);
        equal.map(|record| object(&self.section(0)[number(record, 8)]))
    }

    /// Returns the objects that end after an address.
    pub(crate) fn objects_from(&self, address: u64) -> impl Iterator<Item = Object> {
        let objects = self.section(0);
        let is_before = |found: Object| found.address + found.size <= address;
        objects[objects.partition_point(|record| is_before(object(record)))..].iter().map(object)
    }

    pub(crate) fn object_of(&self, chunk: usize) -> Object {
        object(&self.section(0)[number(&self.chunks()[chunk], 44)])
    }

    pub(crate) fn metadata(&self) -> &[u8] {
        &self.0[self.starts()[3]..]
    }

    fn chunks(&self) -> &[[u8; CHUNK_BYTES]] {
        self.section(2)
    }

    fn section<const N: usize>(&self, at: usize) -> &[[u8; N]] {
        let starts = self.starts();
        self.0[starts[at]..starts[at + 1]].as_chunks().0
    }

    fn starts(&self) -> [usize; 4] {
        let objects = number(&self.0, 32);
        let positions = HEADER_BYTES + objects * OBJECT_BYTES;
        let chunks = positions + objects * POSITION_BYTES;
        [HEADER_BYTES, positions, chunks, chunks + self.chunk_count() * CHUNK_BYTES]
    }
}

fn object(record: &[u8; OBJECT_BYTES]) -> Object {
    Object {
        id: Id(field(record, 0)),
        address: u64::from_le_bytes(field(record, 16)),
        size: u64::from_le_bytes(field(record, 24)),
        chunks: number(record, 32)..number(record, 36),
    }
}

fn number(record: &[u8], at: usize) -> usize {
    u32::from_le_bytes(field(record, at)) as usize
}
