//! Caches the identities of recently verified credentials, because checking a signature costs more
//! than the rest of a request. Revocation is still checked every time. Stores only digests of
//! credentials.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::constant_time::sha256;

use super::Identity;

/// The capacity of the cache. When it is full, it is cleared.
const ENTRIES_MAX: usize = 8_192;

/// The SHA-256 digest of a credential, which makes collisions infeasible.
pub(super) type CredentialDigest = Vec<u8>;

/// Verified credentials by their digests.
#[derive(Default)]
pub(super) struct Cache {
    entries: Mutex<HashMap<CredentialDigest, Arc<Identity>>>,
}

/// Returns the cache key of a credential.
pub(super) fn digest(credential: &[u8]) -> CredentialDigest {
    sha256(credential)
}

impl Cache {
    /// Returns the cached identity. The caller must check its expiry.
    pub(super) fn get(&self, credential: &CredentialDigest) -> Option<Arc<Identity>> {
        self.lock().get(credential).cloned()
    }

    /// Caches a verified credential.
    pub(super) fn insert(&self, credential: CredentialDigest, identity: &Arc<Identity>) {
        let mut entries = self.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(credential, identity.clone());
    }

    /// Removes an expired credential.
    pub(super) fn remove(&self, credential: &CredentialDigest) {
        self.lock().remove(credential);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<CredentialDigest, Arc<Identity>>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
