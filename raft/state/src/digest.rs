//! The running hash of the state. It is a sum of item hashes, so it does not depend on the order of
//! changes and can be updated incrementally.

use std::fmt;

use ring::digest::{Context, SHA256};

/// A 128-bit hash. Items can be added and removed, and the same set of items always gives the same
/// sum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(u128);

impl Digest {
    /// Hashes one item. The length of each part is included, so that `ab, c` differs from `a, bc`.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Self {
        let mut hasher = Context::new(&SHA256);
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        let mut half = [0; 16];
        half.copy_from_slice(&hasher.finish().as_ref()[..16]);
        Self(u128::from_le_bytes(half))
    }

    /// Adds an item to the sum.
    #[must_use]
    pub fn plus(self, item: Self) -> Self {
        Self(self.0.wrapping_add(item.0))
    }

    /// Removes an item from the sum.
    #[must_use]
    pub fn minus(self, item: Self) -> Self {
        Self(self.0.wrapping_sub(item.0))
    }

    /// The stored and transmitted form.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// The inverse of [`Digest::to_bytes`]. Returns `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(u128::from_le_bytes(bytes)))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::Digest;

    #[test]
    fn order_does_not_matter_and_a_removed_item_leaves_no_trace() {
        let a = Digest::of(&[b"a"]);
        let b = Digest::of(&[b"b"]);
        assert_eq!(a.plus(b), b.plus(a));
        assert_eq!(a.plus(b).minus(b), a);
        assert_ne!(Digest::of(&[b"ab", b"c"]), Digest::of(&[b"a", b"bc"]));
        assert_eq!(
            a.to_string(),
            "9d79eb2321813d4cf655a58bc82161ae",
            "the hash is stored, and compared between releases"
        );
        assert_eq!(Digest::from_bytes(&a.to_bytes()), Some(a));
    }
}
