//! Chooses the keys and values of a load. The same seed gives the same choices. Pure.

/// A fast random number generator (SplitMix64). It is not cryptographically secure.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`, which must not be 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        // The modulo bias is far too small to affect a benchmark.
        self.next_u64() % end
    }

    /// Returns 16 random bytes for a request ID.
    pub(crate) fn nonce(&mut self) -> [u8; 16] {
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&self.next_u64().to_be_bytes());
        nonce[8..].copy_from_slice(&self.next_u64().to_be_bytes());
        nonce
    }
}

/// A range of numbered keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeySpace {
    /// The number of keys.
    pub len: u64,
}

impl KeySpace {
    /// Returns the name of a key. Names have a fixed length, so they sort by number.
    #[must_use]
    pub fn name(self, number: u64) -> String {
        format!("key-{number:08}")
    }

    /// Returns the name of a random key.
    pub fn random_name(self, random: &mut Random) -> String {
        self.name(random.below(self.len))
    }
}

/// Returns a random value of this length, so that it does not compress away.
#[must_use]
pub fn random_value(bytes: usize, random: &mut Random) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..bytes).map(|_| char::from(ALPHABET[(random.next_u64() >> 58) as usize])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_choices() {
        let draw = |seed| {
            let mut random = Random::new(seed);
            (
                random_value(20, &mut random),
                KeySpace { len: 50 }.random_name(&mut random),
                random.nonce(),
            )
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn keys_are_within_the_space_and_sort_by_number() {
        let space = KeySpace { len: 3 };
        let mut random = Random::new(1);
        let known = [space.name(0), space.name(1), space.name(2)];
        assert!(known.is_sorted());
        let mut drawn: Vec<String> = (0..100).map(|_| space.random_name(&mut random)).collect();
        drawn.sort();
        drawn.dedup();
        assert_eq!(drawn, known);
    }

    #[test]
    fn a_value_has_the_requested_length() {
        assert_eq!(random_value(0, &mut Random::new(1)), "");
        assert_eq!(random_value(256, &mut Random::new(1)).len(), 256);
    }
}
