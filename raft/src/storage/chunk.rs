//! Packs rows into compressed chunks, in the order in which they were written. The value of a large
//! row is split over consecutive chunks.

use boss_raft_state::{record::SMALL_BYTES_MAX, rows::Row};

use super::store::{RowReader, StoreError};

/// The target size of a chunk before compression. The store has an overhead per value, and holds
/// several copies of each in memory while writing.
const CHUNK_BYTES: usize = 64 * 1024;
/// Longer values are split, because sled stores a value above about 128 KB in a file that it never
/// syncs. Builds before apply version 9 cannot join fragments, but their values never exceed this
/// size.
const PIECE_BYTES_MAX: usize = SMALL_BYTES_MAX;
/// The maximum uncompressed size of a chunk. A fragment that exceeds the target size gets a chunk
/// of its own.
const UNPACKED_BYTES_MAX: usize = PIECE_BYTES_MAX + 16 * 1024;
/// The flag in the length of every fragment of a value except the first.
const CONTINUATION_FLAG: u32 = 1 << 31;
/// The value length that marks a tombstone.
const TOMBSTONE_LEN: u32 = u32::MAX;
/// The size of a chunk's header, which holds its uncompressed length.
const HEADER_BYTES: usize = 4;
/// The size of a row's header: the key length and the value length.
const ROW_HEADER_BYTES: usize = 8;
/// The zstd level. Compression removes the redundancy between a chunk's objects, especially between
/// versions of the same object. Levels above 0 also entropy-code the literals, which took a fifth
/// of the store's write time.
const COMPRESSION_LEVEL: i32 = -1;

const _: () = assert!(CHUNK_BYTES <= UNPACKED_BYTES_MAX);

/// Packs rows into chunks. Reuse it, because creating one costs more than packing a chunk.
pub(super) struct Packer {
    compressor: zstd::bulk::Compressor<'static>,
    buffer: Vec<u8>,
    /// The buffer for the last packed chunk. It is larger than most chunks, so allocating one per
    /// chunk would cost many page faults.
    packed: Vec<u8>,
}

impl std::fmt::Debug for Packer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Packer").finish_non_exhaustive()
    }
}

impl Packer {
    pub(super) fn new() -> Result<Self, StoreError> {
        let compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL).map_err(StoreError::Io)?;
        Ok(Self { compressor, buffer: Vec::with_capacity(CHUNK_BYTES), packed: Vec::new() })
    }

    /// Packs the rows and passes each chunk to `visit`, in order. The rows must be within the
    /// store's size limits.
    pub(super) fn pack(
        &mut self,
        rows: &[Row],
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), StoreError> {
        for fragment in rows.iter().flat_map(fragments) {
            let bytes =
                ROW_HEADER_BYTES + fragment.key.len() + fragment.value.map_or(0, <[u8]>::len);
            if !self.buffer.is_empty() && self.buffer.len() + bytes > CHUNK_BYTES {
                visit(self.finish_chunk()?);
            }
            write_fragment(&mut self.buffer, &fragment);
        }
        if !self.buffer.is_empty() {
            visit(self.finish_chunk()?);
        }
        Ok(())
    }

    fn finish_chunk(&mut self) -> Result<&[u8], StoreError> {
        let max_len = HEADER_BYTES + zstd::zstd_safe::compress_bound(self.buffer.len());
        if self.packed.len() < max_len {
            self.packed.resize(max_len, 0);
        }
        let (head, body) = self.packed.split_at_mut(HEADER_BYTES);
        head.copy_from_slice(&length(self.buffer.len()).to_le_bytes());
        let packed = self.compressor.compress_to_buffer(&self.buffer, body).map_err(StoreError::Io);
        self.buffer.clear();
        Ok(&self.packed[..HEADER_BYTES + packed?])
    }
}

/// A row, or a part of one.
struct Fragment<'a> {
    key: &'a [u8],
    /// The value, or `None` for a tombstone.
    value: Option<&'a [u8]>,
    /// Whether this fragment continues the value of the previous one.
    is_continuation: bool,
}

