//! The stored description of a snapshot. Its index lists its blobs, and needs no key. Its manifest
//! lists its files, and is encrypted. The name of the index therefore authenticates everything.

use std::{fs, path::Path};

use prost::Message;

use crate::{
    BlobId, Error, Key,
    blob::BLOB_BYTES,
    tree::{Entry, TREE_BYTES_MAX},
};

/// The format of a snapshot. Readers reject any other.
const VERSION: u32 = 1;
/// The label of the only record in a blob of a manifest.
const MANIFEST_LABEL: &[u8] = b"manifest";

/// The blobs of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Index {
    /// The parts of the manifest, in order.
    pub manifest: Vec<BlobId>,
    /// The blobs that hold the chunks.
    pub packs: Vec<BlobId>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredIndex {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(bytes = "vec", repeated, tag = "2")]
    manifest: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    packs: Vec<Vec<u8>>,
}

/// The files of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub struct Manifest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) entries: Vec<Entry>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) packs: Vec<Pack>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Pack {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub(crate) len: u32,
}

impl Index {
    /// Parses the blob of an index.
    pub fn decode(blob: &[u8]) -> Result<Self, Error> {
        let stored = StoredIndex::decode(blob).ok().filter(|index| index.version == VERSION);
        let stored = stored.ok_or(Error::Invalid("its format is unknown: upgrade the agent"))?;
        if stored.manifest.len() > TREE_BYTES_MAX / BLOB_BYTES {
            return Err(Error::Invalid("it is too long"));
        }
        let ids = |ids: &[Vec<u8>]| -> Result<Vec<_>, Error> {
            ids.iter().map(|id| BlobId::from_bytes(id)).collect()
        };
        Ok(Self { manifest: ids(&stored.manifest)?, packs: ids(&stored.packs)? })
    }

    /// Reads the index named `digest` from a directory of blobs.
    pub fn load(blobs: &Path, digest: BlobId) -> Result<Self, Error> {
        Self::decode(&read_blob(blobs, digest)?)
    }

    /// All blobs, except the index itself.
    pub fn blobs(&self) -> impl Iterator<Item = BlobId> {
        self.manifest.iter().chain(&self.packs).copied()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let ids = |ids: &[BlobId]| ids.iter().map(|id| id.0.to_vec()).collect();
        StoredIndex { version: VERSION, manifest: ids(&self.manifest), packs: ids(&self.packs) }
            .encode_to_vec()
    }
}

impl Manifest {
    /// Reads the manifest of the snapshot `digest` from a directory of blobs.
    pub fn load(blobs: &Path, key: &Key, digest: BlobId) -> Result<Self, Error> {
        let parts = Index::load(blobs, digest)?.manifest.into_iter();
        Self::open(key, parts.map(|id| read_blob(blobs, id)).collect::<Result<_, _>>()?)
    }

    /// The files. A directory precedes its contents.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Decrypts a manifest from the blobs that its index lists.
    pub fn open(key: &Key, parts: Vec<Vec<u8>>) -> Result<Self, Error> {
        let mut encoded = Vec::new();
        for blob in parts {
            let part = key.open(MANIFEST_LABEL, blob);
            encoded.extend_from_slice(&part.ok_or(Error::Invalid("it has another key"))?);
            if encoded.len() > TREE_BYTES_MAX {
                return Err(Error::Invalid("it is too long"));
            }
        }
        Self::from_bytes(&encoded)
    }

    /// Parses the result of [`Manifest::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        Self::decode(bytes).map_err(|_| Error::Invalid("it cannot be decoded"))
    }

    /// Encodes the manifest, without encryption.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Passes the encrypted blobs of the manifest to `put`, and returns their names.
    pub(crate) fn store(
        &self,
        key: &Key,
        mut put: impl FnMut(Vec<u8>) -> Result<BlobId, Error>,
    ) -> Result<Vec<BlobId>, Error> {
        let store = |part: &[u8]| put(key.seal(MANIFEST_LABEL, part)?);
        self.to_bytes().chunks(BLOB_BYTES).map(store).collect()
    }
}

fn read_blob(blobs: &Path, id: BlobId) -> Result<Vec<u8>, Error> {
    let blob = fs::read(blobs.join(id.to_string())).ok();
    blob.filter(|blob| BlobId::of(blob) == id).ok_or(Error::Damaged(id))
}
