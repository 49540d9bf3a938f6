//! Takes a snapshot: groups the chunks that its parent lacks into encrypted packs.

use std::{collections::HashMap, io};

use crate::{
    BlobId, Error, Index, Key, Manifest, Source,
    blob::{BLOB_BYTES, BlobWriter},
    manifest::Pack,
    scan::{Sink, scan},
    tree::{self, Change, Entry, Extent, Location},
};

/// A pack below this size is small. Every snapshot with few changes adds one.
const SMALL_PACK_BYTES: u32 = 1 << 20;
/// If the parent has more small packs, their chunks are packed again.
const SMALL_PACKS_MAX: usize = 32;

/// Stores a blob.
pub(crate) type Put<'a> = &'a mut dyn FnMut(BlobId, Vec<u8>) -> io::Result<()>;

/// A snapshot that is being taken. It holds the files as the last scan found them.
pub struct Capture {
    entries: Vec<Entry>,
    packs: Packs,
}

/// A finished snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The name of its index.
    pub digest: BlobId,
    /// Its other blobs, including those that it shares with its parent.
    pub index: Index,
    /// The size of its files, without holes.
    pub bytes: u64,
    /// The size of the blobs that were stored for it.
    pub new_bytes: u64,
}

pub(crate) struct Packs {
    pub(crate) key: Key,
    pub(crate) complete: Vec<Pack>,
    pub(crate) open: Option<BlobWriter>,
    pub(crate) chunks: HashMap<Vec<u8>, Location>,
    pub(crate) new_bytes: u64,
}

pub(crate) struct PackSink<'a, 'p> {
    pub(crate) packs: &'a mut Packs,
    pub(crate) put: Put<'p>,
}

impl Capture {
    /// Starts from the manifest of an earlier snapshot, or from an empty one. Only the packs that
    /// `retain` accepts are reused.
    pub fn new(key: Key, parent: Manifest, retain: &mut dyn FnMut(BlobId) -> bool) -> Self {
        let extents = parent.entries.iter().flat_map(|entry| &entry.extents);
        let mut chunks: HashMap<_, _> =
            extents.filter_map(|extent| Some((extent.id.clone(), extent.location?))).collect();
        let mut used: HashMap<u32, u64> = HashMap::new();
        for location in chunks.values() {
            *used.entry(location.pack).or_default() += u64::from(location.len);
        }
        let is_small = |pack: &&Pack| pack.len < SMALL_PACK_BYTES;
        let is_fragmented = parent.packs.iter().filter(is_small).count() > SMALL_PACKS_MAX;
        // Leaving out mostly unused packs lets them be deleted with the older snapshots.
        used.retain(|index, bytes| {
            parent.packs.get(*index as usize).is_some_and(|pack| {
                *bytes * 2 >= u64::from(pack.len)
                    && !(is_fragmented && is_small(&pack))
                    && BlobId::from_bytes(&pack.id).is_ok_and(&mut *retain)
            })
        });
        chunks.retain(|_, location| used.contains_key(&location.pack));
        let packs = Packs { key, complete: parent.packs, open: None, chunks, new_bytes: 0 };
        Self { entries: parent.entries, packs }
    }

    /// Reads what has changed since the parent or the last scan. The result is consistent only if
    /// nothing writes to the source meanwhile.
    pub fn scan(&mut self, source: &Source, put: Put<'_>) -> Result<(), Error> {
        let hash_key = self.packs.key.hash;
        let mut sink = PackSink { packs: &mut self.packs, put };
        self.entries = scan(source, &hash_key, &self.entries, &mut sink)?;
        Ok(())
    }

    /// Stores the last pack, the manifest and the index.
    pub fn finish(mut self, put: Put<'_>) -> Result<Summary, Error> {
        self.packs.finish(self.entries, put)
    }
}

impl Packs {
    pub(crate) fn new(key: Key) -> Self {
        Self { key, complete: Vec::new(), open: None, chunks: HashMap::new(), new_bytes: 0 }
    }

    pub(crate) fn finish(
        &mut self,
        mut entries: Vec<Entry>,
        put: Put<'_>,
    ) -> Result<Summary, Error> {
        self.flush(put)?;
        let mut used = Vec::new();
        let mut positions = HashMap::new();
        for extent in entries.iter_mut().flat_map(|entry| &mut entry.extents) {
            let location = self.chunks.get(&extent.id);
            let location = *location.ok_or(Error::Invalid("the source was not scanned"))?;
            let pack = *positions.entry(location.pack).or_insert_with(|| {
                used.push(self.complete[location.pack as usize].clone());
                used.len() as u32 - 1
            });
            extent.location = Some(Location { pack, ..location });
        }
        let bytes = tree::data_bytes(&entries);
        let ids = used.iter().map(|pack| BlobId::from_bytes(&pack.id)).collect::<Result<_, _>>()?;
        let key = self.key.clone();
        let parts = Manifest { entries, packs: used }.store(&key, |blob| self.put(blob, put))?;
        let index = Index { manifest: parts, packs: ids };
        let digest = self.put(index.encode(), put)?;
        Ok(Summary { digest, index, bytes, new_bytes: self.new_bytes })
    }

    fn flush(&mut self, put: Put<'_>) -> Result<(), Error> {
        let Some(pack) = self.open.take() else { return Ok(()) };
        let len = pack.bytes.len() as u32;
        let id = self.put(pack.bytes, put)?;
        self.complete.push(Pack { id: id.0.to_vec(), len });
        Ok(())
    }

    fn put(&mut self, blob: Vec<u8>, put: Put<'_>) -> Result<BlobId, Error> {
        let id = BlobId::of(&blob);
        self.new_bytes += blob.len() as u64;
        put(id, blob)?;
        Ok(id)
    }
}

impl Sink for PackSink<'_, '_> {
    fn has(&self, extent: &Extent) -> bool {
        self.packs.chunks.contains_key(&extent.id)
    }

    fn entry(&mut self, _: &Entry, _: Change) -> Result<(), Error> {
        Ok(())
    }

    fn chunk(&mut self, extent: &Extent, data: &[u8]) -> Result<(), Error> {
        if self.has(extent) {
            return Ok(());
        }
        let packs = &mut *self.packs;
        let open = match &mut packs.open {
            Some(open) => open,
            none => none.insert(BlobWriter::new(&packs.key)?),
        };
        let (offset, len) = open.append(&extent.id, &packs.key.compress(data));
        let location = Location { pack: packs.complete.len() as u32, offset, len };
        packs.chunks.insert(extent.id.clone(), location);
        if open.bytes.len() >= BLOB_BYTES { packs.flush(self.put) } else { Ok(()) }
    }

    fn hole(&mut self, _: u64, _: u64) -> Result<(), Error> {
        Ok(())
    }
}
