//! Indexes the layers of images. Each layer becomes a snapshot that shares chunks with all layers
//! that the indexer knows.

use std::{
    collections::{HashMap, HashSet},
    io,
    path::Path,
};

use crate::{
    BlobId, Error, Key, Manifest, Source, Summary,
    capture::{PackSink, Packs},
    scan::{Sink, scan},
    tree::{Change, Entry, Extent, Location},
};

/// The name under which an index holds the directory of a layer.
pub const LAYER_ROOT: &str = "layer";
/// The label with which the prefetch list of an image is sealed.
pub const PREFETCH_LABEL: &[u8] = b"prefetch list";

/// The blobs of the image that is being indexed.
pub trait BlobSet {
    /// Adds a blob of another image. Returns `false` if there is no intact copy.
    fn link(&mut self, id: BlobId) -> bool;

    /// Stores a new blob.
    fn put(&mut self, id: BlobId, blob: Vec<u8>) -> io::Result<()>;
}

/// Knows where the chunks of indexed layers are stored.
pub struct Indexer {
    packs: Packs,
    /// The position of each pack that [`Self::remember`] has added.
    positions: HashMap<Vec<u8>, u32>,
}

struct LayerSink<'a> {
    packs: &'a mut Packs,
    blobs: &'a mut dyn BlobSet,
    /// The number of packs before this layer.
    known: u32,
    linked: HashSet<u32>,
}

impl Indexer {
    /// Creates an indexer with an empty deduplication table.
    #[must_use]
    pub fn new(key: Key) -> Self {
        Self { packs: Packs::new(key), positions: HashMap::new() }
    }

    /// The number of chunks that it knows.
    #[must_use]
    pub fn chunk_count(&self) -> usize {
        self.packs.chunks.len()
    }

    /// Lets later layers share the chunks of a layer that was indexed earlier.
    pub fn remember(&mut self, manifest: Manifest) {
        let mut positions = Vec::new();
        for pack in manifest.packs {
            positions.push(*self.positions.entry(pack.id.clone()).or_insert_with(|| {
                self.packs.complete.push(pack);
                self.packs.complete.len() as u32 - 1
            }));
        }
        for extent in manifest.entries.into_iter().flat_map(|entry| entry.extents) {
            if let Some(location) = extent.location
                && let Some(&pack) = positions.get(location.pack as usize)
            {
                self.packs.chunks.entry(extent.id).or_insert(Location { pack, ..location });
            }
        }
    }

    /// Returns the source for the directory of a layer.
    #[must_use]
    pub fn source(dir: &Path) -> Source {
        let mut source = Source::new(vec![(LAYER_ROOT.to_owned(), dir.to_owned())]);
        // A layer never changes, so its files need no stamps, and need not be written back.
        source.settle_time = std::time::Duration::MAX;
        source
    }

    /// Indexes a layer.
    pub fn index(&mut self, source: &Source, blobs: &mut dyn BlobSet) -> Result<Summary, Error> {
        let known = self.packs.complete.len() as u32;
        let hash_key = self.packs.key.hash;
        self.packs.new_bytes = 0;
        let mut sink = LayerSink { packs: &mut self.packs, blobs, known, linked: HashSet::new() };
        let result = scan(source, &hash_key, &[], &mut sink)
            .and_then(|entries| self.packs.finish(entries, &mut |id, blob| blobs.put(id, blob)));
        if result.is_err() {
            self.packs.open = None;
            self.packs.chunks.retain(|_, location| location.pack < known);
        }
        result
    }
}

impl Sink for LayerSink<'_> {
    fn has(&self, _: &Extent) -> bool {
        false
    }

    fn entry(&mut self, _: &Entry, _: Change) -> Result<(), Error> {
        Ok(())
    }

    fn chunk(&mut self, extent: &Extent, data: &[u8]) -> Result<(), Error> {
        if let Some(&Location { pack, .. }) = self.packs.chunks.get(&extent.id)
            && pack < self.known
            && self.linked.insert(pack)
            && !self.blobs.link(BlobId::from_bytes(&self.packs.complete[pack as usize].id)?)
        {
            self.packs.chunks.retain(|_, location| location.pack != pack);
        }
        let put = &mut |id, blob| self.blobs.put(id, blob);
        PackSink { packs: self.packs, put }.chunk(extent, data)
    }

    fn hole(&mut self, _: u64, _: u64) -> Result<(), Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{Locations, ReadPlan};

    type Blobs = HashMap<BlobId, Vec<u8>>;

    impl BlobSet for Blobs {
        fn link(&mut self, id: BlobId) -> bool {
            self.contains_key(&id)
        }

        fn put(&mut self, id: BlobId, blob: Vec<u8>) -> io::Result<()> {
            self.insert(id, blob);
            Ok(())
        }
    }

    fn key() -> Key {
        Key::for_images(b"secret")
    }

    fn index(indexer: &mut Indexer, blobs: &mut Blobs, files: &[Vec<u8>]) -> Manifest {
        let dir = tempfile::tempdir().unwrap();
        for (name, file) in files.iter().enumerate() {
            fs::write(dir.path().join(name.to_string()), file).unwrap();
        }
        let summary = indexer.index(&Indexer::source(dir.path()), blobs).unwrap();
        let parts = summary.index.manifest.iter().map(|id| blobs[id].clone());
        Manifest::open(&key(), parts.collect()).unwrap()
    }

    fn read_all(manifest: &Manifest, blobs: &Blobs) -> (ReadPlan, Vec<u8>) {
        let extents = manifest.entries.iter().flat_map(|entry| &entry.extents);
        let ids: Vec<[u8; 32]> = extents.map(|extent| extent.id[..].try_into().unwrap()).collect();
        let plan = ReadPlan::new(&[Locations::of(manifest).into()], &ids).unwrap();
        let read = |(id, range): &(BlobId, std::ops::Range<u32>)| {
            blobs[id][range.start as usize..range.end as usize].to_vec()
        };
        let data = plan.ranges().iter().flat_map(read).collect();
        (plan, data)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn equal_files_are_stored_once_and_stored_again_when_their_pack_is_gone(
            files in vec(vec(0..4_u8, 1..500), 1..9),
        ) {
            let mut blobs = Blobs::new();
            let first = index(&mut Indexer::new(key()), &mut blobs, &files);
            let mut indexer = Indexer::new(key());
            indexer.remember(first.clone());
            let reversed: Vec<_> = files.iter().rev().cloned().collect();
            let second = index(&mut indexer, &mut blobs, &reversed);
            prop_assert_eq!(&second.packs, &first.packs);
            let (plan, data) = read_all(&second, &blobs);
            prop_assert_eq!(plan.open(&key(), &data), Some(reversed));

            blobs.clear();
            let third = index(&mut indexer, &mut blobs, &files);
            let (plan, data) = read_all(&third, &blobs);
            prop_assert_eq!(plan.open(&key(), &data), Some(files));
        }

        #[test]
        fn a_changed_byte_a_short_response_or_another_key_yields_no_content(
            files in vec(vec(any::<u8>(), 1..500), 1..9),
            position: prop::sample::Index,
        ) {
            let mut blobs = Blobs::new();
            let manifest = index(&mut Indexer::new(key()), &mut blobs, &files);
            let (plan, mut data) = read_all(&manifest, &blobs);
            let position = position.index(data.len());
            prop_assert_eq!(plan.open(&Key::for_images(b"other"), &data), None);
            prop_assert_eq!(plan.open(&key(), &data[..position]), None);
            data[position] ^= 1;
            prop_assert_eq!(plan.open(&key(), &data), None);
        }
    }
}
