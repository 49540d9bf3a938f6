//! Reads single chunks: finds the ranges of packs that hold them, and verifies what a source returns.

use std::{collections::HashMap, ops::Range, sync::Arc};

use crate::{
    BLOB_BYTES_MAX, BlobId, Key, Manifest,
    blob::{SALT_BYTES, decompress},
    tree::Location,
};

/// Where the chunks of one manifest are stored.
pub struct Locations {
    packs: Vec<Option<BlobId>>,
    /// Each chunk's place and uncompressed length.
    chunks: HashMap<[u8; 32], (Location, u32)>,
}

/// The reads for a batch of chunks.
pub struct ReadPlan {
    ranges: Vec<(BlobId, Range<u32>)>,
    records: Vec<Record>,
}

struct Record {
    id: [u8; 32],
    /// The position among the requested chunks.
    index: usize,
    location: Location,
    len: u32,
    /// The offsets of the record and of its pack's salt in the response.
    start: usize,
    salt: usize,
}

impl Locations {
    /// Extracts the locations from a manifest.
    #[must_use]
    pub fn of(manifest: &Manifest) -> Self {
        let mut chunks = HashMap::with_capacity(manifest.entries.len());
        for extent in manifest.entries.iter().flat_map(|entry| &entry.extents) {
            if let (Ok(id), Some(location)) = (extent.id[..].try_into(), extent.location)
                && location.offset.saturating_add(location.len) as usize <= BLOB_BYTES_MAX
            {
                chunks.insert(id, (location, extent.len));
            }
        }
        let packs = manifest.packs.iter().map(|pack| BlobId::from_bytes(&pack.id).ok());
        Self { packs: packs.collect(), chunks }
    }

    fn find(&self, id: &[u8; 32]) -> Option<(BlobId, Location, u32)> {
        let (location, len) = self.chunks.get(id)?;
        Some(((*self.packs.get(location.pack as usize)?)?, *location, *len))
    }
}

impl ReadPlan {
    /// Plans the reads, and merges adjacent ones. `None` if a chunk is in none of the manifests.
    #[must_use]
    pub fn new(manifests: &[Arc<Locations>], ids: &[[u8; 32]]) -> Option<Self> {
        let mut found = Vec::new();
        for (index, id) in ids.iter().enumerate() {
            found.push((manifests.iter().find_map(|manifest| manifest.find(id))?, index));
        }
        found.sort_by_key(|((pack, location, _), _)| (*pack, location.offset));
        let mut plan = Self { ranges: Vec::new(), records: Vec::new() };
        let (mut end, mut salt) = (0, 0);
        for ((pack, location, len), index) in found {
            if plan.ranges.last().is_none_or(|(last, _)| *last != pack) {
                plan.ranges.push((pack, 0..SALT_BYTES as u32));
                salt = end;
                end += SALT_BYTES;
            }
            match plan.ranges.last_mut() {
                Some((_, last)) if last.end == location.offset => last.end += location.len,
                _ => plan.ranges.push((pack, location.offset..location.offset + location.len)),
            }
            plan.records.push(Record { id: ids[index], index, location, len, start: end, salt });
            end += location.len as usize;
        }
        Some(plan)
    }

    /// The ranges to read.
    #[must_use]
    pub fn ranges(&self) -> &[(BlobId, Range<u32>)] {
        &self.ranges
    }

    /// Extracts the chunks from the concatenated ranges, in the order of their ids. `None` unless
    /// every chunk has the hash that was requested.
    #[must_use]
    pub fn open(&self, key: &Key, data: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut chunks = vec![Vec::new(); self.records.len()];
        for records in self.records.chunk_by(|one, other| one.salt == other.salt) {
            let cipher = key.cipher(data.get(records[0].salt..)?.get(..SALT_BYTES)?);
            for Record { id, index, location, len, start, .. } in records {
                let mut record = data.get(*start..)?.get(..location.len as usize)?.to_vec();
                let stored = cipher.open(location.offset, id, &mut record)?;
                let chunk = decompress(stored, *len as usize)?;
                chunks[*index] = (key.chunk_id(&chunk) == *id).then_some(chunk)?.into_owned();
            }
        }
        Some(chunks)
    }
}
