//! In-memory cache of manifests and configurations, so that replicas and retries do not count against a registry's pull
//! limit. Checks no access: callers first resolve the image's name with their own credentials.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use tokio::sync::OnceCell;

use crate::{Digest, Error};

/// An image has up to three documents of a few KiB each.
const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The least recently used entry comes first. Clones share the entries.
#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<VecDeque<Entry>>>);

struct Entry {
    /// Access to one repository must not reveal the documents of another.
    repository: String,
    digest: Digest,
    document: Arc<OnceCell<Bytes>>,
}

impl Cache {
    /// The document with this digest. One caller at a time fetches it; if that fails or is cancelled, the next one does.
    pub(super) async fn get_or_fetch(
        &self,
        repository: &str,
        digest: &Digest,
        fetch: impl Future<Output = Result<Bytes, Error>>,
    ) -> Result<Bytes, Error> {
        let document = self.entry(repository, digest);
        // A copy, because the original may keep a much larger buffer of the connection alive.
        let fetch = || async { fetch.await.map(|bytes| Bytes::copy_from_slice(&bytes)) };
        document.get_or_try_init(fetch).await.cloned()
    }

    fn entry(&self, repository: &str, digest: &Digest) -> Arc<OnceCell<Bytes>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let position = entries
            .iter()
            .position(|entry| entry.digest == *digest && entry.repository == repository);
        let entry = position.and_then(|index| entries.remove(index)).unwrap_or_else(|| Entry {
            repository: repository.to_owned(),
            digest: digest.clone(),
            document: Arc::default(),
        });
        let size = |entry: &Entry| entry.document.get().map_or(0, Bytes::len);
        let mut bytes: usize = entries.iter().map(size).sum();
        while bytes > BYTES_MAX || entries.len() >= ENTRIES_MAX {
            bytes -= entries.pop_front().map_or(bytes, |oldest| size(&oldest).min(bytes));
        }
        let document = Arc::clone(&entry.document);
        entries.push_back(entry);
        document
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::digest;

    #[tokio::test]
    async fn documents_are_cached_per_repository_and_the_oldest_are_evicted() {
        let cache = Cache::default();
        let key = |number: u8| digest::compute(&[number]);
        let is_cached = async |repository, number| {
            cache
                .get_or_fetch(repository, &key(number), ready(Err(Error::ShuttingDown)))
                .await
                .is_ok()
        };
        for number in 0..4 {
            let document = ready(Ok(vec![0; BYTES_MAX / 2].into()));
            cache.get_or_fetch("a", &key(number), document).await.unwrap();
        }
        assert!(is_cached("a", 3).await);
        assert!(!is_cached("b", 3).await && !is_cached("a", 0).await);
    }
}