fn fragments(row: &Row) -> impl Iterator<Item = Fragment<'_>> {
    let key = &row.key[..];
    let mut parts = row.value.as_deref().unwrap_or_default().chunks(PIECE_BYTES_MAX);
    let first = parts.next().unwrap_or_default();
    let first =
        Fragment { key, value: row.value.is_some().then_some(first), is_continuation: false };
    [first].into_iter().chain(parts.map(move |part| Fragment {
        key,
        value: Some(part),
        is_continuation: true,
    }))
}

fn write_fragment(buffer: &mut Vec<u8>, fragment: &Fragment<'_>) {
    let flag = if fragment.is_continuation { CONTINUATION_FLAG } else { 0 };
    let value_len = fragment.value.map_or(TOMBSTONE_LEN, |value| length(value.len()) | flag);
    buffer.extend_from_slice(&length(fragment.key.len()).to_le_bytes());
    buffer.extend_from_slice(&value_len.to_le_bytes());
    buffer.extend_from_slice(fragment.key);
    buffer.extend_from_slice(fragment.value.unwrap_or_default());
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("keys, values and chunks are bounded far below 4 GiB")
}

/// Unpacks chunks, newest first. Like the packer, it is meant to be reused.
pub(super) struct Unpacker {
    decompressor: zstd::bulk::Decompressor<'static>,
    bytes: Vec<u8>,
    /// The fragments of a value whose first fragment has not been read yet, last fragment first.
    later_pieces: Vec<Vec<u8>>,
}

impl Unpacker {
    pub(super) fn new() -> Result<Self, StoreError> {
        let decompressor = zstd::bulk::Decompressor::new().map_err(StoreError::Io)?;
        Ok(Self { decompressor, bytes: Vec::new(), later_pieces: Vec::new() })
    }

    /// Passes the rows that start in a chunk to `visit`, last row first. No input causes a panic;
    /// the state hash reveals a missing fragment.
    pub(super) fn unpack(
        &mut self,
        chunk: &[u8],
        visit: &mut RowReader<'_>,
    ) -> Result<(), StoreError> {
        self.decompress(chunk)?;
        let mut rest = &self.bytes[..];
        let mut fragments = Vec::new();
        while !rest.is_empty() {
            fragments.push(read_fragment(&mut rest).ok_or_else(|| corrupt("ends within a row"))?);
        }
        for Fragment { key, value, is_continuation } in fragments.into_iter().rev() {
            match value {
                Some(part) if is_continuation => self.later_pieces.push(part.to_vec()),
                Some(first) if !self.later_pieces.is_empty() => {
                    let mut value = first.to_vec();
                    self.later_pieces.drain(..).rev().for_each(|part| value.extend(part));
                    visit(key, Some(&value))?;
                }
                value => visit(key, value)?,
            }
        }
        Ok(())
    }

    fn decompress(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let (head, packed) =
            chunk.split_first_chunk::<HEADER_BYTES>().ok_or_else(|| corrupt("is truncated"))?;
        let unpacked = u32::from_le_bytes(*head) as usize;
        if unpacked > UNPACKED_BYTES_MAX {
            return Err(corrupt("declares a length above the limit"));
        }
        self.bytes.clear();
        self.bytes.reserve(unpacked);
        let read = self.decompressor.decompress_to_buffer(packed, &mut self.bytes);
        if read.map_err(|_| corrupt("failed to decompress"))? != unpacked {
            return Err(corrupt("does not have its declared length"));
        }
        Ok(())
    }
}

fn corrupt(problem: &str) -> StoreError {
    StoreError::Corrupt(format!("a chunk of rows {problem}"))
}

