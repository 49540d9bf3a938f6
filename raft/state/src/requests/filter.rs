//! A Bloom filter with one hash function for request ids. Nearly all ids are new, and the filter
//! rules them out with one memory access, where a search of each list would take several.

use super::RequestKey;

/// A Bloom filter of request keys.
#[derive(Debug)]
pub(super) struct Filter(Box<[u64]>);

impl Filter {
    /// Uses at least sixteen bits per id, and sets one of them.
    pub(super) fn new(keys: impl ExactSizeIterator<Item = RequestKey>) -> Self {
        let mut filter = Self(vec![0; (keys.len() / 4).next_power_of_two()].into());
        for key in keys {
            let (word, bit) = filter.bit_position(key);
            filter.0[word] |= bit;
        }
        filter
    }

    pub(super) fn may_contain(&self, key: RequestKey) -> bool {
        let (word, bit) = self.bit_position(key);
        self.0[word] & bit != 0
    }

    /// The word and bit of a key. Keys are already hashes, so they are not hashed again.
    fn bit_position(&self, key: RequestKey) -> (usize, u64) {
        let hash = u128::from_le_bytes(key.to_bytes()) as usize;
        // The length is a power of two.
        ((hash / 64) & (self.0.len() - 1), 1_u64 << (hash % 64))
    }
}
