//! Reference counts for images and layers. Nothing with a nonzero count is removed.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::Digest;

/// Counts the users of images and layers. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(super) struct Uses(Arc<Mutex<HashMap<Digest, usize>>>);

/// A guard that keeps its digests in use until it is dropped.
#[derive(Debug)]
pub struct UseGuard {
    uses: Uses,
    digests: Vec<Digest>,
}

impl Uses {
    pub(super) fn acquire(&self, digests: impl IntoIterator<Item = Digest>) -> UseGuard {
        let digests: Vec<_> = digests.into_iter().collect();
        let mut counts = self.lock();
        for digest in &digests {
            *counts.entry(digest.clone()).or_default() += 1;
        }
        drop(counts);
        UseGuard { uses: self.clone(), digests }
    }

    pub(super) fn is_in_use(&self, digest: &Digest) -> bool {
        self.lock().contains_key(digest)
    }

    /// Runs `remove` unless the digest is in use. No new use can begin meanwhile.
    pub(super) fn unless_used<T>(&self, digest: &Digest, remove: impl FnOnce() -> T) -> Option<T> {
        let counts = self.lock();
        if counts.contains_key(digest) { None } else { Some(remove()) }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Digest, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UseGuard {
    fn drop(&mut self) {
        let mut counts = self.uses.lock();
        for digest in &self.digests {
            if let Some(count) = counts.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(digest);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest;

    #[test]
    fn a_digest_stays_in_use_until_all_guards_are_dropped() {
        let uses = Uses::default();
        let digest = digest::compute(b"x");
        let first = uses.acquire([digest.clone()]);
        let second = uses.acquire([digest.clone()]);
        drop(first);
        assert!(uses.is_in_use(&digest) && uses.unless_used(&digest, || ()).is_none());
        drop(second);
        assert!(!uses.is_in_use(&digest) && uses.unless_used(&digest, || ()).is_some());
    }
}
