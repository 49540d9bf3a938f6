//! Rewrites HPACK header blocks (RFC 7541) with `:path` escaped.
//!
//! A longer path would change what the dynamic table evicts, and so the meaning of the client's
//! later indexes. The table is therefore kept here, and the output never refers to it.

use std::{collections::VecDeque, sync::LazyLock};

use super::{escape, http2::BLOCK_BYTES_MAX};

/// The default of `SETTINGS_HEADER_TABLE_SIZE`, which the listener keeps.
const TABLE_BYTES_MAX: usize = 4_096;
/// The size of a dynamic table entry, excluding its name and value.
const ENTRY_OVERHEAD_BYTES: usize = 32;
const CODE_BITS_MAX: usize = 30;

/// The names of the static table, from index 1 (appendix A).
#[rustfmt::skip]
const STATIC_NAMES: [&str; 61] = [
    ":authority", ":method", ":method", ":path", ":path", ":scheme", ":scheme", ":status",
    ":status", ":status", ":status", ":status", ":status", ":status", "accept-charset",
    "accept-encoding", "accept-language", "accept-ranges", "accept", "access-control-allow-origin",
    "age", "allow", "authorization", "cache-control", "content-disposition", "content-encoding",
    "content-language", "content-length", "content-location", "content-range", "content-type",
    "cookie", "date", "etag", "expect", "expires", "from", "host", "if-match", "if-modified-since",
    "if-none-match", "if-range", "if-unmodified-since", "last-modified", "link", "location",
    "max-forwards", "proxy-authenticate", "proxy-authorization", "range", "referer", "refresh",
    "retry-after", "server", "set-cookie", "strict-transport-security", "transfer-encoding",
    "user-agent", "vary", "via", "www-authenticate",
];

/// The length of each byte's Huffman code (appendix B). The code is canonical, so this defines it.
const CODE_BITS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// The bytes grouped by the length of their codes, each group in code order.
static SYMBOLS: LazyLock<[Vec<u8>; CODE_BITS_MAX + 1]> = LazyLock::new(|| {
    std::array::from_fn(|bits| {
        (0..=u8::MAX).filter(|byte| usize::from(CODE_BITS[usize::from(*byte)]) == bits).collect()
    })
});

/// The client's dynamic table.
pub(super) struct Transcoder {
    /// Names and values, the newest first.
    entries: VecDeque<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
    capacity: usize,
}

impl Default for Transcoder {
    fn default() -> Self {
        Self { entries: VecDeque::new(), bytes: 0, capacity: TABLE_BYTES_MAX }
    }
}

impl Transcoder {
    /// Returns a block with the same fields, or `None` if it is malformed or too large.
    pub(super) fn transcode(&mut self, mut block: &[u8]) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        while let Some(&first) = block.first() {
            match first {
                // An indexed field.
                0x80.. => match read_integer(&mut block, 7)? {
                    index if (1..=STATIC_NAMES.len()).contains(&index) => output.push(first),
                    index => {
                        let (name, value) = self.entry(index)?;
                        write_field(name, value, &mut output);
                    }
                },
                // A literal with incremental indexing.
                0x40.. => {
                    let (name, value) = self.read_literal(&mut block, 6)?;
                    write_field(&name, &value, &mut output);
                    self.bytes += name.len() + value.len() + ENTRY_OVERHEAD_BYTES;
                    self.entries.push_front((name, value));
                }
                // A dynamic table size update.
                0x20.. => {
                    let capacity = read_integer(&mut block, 5)?;
                    self.capacity = (capacity <= TABLE_BYTES_MAX).then_some(capacity)?;
                }
                // A literal without indexing, or one that must never be indexed.
                _ => {
                    let (name, value) = self.read_literal(&mut block, 4)?;
                    let start = output.len();
                    write_field(&name, &value, &mut output);
                    output[start] = first & 0x10;
                }
            }
            while self.bytes > self.capacity {
                let (name, value) = self.entries.pop_back()?;
                self.bytes -= name.len() + value.len() + ENTRY_OVERHEAD_BYTES;
            }
            if output.len() > BLOCK_BYTES_MAX {
                return None;
            }
        }
        Some(output)
    }

    fn entry(&self, index: usize) -> Option<&(Vec<u8>, Vec<u8>)> {
        self.entries.get(index.checked_sub(STATIC_NAMES.len() + 1)?)
    }

    fn read_literal(&self, block: &mut &[u8], prefix_bits: u8) -> Option<(Vec<u8>, Vec<u8>)> {
        let name = match read_integer(block, prefix_bits)? {
            0 => read_string(block)?,
            index => match STATIC_NAMES.get(index - 1) {
                Some(name) => name.as_bytes().to_vec(),
                None => self.entry(index)?.0.clone(),
            },
        };
        Some((name, read_string(block)?))
    }
}

/// Writes a literal without indexing and without Huffman coding.
fn write_field(name: &[u8], value: &[u8], output: &mut Vec<u8>) {
    output.push(0);
    write_string(name, output);
    if name == b":path" {
        let mut escaped = Vec::with_capacity(value.len());
        escape(value, &mut escaped);
        write_string(&escaped, output);
    } else {
        write_string(value, output);
    }
}

fn write_string(text: &[u8], output: &mut Vec<u8>) {
    output.push(text.len().min(0x7f) as u8);
    if let Some(mut rest) = text.len().checked_sub(0x7f) {
        while rest > 0x7f {
            output.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        output.push(rest as u8);
    }
    output.extend_from_slice(text);
}

fn read_integer(block: &mut &[u8], prefix_bits: u8) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn read_string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = *block.first()? >= 0x80;
    let length = read_integer(block, 7)?;
    let text = block.split_off(..length)?;
    if is_huffman { decode_huffman(text) } else { Some(text.to_vec()) }
}

fn decode_huffman(coded: &[u8]) -> Option<Vec<u8>> {
    let symbols = &*SYMBOLS;
    let mut text = Vec::with_capacity(2 * coded.len());
    let mut bits = 0;
    // The distance of the bits so far from the first code of that length.
    let mut offset = 0;
    let mut is_all_ones = true;
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |shift| (byte >> shift) & 1)) {
        bits += 1;
        offset = 2 * offset + usize::from(bit);
        is_all_ones &= bit == 1;
        let candidates = symbols.get(bits)?;
        match candidates.get(offset) {
            Some(symbol) => {
                text.push(*symbol);
                (bits, offset, is_all_ones) = (0, 0, true);
            }
            None => offset -= candidates.len(),
        }
    }
    // What is left must be padding.
    (bits < 8 && is_all_ones).then_some(text)
}