fn read_fragment<'a>(rest: &mut &'a [u8]) -> Option<Fragment<'a>> {
    let key_len = u32::from_le_bytes(*rest.split_off(..4)?.as_array()?);
    let value_len = u32::from_le_bytes(*rest.split_off(..4)?.as_array()?);
    let key = rest.split_off(..key_len as usize)?;
    if value_len == TOMBSTONE_LEN {
        return Some(Fragment { key, value: None, is_continuation: false });
    }
    let value = rest.split_off(..(value_len & !CONTINUATION_FLAG) as usize)?;
    Some(Fragment { key, value: Some(value), is_continuation: value_len & CONTINUATION_FLAG != 0 })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::storage::ROW_BYTES_MAX;

    fn chunks(rows: &[Row]) -> Vec<Vec<u8>> {
        let mut chunks = Vec::new();
        Packer::new().unwrap().pack(rows, |chunk| chunks.push(chunk.to_vec())).unwrap();
        chunks
    }

    fn unpack_rows(chunks: &[Vec<u8>]) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        let mut unpacker = Unpacker::new().unwrap();
        for chunk in chunks.iter().rev() {
            unpacker.unpack(chunk, &mut |key, value| {
                rows.push(Row { key: key.to_vec(), value: value.map(Bytes::copy_from_slice) });
                Ok(())
            })?;
        }
        rows.reverse();
        Ok(rows)
    }

    fn row() -> impl Strategy<Value = Row> {
        let value = prop_oneof![
            1 => Just(None),
            6 => proptest::collection::vec(any::<u8>(), 0..300).prop_map(Some),
            1 => (0..3 * PIECE_BYTES_MAX).prop_map(|len| Some(vec![7; len])),
        ];
        let key = proptest::collection::vec(any::<u8>(), 0..30);
        (key, value).prop_map(|(key, value)| Row { key, value: value.map(Bytes::from) })
    }

    proptest! {
        #[test]
        fn rows_round_trip_in_order(rows in proptest::collection::vec(row(), 0..60)) {
            prop_assert_eq!(unpack_rows(&chunks(&rows)).unwrap(), rows);
        }

        #[test]
        fn unpacking_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            let _ = unpack_rows(&[bytes]);
        }

        #[test]
        fn a_corrupt_byte_never_causes_a_panic(at in 0_usize..500, mask in 1_u8..) {
            let rows: Vec<Row> = (0_u8..20).map(|n| Row { key: vec![n], value: Some(vec![n; 30].into()) }).collect();
            let mut chunk = chunks(&rows).remove(0);
            let at = at % chunk.len();
            chunk[at] ^= mask;
            let _ = unpack_rows(&[chunk]);
        }
    }

    #[test]
    fn only_large_rows_are_split_and_no_chunk_is_too_long_for_sled() {
        let noise = |len: usize| {
            let mut state = len as u64;
            let mut next = || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 56) as u8
            };
            Row { key: b"k".to_vec(), value: Some((0..len).map(|_| next()).collect()) }
        };
        assert_eq!(chunks(&[noise(SMALL_BYTES_MAX)]).len(), 1);
        assert_eq!(chunks(&[noise(SMALL_BYTES_MAX + 1)]).len(), 2);
        let rows = [0, ROW_BYTES_MAX, 2 * PIECE_BYTES_MAX, PIECE_BYTES_MAX + 1, 10].map(noise);
        let chunks = chunks(&rows);
        assert!(unpack_rows(&chunks).unwrap() == rows);
        // sled stores a value above about 128 KB in a file that it never syncs.
        assert!(chunks.iter().all(|chunk| chunk.len() < 120 * 1024));
    }

    #[test]
    fn a_truncated_chunk_is_corrupt() {
        let chunk =
            chunks(&[Row { key: b"k".to_vec(), value: Some(vec![1; 1_000].into()) }]).remove(0);
        for len in 0..chunk.len() {
            let unpacked = unpack_rows(&[chunk[..len].to_vec()]);
            assert!(matches!(unpacked, Err(StoreError::Corrupt(_))), "{len}");
        }
    }
}
