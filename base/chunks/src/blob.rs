//! The names, compression and encryption of blobs.
//!
//! An encrypted blob is a random salt, followed by records. Each record is encrypted with
//! AES-256-GCM, under a key that is derived from the salt, and with its offset as the nonce. A blob
//! is named by the hash of these bytes, so it can be verified without a key.

use std::{borrow::Cow, cell::RefCell, fmt, io, str::FromStr};

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    rand::{SecureRandom, SystemRandom},
};
use zstd::bulk::{Compressor, Decompressor};

use crate::Error;

/// The size limit of a blob.
pub const BLOB_BYTES_MAX: usize = 16 << 20;
/// The size at which a blob is complete.
pub(crate) const BLOB_BYTES: usize = 8 << 20;
pub(crate) const SALT_BYTES: usize = 32;
/// The start of a zstd frame. No LZ4 block starts so: its first match would precede its data.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

thread_local! {
    // Most chunks are small files, which take less time than the setup of a context.
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The name of a blob: its BLAKE3 hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobId(pub(crate) [u8; 32]);

impl BlobId {
    /// Computes the name of a blob.
    #[must_use]
    pub fn of(blob: &[u8]) -> Self {
        Self(blake3::hash(blob).into())
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        bytes.try_into().map(Self).map_err(|_| Error::Invalid("a blob's name is not a hash"))
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from(self.0).to_hex())
    }
}

impl FromStr for BlobId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let hash = blake3::Hash::from_hex(text);
        hash.map(|hash| Self(hash.into()))
            .map_err(|_| Error::Invalid("a blob's name is not a hash"))
    }
}

/// The keys of a set of snapshots that may share chunks.
#[derive(Clone)]
pub struct Key {
    pub(crate) hash: [u8; 32],
    encryption: [u8; 32],
    /// Snapshots keep LZ4, which older agents can read and which pauses their source for less time.
    uses_zstd: bool,
}

impl Key {
    /// Derives the keys from a random secret.
    #[must_use]
    pub fn new(secret: &[u8]) -> Self {
        Self {
            hash: blake3::derive_key("boss.dev storage snapshots 1 chunk ids", secret),
            encryption: blake3::derive_key("boss.dev storage snapshots 1 encryption", secret),
            uses_zstd: false,
        }
    }

    /// Derives the keys for images. Their chunk ids do not depend on the secret, so that a node
    /// caches equal files of all images once.
    #[must_use]
    pub fn for_images(secret: &[u8]) -> Self {
        Self {
            hash: blake3::derive_key("boss.dev image indexes 1 chunk ids", &[]),
            encryption: blake3::derive_key("boss.dev image indexes 1 encryption", secret),
            uses_zstd: true,
        }
    }

    /// Computes the id of a chunk.
    #[must_use]
    pub fn chunk_id(&self, data: &[u8]) -> [u8; 32] {
        blake3::keyed_hash(&self.hash, data).into()
    }

    /// Compresses and encrypts data as a blob with one record.
    pub fn seal(&self, label: &[u8], data: &[u8]) -> io::Result<Vec<u8>> {
        let mut blob = BlobWriter::new(self)?;
        let len = (data.len() as u32).to_le_bytes();
        blob.append(label, &[&len[..], &self.compress(data)].concat());
        Ok(blob.bytes)
    }

    /// Reverses [`Self::seal`]. `None` if the blob is damaged, or has another key or label.
    #[must_use]
    pub fn open(&self, label: &[u8], mut blob: Vec<u8>) -> Option<Vec<u8>> {
        let (salt, record) = blob.split_at_mut_checked(SALT_BYTES)?;
        let plain = self.cipher(salt).open(SALT_BYTES as u32, label, record)?;
        let (len, stored) = plain.split_first_chunk()?;
        decompress(stored, u32::from_le_bytes(*len) as usize).map(Cow::into_owned)
    }

    /// Compresses data, unless that does not make it shorter.
    pub(crate) fn compress<'a>(&self, data: &'a [u8]) -> Cow<'a, [u8]> {
        if !self.uses_zstd {
            return compress(data);
        }
        match COMPRESSOR.with_borrow_mut(|context| context.compress(data)) {
            Ok(compressed) if compressed.len() < data.len() => compressed.into(),
            _ => data.into(),
        }
    }

    /// The cipher of the blob that has this salt.
    pub(crate) fn cipher(&self, salt: &[u8]) -> Cipher {
        let key = blake3::keyed_hash(&self.encryption, salt);
        let key = UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect("a hash has 32 bytes");
        Cipher(LessSafeKey::new(key))
    }
}

pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    /// Decrypts the record at `offset` in place. `None` if it is not the record with this label.
    pub(crate) fn open<'a>(
        &self,
        offset: u32,
        label: &[u8],
        record: &'a mut [u8],
    ) -> Option<&'a [u8]> {
        self.0.open_in_place(nonce(offset), Aad::from(label), record).ok().map(|data| &*data)
    }
}

fn nonce(offset: u32) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// An encrypted blob that is being written.
pub(crate) struct BlobWriter {
    cipher: Cipher,
    pub(crate) bytes: Vec<u8>,
}

impl BlobWriter {
    pub(crate) fn new(key: &Key) -> io::Result<Self> {
        let mut bytes = vec![0; SALT_BYTES];
        SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("no random numbers"))?;
        Ok(Self { cipher: key.cipher(&bytes), bytes })
    }

    /// Appends a record, and returns its offset and length.
    pub(crate) fn append(&mut self, label: &[u8], data: &[u8]) -> (u32, u32) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(data);
        let record = &mut self.bytes[start..];
        let tag =
            self.cipher.0.seal_in_place_separate_tag(nonce(start as u32), Aad::from(label), record);
        self.bytes.extend_from_slice(tag.expect("a record is below the limit of GCM").as_ref());
        (start as u32, (self.bytes.len() - start) as u32)
    }
}

/// Compresses data with LZ4, unless that does not make it shorter.
pub(crate) fn compress(data: &[u8]) -> Cow<'_, [u8]> {
    let compressed = lz4_flex::block::compress(data);
    if compressed.len() < data.len() { compressed.into() } else { data.into() }
}

/// Reverses either compression for data of `len` bytes. `None` if it has another length.
pub(crate) fn decompress(stored: &[u8], len: usize) -> Option<Cow<'_, [u8]>> {
    if stored.len() == len {
        return Some(stored.into());
    }
    let mut data = vec![0; Some(len).filter(|len| *len <= BLOB_BYTES_MAX)?];
    let written = if stored.starts_with(&ZSTD_MAGIC) {
        DECOMPRESSOR
            .with_borrow_mut(|context| context.decompress_to_buffer(stored, &mut data[..]))
            .ok()
    } else {
        lz4_flex::block::decompress_into(stored, &mut data).ok()
    };
    (written? == len).then_some(data.into())
}
