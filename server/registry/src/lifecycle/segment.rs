//! The format of one file of the life cycle log. Pure.
//!
//! A file is a header and blocks. The header has the last revision and its time, which are 0 until
//! the file is sealed, and a Bloom filter. A block is its last revision, its time, its length, and
//! its events in one zstd frame with a checksum. Numbers are 64 bits, little-endian.

use std::io;

use boss_proto::v1::LifecycleEvent;
use bytes::Buf;
use prost::Message;

use super::Batch;

const FILTER_BYTES: usize = 8 * 1024;
pub(super) const HEADER_BYTES: usize = 16 + FILTER_BYTES;

/// A Bloom filter of the namespaces, sandboxes and labels in a file, with which queries skip it.
pub(super) struct Filter(Vec<u8>);

impl Default for Filter {
    fn default() -> Self {
        Self(vec![0; FILTER_BYTES])
    }
}

impl Filter {
    pub(super) fn add(&mut self, event: &LifecycleEvent) {
        let namespace = hash(0, &event.namespace_uid);
        let ids = [&event.name, &event.pod_uid, &event.sandbox_uid];
        let metadata = event.e2b.iter().flat_map(|e2b| e2b.metadata.values());
        let values = event.labels.values().chain(metadata);
        let keys = ids.into_iter().chain(values).map(|key| hash(namespace, key));
        for bit in keys.chain([namespace]).flat_map(bits) {
            self.0[bit / 8] |= 1 << (bit % 8);
        }
    }

    /// Whether the file may have events of the namespace with one of these ids or label values.
    /// An empty list stands for any.
    pub(super) fn may_contain(&self, namespace_uid: &str, keys: &[String]) -> bool {
        let has = |hash| bits(hash).iter().all(|bit| self.0[bit / 8] & (1 << (bit % 8)) != 0);
        let namespace = hash(0, namespace_uid);
        has(namespace) && (keys.is_empty() || keys.iter().any(|key| has(hash(namespace, key))))
    }
}

/// A multiplicative hash. It is part of the file format, unlike those of the standard library.
fn hash(seed: u64, text: &str) -> u64 {
    text.bytes().chain([0, 0]).fold(seed, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
    })
}

fn bits(hash: u64) -> [usize; 4] {
    [0, 16, 32, 48].map(|shift| usize::from((hash >> shift) as u16))
}

/// The start of a file.
pub(super) struct Header {
    pub(super) through: u64,
    pub(super) time_ms: u64,
    pub(super) filter: Filter,
}

impl Header {
    /// Returns the header of a file that still grows. Its filter matches everything, so a header
    /// that is only partly overwritten hides no event.
    pub(super) fn unsealed() -> Self {
        Self { through: 0, time_ms: 0, filter: Filter(vec![u8::MAX; FILTER_BYTES]) }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.through.to_le_bytes()[..], &self.time_ms.to_le_bytes(), &self.filter.0].concat()
    }

    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        let mut rest = &bytes[..];
        let through = rest.get_u64_le();
        let time_ms = rest.get_u64_le();
        Self { through, time_ms, filter: Filter(rest.to_vec()) }
    }
}

/// The events of the revisions between the previous block and `through`.
pub(super) struct Block<'a> {
    pub(super) after: u64,
    pub(super) through: u64,
    pub(super) time_ms: u64,
    payload: &'a [u8],
}

impl Block<'_> {
    pub(super) fn events(&self) -> io::Result<Vec<LifecycleEvent>> {
        if self.payload.is_empty() {
            return Ok(Vec::new());
        }
        let bytes = zstd::decode_all(self.payload)?;
        Ok(Batch::decode(&bytes[..]).map_err(io::Error::other)?.events)
    }
}

/// Returns the complete blocks of a file whose first revision follows `after`.
pub(super) fn blocks(file: &[u8], mut after: u64) -> impl Iterator<Item = Block<'_>> {
    let mut rest = file.get(HEADER_BYTES..).unwrap_or_default();
    std::iter::from_fn(move || {
        let through = rest.try_get_u64_le().ok().filter(|through| *through > after)?;
        let time_ms = rest.try_get_u64_le().ok()?;
        // The length is stored plus one, so that a torn block of zeros is not an empty one.
        let length = usize::try_from(rest.try_get_u64_le().ok()?.checked_sub(1)?).ok()?;
        let payload = rest.split_off(..length)?;
        Some(Block { after: std::mem::replace(&mut after, through), through, time_ms, payload })
    })
}

pub(super) fn encode_block(batch: &Batch) -> io::Result<Vec<u8>> {
    let mut payload = Vec::new();
    if !batch.events.is_empty() {
        let mut compressor = zstd::bulk::Compressor::new(1)?;
        compressor.include_checksum(true)?;
        payload = compressor.compress(&batch.encode_to_vec())?;
    }
    let numbers = [batch.through, batch.time_ms, payload.len() as u64 + 1];
    Ok([numbers.map(u64::to_le_bytes).as_flattened(), &payload].concat())
}
